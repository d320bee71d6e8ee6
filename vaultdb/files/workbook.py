"""Reads the sheets of Excel workbooks (.xlsx) as rows of text, with exact numbers and ISO 8601 dates.

Formulas yield their saved results. Number formats are ignored, so 5 % becomes 0.05. The exception is zero padding: a
number that is shown as 0070 is an identifier, and stays 0070.

openpyxl is used because it streams large sheets and, unlike faster libraries, reports cells that contain errors.
"""

from __future__ import annotations

import contextlib
import datetime
import io
import re
import shlex
import sys
import warnings
import zipfile
import zlib
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path
from typing import Any

from vaultdb.errors import shown
from vaultdb.files.encoding import ProgressCallback, ProgressFile
from vaultdb.files.records import UnreadableFile

_PADDED = re.compile("0{2,}")
_PART = "xl/workbook.xml"


class InvalidCell(str):
    """A cell without a usable value; the text is the reason."""


class WorkbookSheet:
    def __init__(self, file: ProgressFile, sheet: Any) -> None:
        self.name: str = sheet.title
        self._file, self._sheet = file, sheet
        self.merged: list[tuple[str, tuple[int, int, int, int]]] = []
        """The sheet's merged cell ranges. Each is a pair of its name, such as B1:C1, and (first column, first row, last
        column, last row). The list is filled once `rows` is exhausted.
        """

    def rows(self, advance: ProgressCallback | None = None) -> Iterator[tuple[int, list[str]]]:
        """Yield each row with its number. Empty rows and trailing empty cells may be omitted."""
        self._file.advance = advance
        with _translate_errors():
            parser = _parser(self._sheet)
            for number, cells in parser.parse():
                row = [""] * max((cell["column"] for cell in cells), default=0)
                for cell in cells:
                    row[cell["column"] - 1] = _text(cell, self._sheet)
                yield number, row
            merged = parser.merged_cells.mergeCell if parser.merged_cells else []
            self.merged = [(found.coord, found.bounds) for found in merged]


def is_workbook(path: Path) -> bool:
    if not zipfile.is_zipfile(path):
        return False
    with zipfile.ZipFile(path) as archive:
        return _PART in archive.namelist()


def find_sheet(path: Path, wanted: str | None) -> WorkbookSheet:
    """Return the sheet named `wanted`, or else the only visible sheet that is not empty. Raises UnreadableFile."""
    file = ProgressFile(path)
    found = _open_workbook(file).worksheets
    sheets = [WorkbookSheet(file, sheet) for sheet in found]
    if wanted is not None:
        for sheet in sheets:
            if sheet.name.casefold() == wanted.casefold():
                return sheet
        raise UnreadableFile(
            f"there is no sheet {shown(wanted)}; the sheets are {', '.join(sheet.name for sheet in sheets)}"
        )
    visible = [sheet for sheet, one in zip(sheets, found, strict=True) if one.sheet_state == "visible"]
    filled = [sheet for sheet in visible if any(any(row) for _, row in sheet.rows())]
    if len(filled) > 1:
        names = ", ".join(sheet.name for sheet in filled)
        raise UnreadableFile(f"the workbook has several sheets ({names}); choose one with --sheet")
    if not filled:
        raise UnreadableFile("the workbook has no visible sheet that contains data")
    return filled[0]


def _open_workbook(file: ProgressFile) -> Any:
    try:
        import openpyxl
    except ImportError:
        raise UnreadableFile(
            "reading an Excel workbook requires openpyxl; install it with"
            f" `{shlex.quote(sys.executable)} -m pip install openpyxl`, or save the sheet as CSV"
        ) from None
    # openpyxl's warnings concern styles, and features that it could not save
    warnings.filterwarnings("ignore", category=UserWarning, module="openpyxl")
    with _translate_errors():
        return openpyxl.load_workbook(io.BufferedReader(file), read_only=True, data_only=True)


@contextlib.contextmanager
def _translate_errors() -> Iterator[None]:
    """Convert the exceptions that openpyxl and zipfile raise for a malformed workbook to UnreadableFile."""
    try:
        yield
    except (ValueError, LookupError, TypeError, SyntaxError, EOFError, zlib.error, zipfile.BadZipFile) as error:
        raise UnreadableFile(f"the workbook is damaged or is not in .xlsx format: {error}") from error


def _parser(sheet: Any) -> Any:
    """Return openpyxl's low-level parser for a sheet. Its read-only sheets would hide merged cells, and formulas
    without a saved result.
    """
    from openpyxl.worksheet._reader import FORMULA_TAG, WorkSheetParser

    class Parser(WorkSheetParser):  # type: ignore[misc]
        def parse_cell(self, element: Any) -> Any:
            cell = super().parse_cell(element)
            if cell["value"] is None and cell["data_type"] == "n" and element.find(FORMULA_TAG) is not None:
                cell |= {"data_type": "e", "value": "a formula whose result was not saved"}
            return cell

    book = sheet.parent
    return Parser(
        sheet._get_source(), sheet._shared_strings, data_only=True, epoch=book.epoch,
        date_formats=book._date_formats, timedelta_formats=book._timedelta_formats,
    )  # fmt: skip


def _text(cell: dict[str, Any], sheet: Any) -> str:
    value = cell["value"]
    if value is None:
        return ""
    if cell["data_type"] == "e":
        what = value if " " in value else f"the error {value}"
        return InvalidCell(f"{_place(cell)} has {what}")
    if isinstance(value, str):
        return value.replace("_x000D_", "\r")
    if isinstance(value, bool):
        return str(value).upper()
    if isinstance(value, (int, float)):
        text = format(Decimal(repr(value)), "f").removesuffix(".0")
        form = _format(cell, sheet) if cell["style_id"] else ""
        return text.zfill(len(form)) if _PADDED.fullmatch(form) else text
    return _moment(value, cell, sheet)


def _moment(value: Any, cell: dict[str, Any], sheet: Any) -> str:
    if isinstance(value, datetime.timedelta):
        seconds = value.total_seconds()
        hours, rest = divmod(abs(round(seconds)), 3600)
        return f"{'-' if seconds < 0 else ''}{hours}:{rest // 60:02}:{rest % 60:02}"
    precision = "milliseconds" if value.microsecond else "seconds"
    form = _format(cell, sheet).lower()
    if isinstance(value, datetime.time):
        if "y" in form or "d" in form:
            return InvalidCell(f"{_place(cell)} has no valid date")  # 0, which Excel shows as 1900-01-00
        return value.isoformat(precision)
    is_date = value.time() == datetime.time() and "h" not in form
    return value.date().isoformat() if is_date else str(value.isoformat(timespec=precision))


def _place(cell: dict[str, Any]) -> str:
    from openpyxl.utils import get_column_letter

    return f"{get_column_letter(cell['column'])}{cell['row']}"


def _format(cell: dict[str, Any], sheet: Any) -> str:
    from openpyxl.cell.read_only import ReadOnlyCell

    return str(ReadOnlyCell(sheet, **cell).number_format)
