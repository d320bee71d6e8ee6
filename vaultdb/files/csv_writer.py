"""CSV: records become rows."""

from __future__ import annotations

import base64
import csv
from collections.abc import Sequence

from vaultdb.errors import shown
from vaultdb.files import dialect, formulas, jsonlines
from vaultdb.files.jsonlines import BASE64
from vaultdb.files.records import UnreadableFile


class CsvWriter:
    """Gives the lines of a CSV file: the header, and one for each record."""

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
        """`columns`: the fields of values that are JSON objects, each in a column of its own. `is_one_way`: also where
        an import would make another value of them. `keys`: the columns of the key, which is divided at `separator` if
        there are several.
        """
        self._keys, self._separator = keys, separator
        self._names = [*keys, *(columns or [BASE64 if is_base64 else "value"])]
        self._header_names = dialect.column_names(self._names)
        self._is_one_way = is_one_way
        self.has_escaped = False
        """Whether an apostrophe was put before any cell so far: the file must have `header` as it is then."""
        self._is_base64, self._fields = is_base64, columns
        self.missing = set(columns)
        """Those that no value has had so far."""
        self._line = ""
        self._csv = csv.writer(self, delimiter=delimiter)

    def write(self, line: str) -> None:
        """Called by the library."""
        self._line = line

    @property
    def header(self) -> str:
        self._csv.writerow([formulas.MARK + name for name in self._names] if self.has_escaped else self._names)
        return self._line

    def line(self, key: str, value: bytes) -> str:
        """Raises Unreadable for a value that the columns cannot hold."""
        cells = [*self._parts(key), *self._cells(key, value)]
        escaped = [formulas.escape(cell) for cell in cells]
        # An import would take a row with the names of all columns for a second header, unless that looks different.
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
                f"the key {shown(key)} cannot be divided at {self._separator!r} into the columns {names}"
            )
        return parts

    def _cells(self, key: str, value: bytes) -> list[str]:
        if self._is_base64:
            return [base64.b64encode(value).decode()]
        try:
            text = value.decode()
        except UnicodeDecodeError:
            raise UnreadableFile(
                f"the value of {shown(key)} is not text, which CSV cannot contain; export JSON Lines, or use --base64"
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
                f"importing these columns, which are all text, would change the value of {shown(key)}; export JSON"
                " Lines, or accept this with --one-way"
            )
        return cells
