"""Commands that treat a string as an array of bits. Bit 0 is the highest bit of the first byte."""

from __future__ import annotations

import operator
import re
from functools import partial
from typing import NamedTuple

from vaultdb import limits
from vaultdb.api.resp.arguments import Arguments, Options, parse_choice, parse_integer
from vaultdb.api.resp.command import KeyCommand
from vaultdb.api.resp.commands.newer_options import refuse_newer_option
from vaultdb.api.resp.replies import SYNTAX, CommandError, LimitExceeded, Reply
from vaultdb.api.resp.txn.buffer import TOO_LONG, BufferedValue, TxnBuffer

_OFFSETS = 2**32
"""Redis refuses offsets from this one on. Lower ones can be read even if they are beyond our limit on values."""
_BAD_OFFSET = "ERR bit offset is not an integer or out of range"
_BAD_TYPE = "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is."
_TYPE = re.compile(rb"([iu])([1-9]\d?)")
_OPERATORS = {b"AND": operator.and_, b"OR": operator.or_, b"XOR": operator.xor, b"NOT": operator.xor}
_OPERANDS = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}
_STEP_FIELDS = 64


def _parse_offset(text: bytes, unit: int = 1) -> int:
    offset = parse_integer(text, _BAD_OFFSET) * unit
    if not 0 <= offset < _OFFSETS:
        raise CommandError(_BAD_OFFSET)
    return offset


def _read_bits(value: bytes | bytearray, start: int, stop: int) -> int:
    """Return the bits from `start` up to `stop` as an unsigned number. Those beyond the value are 0."""
    first, end = start // 8, -(-stop // 8)
    return int.from_bytes(value[first:end].ljust(end - first, b"\0")) >> -stop % 8 & (1 << stop - start) - 1


def _flip_bits(value: bytearray, start: int, stop: int, mask: int) -> None:
    first, end = start // 8, -(-stop // 8)
    value[first:end] = (int.from_bytes(value[first:end]) ^ mask << -stop % 8).to_bytes(end - first)


class _Field(NamedTuple):
    """One operation of BITFIELD."""

    action: bytes
    start: int
    stop: int
    is_signed: bool = False
    operand: int = 0
    overflow: bytes = b"WRAP"

    def execute(self, value: bytearray) -> int | None:
        size = 1 << self.stop - self.start
        lowest = -size // 2 if self.is_signed else 0
        old = (_read_bits(value, self.start, self.stop) - lowest) % size + lowest
        if self.action == b"GET":
            return old
        # Like Redis, SET reads a negative operand for an unsigned field as a large number.
        new = old + self.operand if self.action == b"INCRBY" else self.operand if lowest else self.operand % 2**64
        if not lowest <= new < lowest + size:
            if self.overflow == b"FAIL":
                return None
            new = (new - lowest) % size + lowest if self.overflow == b"WRAP" else lowest + (size - 1) * (new > 0)
        _flip_bits(value, self.start, self.stop, (old ^ new) % size)
        return new if self.action == b"INCRBY" else old


def _execute_fields(buffer: TxnBuffer, key: bytes, fields: list[_Field]) -> list[int | None]:
    """The value grows to hold every field that may be written, even if its operation fails."""
    item = buffer.get(key) or BufferedValue(b"")
    size_bytes = -(-max([field.stop for field in fields if field.action != b"GET"], default=0) // 8)
    if size_bytes > limits.VALUE_BYTES_MAX:
        raise LimitExceeded(f"{TOO_LONG}; use bit offsets below {8 * limits.VALUE_BYTES_MAX}, and several keys")
    value, replies = bytearray(item.value.ljust(size_bytes, b"\0")), []
    for position, field in enumerate(fields, 1):
        if not position % _STEP_FIELDS:
            buffer.checkpoint()
        replies.append(field.execute(value))
    if size_bytes and value != item.value:
        buffer.put_string(key, bytes(value), item)
    return replies


def _parse_field(action: bytes, words: Options, overflow: bytes) -> _Field:
    found = _TYPE.fullmatch(words.value())
    if found is None or (width := int(found[2])) > (64 if found[1] == b"i" else 63):
        raise CommandError(_BAD_TYPE)
    text = words.value()
    start = _parse_offset(text[1:], width) if text.startswith(b"#") else _parse_offset(text)
    operand = 0 if action == b"GET" else parse_integer(words.value())
    return _Field(action, start, start + width, found[1] == b"i", operand, overflow)


def _bitfield(buffer: TxnBuffer, arguments: Arguments, *, may_write: bool = True) -> Reply:
    words, overflow, fields = Options(arguments[1:]), b"WRAP", []
    for position, action in enumerate(words.names(), 1):
        if not position % _STEP_FIELDS:
            buffer.checkpoint()
        if action not in _OPERANDS or len(words) < _OPERANDS[action]:
            raise CommandError(SYNTAX)
        if action != b"OVERFLOW":
            fields.append(_parse_field(action, words, overflow))
        elif (overflow := words.value().upper()) not in (b"WRAP", b"SAT", b"FAIL"):
            raise CommandError("ERR Invalid OVERFLOW type specified")
    if not may_write and any(field.action != b"GET" for field in fields):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    return _execute_fields(buffer, arguments[0], fields)


def _setbit(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    key, offset, bit = arguments[0], _parse_offset(arguments[1]), arguments[2]
    if bit not in (b"0", b"1"):
        raise CommandError("ERR bit is not an integer or out of range")
    return _execute_fields(buffer, key, [_Field(b"SET", offset, offset + 1, operand=int(bit))])[0]


def _getbit(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    offset = _parse_offset(arguments[1])
    return _read_bits(buffer.value(arguments[0]) or b"", offset, offset + 1)


def _parse_range(words: Arguments) -> tuple[int, int, int]:
    """Parse `[start [end [BYTE | BIT]]]`. Return the two indexes, and the number of bits in their unit."""
    if len(words) > 3:
        raise CommandError(SYNTAX)
    first = parse_integer(words[0]) if words else 0
    unit = 1 if len(words) == 3 and parse_choice(words[2], b"BYTE", b"BIT") else 8
    return first, parse_integer(words[1]) if len(words) > 1 else -1, unit


def _bit_range(value: bytes, first: int, last: int, unit: int) -> tuple[int, int]:
    """Return the first bit of a range, and the one after its last. Negative indexes count from the end."""
    length = 8 * len(value) // unit
    first, last = (max(0, index + length) if index < 0 else index for index in (first, last))
    last = min(last, length - 1)
    return (unit * first, unit * (last + 1)) if first <= last else (0, 0)


def _bitcount(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    first, last, unit = _parse_range(arguments[1:])
    value = buffer.value(arguments[0]) or b""
    return 0 if last < first < 0 else _read_bits(value, *_bit_range(value, first, last, unit)).bit_count()


def _bitpos(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    if (bit := parse_integer(arguments[1])) not in (0, 1):
        raise CommandError("ERR The bit argument must be 1 or 0.")
    bounds, value = _parse_range(arguments[2:]), buffer.value(arguments[0])
    if value is None:
        return -bit
    start, stop = _bit_range(value, *bounds)
    if matches := _read_bits(value, start, stop) ^ (0 if bit else (1 << stop - start) - 1):
        return stop - matches.bit_length()
    return stop if stop and not bit and len(arguments) < 4 else -1  # Without an end, zeros follow the value.


def _bitop(buffer: TxnBuffer, arguments: Arguments) -> Reply:
    name, target, sources = arguments[0].upper(), arguments[1], arguments[2:]
    if name not in _OPERATORS:
        refuse_newer_option("bitop", name)
        raise CommandError(SYNTAX)
    if name == b"NOT" and len(sources) > 1:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    result, size_bytes = -1 if name in (b"AND", b"NOT") else 0, 0
    for key in sources:
        buffer.checkpoint()
        value = buffer.value(key) or b""
        # In this byte order, a shorter value is padded with zeros at its end.
        result, size_bytes = _OPERATORS[name](result, int.from_bytes(value, "little")), max(size_bytes, len(value))
    if size_bytes:
        buffer.put_string(target, (result & (1 << 8 * size_bytes) - 1).to_bytes(size_bytes, "little"))
    else:
        buffer.delete(target)
    return size_bytes


_read = partial(KeyCommand, group="bitmap")
_write = partial(_read, writes=True)
_RANGE = "[start [end [BYTE | BIT]]]"

COMMANDS = (
    _write("setbit key offset value", "Set a bit, and return its old value", _setbit),
    _read("getbit key offset", "Get a bit", _getbit),
    _read(f"bitcount key {_RANGE}", "Count the bits that are 1", _bitcount),
    _read(f"bitpos key bit {_RANGE}", "Find the first bit that is 0 or 1", _bitpos),
    _write("bitop (AND | OR | XOR | NOT) destination key+", "Combine values bit by bit, and store the result", _bitop),
    _write("bitfield key [GET encoding offset | SET encoding offset value | INCRBY encoding offset increment"
        " | OVERFLOW (WRAP | SAT | FAIL)]+", "Read and change integers of up to 64 bits within a value", _bitfield),
    _read("bitfield_ro key [GET encoding offset]+", "Read integers of up to 64 bits within a value",
        partial(_bitfield, may_write=False), plan=lambda _: None),  # Only a transaction can use time slices.
)  # fmt: skip
