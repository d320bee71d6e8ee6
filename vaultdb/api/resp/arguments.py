"""Arguments of commands, and the numbers among them."""

from __future__ import annotations

from vaultdb.api.resp.replies import NOT_AN_INTEGER, CommandError
from vaultdb.kv import commands

Arguments = list[bytes]
"""Without the name of the command."""


def parse_integer(text: bytes, error_message: str = NOT_AN_INTEGER) -> int:
    """A number of 64 bits as Redis takes it: without spaces, sign + or leading zeros. Raises Refusal."""
    digits = text[1:] if text[:1] == b"-" else text
    if digits.isdigit() and len(digits) < 20 and (digits[0] != 48 or text == b"0"):
        number = int(text)
        if commands.INTEGER_MIN <= number <= commands.INTEGER_MAX:
            return number
    raise CommandError(error_message)
