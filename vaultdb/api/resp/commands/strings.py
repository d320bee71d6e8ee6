"""Commands for string values: GET, SET, INCR and related ones."""

from __future__ import annotations

from decimal import Context, Decimal, InvalidOperation
from functools import partial
from typing import Any, NamedTuple

from msgspec import DecodeError, json

from vaultdb import limits
from vaultdb.api.model.results import ReadValues, WriteResult
from vaultdb.api.resp.arguments import Arguments, parse_integer
from vaultdb.api.resp.command import KeyCommand, Planner
from vaultdb.api.resp.commands.expiry import lifetime_ms
from vaultdb.api.resp.commands.newer_options import refuse_newer_option
from vaultdb.api.resp.plans import ReadPlan, WritePlan
from vaultdb.api.resp.replies import NOT_A_FLOAT, OK, SYNTAX, CommandError, LimitExceeded, Reply, wrong_arity
from vaultdb.api.resp.txn.buffer import (
    TOO_LONG,
    BufferedValue,
    TxnBuffer,
    check_key_and_value,
    put_operation,
    string_of,
)
from vaultdb.errors import Rejected
from vaultdb.kv import commands
from vaultdb.kv.encoding.hashes import resembles_hash
from vaultdb.kv.store import STRING_MARK, VALUE_FIELD, is_collection
from vaultdb.runtime.clock import wall_ms

_EXPIRY_OPTIONS = (b"EX", b"PX", b"EXAT", b"PXAT")
_DECODED_BYTES_MAX = 4 * limits.KIB


class _SetOptions(NamedTuple):
    """The options of SET and GETEX."""

    condition: bytes = b""
    """NX, XX, or empty."""
    returns_previous: bool = False
    expiry: bytes = b""
    """One of _EXPIRY_OPTIONS, KEEPTTL, PERSIST, or empty."""
    time: bytes = b""


def _parse_options(words: Arguments, allowed: tuple[bytes, ...]) -> _SetOptions:
    """Parse the options of SET or GETEX. Raises CommandError for one that is not in `allowed` or conflicts with
    another.
    """
    options = _SetOptions()
    rest = iter(words)
    for word in rest:
        name = word.upper()
        if name not in allowed:
            if b"NX" in allowed:  # GETEX has no conditions.
                refuse_newer_option("set", name)
            raise CommandError(SYNTAX)
        if name in (b"NX", b"XX") and options.condition in (b"", name):
            options = options._replace(condition=name)
        elif name == b"GET":
            options = options._replace(returns_previous=True)
        elif name in (b"KEEPTTL", b"PERSIST") and options.expiry in (b"", name):
            options = options._replace(expiry=name)
        elif name in _EXPIRY_OPTIONS and options.expiry in (b"", name) and (time := next(rest, None)) is not None:
            options = options._replace(expiry=name, time=time)
        else:
            raise CommandError(SYNTAX)
    return options


def _set_options(arguments: Arguments) -> _SetOptions:
    return _parse_options(arguments[2:], (b"NX", b"XX", b"GET", b"KEEPTTL", *_EXPIRY_OPTIONS))


def _values(values: ReadValues) -> list[Reply]:
    return [None if found is None or is_collection(found) else found[VALUE_FIELD] for found in values.found]


def _plan_get(keys: Arguments) -> ReadPlan:
    return ReadPlan(keys, lambda values: string_of(values.found[0]))


def _plan_set(arguments: Arguments, command: str = "set") -> WritePlan | None:
    """Express SET as one command of the state machine. Return None for KEEPTTL, which has to read the key's remaining
    ttl first.
    """
    key, value = arguments[0], arguments[1]
    check_key_and_value(key, value)
    if len(arguments) == 2:
        plan = WritePlan((commands.PUT, arguments), lambda _: OK)
    elif (with_options := _plan_set_with_options(arguments, command)) is not None:
        plan = with_options
    else:
        return None
    return _with_marks(plan) if value.startswith(b"{") and _needs_mark(value) else plan


def plan_plain_set(key: bytes, value: bytes) -> WritePlan | None:
    """Plan a SET without options. Return None if it is invalid, or if its value may need a mark."""
    try:
        check_key_and_value(key, value)
    except (CommandError, Rejected):
        return None
    return None if value[:1] == b"{" else WritePlan((commands.PUT, [key, value]), lambda _: OK)


def _needs_mark(value: bytes) -> bool:
    """Return whether a value may be a hash. Decoding a small value is cheaper than storing it with a needless mark on
    every node. Unlike `decode_hash`, this runs almost entirely in C.
    """
    if not resembles_hash(value):
        return False
    try:
        return len(value) > _DECODED_BYTES_MAX or {*map(type, json.decode(value).values())} == {str}
    except (DecodeError, ValueError, RecursionError):  # A hash may contain lone surrogates, which msgspec refuses.
        return True


def _with_marks(plan: WritePlan) -> WritePlan:
    """Return a plan that marks the values which resemble a hash as strings. It must have at least one."""
    command: Any = plan.command
    if command[commands.KIND_FIELD] == commands.PUT and len(command[1]) == 2:
        return WritePlan((*command, STRING_MARK), plan.make_reply, identity=command, replan=plan.replan)
    then = plan.operations()
    for position, operation in enumerate(then):
        match operation:
            case [commands.PUT, key, value] if resembles_hash(value):
                then[position] = commands.StoreOp(commands.STORE, key, value, STRING_MARK, 0, 0, 0)
            case [commands.PUT, key, value, ttl_ms, lease] if resembles_hash(value):
                then[position] = commands.StoreOp(commands.STORE, key, value, STRING_MARK, ttl_ms, 0, lease)
    marked = command._replace(then=then) if type(command) is commands.Txn else commands.unchecked_txn([], then, [])
    return plan._replace(command=marked, identity=plan.identity or command)


def _plan_set_with_options(arguments: Arguments, command: str) -> WritePlan | None:
    key, value = arguments[0], arguments[1]
    condition, returns_previous, expiry, time = _set_options(arguments)
    if expiry == b"KEEPTTL":
        return None
    ttl_ms = lifetime_ms(command, expiry, time, wall_ms()) if expiry else 0
    replan = partial(_plan_set, arguments, command) if expiry in (b"EXAT", b"PXAT") else None
    if not condition and not returns_previous and ttl_ms > 0:
        return WritePlan((commands.PUT, [key, value], ttl_ms, 0), lambda _: OK, replan=replan)
    compares = [commands.compare_exists(key, condition == b"XX")] if condition else []
    put = put_operation(key, value, ttl_ms) if ttl_ms >= 0 else commands.op_delete(key)  # if already expired
    if returns_previous:
        get = commands.op_get(key)
        return _plan_exchange(key, commands.txn(compares, [get, put], [get]))._replace(replan=replan)
    txn = commands.txn(compares, [put])  # Without a condition, the result may be that of the PUT which it replaces.
    return WritePlan(txn, lambda result: OK if not condition or result.succeeded else None, replan=replan)


def _plan_exchange(key: bytes, exchange: commands.Txn) -> WritePlan:
    """Plan a transaction that reads a key and then changes it. If the key is a collection, it is only read."""
    checked = commands.txn([*exchange.compares, commands.compare_plain(key)], exchange.then, exchange.then[:1])
    return WritePlan(checked, _previous_value, identity=exchange)


def _previous_value(result: WriteResult) -> Reply:
    """Return the key's previous value from the result of a transaction whose first operation read the key, or None if
    the key did not exist.
    """
    return string_of(result.op_results[0])


def _set(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    if (plan := _plan_set(arguments)) is not None:
        return buffer.execute_plan(plan)
    key, value = arguments[:2]
    condition, returns_previous, *_ = _set_options(arguments)
    previous = buffer.get(key) if returns_previous else buffer.peek(key)
    is_done = not condition or (previous is not None) == (condition == b"XX")
    if is_done:
        buffer.put_string(key, value, previous)
    if returns_previous:
        return None if previous is None else previous.value
    return OK if is_done else None


def _setex_planner(name: str, unit: bytes) -> Planner:
    """Return a function that expresses SETEX or PSETEX as the equivalent SET."""
    return lambda arguments: _plan_set([arguments[0], arguments[2], unit, arguments[1]], name)


def _plan_msetnx(arguments: Arguments) -> WritePlan:
    pairs = _pairs("msetnx", arguments)
    compares = [commands.compare_exists(key, False) for key in pairs]
    puts = [commands.op_put(*pair) for pair in pairs.items()]
    plan = WritePlan(commands.txn(compares, puts), lambda result: int(result.succeeded))
    return _with_marks(plan) if any(map(resembles_hash, pairs.values())) else plan


def _pairs(name: str, arguments: Arguments) -> dict[bytes, bytes]:
    if len(arguments) % 2:
        raise wrong_arity(name)
    pairs = dict(zip(arguments[::2], arguments[1::2], strict=True))
    for key, value in pairs.items():
        check_key_and_value(key, value)
    return pairs


def _plan_mset(arguments: Arguments) -> WritePlan:
    plan = WritePlan(commands.put(_pairs("mset", arguments).items()), lambda _: OK)
    return _with_marks(plan) if any(map(resembles_hash, arguments[1::2])) else plan


def _plan_getdel(arguments: Arguments) -> WritePlan:
    key = arguments[0]
    return _plan_exchange(key, commands.txn([], [commands.op_get(key), commands.op_delete(key)]))


def _getex(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key = arguments[0]
    options = _parse_options(arguments[1:], (b"PERSIST", *_EXPIRY_OPTIONS))
    item = buffer.get(key)
    if item is None:
        return None
    ttl_ms = lifetime_ms("getex", options.expiry, options.time, buffer.wall_ms) if options.time else 0
    if ttl_ms < 0:
        buffer.delete(key)
    elif ttl_ms or (options.expiry and item.deadline_ms + item.ttl_ms):
        buffer.expire(key, item, ttl_ms)
    return item.value


def _append(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, more = arguments
    item = buffer.get(key) or BufferedValue(b"")
    buffer.put_string(key, item.value + more, item)
    return len(item.value) + len(more)


def _getrange(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    first, last = map(parse_integer, arguments[1:])
    value = buffer.value(arguments[0]) or b""
    if first < 0 and last < 0 and first > last:
        return b""
    first = max(0, first + len(value) if first < 0 else first)
    last = max(0, last + len(value) if last < 0 else last)
    return value[first : last + 1]


def _setrange(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, offset, part = arguments[0], parse_integer(arguments[1]), arguments[2]
    if offset < 0:
        raise CommandError("ERR offset is out of range")
    item = buffer.get(key) or BufferedValue(b"")
    if not part:
        return len(item.value)
    if offset + len(part) > limits.VALUE_BYTES_MAX:
        raise LimitExceeded(TOO_LONG)
    value = item.value.ljust(offset, b"\0")
    value = value[:offset] + part + value[offset + len(part) :]
    buffer.put_string(key, value, item)
    return len(value)


_EXPIRY = "EX seconds | PX milliseconds | EXAT unix-time-seconds | PXAT unix-time-milliseconds"


_command = partial(KeyCommand, group="string")


# Counters.


_EXPONENT_MAX = 4_931
"""The largest decimal exponent of a long double, the type in which Redis adds floats."""
_FLOAT_CHARACTERS_MAX = 10_000
"""The maximum length of a float argument. Any long double fits, even without exponent notation."""
_EXACT = Context(prec=2 * _FLOAT_CHARACTERS_MAX)


def _counter_command(usage: str, summary: str, *, sign: int = 1) -> KeyCommand:
    has_delta = not usage.endswith(" key")

    def plan(arguments: Arguments) -> WritePlan:
        delta = sign * (parse_integer(arguments[1]) if has_delta else 1)
        if delta > commands.INTEGER_MAX:
            raise CommandError("ERR decrement would overflow")
        return WritePlan(commands.increment(arguments[0], delta), lambda result: result.body)

    return _command(usage, summary, writes=True, plan=plan)


def _incrbyfloat(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, delta = arguments
    item = buffer.get(key) or BufferedValue(b"0")
    value = add_floats(parse_float(item.value), parse_float(delta))
    buffer.put_string(key, value, item)
    return value


def add_floats(current: Decimal, delta: Decimal) -> bytes:
    """Return the exact sum as text, without trailing zeros. Raises CommandError if it is out of range."""
    total = _EXACT.add(current, delta)
    if total.adjusted() > _EXPONENT_MAX:
        raise CommandError("ERR increment would produce NaN or Infinity")
    text = f"{total:f}"
    text = text.rstrip("0").rstrip(".") if "." in text else text
    if len(text) > _FLOAT_CHARACTERS_MAX:
        raise LimitExceeded(
            f"ERR the result of the increment would be longer than {_FLOAT_CHARACTERS_MAX} characters; use fewer digits"
        )
    return b"0" if text == "-0" else text.encode()


def parse_float(text: bytes, error_message: str = NOT_A_FLOAT) -> Decimal:
    """Parse a finite float within the range that Redis accepts. Raises CommandError."""
    if len(text) > _FLOAT_CHARACTERS_MAX:
        raise CommandError(f"{error_message}: it is longer than {_FLOAT_CHARACTERS_MAX} characters")
    try:
        number = Decimal(text.decode("ascii"))
    except (InvalidOperation, UnicodeDecodeError):
        raise CommandError(error_message) from None
    is_plain = text.strip() == text and b"_" not in text
    if not is_plain or not number.is_finite() or abs(number.adjusted()) > _EXPONENT_MAX:
        raise CommandError(error_message)
    return number


COMMANDS = (
    _command("get key", "Get the value of a key", lambda buffer, keys: buffer.value(keys[0]), plan=_plan_get),
    _command(f"set key value [NX | XX] [GET] [{_EXPIRY} | KEEPTTL]", "Set a key, with optional conditions and a TTL",
        _set, writes=True, plan=_plan_set),
    _command("setnx key value", "Set a key if it does not exist", writes=True, plan=_plan_msetnx),
    _command("setex key seconds value", "Set a key with a TTL in seconds",
        writes=True, plan=_setex_planner("setex", b"EX")),
    _command("psetex key milliseconds value", "Set a key with a TTL in milliseconds",
        writes=True, plan=_setex_planner("psetex", b"PX")),
    _command("mget key+", "Get the values of several keys", plan=lambda keys: ReadPlan(keys, _values)),
    _command("mset (key value)+", "Set several keys atomically", writes=True, plan=_plan_mset),
    _command("msetnx (key value)+", "Set several keys atomically if none exists", writes=True, plan=_plan_msetnx),
    _command("getset key value", "Set a key and return its old value",
        writes=True, plan=lambda words: _plan_set([*words, b"GET"])),
    _command("getdel key", "Delete a key and return its value", writes=True, plan=_plan_getdel),
    _command(f"getex key [{_EXPIRY} | PERSIST]", "Get a value and optionally change its TTL", _getex, writes=True),
    _command("append key value", "Append to a value", _append, writes=True),
    _command("strlen key", "Get the length of a value", lambda buffer, keys: len(buffer.value(keys[0]) or b"")),
    _command("getrange key start end", "Get part of a value", _getrange),
    _command("substr key start end", "Get part of a value", _getrange),
    _command("setrange key offset value", "Overwrite part of a value", _setrange, writes=True),
    _counter_command("incr key", "Add 1 to a number"),
    _counter_command("decr key", "Subtract 1 from a number", sign=-1),
    _counter_command("incrby key increment", "Add to a number"),
    _counter_command("decrby key decrement", "Subtract from a number", sign=-1),
    _command("incrbyfloat key increment", "Add a decimal number to a value", _incrbyfloat, writes=True),
)  # fmt: skip
