"""Converts the rows of a CSV file or sheet to records.

In a sheet, a number stored as text and a date before 1900 are imported as text, and a duration becomes `36:00:00`. In
the imported columns, a formula without a saved result makes the row invalid, and merged cells abort the import.
"""

from __future__ import annotations

import csv
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path

from vaultdb.files import dialect, encoding, formulas, jsonlines
from vaultdb.files.encoding import ProgressCallback
from vaultdb.files.layout import TableLayout
from vaultdb.files.records import ImportRecord, RecordError, UnreadableFile, join_key, make_record, pluralize, row_key
from vaultdb.files.workbook import InvalidCell, WorkbookSheet

csv.field_size_limit(encoding.LINE_CHARACTERS_MAX)  # a value may exceed the csv module's default of 128 KiB


def read(
    path: Path, layout: TableLayout, prefix: str = "", advance: ProgressCallback | None = None
) -> Iterator[ImportRecord | RecordError]:
    """Yield a record or an error for each non-empty row. Raises UnreadableFile if a later header has the columns in a
    different order.
    """
    is_header = layout.has_header
    header: list[str] = []
    count = 0  # Invalid rows count too, so that correcting one does not change the keys of the others.
    for location, row in (
        _rows_of_sheet(layout, layout.sheet, advance) if layout.sheet else _rows(path, layout, advance)
    ):
        if isinstance(row, csv.Error):
            yield RecordError(location, _reason(row))
            count += not is_header
            is_header = False  # if the header was still expected, this row was it
        elif dialect.is_empty(row):
            continue
        elif is_header:
            is_header = False
            header = dialect.column_names(row)
        elif dialect.is_repeated_header(row, header):
            if dialect.column_names(row) != header:
                raise UnreadableFile(
                    f"line {location} repeats the header with the columns in a different order; split the file there"
                )
            yield RecordError(location, "the header is repeated, probably because several files were concatenated")
        else:
            count += 1
            yield _record(location, count, row, layout, prefix)


def _rows_of_sheet(
    layout: TableLayout, sheet: WorkbookSheet, advance: ProgressCallback | None
) -> Iterator[tuple[int, list[str]]]:
    """Yield the rows of a sheet with their numbers. After the last row, raises UnreadableFile if a key or value column
    has merged cells, because only the first cell of a merged range has a value.
    """
    width = len(layout.columns)
    for location, row in sheet.rows(advance):
        if location > layout.skip:
            yield location, row + [""] * (width - len(row))
    used = (*layout.keys, *layout.values)
    for name, (left, _, right, bottom) in sheet.merged:
        if bottom > layout.skip and any(left <= number + 1 <= right for number in used):
            raise UnreadableFile(
                f"the cells {name} are merged, so only the first has a value; unmerge them, or choose other columns"
                " with --value"
            )


def _rows(
    path: Path, layout: TableLayout, advance: ProgressCallback | None
) -> Iterator[tuple[int, list[str] | csv.Error]]:
    """Yield each row, or its parse error, with its line number. Parsing resumes at the next line after an error, so an
    unclosed quote loses only one row.
    """
    lines = islice(encoding.lines(path, layout.coding.name, advance), layout.skip, None)
    location = layout.skip + 1
    taken: list[str] = []
    again: deque[str] = deque()

    def feed() -> Iterator[str]:
        while (line := again.popleft() if again else next(lines, None)) is not None:
            taken.append(line)
            # concatenated files may each start with a byte order mark
            yield line if layout.has_header else line.removeprefix("\ufeff")

    while True:
        rows = csv.reader(feed(), delimiter=layout.delimiter, skipinitialspace=layout.has_spaces, strict=True)
        try:
            for row in rows:
                yield location, row
                location += len(taken)
                taken.clear()
            return
        except csv.Error as error:
            yield location, error
            location += 1
            again.extendleft(reversed(taken[1:]))
            taken.clear()


def _reason(error: csv.Error) -> str:
    if "unexpected end" in str(error) or "field larger" in str(error):
        return "a quotation mark is opened here, but never closed"
    return f"{error} (a quotation mark within a cell must be doubled)"


def _record(location: int, count: int, row: list[str], layout: TableLayout, prefix: str) -> ImportRecord | RecordError:
    width = len(layout.columns)
    if len(row) != width:
        row = dialect.trimmed(row, width)
        if len(row) != width:
            return RecordError(location, f"{pluralize(len(row), 'column')} instead of {width}")
    if flaw := next(
        (row[number] for number in (*layout.keys, *layout.values) if isinstance(row[number], InvalidCell)), None
    ):
        return RecordError(location, str(flaw))
    if message := encoding.decoding_error("".join(row), layout.coding.name):
        return RecordError(location, message)
    if layout.is_escaped:
        row = [formulas.unescape(cell) for cell in row]
    try:
        parts = [row[number] for number in layout.keys]
        key = join_key([*parts, row_key(count)] if layout.number_rows else parts, layout.separator)
        return make_record(location, prefix, key, _value(row, layout))
    except ValueError as error:
        return RecordError(location, str(error))


def _value(row: Sequence[str], layout: TableLayout) -> str | bytes:
    """Build the value from a row's value columns. Raises ValueError for invalid base64."""
    cells = [row[number] for number in layout.values]
    if layout.is_object:
        return jsonlines.object_of([layout.columns[number] for number in layout.values], cells)
    return jsonlines.from_base64(cells[0]) if layout.is_base64 else cells[0]
