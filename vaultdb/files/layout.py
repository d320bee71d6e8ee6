"""Determines the layout of a CSV file or sheet from the user's options and a sample of its first rows.

Unless an option says otherwise, these rules apply:

- The delimiter is the one declared in a first line such as `sep=;`, or else the tab, semicolon, comma or pipe that
  splits most lines into the same number of fields.
- The first row is a header if it contains `key` and `value`, column names given in an option, or text above at least
  two columns of numbers or dates. Column names are case-insensitive.
- The key is the `key` column, or else the first one. All other columns form the value. However, if there are
  columns named `key` and `value` and further ones, the user must select the value's columns with `--value`.
- Empty lines, trailing empty cells and a space after every delimiter are ignored.
- Spaces around a key are preserved but cause a warning, as do keys that Excel has rounded (`9.78031E+12`) and a final
  `Total` row.
- In concatenated files, a repeated header counts as an invalid line, and a reordered header stops the import.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path

from vaultdb.errors import shown
from vaultdb.files import dialect, encoding, formulas
from vaultdb.files.encoding import TextEncoding
from vaultdb.files.jsonlines import BASE64
from vaultdb.files.records import ROW_NUMBER, UnreadableFile
from vaultdb.files.workbook import WorkbookSheet

_SAMPLE_LINES = 1_000
_SAMPLE_CHARACTERS = 1 << 18


@dataclass(frozen=True)
class ImportOptions:
    """The user's options for an import. None means that the setting is detected."""

    encoding: str | None = None
    delimiter: str | None = None
    header: bool | None = None
    skip: int = 0
    """The number of lines to skip before the table."""
    columns: tuple[str, ...] = ()
    """Column names for a file without a header, or to override its header."""
    keys: tuple[str, ...] = ()
    """The key columns, by name or number. Their cells are joined with `separator`."""
    separator: str = "/"
    values: tuple[str, ...] = ()
    """The value columns, by name or number."""
    prefix: str = ""
    sheet: str | None = None
    number_rows: bool = False
    """Whether the number of each row is its key, or the last part of its key if there are key columns."""


@dataclass(frozen=True)
class TableLayout:
    """Describes how the rows of a CSV file or sheet are read and mapped to keys and values."""

    coding: TextEncoding
    delimiter: str
    has_header: bool
    skip: int
    columns: tuple[str, ...]
    keys: tuple[int, ...]
    values: tuple[int, ...]
    """The indexes of the columns that make up the value."""
    is_object: bool
    """Whether each value is a JSON object made from several columns."""
    separator: str = "/"
    has_spaces: bool = False
    """Whether each delimiter is followed by a space that is not part of the cell."""
    is_escaped: bool = False
    is_base64: bool = False
    sheet: WorkbookSheet | None = None
    """The sheet, if the source is a workbook. The encoding and the delimiter are then unused."""
    number_rows: bool = False

    def describe(self) -> str:
        guess = f' (a guess from "{self.coding.guessed_from}")' if self.coding.guessed_from else ""
        names = ", ".join(self.columns[number] for number in self.values)
        value = f"a JSON object of {names}" if self.is_object else names
        others = [name for number, name in enumerate(self.columns) if number not in (*self.keys, *self.values)]
        unused = f"; not used: {', '.join(others)}" if others else ""
        spaces = " and spaces" if self.has_spaces else ""
        delimiter = dialect.name_of(self.delimiter) + spaces
        form = f"CSV in {self.coding.name}{guess}, separated by {delimiter}"
        if self.sheet is not None:
            form = f"the sheet {self.sheet.name} of a workbook"
        header = "with" if self.has_header else "without"
        return f"{form}, {header} a header; key: {self.key_name}; value: {value}{unused}"

    @property
    def key_name(self) -> str:
        return self.separator.join([self.columns[number] for number in self.keys] + [ROW_NUMBER] * self.number_rows)


def detect(path: Path, coding: TextEncoding, options: ImportOptions) -> TableLayout:
    """Return the layout of a CSV file, detecting what the options leave open from its first lines. Raises
    UnreadableFile.
    """
    sample = _sample(path, coding.name, options.skip)
    skip = options.skip
    delimiter = options.delimiter
    if sample and (declared := dialect.declared_delimiter(sample[0])):
        delimiter = delimiter or declared
        skip += 1
        del sample[0]
    text = "".join(sample)
    if not text.strip():
        raise UnreadableFile("there are no rows to import")
    delimiter = delimiter or dialect.find_delimiter(text)
    has_spaces = dialect.has_spaces(text, delimiter)
    numbered = dialect.sample_rows(sample, delimiter, has_spaces=has_spaces)
    title = sample[numbered[0][0] - 1].strip() if numbered else ""
    return _layout_of_rows(numbered, title, options, coding, delimiter, skip, has_spaces=has_spaces)


def detect_in_sheet(sheet: WorkbookSheet, options: ImportOptions) -> TableLayout:
    """Return the layout of a workbook's sheet, using its first rows to detect whatever the options do not specify."""
    rows = ((number - options.skip, row) for number, row in sheet.rows() if number > options.skip and any(row))
    numbered = list(islice(rows, _SAMPLE_LINES))
    width = max((len(row) for _, row in numbered), default=0)
    padded = [(number, row + [""] * (width - len(row))) for number, row in numbered]
    title = ", ".join(filter(None, padded[0][1])) if padded else ""
    return _layout_of_rows(padded, title, options, TextEncoding("utf-8"), "", options.skip, sheet=sheet)


def _layout_of_rows(
    numbered: list[tuple[int, list[str]]], title: str, options: ImportOptions, coding: TextEncoding,
    delimiter: str, skip: int, *, has_spaces: bool = False, sheet: WorkbookSheet | None = None,
) -> TableLayout:  # fmt: skip
    """Build the layout from sample rows. `numbered` has the rows with their line numbers, counted from `skip`. `title`
    is the text of the first row, for an error message.
    """
    if not numbered:
        raise UnreadableFile("there are no rows to import")
    rows = [row for _, row in numbered]
    if options.header is not False and not options.skip and (start := dialect.table_start(rows)):
        raise UnreadableFile(
            f"{shown(title)} looks like a title above the table; to begin at the row"
            f" {shown(', '.join(filter(None, rows[start])))}, use --skip {skip + numbered[start][0] - 1}"
        )
    has_header = options.header
    if has_header is None:
        has_header = _is_named(options) or dialect.has_header(rows, options.columns)
    width = max(len(dialect.trimmed(row)) for row in rows)  # a trailing delimiter on every line does not add a column
    first = dialect.trimmed(rows[0]) if has_header else rows[0][:width]
    is_escaped = has_header and formulas.is_escaped_header(first)
    numbers = [f"column {number}" for number in range(1, len(first) + 1)]
    names = [name.removeprefix(formulas.MARK) if is_escaped else name.strip() for name in first]
    header_names = [name or number for name, number in zip(names, numbers, strict=True)]
    columns = options.columns or tuple(header_names if has_header else numbers)
    if len(columns) != len(first):
        raise UnreadableFile(f"--columns has {len(columns)} names, but the first row has {len(first)} columns")
    margin = next(number for number in range(width) if any(row[number : number + 1] != [""] for row in rows))
    keys, values = _choose_columns(columns, options, margin)
    is_base64 = len(values) == 1 and BASE64 in (columns[values[0]].lower(), header_names[values[0]].lower())
    is_object = len(values) > 1
    if is_object and len({columns[number] for number in values}) < len(values):
        raise UnreadableFile(
            "two columns have the same name, but JSON field names must be unique; choose columns with --value"
        )
    return TableLayout(
        coding, delimiter, has_header, skip, columns, keys, values, is_object, options.separator, has_spaces,
        is_escaped, is_base64, sheet, options.number_rows,
    )  # fmt: skip


def _is_named(options: ImportOptions) -> bool:
    """Return whether the options refer to a column by a name that can only come from a header."""
    return not options.columns and any(_number(name) is None for name in (*options.keys, *options.values) if name)


def _sample(path: Path, coding: str, skip: int) -> list[str]:
    found, size = [], 0
    for line in islice(encoding.lines(path, coding), skip, skip + _SAMPLE_LINES):
        found.append(line)
        size += len(line)
        if size > _SAMPLE_CHARACTERS:
            break
    return found


def _choose_columns(
    columns: Sequence[str], options: ImportOptions, margin: int
) -> tuple[tuple[int, ...], tuple[int, ...]]:
    """Return the indexes of the key columns and of the value columns.

    By default the key is the column named `key`, or else the first one, and the value is all others. `margin` is the
    number of empty columns left of the table.
    """
    if len(columns) < 2 and not options.number_rows:
        raise UnreadableFile(
            "found only one column, but a key column and a value column are required; check --delimiter"
        )
    lower = [name.lower() for name in columns]
    keys = tuple(_position(columns, name) for name in options.keys)
    if not keys and not options.number_rows:
        keys = (lower.index("key") if "key" in lower else margin,)
    if options.values:
        return keys, tuple(_position(columns, name) for name in options.values)
    others = tuple(number for number in range(margin, len(columns)) if number not in keys)
    if not others:
        raise UnreadableFile(
            "every column is part of the key, so none is left for the value; choose a value column with --value"
        )
    named = [columns[number] for number in others if lower[number] in ("value", BASE64)]
    if keys and "key" in lower and named and len(others) > 1:
        every = " ".join(f"--value {shlex.quote(columns[number])}" for number in others)
        raise UnreadableFile(
            f"several columns could hold the value; use `--value {named[0]}` to import the column {shown(named[0])}, or"
            f" `{every}` to import them all as a JSON object"
        )
    return keys, others


def _number(name: str) -> int | None:
    return int(name) if name.isascii() and name.isdigit() else None


def _position(columns: Sequence[str], wanted: str) -> int:
    """Return the index of a column, matched by exact name, then ignoring case, then by number. Raises UnreadableFile if
    there is no match or several.
    """
    for same in (str, str.casefold):
        if found := [number for number, name in enumerate(columns) if same(name) == same(wanted)]:
            if len(found) > 1:
                numbers = " or ".join(str(number + 1) for number in found)
                raise UnreadableFile(
                    f"{len(found)} columns are named {shown(wanted)}; choose one by its number: {numbers}"
                )
            return found[0]
    number = _number(wanted)
    if number is not None and 1 <= number <= len(columns):
        return number - 1
    raise UnreadableFile(f"there is no column {shown(wanted)}; the columns are {', '.join(columns)}")
