"""The table of all Redis commands, by upper-case name. Each module here defines one family of commands."""

from __future__ import annotations

from vaultdb.api.resp.command import RedisCommand
from vaultdb.api.resp.commands import (
    clients,
    connection,
    expiry,
    hashes,
    keys,
    keyspace,
    pubsub,
    scripting,
    sentinel,
    server,
    strings,
    transactions,
)
from vaultdb.api.resp.commands.introspection import introspection_command
from vaultdb.api.resp.native import reads, watches, writes
from vaultdb.api.resp.native.exactly_once import exactly_once_commands
from vaultdb.api.resp.replies import CommandError, wrong_arity

_FAMILIES = (
    strings, hashes, keys, expiry, keyspace, transactions, scripting, pubsub, connection, server, sentinel,
    clients, reads, writes, watches,
)  # fmt: skip
COMMANDS: dict[bytes, RedisCommand] = {
    command.name.upper().encode(): command for family in _FAMILIES for command in family.COMMANDS
}
COMMANDS[b"COMMAND"] = introspection_command(COMMANDS)

_SHOWN_BYTES = 128
_HTTP_WORDS = (b"POST", b"HOST:")


class HttpOnRedisPort(Exception):
    """The request is HTTP. A web page may have sent it, so its lines must not be executed as commands."""


def lookup_command(request: list[bytes]) -> RedisCommand:
    """Return the command that a request names.

    Raises CommandError, with the message of Redis, for an unknown name or a wrong number of arguments, and
    HttpOnRedisPort for an HTTP request.
    """
    command = COMMANDS.get(request[0]) or COMMANDS.get(request[0].upper())
    if command is None:
        if request[0].upper() in _HTTP_WORDS or _is_http(request):
            raise HttpOnRedisPort
        shown = ""
        for argument in request[1:]:
            if len(shown) >= _SHOWN_BYTES:
                break
            shown += f"'{_text(argument[: _SHOWN_BYTES - len(shown)])}' "
        name = _text(request[0][:_SHOWN_BYTES])
        raise CommandError(f"ERR unknown command '{name}', with args beginning with: {shown}")
    if not command.accepts(len(request)):
        if _is_http(request):
            raise HttpOnRedisPort
        raise wrong_arity(command.name)
    return command


def _is_http(request: list[bytes]) -> bool:
    """Return whether the words are an HTTP request line, such as `GET /key/price HTTP/1.1`."""
    return len(request) == 3 and request[2].startswith(b"HTTP/1.")


def _text(name: bytes) -> str:
    """Decode a word for an error message. Like Redis, cut it off at the first NUL."""
    return name.partition(b"\0")[0].decode(errors="replace")


COMMANDS |= {command.name.upper().encode(): command for command in exactly_once_commands(lookup_command)}
