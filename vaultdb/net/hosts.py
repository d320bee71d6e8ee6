"""Parses and formats host addresses, and opens sockets.

A host is a name, an IPv4 address or an IPv6 address. It is stored in canonical form and without brackets, so that equal
hosts are equal strings. `with_port` adds the brackets.
"""

from __future__ import annotations

import errno
import re
import socket
from collections.abc import Iterable, Sequence
from contextlib import ExitStack
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from typing import Any, NamedTuple
from urllib.parse import urlsplit

from vaultdb.runtime.interrupts import raise_if_foreign

_NAME = re.compile(r"[A-Za-z0-9]([A-Za-z0-9._-]{0,251}[A-Za-z0-9])?")
"""A host name or an IPv4 address."""


@lru_cache
def is_loopback(host: str) -> bool:
    """Return whether `host` is a loopback address or localhost. Other names are not resolved, and count as remote."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def canonical(host: str) -> str:
    """Return the canonical form of `host`: that of RFC 5952 for an IPv6 address, and otherwise `host` itself.

    Raises ValueError with a message that is meant to follow a field name ("must be ...").
    """
    if _NAME.fullmatch(host):
        return host
    try:
        address = IPv6Address(host[1:-1] if host[:1] + host[-1:] == "[]" else host)
    except ValueError as error:
        raise ValueError("must be a host name or an IP address, without a port") from error
    if address.is_link_local or address.scope_id:
        raise ValueError("must not be a link-local address or have a zone suffix such as %eth0; use a routable address")
    return str(address.ipv4_mapped or address)


def checked_url(text: str) -> str:
    """Return `text` if it is a complete HTTP or HTTPS URL. Otherwise raise ValueError, whose message omits the URL
    because it may be secret.
    """
    fault = "must be a URL like https://example.com/path, in ASCII and without spaces"
    try:
        parts = urlsplit(text)
        is_complete = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
    except ValueError as error:
        raise ValueError(fault) from error
    if not is_complete or not re.fullmatch("[!-~]+", text):
        raise ValueError(fault)
    if "@" in parts.netloc:
        raise ValueError("must not contain a user name or password")
    return text


def is_canonical(host: str) -> bool:
    try:
        return canonical(host) == host
    except ValueError:
        return False


def with_port(host: str, port: int) -> str:
    """`host:port`, with an IPv6 address in brackets: as in URLs, in the Host header and in ZeroMQ's endpoints."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_origin_of(origin: bytes, host: bytes) -> bool:
    """Whether the headers Origin and Host have the same host and port. An Origin without a host, such as null, never
    matches.
    """
    scheme, _, authority = origin.strip().lower().partition(b"://")
    default_port = b":443" if scheme == b"https" else b":80"
    return authority != b"" and authority.removesuffix(default_port) == host.strip().lower().removesuffix(default_port)


_ABSENT = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
"""The errors of bind(2) which mean that this machine does not have the address."""

SocketOption = tuple[int, int, int]
"""Level, name and value, as setsockopt takes them."""


class SocketAddress(NamedTuple):
    family: socket.AddressFamily
    address: Any
    """The address tuple that the socket module uses for this family."""


def checked_name(host: str) -> str:
    """Return `host`. Raises OSError for a malformed name, for which the socket module would raise UnicodeError."""
    try:
        host.encode("idna")
    except UnicodeError as error:
        raise socket.gaierror(
            socket.EAI_NONAME, "invalid host name; each dot-separated part must have 1 to 63 valid characters"
        ) from error
    return host


def addresses_of(host: str, port: int) -> list[SocketAddress]:
    """Resolve `host` and return all its socket addresses, IPv4 first. Raises OSError if it has none."""
    found = socket.getaddrinfo(checked_name(host), port, type=socket.SOCK_STREAM)
    distinct = dict.fromkeys(SocketAddress(family, address) for family, _, _, _, address in found)
    return sorted(distinct, key=lambda one: one.family is not socket.AF_INET)


def resolve(host: str) -> list[str]:
    """Resolve `host` and return all its IP addresses, IPv4 first. Raises OSError if it has none."""
    return list(dict.fromkeys(str(found.address[0]) for found in addresses_of(host, 0)))


def is_address(host: str) -> bool:
    """Whether `host` is an address rather than a name."""
    try:
        ip_address(host)
    except ValueError:
        return False
    return True


def is_local_address(address: str) -> bool:
    """Return whether this machine can listen on the IP address. Raises OSError if that cannot be determined."""
    family, socket_address = addresses_of(address, 0)[0]
    try:
        with socket.socket(family, socket.SOCK_STREAM) as probe:
            probe.bind(socket_address)
    except OSError as error:
        if error.errno in _ABSENT:
            return False
        raise
    return True


def listen(host: str, port: int, backlog: int, options: Sequence[SocketOption] = ()) -> list[socket.socket]:
    """Return a listening socket for each address of `host` that this machine has. Connections inherit `options`.

    Raises OSError, in which case no socket stays open.
    """
    return listen_at_all(addresses_of(host, port), backlog, options)


def listen_at_all(
    addresses: Iterable[SocketAddress], backlog: int | None, options: Sequence[SocketOption] = ()
) -> list[socket.socket]:
    """Return a socket for each of the resolved addresses that this machine has.

    If `backlog` is None, the sockets are only bound. They refuse connections until their `listen` method is called,
    which raises OSError if another socket has started to listen first.
    """
    listeners: list[socket.socket] = []
    absent: OSError | None = None
    for address in addresses:
        try:
            listeners.append(listen_at(address, backlog, options))
        except OSError as error:
            if error.errno not in _ABSENT:
                for listener in listeners:
                    listener.close()
                raise
            absent = error
    if absent is not None and not listeners:
        raise absent
    return listeners


def listen_at(address: SocketAddress, backlog: int | None, options: Sequence[SocketOption] = ()) -> socket.socket:
    """Bind a socket with SO_REUSEADDR, so that a restarted process can bind the address at once. Raises OSError."""
    listener = socket.socket(address.family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if address.family is socket.AF_INET6:  # "::" takes connections over IPv4 as well
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
        for option in options:
            listener.setsockopt(*option)
        listener.bind(address.address)
        if backlog is not None:
            listener.listen(backlog)
    except OSError:
        listener.close()
        raise
    return listener


def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Connect to the first address of `host` that accepts. Raises OSError."""
    return connect_to_any([host], port, timeout_s)


def connect_to_any(names: Sequence[str], port: int, timeout_s: float) -> socket.socket:
    """Connect to the first address of these hosts that accepts. Raises OSError."""
    found = [one for host in names for one in socket.getaddrinfo(checked_name(host), port, 0, socket.SOCK_STREAM)]
    errors = []
    for family, kind, protocol, _, address in found:
        try:
            with ExitStack() as on_failure:
                sock = on_failure.enter_context(socket.socket(family, kind, protocol))
                sock.settimeout(timeout_s)
                sock.connect(address)
                on_failure.pop_all()
                return sock
        except OSError as error:
            raise_if_foreign(error)
            errors.append(error)
    raise main_error(errors)


def main_error(errors: Sequence[OSError]) -> OSError:
    """Choose the error to report after all addresses of a host have failed. It is a refusal, which shows that the
    server is down, if every address that this machine can use has refused.
    """
    return min(errors, key=lambda one: (one.errno in (*_ABSENT, errno.ENETUNREACH), one.errno == errno.ECONNREFUSED))


def accepts_connections(host: str, port: int, timeout_s: float) -> bool:
    """Return whether a TCP connection can be opened, as it can even to a process that hangs. Nothing is sent."""
    try:
        connect(host, port, timeout_s).close()
    except OSError:
        return False
    return True
