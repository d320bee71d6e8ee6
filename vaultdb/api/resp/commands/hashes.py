"""Commands for hashes, which are named fields under one key. kv/hashes.py defines how they are stored."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.command import KeyCommand, KeyHandler
from vaultdb.api.resp.commands.strings import add_floats, parse_float
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.replies import OK, OVERFLOW, SYNTAX, WRONG_TYPE, CommandError, Reply, wrong_arity
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.kv import commands
from vaultdb.kv.hashes import Fields, RedisHash, decode_hash

_COUNT_DEFAULT = 10
_NOT_AN_INTEGER = "ERR hash value is not an integer"


def type_of(value: bytes | None) -> bytes:
    """Return the type of a value as TYPE names it."""
    if value is None:
        return b"none"
    return b"string" if decode_hash(value) is None else b"hash"


def _hash(buffer: TxnBuffer, key: bytes) -> RedisHash:
    """Return the key's hash, which is empty if the key is missing. Raises CommandError if the value is not a hash."""
    found = buffer.hash(key)
    if found is None:
        raise CommandError(WRONG_TYPE)
    return found


def _fields(buffer: TxnBuffer, key: bytes) -> Fields:
    """Return the fields of the hash at `key`. The dict is not a copy, so later commands of the same transaction change
    it. Raises CommandError if the value is not a hash.
    """
    return _hash(buffer, key).fields


def _store_fields(buffer: TxnBuffer, key: bytes, changes: Fields) -> None:
    """Set fields of the key's hash. Raises CommandError if the value is not a hash or would become too large."""
    found = _hash(buffer, key)
    if not found.update(changes):
        raise CommandError(f"ERR the hash would exceed the size limit of {limits.VALUE_BYTES_MAX} bytes")
    buffer.put_hash(key, found)


def _hset(buffer: TxnBuffer, arguments: Arguments, name: str = "hset") -> int:
    """Set fields, and return how many of them are new."""
    key, *pairs = arguments
    if len(pairs) % 2:
        raise wrong_arity(name)
    fields = _fields(buffer, key)
    count = len(fields)
    _store_fields(buffer, key, dict(zip(pairs[::2], pairs[1::2], strict=True)))
    return len(fields) - count


def _hmset(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    _hset(buffer, arguments, "hmset")
    return OK


def _hsetnx(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    return 0 if arguments[1] in _fields(buffer, arguments[0]) else _hset(buffer, arguments)


def _hdel(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    found = _hash(buffer, arguments[0])
    count = found.remove(arguments[1:])
    if count:
        buffer.put_hash(arguments[0], found)
    return count


def _reader(make_reply: Callable[[Fields, Arguments], Reply]) -> KeyHandler:
    """Return the handler of a read-only command that computes its reply from the fields and the arguments after the
    key.
    """
    return lambda buffer, arguments: make_reply(_fields(buffer, arguments[0]), arguments[1:])


def _hincrby(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, delta = arguments[0], arguments[1], parse_integer(arguments[2])
    fields = _fields(buffer, key)
    total = parse_integer(fields.get(name, b"0"), _NOT_AN_INTEGER) + delta
    if not commands.INTEGER_MIN <= total <= commands.INTEGER_MAX:
        raise CommandError(OVERFLOW)
    _store_fields(buffer, key, {name: b"%d" % total})
    return total


def _hincrbyfloat(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, name, delta = arguments[0], arguments[1], parse_float(arguments[2])
    fields = _fields(buffer, key)
    total = add_floats(parse_float(fields.get(name, b"0"), "ERR hash value is not a float"), delta)
    _store_fields(buffer, key, {name: total})
    return total


def scan_options(words: Arguments) -> tuple[GlobPattern, int, bytes]:
    """Parse the options MATCH, COUNT and TYPE of SCAN and HSCAN. Raises CommandError."""
    pattern, count, kind = GlobPattern(b"*"), _COUNT_DEFAULT, b""
    if len(words) % 2:
        raise CommandError(SYNTAX)
    for name, value in zip(words[::2], words[1::2], strict=True):
        match name.upper():
            case b"MATCH":
                pattern = GlobPattern(value)
            case b"COUNT" if (count := parse_integer(value)) > 0:
                pass
            case b"TYPE":
                kind = value.lower()
            case _:
                raise CommandError(SYNTAX)
    return pattern, count, kind


def _hscan(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    """HSCAN. It returns all matching fields in one reply, because a hash is never larger than one value."""
    parse_integer(arguments[1], "ERR invalid cursor")
    pattern, _, kind = scan_options(arguments[2:])
    if kind:
        raise CommandError(SYNTAX)
    found = _fields(buffer, arguments[0]).items()
    return [b"0", [part for pair in found if pattern.matches(pair[0]) for part in pair]]


_command = partial(KeyCommand, group="hash")


COMMANDS = (
    _command("hset key (field value)+", "Set fields", _hset, writes=True),
    _command("hmset key (field value)+", "Set fields", _hmset, writes=True),
    _command("hsetnx key field value", "Set a field if it does not exist", _hsetnx, writes=True),
    _command("hget key field", "Get the value of a field", _reader(lambda fields, names: fields.get(names[0]))),
    _command("hmget key field+", "Get the values of several fields",
        _reader(lambda fields, names: [fields.get(name) for name in names])),
    _command("hgetall key", "Get all fields and their values", _reader(lambda fields, _: dict(fields))),
    _command("hdel key field+", "Delete fields", _hdel, writes=True),
    _command("hlen key", "Count the fields", _reader(lambda fields, _: len(fields))),
    _command("hstrlen key field", "Get the length of a field's value",
        _reader(lambda fields, names: len(fields.get(names[0], b"")))),
    _command("hexists key field", "Check whether a field exists",
        _reader(lambda fields, names: int(names[0] in fields))),
    _command("hkeys key", "Get the names of all fields", _reader(lambda fields, _: list(fields))),
    _command("hvals key", "Get the values of all fields", _reader(lambda fields, _: list(fields.values()))),
    _command("hincrby key field increment", "Add an integer to a field", _hincrby, writes=True),
    _command("hincrbyfloat key field increment", "Add a decimal number to a field",
        _hincrbyfloat, writes=True),
    _command("hscan key cursor [MATCH pattern] [COUNT count]", "List the fields that match a pattern", _hscan),
)  # fmt: skip
