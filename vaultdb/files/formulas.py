"""Text that a spreadsheet would run as a formula gets an apostrophe before it, and loses it again. Pure.

A file in which that was done says so in its header, `'key,'value`: only there the apostrophes are taken away again.
So a file from elsewhere is read as it stands, and every text comes back as it was.
"""

from __future__ import annotations

import re

_FORMULA = re.compile(r"'*[=+\-@\t\r＝＋－＠]")
_ESCAPED = re.compile(r"'+[=+\-@\t\r＝＋－＠]")
_NUMBER = re.compile(r"[-+]?(\d+([.,]\d*)?|[.,]\d+)([eE][-+]?\d+)?")
MARK = "'"


def escape(text: str) -> str:
    """Numbers with a sign stay what they are."""
    return MARK + text if _FORMULA.match(text) and not _NUMBER.fullmatch(text) else text


def unescape(text: str) -> str:
    return text[1:] if _ESCAPED.match(text) else text


def is_escaped_header(header: list[str]) -> bool:
    """Whether this header says that its file is guarded."""
    return bool(header) and all(name.startswith(MARK) for name in header)
