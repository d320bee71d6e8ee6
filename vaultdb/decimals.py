"""Decimal numbers as transactions compare and add them: exactly, and in the same way on every node."""

from __future__ import annotations

import re
from decimal import MAX_EMAX, MIN_EMIN, ROUND_HALF_EVEN, Context, Decimal, Rounded

# The grammar and the length decide what a command does, so they belong to version 5 of the commands.
BYTES_MAX = 512
_NUMBER = re.compile(rb"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,4})?")
# Every field is given, because the defaults come from a context that a program can change.
_EXACT = Context(BYTES_MAX, ROUND_HALF_EVEN, MIN_EMIN, MAX_EMAX, capitals=1, clamp=0, flags=[], traps=[Rounded])


def parse(value: bytes) -> Decimal | None:
    """Parse a decimal number such as 12, -0.5 or 1e-07. Return None if `value` is not one."""
    return Decimal(value.decode()) if len(value) <= BYTES_MAX and _NUMBER.fullmatch(value) else None


def fixed_point(number: Decimal) -> bytes | None:
    """Format a number without an exponent. Return None if it is not finite, or needs more than BYTES_MAX characters."""
    if not number.is_finite() or abs(number.adjusted()) > BYTES_MAX:
        return None
    text = f"{number:f}".encode()
    return text if len(text) <= BYTES_MAX else None


def add(left: Decimal, right: Decimal) -> bytes | None:
    """Return the exact sum as an increment stores it, or None if it needs more than BYTES_MAX characters."""
    try:
        return fixed_point(_EXACT.add(left, right))
    except Rounded:
        return None


def has_point_or_exponent(text: bytes) -> bool:
    """Return whether `text` is a number that makes an increment decimal, such as 5.0 or 5e0, but not 5."""
    return not text.lstrip(b"+-").isdigit() and parse(text) is not None
