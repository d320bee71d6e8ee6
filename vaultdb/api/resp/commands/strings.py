"""Commands that read and write values."""

from __future__ import annotations

from decimal import Context, Decimal, InvalidOperation
from functools import partial
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.requests.results import Values, WriteResult
from vaultdb.api.resp.arguments import Arguments, integer
from vaultdb.api.resp.commands.expiry import lifetime_ms
from vaultdb.api.resp.plans import Change, Look
from vaultdb.api.resp.replies import NOT_A_FLOAT, OK, SYNTAX, Refusal, Reply, wrong_number
from vaultdb.api.resp.table import Command, MakePlan, command
from vaultdb.api.resp.views import TOO_LONG, Item, View, check
from vaultdb.clock import wall_ms
from vaultdb.kv import commands

_TIMES = (b"EX", b"PX", b"EXAT", b"PXAT")


class _Options(NamedTuple):
    """Those of SET and GETEX."""

    condition: bytes = b""
    """NX or XX."""
    returns: bool = False
    binding: bytes = b""
    """One of _TIMES, KEEPTTL, PERSIST or nothing."""
    time: bytes = b""


def _options(words: Arguments, allowed: tuple[bytes, ...]) -> _Options:
    """Raises Refusal."""
    options = _Options()
    rest = iter(words)
    for word in rest:
        name = word.upper()
        if name not in allowed:
            raise Refusal(SYNTAX)
        if name in (b"NX", b"XX") and options.condition in (b"", name):
            options = options._replace(condition=name)
        elif name == b"GET":
            options = options._replace(returns=True)
        elif name in (b"KEEPTTL", b"PERSIST") and options.binding in (b"", name):
            options = options._replace(binding=name)
        elif name in _TIMES and options.binding in (b"", name) and (time := next(rest, None)) is not None:
            options = options._replace(binding=name, time=time)
        else:
            raise Refusal(SYNTAX)
    return options


def _set_options(arguments: Arguments) -> _Options:
    return _options(arguments[2:], (b"NX", b"XX", b"GET", b"KEEPTTL", *_TIMES))


def _values(values: Values) -> list[Reply]:
    return [None if found is None else found[0] for found in values.found]


def _set(arguments: Arguments, command: str = "set") -> Change | None:
    """None for KEEPTTL: nothing but a view knows how long the key has left."""
    key, value = arguments[0], arguments[1]
    check(key, value)
    if len(arguments) == 2:
        return Change([commands.PUT, arguments], lambda _: OK)
    condition, returns, binding, time = _set_options(arguments)
    if binding == b"KEEPTTL":
        return None
    ttl_ms = lifetime_ms(command, binding, time, wall_ms()) if binding else 0
    if not condition and not returns and ttl_ms >= 0:
        return Change(commands.put([(key, value)], ttl_ms=ttl_ms), lambda _: OK)
    compares = [commands.compare_exists(key, condition == b"XX")] if condition else []
    put = commands.op_put(key, value, ttl_ms=ttl_ms) if ttl_ms >= 0 else commands.op_delete(key)  # its time is over
    if returns:
        get = commands.op_get(key)
        return Change(commands.txn(compares, [get, put], [get]), _former)
    return Change(commands.txn(compares, [put]), lambda result: OK if result.body[0] else None)


def _former(result: WriteResult) -> Reply:
    """The value that the first operation of either branch has read."""
    found = result.body[1][0]
    return None if found is None else found[0]


def _set_in(view: View, arguments: Arguments) -> Reply:
    if (plan := _set(arguments)) is not None:
        return view.carry_out(plan)
    key, value = arguments[:2]
    condition, returns, *_ = _set_options(arguments)
    former = view.get(key)
    is_done = not condition or (former is not None) == (condition == b"XX")
    if is_done:
        view.put(key, (former or Item(b""))._replace(value=value))
    if returns:
        return None if former is None else former.value
    return OK if is_done else None


def _set_for(name: str, unit: bytes) -> MakePlan:
    """SETEX and PSETEX."""
    return lambda arguments: _set([arguments[0], arguments[2], unit, arguments[1]], name)


def _set_all_if_missing(arguments: Arguments) -> Change:
    pairs = _pairs("msetnx", arguments)
    compares = [commands.compare_exists(key, False) for key in pairs]
    puts = [commands.op_put(*pair) for pair in pairs.items()]
    return Change(commands.txn(compares, puts), lambda result: int(result.body[0]))


def _pairs(name: str, arguments: Arguments) -> dict[bytes, bytes]:
    if len(arguments) % 2:
        raise wrong_number(name)
    pairs = dict(zip(arguments[::2], arguments[1::2], strict=True))
    for key, value in pairs.items():
        check(key, value)
    return pairs


def _set_all(arguments: Arguments) -> Change:
    return Change(commands.put(_pairs("mset", arguments).items()), lambda _: OK)


def _get_and_delete(arguments: Arguments) -> Change:
    key = arguments[0]
    return Change(commands.txn([], [commands.op_get(key), commands.op_delete(key)]), _former)


def _get_and_bind(view: View, arguments: Arguments) -> Reply:
    key = arguments[0]
    options = _options(arguments[1:], (b"PERSIST", *_TIMES))
    item = view.get(key)
    if item is None:
        return None
    ttl_ms = lifetime_ms("getex", options.binding, options.time, view.wall_ms) if options.time else 0
    if ttl_ms < 0:
        view.delete(key)
    elif ttl_ms or (options.binding and item.deadline_ms + item.ttl_ms):
        view.expire(key, item, ttl_ms)
    return item.value


def _append(view: View, arguments: Arguments) -> Reply:
    key, more = arguments
    item = view.get(key) or Item(b"")
    view.put(key, item._replace(value=item.value + more))
    return len(item.value) + len(more)


def _part(view: View, arguments: Arguments) -> Reply:
    first, last = map(integer, arguments[1:])
    value = view.value(arguments[0]) or b""
    if first < 0 and last < 0 and first > last:
        return b""
    first = max(0, first + len(value) if first < 0 else first)
    last = max(0, last + len(value) if last < 0 else last)
    return value[first : last + 1]


def _set_part(view: View, arguments: Arguments) -> Reply:
    key, offset, part = arguments[0], integer(arguments[1]), arguments[2]
    if offset < 0:
        raise Refusal("ERR offset is out of range")
    item = view.get(key) or Item(b"")
    if not part:
        return len(item.value)
    if offset + len(part) > limits.VALUE_BYTES_MAX:
        raise Refusal(TOO_LONG)
    value = item.value.ljust(offset, b"\0")
    value = value[:offset] + part + value[offset + len(part) :]
    view.put(key, item._replace(value=value))
    return len(value)


_EXPIRY = "EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds"


_command = partial(command, group="string")


# Commands that count.


_EXPONENT_MAX = 4_931
"""Of the numbers that Redis adds: long doubles."""
_FLOAT_CHARACTERS_MAX = 10_000
"""Written out, all such numbers have room."""
_EXACT = Context(prec=2 * _FLOAT_CHARACTERS_MAX)


def _counter(usage: str, summary: str, *, sign: int = 1) -> Command:
    has_delta = not usage.endswith(" key")

    def plan(arguments: Arguments) -> Change:
        delta = sign * (integer(arguments[1]) if has_delta else 1)
        if delta > commands.INTEGER_MAX:
            raise Refusal("ERR decrement would overflow")
        return Change(commands.increment(arguments[0], delta), lambda result: result.body)

    return command(usage, summary, group="string", writes=True, plan=plan)


def _add_float(view: View, arguments: Arguments) -> Reply:
    key, delta = arguments
    item = view.get(key) or Item(b"0")
    value = sum_of(float_of(item.value), float_of(delta))
    view.put(key, item._replace(value=value))
    return value


def sum_of(present: Decimal, delta: Decimal) -> bytes:
    """The exact sum, without zeros at the end. Raises Refusal."""
    total = _EXACT.add(present, delta)
    if total.adjusted() > _EXPONENT_MAX:
        raise Refusal("ERR increment would produce NaN or Infinity")
    text = f"{total:f}"
    text = text.rstrip("0").rstrip(".") if "." in text else text
    if len(text) > _FLOAT_CHARACTERS_MAX:
        raise Refusal(f"ERR the exact sum has over {_FLOAT_CHARACTERS_MAX} characters; that is the limit")
    return b"0" if text == "-0" else text.encode()


def float_of(text: bytes, fault: str = NOT_A_FLOAT) -> Decimal:
    """Raises Refusal."""
    if len(text) > _FLOAT_CHARACTERS_MAX:
        raise Refusal(f"{fault}: it has over {_FLOAT_CHARACTERS_MAX} characters")
    try:
        number = Decimal(text.decode("ascii"))
    except (InvalidOperation, UnicodeDecodeError):
        raise Refusal(fault) from None
    is_plain = text.strip() == text and b"_" not in text
    if not is_plain or not number.is_finite() or abs(number.adjusted()) > _EXPONENT_MAX:
        raise Refusal(fault)
    return number


COMMANDS = (
    _command("get key", "The value of a key",
        plan=lambda keys: Look(keys, lambda values: _values(values)[0]), act=lambda view, keys: view.value(keys[0])),
    _command(f"set key value [NX | XX] [GET] [{_EXPIRY} | KEEPTTL]",
        "Set a key, with conditions and a ttl", writes=True, plan=_set, act=_set_in),
    _command("setnx key value", "Set a key that is missing", writes=True, plan=_set_all_if_missing),
    _command("setex key seconds value", "Set a key for some seconds", writes=True, plan=_set_for("setex", b"EX")),
    _command("psetex key milliseconds value", "Set a key for some milliseconds",
        writes=True, plan=_set_for("psetex", b"PX")),
    _command("mget key+", "The values of keys", plan=lambda keys: Look(keys, _values)),
    _command("mset (key value)+", "Set keys together", writes=True, plan=_set_all),
    _command("msetnx (key value)+", "Set keys together if all are missing", writes=True, plan=_set_all_if_missing),
    _command("getset key value", "Set a key, answer what it had",
        writes=True, plan=lambda words: _set([*words, b"GET"])),
    _command("getdel key", "Delete a key, answer its value", writes=True, plan=_get_and_delete),
    _command(f"getex key [{_EXPIRY} | PERSIST]",
        "The value of a key, whose ttl may change", writes=True, act=_get_and_bind),
    _command("append key value", "Add to the end of a value", writes=True, act=_append),
    _command("strlen key", "The length of a value", act=lambda view, keys: len(view.value(keys[0]) or b"")),
    _command("getrange key start end", "A part of a value", act=_part),
    _command("substr key start end", "A part of a value", act=_part),
    _command("setrange key offset value", "Write over a part of a value", writes=True, act=_set_part),
    _counter("incr key", "Add 1 to a number"),
    _counter("decr key", "Take 1 from a number", sign=-1),
    _counter("incrby key increment", "Add to a number"),
    _counter("decrby key decrement", "Take from a number", sign=-1),
    command("incrbyfloat key increment", "Add to a number with a fraction",
        group="string", writes=True, act=_add_float),
)  # fmt: skip
