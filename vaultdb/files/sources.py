"""Opens the source of an import, and detects its format."""

from __future__ import annotations

import contextlib
import shutil
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO, Literal

from vaultdb.files import csv_reader, directory, disk_space, encoding, jsonlines, layout, workbook
from vaultdb.files.encoding import ProgressCallback, TextEncoding
from vaultdb.files.layout import ImportOptions, TableLayout
from vaultdb.files.records import ROW_NUMBER, ImportRecord, RecordError, UnreadableFile

FileFormat = Literal["csv", "jsonl", "directory"]
FORMATS: tuple[FileFormat, ...] = ("csv", "jsonl", "directory")
_SUFFIXES: dict[str, FileFormat] = {".csv": "csv", ".tsv": "csv", ".jsonl": "jsonl", ".ndjson": "jsonl"}


@dataclass(frozen=True)
class ImportSource:
    """A file or directory with its detected format. It can be read repeatedly."""

    path: Path
    kind: FileFormat
    options: ImportOptions
    size_bytes: int
    layout: TableLayout | None = None
    coding: TextEncoding | None = None
    is_document: bool = False
    """Whether the JSON is an array or has multi-line objects, rather than one object per line."""

    def records(self, advance: ProgressCallback | None = None) -> Iterator[ImportRecord | RecordError]:
        options, prefix = self.options, self.options.prefix
        if self.layout is not None:
            return csv_reader.read(self.path, self.layout, prefix, advance)
        if self.coding is not None:
            return jsonlines.read(
                self.path, self.coding.name, options.keys, options.separator, options.values, prefix, advance,
                is_document=self.is_document, number_rows=options.number_rows,
            )  # fmt: skip
        return directory.read(self.path, prefix, advance)

    def describe(self) -> str:
        if self.layout is not None:
            return self.layout.describe()
        if self.coding is None:
            return "a directory; key: the path of a file; value: its bytes"
        keys = [*self.options.keys] + [ROW_NUMBER] * self.options.number_rows
        is_object = keys or jsonlines.has_extra_fields(self.path, self.coding.name, is_document=self.is_document)
        value = ", ".join(self.options.values) or ("all other fields" if is_object else "value")
        key = self.options.separator.join(keys) or "key"
        form = "a JSON document" if self.is_document else "JSON Lines"
        return f"{form} in {self.coding.name}; key: {key}; value: {value}"

    def document(self) -> dict[str, Any]:
        """Return the detected format as fields for --json."""
        coding = self.layout.coding if self.layout is not None else self.coding
        fields: dict[str, Any] = {"format": self.kind, "encoding": coding.name if coding else None}
        if self.layout is not None and self.layout.sheet is not None:
            fields = {"format": "xlsx", "encoding": None, "sheet": self.layout.sheet.name}
        if self.layout is not None:
            fields |= {
                "delimiter": self.layout.delimiter or None,
                "header": self.layout.has_header,
                "columns": self.layout.columns,
                "key": self.layout.key_name,
                "values": [self.layout.columns[number] for number in self.layout.values],
            }
        return fields


def inspect(path: Path, kind: FileFormat | None, options: ImportOptions) -> ImportSource:
    """Detect the format of a file or directory, and return it as a source. Raises UnreadableFile or OSError."""
    if path.is_dir():
        if kind not in (None, "directory") or options != ImportOptions(prefix=options.prefix):
            raise UnreadableFile("options such as --key and --delimiter cannot be used to import a directory")
        size = sum(found.stat().st_size for found in directory.files(path) if found.is_file())
        return ImportSource(path, "directory", options, size)
    if kind == "directory":
        raise UnreadableFile("--format directory was specified, but this is not a directory")
    size = path.stat().st_size
    if size == 0:
        raise UnreadableFile("the file is empty")
    if kind in (None, "csv") and workbook.is_workbook(path):
        if options.encoding or options.delimiter:
            raise UnreadableFile("--encoding and --delimiter are for CSV, and cannot be used with a workbook")
        sheet = workbook.find_sheet(path, options.sheet)
        return ImportSource(path, "csv", options, size, layout=layout.detect_in_sheet(sheet, options))
    if options.sheet:
        raise UnreadableFile("--sheet applies only to Excel workbooks (.xlsx)")
    coding = TextEncoding(encoding.check_name(options.encoding)) if options.encoding else encoding.detect(path)
    first = next((line.strip() for line in encoding.lines(path, coding.name) if line.strip()), "")
    kind = kind or _SUFFIXES.get(path.suffix.lower()) or ("jsonl" if jsonlines.is_json(first) else "csv")
    if kind == "csv":
        return ImportSource(path, kind, options, size, layout=layout.detect(path, coding, options))
    if options.delimiter or options.header is not None or options.columns or options.skip:
        raise UnreadableFile("--delimiter, --header, --columns and --skip are for CSV, and cannot be used with JSON")
    return ImportSource(path, kind, options, size, coding=coding, is_document=jsonlines.is_document(first))


@contextlib.contextmanager
def open_source(file: str, stdin: BinaryIO, kind: FileFormat | None, options: ImportOptions) -> Iterator[ImportSource]:
    """Open a file, a directory or a pipe as a source. A pipe is copied to a temporary file, because an import reads it
    twice. Raises UnreadableFile or OSError.
    """
    path = Path(file)
    if file != "-" and (path.is_file() or path.is_dir() or not path.exists()):
        yield inspect(path, kind, options)
        return
    with tempfile.TemporaryDirectory(prefix="vaultdb-import-") as temporary:
        copy = Path(temporary) / "standard input"
        with (
            stdin if file == "-" else path.open("rb") as stream,
            disk_space.report_if_full(),
            copy.open("wb") as target,
        ):
            shutil.copyfileobj(stream, target)
        yield inspect(copy, kind, options)


def format_of_target(path: str) -> FileFormat | None:
    """Return the export format that a path implies, or None if it implies none."""
    return "directory" if path.endswith("/") or Path(path).is_dir() else _SUFFIXES.get(Path(path).suffix.lower())
