"""Commands for hashes: named fields under one key. kv/hashes.py has their form."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, integer
from vaultdb.api.resp.commands.strings import float_of, sum_of
from vaultdb.api.resp.patterns import Pattern
from vaultdb.api.resp.replies import OK, OVERFLOW, SYNTAX, Refusal, Reply, wrong_number
from vaultdb.api.resp.table import Act, command
from vaultdb.api.resp.views import View
from vaultdb.kv import commands
from vaultdb.kv.hashes import Fields, Hash, decoded

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"
_COUNT_DEFAULT = 10
_NOT_AN_INTEGER = "ERR hash value is not an integer"


def type_of(value: bytes | None) -> bytes:
    """As TYPE names it."""
    if value is None:
        return b"none"
    return b"string" if decoded(value) is None else b"hash"


def _hash(view: View, key: bytes) -> Hash:
    """The hash, which is empty if the key is missing. Raises Refusal."""
    found = view.hash(key)
    if found is None:
        raise Refusal(WRONG_TYPE)
    return found


def _fields(view: View, key: bytes) -> Fields:
    """The fields, which later commands on the view change in place. Raises Refusal."""
    return _hash(view, key).fields


def _store(view: View, key: bytes, changes: Fields) -> None:
    """Set fields. Raises Refusal."""
    found = _hash(view, key)
    if not found.update(changes):
        raise Refusal(f"ERR the fields of this hash would have over {limits.VALUE_BYTES_MAX} bytes together")
    view.put_hash(key, found)


def _set(view: View, arguments: Arguments, name: str = "hset") -> int:
    key, *pairs = arguments
    if len(pairs) % 2:
        raise wrong_number(name)
    fields = _fields(view, key)
    count = len(fields)
    _store(view, key, dict(zip(pairs[::2], pairs[1::2], strict=True)))
    return len(fields) - count


def _set_with_old_answer(view: View, arguments: Arguments) -> Reply:
    _set(view, arguments, "hmset")
    return OK


def _set_if_missing(view: View, arguments: Arguments) -> Reply:
    return 0 if arguments[1] in _fields(view, arguments[0]) else _set(view, arguments)


def _delete(view: View, arguments: Arguments) -> Reply:
    found = _hash(view, arguments[0])
    count = found.remove(arguments[1:])
    if count:
        view.put_hash(arguments[0], found)
    return count


def _reading(answer: Callable[[Fields, Arguments], Reply]) -> Act:
    """A command that answers from the fields and the arguments behind the key."""
    return lambda view, arguments: answer(_fields(view, arguments[0]), arguments[1:])


def _add(view: View, arguments: Arguments) -> Reply:
    key, name, delta = arguments[0], arguments[1], integer(arguments[2])
    fields = _fields(view, key)
    total = integer(fields.get(name, b"0"), _NOT_AN_INTEGER) + delta
    if not commands.INTEGER_MIN <= total <= commands.INTEGER_MAX:
        raise Refusal(OVERFLOW)
    _store(view, key, {name: b"%d" % total})
    return total


def _add_float(view: View, arguments: Arguments) -> Reply:
    key, name, delta = arguments[0], arguments[1], float_of(arguments[2])
    fields = _fields(view, key)
    total = sum_of(float_of(fields.get(name, b"0"), "ERR hash value is not a float"), delta)
    _store(view, key, {name: total})
    return total


def scan_options(words: Arguments) -> tuple[Pattern, int, bytes]:
    """MATCH, COUNT and TYPE of SCAN and HSCAN. Raises Refusal."""
    pattern, count, kind = Pattern(b"*"), _COUNT_DEFAULT, b""
    if len(words) % 2:
        raise Refusal(SYNTAX)
    for name, value in zip(words[::2], words[1::2], strict=True):
        match name.upper():
            case b"MATCH":
                pattern = Pattern(value)
            case b"COUNT" if (count := integer(value)) > 0:
                pass
            case b"TYPE":
                kind = value.lower()
            case _:
                raise Refusal(SYNTAX)
    return pattern, count, kind


def _scan(view: View, arguments: Arguments) -> Reply:
    """All in one answer: a hash is never large."""
    integer(arguments[1], "ERR invalid cursor")
    pattern, _, kind = scan_options(arguments[2:])
    if kind:
        raise Refusal(SYNTAX)
    found = _fields(view, arguments[0]).items()
    return [b"0", [part for pair in found if pattern.matches(pair[0]) for part in pair]]


_command = partial(command, group="hash")


COMMANDS = (
    _command("hset key (field value)+", "Set fields", act=_set, writes=True),
    _command("hmset key (field value)+", "Set fields", act=_set_with_old_answer, writes=True),
    _command("hsetnx key field value", "Set a field that is missing", act=_set_if_missing, writes=True),
    _command("hget key field", "The value of a field", act=_reading(lambda fields, names: fields.get(names[0]))),
    _command("hmget key field+", "The values of fields",
        act=_reading(lambda fields, names: [fields.get(name) for name in names])),
    _command("hgetall key", "All fields and their values", act=_reading(lambda fields, _: dict(fields))),
    _command("hdel key field+", "Delete fields", act=_delete, writes=True),
    _command("hlen key", "How many fields there are", act=_reading(lambda fields, _: len(fields))),
    _command("hstrlen key field", "The length of a field's value",
        act=_reading(lambda fields, names: len(fields.get(names[0], b"")))),
    _command("hexists key field", "Whether there is a field",
        act=_reading(lambda fields, names: int(names[0] in fields))),
    _command("hkeys key", "The names of the fields", act=_reading(lambda fields, _: list(fields))),
    _command("hvals key", "The values of the fields", act=_reading(lambda fields, _: list(fields.values()))),
    _command("hincrby key field increment", "Add to a number in a field", act=_add, writes=True),
    _command("hincrbyfloat key field increment", "Add to a number with a fraction in a field",
        act=_add_float, writes=True),
    _command("hscan key cursor [MATCH pattern] [COUNT count]", "Fields that match a pattern", act=_scan),
)  # fmt: skip
