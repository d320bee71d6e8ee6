"""Sends the commands of this node's clients to the connections that have sent MONITOR.

While there is such a connection, the dispatchers use none of their shortcuts, and report each request here.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.resp.parser import RespRequest
from vaultdb.runtime.clock import wall_ns

_SHOWN_BYTES_MAX = 64 * limits.KIB
_REDACTED = b"(redacted)"
_SECRET_COMMANDS = (b"AUTH", b"HELLO", b"ACL", b"CONFIG", b"VAULT.LEASE", b"VAULT.SESSION")
"""The commands whose arguments may be a token, or an id that is all that a client needs to end a lease or session."""
_WRAPPER_WORDS = {b"VAULT.ONCE": 4, b"VAULT.IDEMPOTENT": 2}
_ESCAPES = {byte: f"\\x{byte:02x}" for byte in range(256) if not 32 <= byte < 127} | {
    ord(character): f"\\{letter}" for character, letter in zip('\\"\n\r\t\a\b', '\\"nrtab', strict=True)
}


class Monitor(NamedTuple):
    """A connection that has sent MONITOR."""

    send: Callable[[bytes], None]
    is_authorized: Callable[[], bool]
    disconnect: Callable[[], None]


def report(monitors: dict[int, Monitor], database: int, address: str, request: RespRequest) -> None:
    """Send a request to the monitors, in the format of Redis. The cached tokens must be current."""
    words, room = [], _SHOWN_BYTES_MAX
    for word in _without_secrets(request[:_SHOWN_BYTES_MAX]):
        words.append(f'"{word[:room].decode("latin-1").translate(_ESCAPES)}"')
        if (room := room - len(word) - 3) < 0:
            words.append('"(truncated)"')
            break
    seconds, microseconds = divmod(wall_ns() // 1_000, 1_000_000)
    line = f"+{seconds}.{microseconds:06} [{database} {address}] {' '.join(words)}\r\n".encode()
    for monitor in list(monitors.values()):
        if monitor.is_authorized():
            monitor.send(line)
        else:
            monitor.disconnect()


def _without_secrets(request: RespRequest) -> RespRequest:
    name = request[0].upper() if request else b""
    if name in _SECRET_COMMANDS or (name == b"SENTINEL" and b"".join(request[1:2]).upper() in (b"SET", b"CONFIG")):
        return [request[0], *[_REDACTED] * (len(request) - 1)]
    if (count := _WRAPPER_WORDS.get(name)) is not None:
        inner = request[count:]
        is_nested = bool(inner) and inner[0].upper() in _WRAPPER_WORDS
        return [request[0], _REDACTED, *request[2:count], *([_REDACTED] if is_nested else _without_secrets(inner))]
    if name.startswith(b"VAULT."):
        pairs = zip([b"", *request], request, strict=False)
        return [_REDACTED if before.upper() == b"LEASE" else word for before, word in pairs]
    return request
