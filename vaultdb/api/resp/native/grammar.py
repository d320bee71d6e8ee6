"""Parses the arguments of native commands into read levels, ranges, operations and comparisons.

Invalid arguments raise the same errors as over HTTP. This module does no I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import lru_cache
from typing import Any, TypeVar

from vaultdb import decimals, limits
from vaultdb.api.model import levels, operations, ranges
from vaultdb.api.model.errors import too_many_operations, with_position
from vaultdb.api.model.levels import LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.model.ranges import Range
from vaultdb.errors import BadRequest, TooLarge, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import Op

T = TypeVar("T")
Options = Mapping[bytes, Callable[[str, bytes], Any] | None]
"""Maps each option's name to the parser of its value, which may raise BadRequest, or to None if the option takes no
value.
"""


class ArgumentReader:
    """Reads the arguments of a command one by one."""

    def __init__(self, words: Sequence[bytes]) -> None:
        self._words = words
        self._next = 0

    def __bool__(self) -> bool:
        """Return whether any arguments are left."""
        return self._next < len(self._words)

    def peek(self) -> bytes:
        """Return the next argument in upper case without consuming it, or b"" at the end."""
        return self._words[self._next].upper() if self else b""

    def take(self, what: str) -> bytes:
        """Consume and return the next argument. Raises BadRequest, saying that `what` is missing, if there is none."""
        if not self:
            raise BadRequest(f"{what} is missing")
        self._next += 1
        return self._words[self._next - 1]

    def take_counted(self, what: str) -> Sequence[bytes]:
        """Consume a count and then that many arguments, and return the arguments. Raises BadRequest."""
        count = integer(what, self.take(what))
        left = len(self._words) - self._next
        if not 1 <= count <= left:
            problem = "it must be at least 1" if count < 1 else f"only {left} arguments follow"
            raise BadRequest(f"{what} is given as {count}, but {problem}")
        self._next += count
        return self._words[self._next - count : self._next]

    def options(self, allowed: Options) -> dict[bytes, Any]:
        """Consume the options that come next, in any order, and return their values by name. Raises BadRequest."""
        found: dict[bytes, Any] = {}
        while (name := self.peek()) in allowed:
            if name in found:
                raise BadRequest(f"{name.decode()} is given twice")
            self._next += 1
            parse_value = allowed[name]
            title = name.decode()
            found[name] = True if parse_value is None else parse_value(title, self.take(f"the argument of {title}"))
        return found

    def expect_end(self, allowed: Collection[bytes] = ()) -> None:
        """Raise BadRequest if any arguments are left."""
        if self:
            hint = (f"; the valid options are {b', '.join(allowed).decode()}") if allowed else ""
            raise BadRequest(f"unexpected argument {shown(self._words[self._next])}{hint}")


def parse_options(arguments: Sequence[bytes], allowed: Options) -> dict[bytes, Any]:
    """Parse arguments that consist only of options. Raises BadRequest."""
    words = ArgumentReader(arguments)
    found = words.options(allowed)
    words.expect_end(allowed)
    return found


def integer(name: str, text: bytes) -> int:
    """Parse a 64-bit integer. Raises BadRequest, naming the argument."""
    digits = text.removeprefix(b"-")
    if digits.isdigit() and len(digits) < 20 and commands.INTEGER_MIN <= (number := int(text)) <= commands.INTEGER_MAX:
        return number
    raise BadRequest(f"{name} is {shown(text)}; it must be a 64-bit integer")


def revision(name: str, text: bytes) -> int:
    return levels.parse_number(name, text.decode("latin-1"), 0, levels.REVISION_MAX)


@lru_cache(maxsize=256)
def parse_level(text: bytes) -> ConsistencyLevel:
    """Parse a read level: linearizable, session:REVISION, bounded:MS or stale. Raises BadRequest."""
    name, _, bound = text.decode("latin-1").lower().partition(":")
    if name == "session":
        return ConsistencyLevel(
            name, min_revision=levels.parse_number("the revision in session:REVISION", bound, 0, levels.REVISION_MAX)
        )
    if name == "bounded":
        return ConsistencyLevel(
            name,
            levels.parse_number("MS (milliseconds) in the read level bounded:MS", bound, 0, levels.STALENESS_MS_MAX),
        )
    if not bound and name in ("linearizable", "stale"):
        return LINEARIZABLE if name == "linearizable" else STALE
    raise BadRequest(f"the read level is {shown(text)}; it must be linearizable, session:REVISION, bounded:MS or stale")


# Ranges.


def _bound(_: str, key: bytes) -> bytes:
    if key:
        commands.check_key(key)
    return key


def _key(_: str, key: bytes) -> bytes:
    commands.check_key(key)
    return key


RANGE_USAGE = "PREFIX prefix | KEY key | START start [END end] | END end"
RANGE: Options = {b"PREFIX": _bound, b"START": _bound, b"END": _bound, b"KEY": _key}


def parse_range(options: Mapping[bytes, Any]) -> Range | None:
    """Return the range that the options select, or None if they name none. Raises BadRequest."""
    bounds = {name.decode().lower(): options[name] for name in RANGE if name in options}
    key = bounds.pop("key", None)
    if key is not None:
        if bounds:
            raise BadRequest(f"KEY cannot be combined with {min(bounds).upper()}")
        # The end of a deleted range may not be longer than a key. A key of maximum length can serve as a prefix
        # instead, because no other key begins with it.
        return Range.of_prefix(key) if len(key) == limits.KEY_BYTES_MAX else Range.of_key(key)
    return ranges.range_from_bounds(bounds)


# Operations.


ConditionalOp = tuple[Op, int | None]
"""An operation, and the revision that its key must have, or None if it is unconditional."""


def _text(_: str, word: bytes) -> str:
    return word.decode("latin-1")


def _amount(name: str, text: bytes) -> commands.Amount:
    return text if decimals.has_point_or_exponent(text) else integer(name, text)


IF = b"IF"
_OPTIONS: Mapping[bytes, Options] = {
    b"PUT": {b"TTL": integer, b"LEASE": _text, IF: revision},
    b"PUTSTRING": {},
    b"DELETE": {IF: revision},
    b"GET": {IF: revision},
    b"INCREMENT": {b"BY": _amount, b"MIN": _amount, b"MAX": _amount, IF: revision},
    b"APPEND": {b"TTL": integer},
    b"LAST": {},
}
_PLAIN_OPERATIONS: Mapping[bytes, Callable[..., Op]] = {
    b"PUT": commands.op_put,
    b"PUTSTRING": commands.op_put_string,
    b"DELETE": commands.op_delete,
    b"GET": commands.op_get,
    b"INCREMENT": lambda key: commands.op_increment(key, 1),
    b"APPEND": commands.append,
    b"LAST": commands.op_last,
}
"""The constructors of operations without options, by verb."""
_FIELDS = {b"TTL": "ttl_ms", b"LEASE": "lease", b"BY": "by", b"MIN": "min", b"MAX": "max"}


def parse_operation(words: ArgumentReader) -> ConditionalOp:
    """Parse the operation that begins with the next argument. Raises BadRequest or TooLarge."""
    verb = words.peek()
    if verb not in _OPTIONS:
        raise BadRequest(
            f"an operation must begin with one of {', '.join(map(bytes.decode, _OPTIONS))}, not {shown(verb)}"
        )
    words.take("an operation")
    return parse_operands(verb, words)


def parse_operands(verb: bytes, words: ArgumentReader) -> ConditionalOp:
    """Parse the key, value and options of an operation whose verb has been consumed. Raises BadRequest or TooLarge."""
    key = words.take("the key")
    has_value = verb in (b"PUT", b"APPEND", b"PUTSTRING")
    parts = [key, words.take("the value")] if has_value else [key]
    found = words.options(_OPTIONS[verb])
    if not found:
        return _PLAIN_OPERATIONS[verb](*parts), None
    if_revision = found.pop(IF, None)
    fields = {_FIELDS[name]: value for name, value in found.items()}
    if has_value:
        fields["value"] = parts[1]
    return operations.parse_operation({verb.decode().lower(): key, **fields}), if_revision


_SECTIONS = (b"IF", b"THEN", b"ELSE")


def parse_each(
    location: str, words: ArgumentReader, parse: Callable[[ArgumentReader], T], operations_max: int
) -> Iterator[T]:
    """Yield the items that `parse` reads up to the next IF, THEN or ELSE. An error names the failed item as
    `location[index]`.
    """
    count = 0
    while words and words.peek() not in _SECTIONS:
        if count == operations_max:
            raise too_many_operations(operations_max)
        try:
            yield parse(words)
        except (BadRequest, TooLarge) as error:
            raise with_position(error, f"{location}[{count}]") from error
        count += 1


# Transactions.

_FIRST_SECTIONS = (b"IF", b"THEN")
_NEXT_SECTIONS: Mapping[bytes, tuple[bytes, ...]] = {b"IF": (b"THEN",), b"THEN": (b"ELSE",), b"ELSE": ()}
_RELATIONS = {symbol.encode(): relation for symbol, relation in commands.RELATIONS.items()}
_BOUNDS: Options = {b"PREFIX": _bound, b"START": _bound, b"END": _bound}


def _parse_comparison(words: ArgumentReader) -> commands.Compare:
    what = words.take("a comparison").upper()
    if what in (b"EXISTS", b"MISSING"):
        return commands.compare_exists(words.take("the key"), what == b"EXISTS")
    if what == b"UNCHANGED":
        bounds = {name.decode().lower(): bound for name, bound in words.options(_BOUNDS).items()}
        state = words.options({b"COUNT": integer, b"SINCE": revision})
        if len(state) != 2:
            raise BadRequest(
                "UNCHANGED requires both COUNT and SINCE;"
                " the syntax is UNCHANGED [PREFIX prefix] [START start] [END end] COUNT n SINCE revision"
            )
        return operations.compare_range(bounds, state[b"COUNT"], state[b"SINCE"])
    if what not in (b"REVISION", b"VALUE", b"NUMBER"):
        raise BadRequest(
            f"a comparison must begin with REVISION, VALUE, NUMBER, EXISTS, MISSING or UNCHANGED, not {shown(what)}"
        )
    key, relation, operand = words.take("the key"), words.take("the relation"), words.take("the value to compare with")
    if relation not in _RELATIONS:
        raise BadRequest(f"the relation is {shown(relation)}; it must be one of = != < > <= >=")
    if what == b"REVISION":
        return commands.compare_revision(key, revision("the revision", operand), _RELATIONS[relation])
    compare = commands.compare_number if what == b"NUMBER" else commands.compare_value
    return compare(key, operand, _RELATIONS[relation])


def _parse_txn_operation(words: ArgumentReader) -> Any:
    found, if_revision = parse_operation(words)
    if if_revision is not None:
        raise BadRequest(
            "an operation in a transaction cannot have its own IF condition; move the condition before THEN"
        )
    return found


def put_only_transaction(words: Sequence[bytes]) -> commands.Txn | None:
    """Return the command for a valid transaction of the form THEN PUT key value PUT key value …, or None for anything
    else.
    """
    pairs = plain_puts(words[1:], limits.COMMAND_OPERATIONS_MAX) if words[0] == b"THEN" else None
    return (
        None if pairs is None else commands.unchecked_txn([], [(commands.PUT, key, value) for key, value in pairs], [])
    )


def plain_puts(words: Sequence[bytes], operations_max: int) -> list[tuple[bytes, bytes]] | None:
    """Return the keys and values of PUT key value PUT key value …, or None if the arguments have another form or exceed
    the limits of one command.

    This is a fast path: parsing each operation separately takes ten times as long.
    """
    count = len(words) // 3
    if len(words) != 3 * count or not 0 < count <= operations_max:
        return None
    keys, values = words[1::3], words[2::3]
    key_sizes, value_sizes = [*map(len, keys)], [*map(len, values)]
    if (
        words[::3].count(b"PUT") != count
        or min(key_sizes) == 0
        or max(key_sizes) > limits.KEY_BYTES_MAX
        or max(value_sizes) > limits.VALUE_BYTES_MAX
        or sum(key_sizes) + sum(value_sizes) > limits.COMMAND_BYTES_MAX
        or commands.has_summary(values)
    ):
        return None
    return [*zip(keys, values, strict=True)]


def parse_transaction(words: ArgumentReader) -> commands.Txn:
    """Parse [IF …] THEN … [ELSE …] into a transaction. Raises BadRequest or TooLarge."""
    parts: dict[bytes, list[Any]] = {}
    allowed: tuple[bytes, ...] = _FIRST_SECTIONS
    while words:
        section = words.take("a section").upper()
        if section not in allowed:
            raise BadRequest(f"unexpected {shown(section)}; the syntax of a transaction is [IF …] THEN … [ELSE …]")
        allowed = _NEXT_SECTIONS[section]
        parse, location = (
            (_parse_comparison, "compare") if section == b"IF" else (_parse_txn_operation, section.decode().lower())
        )
        parts[section] = list(parse_each(location, words, parse, limits.COMMAND_OPERATIONS_MAX))
    if not parts.get(b"THEN") and not parts.get(b"ELSE"):
        raise BadRequest("the transaction has no operations; add at least one after THEN")
    return commands.txn(parts.get(b"IF", []), parts.get(b"THEN", []), parts.get(b"ELSE", []))
