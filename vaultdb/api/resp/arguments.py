"""The arguments of a Redis command, and parsers for common ones. They raise CommandError."""

from __future__ import annotations

import math
import re
from collections import deque
from collections.abc import Iterator
from contextlib import suppress

from vaultdb.api.resp.replies import NOT_A_FLOAT, NOT_AN_INTEGER, SYNTAX, CommandError
from vaultdb.kv import commands

Arguments = list[bytes]
"""The words of a request after the command name."""

NOT_POSITIVE = "ERR value is out of range, must be positive"
NO_KEYS = "ERR numkeys should be greater than 0"
_DOUBLE = re.compile(
    rb"[+-]?(?:(?P<digits>\d++\.?\d*+|\.\d++)(?:e[+-]?\d++)?|inf(?:inity)?"
    rb"|(?P<hex>0x[\da-f]++\.?[\da-f]*+(?:p[+-]?\d++)?))",
    re.IGNORECASE,
)


def shown(word: bytes) -> str:
    """Decode a word for an error message. Like Redis, cut it off at the first NUL."""
    return word.partition(b"\0")[0].decode(errors="replace")


def parse_integer(text: bytes, error_message: str = NOT_AN_INTEGER) -> int:
    """Parse a 64-bit integer as strictly as Redis does: no spaces, plus sign or leading zeros. Raises CommandError."""
    digits = text[1:] if text[:1] == b"-" else text
    if digits.isdigit() and len(digits) < 20 and (digits[0] != 48 or text == b"0"):
        number = int(text)
        if commands.INTEGER_MIN <= number <= commands.INTEGER_MAX:
            return number
    raise CommandError(error_message)


def parse_at_least(text: bytes, minimum: int, error_message: str = NOT_POSITIVE) -> int:
    number = parse_integer(text, error_message)
    if number < minimum:
        raise CommandError(error_message)
    return number


def parse_signed_count(text: bytes) -> int:
    """Parse an integer whose absolute value fits into 64 bits too."""
    number, most = parse_integer(text), commands.INTEGER_MAX
    if number < -most:
        raise CommandError(f"ERR value is out of range, value must between {-most} and {most}")
    return number


def parse_double(text: bytes, error_message: str = NOT_A_FLOAT, *, may_overflow: bool = False) -> float:
    """Parse a floating-point number as C does. It may be infinite, but not NaN."""
    if found := _DOUBLE.fullmatch(text):
        with suppress(OverflowError):
            number = float.fromhex(text.decode()) if found["hex"] else float(text)
            if may_overflow or 0 < abs(number) < math.inf or not (found["digits"] or b"").strip(b"0."):
                return number
    raise CommandError(error_message)


def parse_timeout_ms(text: bytes, now_ms: int) -> int:
    """Parse the timeout of a blocking command, which is given in seconds."""
    timeout_ms = 1_000 * parse_double(text, "ERR timeout is not a float or out of range")
    return check_timeout_ms(timeout_ms, now_ms)


def check_timeout_ms(timeout_ms: float, now_ms: int) -> int:
    if timeout_ms <= -1:
        raise CommandError("ERR timeout is negative")
    if timeout_ms + now_ms > commands.INTEGER_MAX:
        raise CommandError("ERR timeout is out of range")
    return math.ceil(timeout_ms)


def parse_choice(word: bytes, first: bytes, second: bytes) -> bool:
    """Parse one of two keywords, and return whether it is the second."""
    if word.upper() not in (first, second):
        raise CommandError(SYNTAX)
    return word.upper() == second


def parse_multi_pop(arguments: Arguments, first: bytes, second: bytes) -> tuple[list[bytes], bool, int]:
    """Parse `numkeys key+ (first | second) [COUNT count]`."""
    options = Options(arguments[1:])
    keys = [options.value() for _ in range(parse_at_least(arguments[0], 1, NO_KEYS))]
    is_second, count = parse_choice(options.value(), first, second), 0
    for option in options.names():
        if option != b"COUNT" or count:
            raise CommandError(SYNTAX)
        count = parse_at_least(options.value(), 1, "ERR count should be greater than 0")
    return keys, is_second, count or 1


def parse_sample(arguments: Arguments, option: bytes) -> tuple[int, bool]:
    """Parse `[count [option]]` of ZRANDMEMBER and HRANDFIELD."""
    count = parse_signed_count(arguments[0]) if arguments else 1
    if [word.upper() for word in arguments[1:]] not in ([], [option]):
        raise CommandError(SYNTAX)
    if len(arguments) > 1 and abs(count) > commands.INTEGER_MAX // 2:
        raise CommandError("ERR value is out of range")
    return count, len(arguments) > 1


def counted_keys(arguments: Arguments) -> list[bytes]:
    """Return the keys of `numkeys key+ ...`, or none if the number is invalid."""
    with suppress(CommandError):
        if (count := parse_at_least(arguments[0], 1)) < len(arguments):
            return arguments[1 : 1 + count]
    return []


class Options(deque[bytes]):
    """The arguments that have not been parsed yet."""

    def names(self) -> Iterator[bytes]:
        """Consume and yield each option in upper case. The caller consumes its values."""
        while self:
            yield self.popleft().upper()

    def value(self) -> bytes:
        if not self:
            raise CommandError(SYNTAX)
        return self.popleft()
