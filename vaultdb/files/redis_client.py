"""A small blocking client for the Redis protocol. Commands use it to talk to a Redis server, or to the Redis protocol
port of a VaultDB node.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, NamedTuple, Self
from urllib.parse import parse_qsl, unquote, urlsplit

import hiredis

from vaultdb.client._transport.native_format import pack_command
from vaultdb.errors import BadRequest, Unavailable, Unknown
from vaultdb.net import hosts
from vaultdb.net.tls import Trust, reason

RedisRequest = Sequence[bytes | str | int]
_INCOMPLETE = object()
_DEFAULT_PORT = 6379
_FORM = "use redis://[[user]:password@]host[:port][/database], or rediss:// for TLS"
_TLS_FILES = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
"""The query parameters of a rediss:// URL, named as in redis-py."""


class RedisAddress(NamedTuple):
    host: str
    port: int
    database: int = 0
    user: str | None = None
    password: str | None = None

    def __str__(self) -> str:
        return hosts.with_port(self.host, self.port)

    def __repr__(self) -> str:
        """Format the address without the password."""
        return f"<Address {self}/{self.database}>"


def address_of(url: str) -> tuple[RedisAddress, Trust | None]:
    """Parse redis://[[user]:password@]host[:port][/database], or the same with rediss:// for TLS, where
    `?ssl_ca_certs=FILE` names the authorities to trust.

    Raises BadRequest for an invalid URL, or ConfigInvalid if a TLS file cannot be used.
    """
    try:
        parts = urlsplit(url)
        database = parts.path.strip("/") or "0"
        port = parts.port or _DEFAULT_PORT
        files = dict(parse_qsl(parts.query, strict_parsing=bool(parts.query)))
    except ValueError:  # Its message quotes a part of the URL, which may be the password.
        raise _invalid(url, _FORM) from None
    if parts.scheme not in ("redis", "rediss") or not parts.hostname or not database.isdecimal() or "#" in url:
        raise _invalid(url, _FORM)
    if not files.keys() <= set(_TLS_FILES if parts.scheme == "rediss" else ()):
        accepted = f"only {', '.join(_TLS_FILES)}" if parts.scheme == "rediss" else "none"
        raise _invalid(url, f"unsupported query parameter; {parts.scheme}:// accepts {accepted}")
    user, password = (None if part is None else unquote(part) for part in (parts.username, parts.password))
    trust = Trust(*(files.get(name) for name in _TLS_FILES)) if parts.scheme == "rediss" else None
    return RedisAddress(parts.hostname, port, int(database), user, password), trust


def _invalid(url: str, advice: str) -> BadRequest:
    """Return the error for an invalid URL. It does not quote the URL, because any part of it might be the password."""
    escapes = "; in a password, write / ? # [ ] as %2F %3F %23 %5B %5D" if "@" in url else ""
    return BadRequest(f"the URL is not a valid Redis address: {advice}{escapes}")


def _text(word: bytes | str | int) -> str:
    return word.decode(errors="replace") if isinstance(word, bytes) else str(word)


class RedisClient:
    """A blocking connection to a Redis server. It must be closed after it raises Unknown."""

    def __init__(self, address: RedisAddress, *, timeout_s: float = 30.0, trust: Trust | None = None) -> None:
        """Connect to a server. Raises Unavailable if it cannot be reached, or refuses the login."""
        self.address, self.trust = address, trust
        self._reader = hiredis.Reader(notEnoughData=_INCOMPLETE)
        try:
            self._socket = hosts.connect(address.host, address.port, timeout_s)
            if trust is not None:
                self._socket = trust.context().wrap_socket(self._socket, server_hostname=address.host)
        except OSError as error:
            raise Unavailable(f"the Redis server at {address} cannot be reached: {reason(error)}") from error
        greeting: list[RedisRequest] = [["SELECT", address.database]] if address.database else []
        if address.password is not None:
            greeting.insert(0, ["AUTH", *([address.user] if address.user else []), address.password])
        try:
            faults = [reply for reply in self.pipeline(greeting) if isinstance(reply, hiredis.ReplyError)]
        except Unknown as error:
            self.close()
            raise Unavailable(str(error)) from error
        if faults:
            self.close()
            # A server that does not know AUTH repeats its arguments.
            refusal = str(faults[0]).partition(", with args")[0]
            if address.password:
                refusal = re.sub(rf"(?<![\w-]){re.escape(address.password)}(?![\w-])", "***", refusal)
            raise Unavailable(f"the Redis server at {address} rejected the connection: {refusal}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def execute(self, *request: bytes | str | int) -> Any:
        """Send one request and return the answer. Raises Unavailable for an error of the server, and Unknown if there
        is no answer.
        """
        (reply,) = self.pipeline([request])
        if isinstance(reply, hiredis.ReplyError):
            raise Unavailable(f"the Redis server at {self.address} rejected the command {_text(request[0])}: {reply}")
        return reply

    def pipeline(self, requests: Sequence[RedisRequest]) -> list[Any]:
        """Send all requests in one pipeline, and return the answers. Errors of the server are returned as
        hiredis.ReplyError. Raises Unknown if an answer is missing.
        """
        commands = [tuple(str(one) if isinstance(one, int) else one for one in request) for request in requests]
        try:
            self._socket.sendall(b"".join(map(pack_command, commands)))
            return [self._receive() for _ in requests]
        except (OSError, hiredis.ProtocolError) as error:
            raise Unknown(
                f"a request to the Redis server at {self.address} failed: {error};"
                " check that the server is running and reachable"
            ) from error

    def close(self) -> None:
        self._socket.close()

    def _receive(self) -> Any:
        while (reply := self._reader.gets()) is _INCOMPLETE:
            data = self._socket.recv(1 << 16)
            if not data:
                raise OSError("the server closed the connection")
            self._reader.feed(data)
        return reply
