"""Formats keys and values as CSV rows."""

from __future__ import annotations

import base64
import csv
from collections.abc import Sequence

from vaultdb.errors import shown
from vaultdb.files import dialect, formulas, jsonlines
from vaultdb.files.jsonlines import BASE64
from vaultdb.files.records import UnreadableFile


class CsvWriter:
    """Produces the lines of a CSV file: the header, and one for each key."""

    def __init__(
        self,
        delimiter: str = ",",
        *,
        is_base64: bool = False,
        columns: Sequence[str] = (),
        is_one_way: bool = False,
        keys: Sequence[str] = ("key",),
        separator: str = "/",
    ) -> None:
        """`columns` names the fields of JSON values that get their own columns. `is_one_way` allows that even if
        importing the file would give different values. `keys` names the key columns; if there are several, the key is
        split at `separator`.
        """
        self._keys, self._separator = keys, separator
        self._names = [*keys, *(columns or [BASE64 if is_base64 else "value"])]
        self._header_names = dialect.column_names(self._names)
        self._is_one_way = is_one_way
        self.has_escaped = False
        """Whether any cell has been escaped so far. `header` records this so that an import can undo the escaping, so
        read it only after all lines have been produced.
        """
        self._is_base64, self._fields = is_base64, columns
        self.missing = set(columns)
        """The names in `columns` that no value has had so far."""
        self._line = ""
        self._csv = csv.writer(self, delimiter=delimiter)

    def write(self, line: str) -> None:
        """Receive a formatted line from csv.writer."""
        self._line = line

    @property
    def header(self) -> str:
        self._csv.writerow([formulas.MARK + name for name in self._names] if self.has_escaped else self._names)
        return self._line

    def line(self, key: str, value: bytes) -> str:
        """Return the CSV line for a key and value. Raises UnreadableFile if they do not fit the columns."""
        try:
            key.encode()
        except UnicodeEncodeError:
            raise UnreadableFile(
                f"the key {shown(key)} is not UTF-8, which CSV requires; export as JSON Lines instead"
            ) from None
        cells = [*self._parts(key), *self._cells(key, value)]
        escaped = [formulas.escape(cell) for cell in cells]
        # An import would take a row that equals the column names for a repeated header, so mark the real header to
        # differ from it.
        self.has_escaped |= escaped != cells or dialect.is_repeated_header(cells, self._header_names)
        self._csv.writerow(escaped)
        return self._line

    def _parts(self, key: str) -> list[str]:
        if len(self._keys) == 1:
            return [key]
        parts = key.split(self._separator)
        if len(parts) != len(self._keys) or not all(parts):
            names = ", ".join(self._keys)
            raise UnreadableFile(
                f"the key {shown(key)} cannot be split at {self._separator!r} into the columns {names}"
            )
        return parts

    def _cells(self, key: str, value: bytes) -> list[str]:
        if self._is_base64:
            return [base64.b64encode(value).decode()]
        try:
            text = value.decode()
        except UnicodeDecodeError:
            raise UnreadableFile(
                f"the value of {shown(key)} is not text, so it cannot be written to CSV; export as JSON Lines, or use"
                " --base64"
            ) from None
        if not self._fields:
            return [text]
        try:
            found = jsonlines.fields_of(text)
        except ValueError:
            raise UnreadableFile(f"the value of {shown(key)} is not a JSON object, which --columns requires") from None
        self.missing -= found.keys()
        cells = [jsonlines.text_of(found[name]) if name in found else "" for name in self._fields]
        if not self._is_one_way and (len(cells) == 1 or jsonlines.object_of(self._fields, cells) != text):
            raise UnreadableFile(
                f"the value of {shown(key)} cannot be stored exactly in these CSV columns, so it would change if"
                " imported again; export as JSON Lines, or use --one-way to export it anyway"
            )
        return cells
