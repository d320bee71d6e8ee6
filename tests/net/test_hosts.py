"""Hosts have one canonical spelling, with brackets only before a port. A node listens on every address of a name."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest

from bench.harness.ports import free_ports
from tests.ipv6 import needs_ipv6
from tests.processes import PATIENCE_S
from vaultdb.net import hosts

V4, V6 = socket.AF_INET, socket.AF_INET6


@pytest.mark.parametrize(
    ("given", "kept"),
    [
        ("vault0.internal", "vault0.internal"),
        ("10.0.0.5", "10.0.0.5"),
        ("::1", "::1"),
        ("[::1]", "::1"),
        ("2001:DB8:0:0::0:1", "2001:db8::1"),
        ("::ffff:10.0.0.5", "10.0.0.5"),
        ("::", "::"),
    ],
)
def test_hosts_are_normalized(given: str, kept: str) -> None:
    assert hosts.canonical(given) == kept
    assert hosts.is_canonical(kept)
    assert hosts.is_canonical(given) == (given == kept)


@pytest.mark.parametrize(
    "given", ["", "-", "a b", "a\n", "http://a", "host:11000", "[::1]:11000", "[::1", "::1]", "::g"]
)
def test_an_invalid_host_is_refused(given: str) -> None:
    with pytest.raises(ValueError, match="must be a host name or an IP address, without a port"):
        hosts.canonical(given)
    assert not hosts.is_canonical(given)


@pytest.mark.parametrize("given", ["fe80::1", "fe80::1%eth0", "2001:db8::1%1"])
def test_an_address_valid_on_only_one_machine_is_refused(given: str) -> None:
    with pytest.raises(ValueError, match="link-local"):
        hosts.canonical(given)


def test_an_ipv6_address_is_bracketed_before_a_port() -> None:
    assert hosts.with_port("::1", 11000) == "[::1]:11000"
    assert hosts.with_port("10.0.0.5", 11000) == "10.0.0.5:11000"
    assert hosts.with_port("vault0", 11000) == "vault0:11000"


@pytest.fixture
def names(monkeypatch: pytest.MonkeyPatch) -> None:
    """Install a resolver that knows three names. It lists IPv6 addresses first, as most systems do."""
    known = {"both": ["::1", "127.0.0.1"], "six": ["::1"], "absent": ["2001:db8::1", "127.0.0.1"]}
    resolve = socket.getaddrinfo

    def getaddrinfo(host: str, port: int, family: int = 0, type: int = 0) -> list[object]:
        return [found for address in known.get(host, [host]) for found in resolve(address, port, family, type)]

    monkeypatch.setattr(socket, "getaddrinfo", getaddrinfo)


@needs_ipv6
@pytest.mark.usefixtures("names")
@pytest.mark.parametrize(
    ("host", "reached"), [("both", ["127.0.0.1", "::1"]), ("six", ["::1"]), ("::", ["127.0.0.1", "::1"])]
)
def test_every_address_of_a_name_is_listened_on(host: str, reached: list[str]) -> None:
    """A client may use any of the addresses, and some try only the first. Planted bug: only the first address is
    bound.
    """
    port = free_ports(1)
    listeners = hosts.listen(host, port, backlog=1)
    try:
        for address in reached:
            socket.create_connection((address, port), timeout=PATIENCE_S).close()
    finally:
        for listener in listeners:
            listener.close()


@pytest.mark.usefixtures("names")
def test_a_non_local_address_is_skipped_if_there_is_another() -> None:
    port = free_ports(1)
    (listener,) = hosts.listen("absent", port, backlog=1)
    with closing(listener):
        assert listener.getsockname() == ("127.0.0.1", port)
    with pytest.raises(OSError, match="Cannot assign"):
        hosts.listen("192.0.2.1", port, backlog=1)


@pytest.mark.parametrize("host", ["vault0..internal", "a" * 64])
def test_a_malformed_host_name_raises_an_os_error(host: str) -> None:
    """Python's codec for host names raises its own errors, which callers do not expect, so they become `OSError`."""
    with pytest.raises(OSError, match="invalid host name"):
        hosts.listen(host, 1, backlog=1)


@needs_ipv6
@pytest.mark.usefixtures("names")
def test_no_address_stays_bound_if_one_is_in_use() -> None:
    port = free_ports(1)
    with socket.create_server(("::1", port), family=V6):
        with pytest.raises(OSError, match="in use") as caught:
            hosts.listen("both", port, backlog=1)
        socket.create_server(("127.0.0.1", port)).close()
    del caught  # Until now, the exception's traceback kept any leaked socket open.


@pytest.mark.usefixtures("names")
def test_names_resolve_to_ipv4_addresses_first() -> None:
    """IPv4 comes first, so that nodes of all versions can reach each other. Planted bug: the resolver's first address
    is used.
    """
    assert [one.family for one in hosts.addresses_of("both", 1)] == [V4, V6]
    assert hosts.resolve("both") == ["127.0.0.1", "::1"]
    assert [hosts.is_address(host) for host in ("both", "127.0.0.1", "::1", "1.2")] == [False, True, True, False]
