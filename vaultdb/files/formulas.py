"""Escapes CSV cells that a spreadsheet would run as formulas, by putting an apostrophe before them. This module does no
I/O.

A file with escaped cells is marked by its header, `'key,'value`, and only such files are unescaped on import. So
foreign files are read literally, and every exported text survives a round trip.
"""

from __future__ import annotations

import re

_FORMULA = re.compile(r"'*[=+\-@\t\r＝＋－＠]")
_ESCAPED = re.compile(r"'+[=+\-@\t\r＝＋－＠]")
_NUMBER = re.compile(r"[-+]?(\d+([.,]\d*)?|[.,]\d+)([eE][-+]?\d+)?")
MARK = "'"


def escape(text: str) -> str:
    """Put an apostrophe before text that looks like a formula. Signed numbers are left unchanged."""
    return MARK + text if _FORMULA.match(text) and not _NUMBER.fullmatch(text) else text


def unescape(text: str) -> str:
    return text[1:] if _ESCAPED.match(text) else text


def is_escaped_header(header: list[str]) -> bool:
    """Return whether this header marks its file as having escaped cells."""
    return bool(header) and all(name.startswith(MARK) for name in header)
