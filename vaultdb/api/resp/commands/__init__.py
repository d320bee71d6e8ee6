"""The table of all Redis commands, by upper-case name. Each module here defines one family of commands.

strings.py, bitmaps.py    string values, and strings as arrays of bits
hashes.py                 hashes, which are JSON values or collections
lists.py, sets.py         lists and sets
sorted_sets.py            the members of sorted sets
sorted_set_ranges.py      their ranges, by rank, score or member
sorted_set_algebra.py     their unions, intersections and differences
streams.py                adds, lists and removes the entries of streams
stream_reads.py           XREAD and XREADGROUP
stream_groups.py          XGROUP and XINFO
stream_pending.py         the entries that a consumer has not acknowledged
keys.py, expiry.py        keys of any type, and their TTLs
keyspace.py               all keys, or those that match a pattern: SCAN, KEYS and FLUSHDB
transactions.py           MULTI, EXEC and WATCH
scripting.py              EVAL and SCRIPT
pubsub.py                 PUBLISH and SUBSCRIBE
connection.py             the caller's connection: HELLO, AUTH and SELECT
clients.py                the node's other clients: CLIENT LIST, SLOWLOG and MONITOR
server.py                 INFO, CONFIG and TIME
introspection.py          COMMAND
sentinel.py               SENTINEL
importing.py              VAULT.IMPORT
newer_options.py          refuses the options of newer Redis versions, with the reason
"""

from __future__ import annotations

from functools import cache, partial

from vaultdb.api.resp.arguments import shown
from vaultdb.api.resp.command import NATIVE_GROUP, KeyCommand, RedisCommand
from vaultdb.api.resp.commands import (
    bitmaps,
    clients,
    connection,
    expiry,
    hashes,
    importing,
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
from vaultdb.api.resp.databases import PREFIXES
from vaultdb.api.resp.native import reads, watches, writes
from vaultdb.api.resp.native.exactly_once import exactly_once_commands
from vaultdb.api.resp.prefixing import with_prefix
from vaultdb.api.resp.replies import CommandError, wrong_arity

_FAMILIES = (
    strings, hashes, keys, expiry, keyspace, transactions, scripting, pubsub, connection, server, sentinel,
    clients, reads, writes, watches, lists, sets, sorted_sets, sorted_set_ranges, sorted_set_algebra, streams,
    stream_reads, stream_groups, stream_pending, importing, bitmaps,
)  # fmt: skip
COMMANDS: dict[bytes, RedisCommand] = {
    command.name.upper().encode(): command for family in _FAMILIES for command in family.COMMANDS
}
COMMANDS[b"COMMAND"] = introspection_command(COMMANDS)

_SHOWN_BYTES = 128
_KEYLESS_NATIVE = ("vault.cluster", "vault.leader", "vault.session", "vault.unwatch")
_HTTP_WORDS = (b"POST", b"HOST:")


class HttpOnRedisPort(Exception):
    """The request is HTTP. A web page may have sent it, so its lines must not be executed as commands."""


def lookup_command(request: list[bytes], database: int = 0) -> RedisCommand:
    """Return the command that a request names, in its form for this database.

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
    return in_database(command.name, database) if database else command


@cache
def in_database(name: str, database: int) -> RedisCommand:
    """Return the form of a command that works on the keys of a database. Raises CommandError if there is none.

    Scripts and NodeCommands have only one form, and take the prefix from their session.
    """
    command, prefix = COMMANDS[name.upper().encode()], PREFIXES[database]
    if prefix and command.group == NATIVE_GROUP and name not in _KEYLESS_NATIVE:
        for wrapper in exactly_once_commands(partial(lookup_command, database=database)):
            if wrapper.name == name:
                return wrapper
        raise CommandError(
            f"ERR {name.upper()} is not available in database {database}; use database 0, where these keys have the"
            f" prefix {prefix.decode()}"
        )
    return with_prefix(command, prefix) if prefix and type(command) is KeyCommand else command


def _is_http(request: list[bytes]) -> bool:
    """Return whether the words are an HTTP request line, such as `GET /key/price HTTP/1.1`."""
    return len(request) == 3 and request[2].startswith(b"HTTP/1.")


COMMANDS |= {command.name.upper().encode(): command for command in exactly_once_commands(lookup_command)}
