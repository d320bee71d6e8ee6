"""Decimal numbers as transactions compare them: exactly, and in the same way on every node."""

from __future__ import annotations

import re
from decimal import Decimal

# The grammar and the length decide what a command does, so they belong to version 5 of the commands.
BYTES_MAX = 512
_NUMBER = re.compile(rb"[+-]?(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,4})?")


def parse(value: bytes) -> Decimal | None:
    """Parse a decimal number such as 12, -0.5 or 1e-07. Return None if `value` is not one."""
    return Decimal(value.decode()) if len(value) <= BYTES_MAX and _NUMBER.fullmatch(value) else None
