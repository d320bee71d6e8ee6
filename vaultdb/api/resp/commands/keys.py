"""Commands that work on keys of any type: DEL, EXISTS, RENAME, COPY and others."""

from __future__ import annotations

from contextlib import suppress
from typing import Any

from vaultdb.api.resp.arguments import Arguments, Options, parse_integer
from vaultdb.api.resp.command import KeyCommand, Subcommands
from vaultdb.api.resp.databases import PREFIXES, parse_database
from vaultdb.api.resp.datatypes.access import paced_arguments
from vaultdb.api.resp.plans import ReadPlan, WritePlan
from vaultdb.api.resp.replies import NO_SUCH_KEY, OK, SYNTAX, CommandError, Reply, Unsupported, simple_string
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.kv import commands


def _plan_del(arguments: Arguments) -> WritePlan:
    return WritePlan(commands.delete(arguments), lambda result: result.keys)


def _del(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return sum(map(buffer.delete, paced_arguments(buffer, arguments)))


def _plan_exists(arguments: Arguments) -> ReadPlan:
    return ReadPlan(arguments, lambda values: sum(found is not None for found in values.found))


def _exists(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return sum(buffer.peek(key) is not None for key in paced_arguments(buffer, arguments))


def _type(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return simple_string(buffer.type_of(arguments[0]))


def _move(buffer: TxnBuffer, source: bytes, target: bytes, *, replaces: bool) -> bool:
    if (item := buffer.peek(source)) is None:
        raise CommandError(NO_SUCH_KEY)
    if source == target or (not replaces and buffer.peek(target) is not None):
        return False
    if collection := buffer.collection(source):
        buffer.put_collection(target, collection, item)
    else:
        buffer.copy(source, target)
    return buffer.delete(source)


def _rename(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    _move(buffer, *arguments, replaces=True)
    return OK


def _renamenx(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return int(_move(buffer, *arguments, replaces=False))


def _parse_copy(arguments: Arguments) -> tuple[bytes, bytes, bool]:
    source, target, *options = arguments
    is_replacing, rest = False, iter(options)
    for option in rest:
        if option.upper() == b"REPLACE":
            is_replacing = True
        elif option.upper() == b"DB" and (number := next(rest, None)) is not None:
            target = PREFIXES[parse_database(number)] + arguments[1]
        else:
            raise CommandError(SYNTAX)
    return source, target, is_replacing


def _copy_keys(arguments: Arguments) -> list[bytes]:
    with suppress(CommandError):
        return [*_parse_copy(arguments)[:2]]
    return arguments[:2]


def _copy(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    source, target, is_replacing = _parse_copy(arguments)
    if source == target:
        raise CommandError("ERR source and destination objects are the same")
    if buffer.peek(source) is None or (not is_replacing and buffer.peek(target) is not None):
        return 0
    buffer.copy(source, target)
    return 1


def _object_encoding(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    """Return the name of the encoding that Redis would use for the value, or for a large collection of its type."""
    if (kind := buffer.type_of(arguments[0])) != "string":
        return _ENCODINGS.get(kind)
    value = buffer.value(arguments[0]) or b""
    try:
        parse_integer(value)
    except CommandError:
        return b"embstr" if len(value) <= _EMBEDDED_BYTES_MAX else b"raw"
    return b"int"


def _object_access_statistics(_: TxnBuffer, __: Arguments) -> Reply:
    raise Unsupported("ERR access times and frequencies of keys are not tracked")


def _memory_usage(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    """Return the size of the key and its value in bytes. It is exact, so it satisfies any number of SAMPLES."""
    options = Options(arguments[1:])
    for option in options.names():
        if option != b"SAMPLES" or parse_integer(options.value()) < 0:
            raise CommandError(SYNTAX)
    if summary := buffer.summary(arguments[0]):
        return len(arguments[0]) + summary.size_bytes
    value = buffer.value(arguments[0])
    return None if value is None else len(arguments[0]) + len(value)


_EMBEDDED_BYTES_MAX = 44
_ENCODINGS = {"list": b"quicklist", "set": b"hashtable", "hash": b"hashtable", "zset": b"skiplist", "stream": b"stream"}
_OBJECT = Subcommands(
    "object",
    {
        "ENCODING key": _object_encoding,
        "REFCOUNT key": lambda buffer, arguments: None if buffer.peek(arguments[0]) is None else 1,
        "IDLETIME key": _object_access_statistics,
        "FREQ key": _object_access_statistics,
    },
)
_MEMORY = Subcommands("memory", {"USAGE key [SAMPLES count]": _memory_usage})
_MAY_LACK_KEY: dict[str, Any] = {"arity": -2, "plan": lambda _: None}
"""With these options, a subcommand such as MEMORY STATS is refused as unknown, and not for its lack of a key."""

COMMANDS = (
    KeyCommand("del key+", "Delete keys", _del, group="generic", writes=True, plan=_plan_del),
    KeyCommand("unlink key+", "Delete keys", _del, group="generic", writes=True, plan=_plan_del),
    KeyCommand("exists key+", "Count the given keys that exist", _exists, group="generic", plan=_plan_exists),
    KeyCommand("touch key+", "Count the given keys that exist", _exists, group="generic", plan=_plan_exists),
    KeyCommand("type key", "Get the type of a value", _type, group="generic"),
    KeyCommand("object", "Get the encoding that Redis would use for a value",
        _OBJECT, group="generic", subcommands=_OBJECT, **_MAY_LACK_KEY),
    KeyCommand("memory", "Get the size of a key", _MEMORY, group="server", subcommands=_MEMORY, **_MAY_LACK_KEY),
    KeyCommand("rename key newkey", "Rename a key", _rename, group="generic", writes=True),
    KeyCommand("renamenx key newkey", "Rename a key if the new name does not exist",
        _renamenx, group="generic", writes=True),
    KeyCommand("copy source destination [DB destination-db] [REPLACE]", "Copy a key with its TTL",
        _copy, group="generic", writes=True, find_keys=_copy_keys),
)  # fmt: skip
