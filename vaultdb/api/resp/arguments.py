"""The arguments of a Redis command, and the parser for integer arguments."""

from __future__ import annotations

from vaultdb.api.resp.replies import NOT_AN_INTEGER, CommandError
from vaultdb.kv import commands

Arguments = list[bytes]
"""The words of a request after the command name."""


def parse_integer(text: bytes, error_message: str = NOT_AN_INTEGER) -> int:
    """Parse a 64-bit integer as strictly as Redis does: no spaces, plus sign or leading zeros. Raises CommandError."""
    digits = text[1:] if text[:1] == b"-" else text
    if digits.isdigit() and len(digits) < 20 and (digits[0] != 48 or text == b"0"):
        number = int(text)
        if commands.INTEGER_MIN <= number <= commands.INTEGER_MAX:
            return number
    raise CommandError(error_message)
