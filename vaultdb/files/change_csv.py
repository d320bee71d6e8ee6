"""Formats the changes of keys as CSV, for the api and the client. This module does no I/O."""

from __future__ import annotations

import csv
import io
from base64 import b64encode
from typing import Literal

from vaultdb.files import formulas

HEADER = "revision,time,key,change,value,value_base64,by,cause\r\n"


def line(
    revision: int, time: str | None, key: str, value: bytes | Literal[False] | None, by: str | None, cause: str | None
) -> str:
    """Return the line for one change. A `value` of None is a deletion, and False a value that was purged.

    A value that is not UTF-8 is written in base64. Cells that a spreadsheet would run as formulas are escaped.
    """
    try:
        text, binary = (value or b"").decode(), ""
    except UnicodeDecodeError:
        text, binary = "", b64encode(value or b"").decode()
    kind = "deleted" if value is None else "purged" if value is False else "put"
    cells = (str(revision), time, key, kind, text, binary, by, cause)
    buffer = io.StringIO()
    csv.writer(buffer).writerow([formulas.escape(cell or "") for cell in cells])
    return buffer.getvalue()
