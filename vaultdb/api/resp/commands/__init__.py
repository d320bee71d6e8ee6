"""The table of all Redis commands, by upper-case name. Each module here defines one family of commands."""

from __future__ import annotations

from vaultdb.api.resp.arguments import shown
from vaultdb.api.resp.command import RedisCommand
from vaultdb.api.resp.commands import (
    clients,
    connection,
    expiry,
    hashes,
    keys,
    keyspace,
    lists,
    pubsub,
    scripting,
    sentinel,
    server,
    sets,
    sorted_set_algebra,
    sorted_set_ranges,
    sorted_sets,
    stream_groups,
    stream_pending,
    stream_reads,
    streams,
    strings,
    transactions,
)
from vaultdb.api.resp.commands.introspection import introspection_command
from vaultdb.api.resp.native import reads, watches, writes
from vaultdb.api.resp.native.exactly_once import exactly_once_commands
from vaultdb.api.resp.replies import CommandError, wrong_arity

_FAMILIES = (
    strings, hashes, keys, expiry, keyspace, transactions, scripting, pubsub, connection, server, sentinel,
    clients, reads, writes, watches, lists, sets, sorted_sets, sorted_set_ranges, sorted_set_algebra, streams,
    stream_reads, stream_groups, stream_pending,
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
        quoted = ""
        for argument in request[1:]:
            if len(quoted) >= _SHOWN_BYTES:
                break
            quoted += f"'{shown(argument[: _SHOWN_BYTES - len(quoted)])}' "
        name = shown(request[0][:_SHOWN_BYTES])
        raise CommandError(f"ERR unknown command '{name}', with args beginning with: {quoted}")
    if not command.accepts(len(request)):
        if _is_http(request):
            raise HttpOnRedisPort
        raise wrong_arity(command.name)
    if command.subcommands is not None and command.is_for_collections:
        command.subcommands.lookup(request[1:])
    return command


def _is_http(request: list[bytes]) -> bool:
    """Return whether the words are an HTTP request line, such as `GET /key/price HTTP/1.1`."""
    return len(request) == 3 and request[2].startswith(b"HTTP/1.")


COMMANDS |= {command.name.upper().encode(): command for command in exactly_once_commands(lookup_command)}
