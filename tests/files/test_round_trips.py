"""Importing an export restores the original data, in every format."""

from __future__ import annotations

import csv
import io
import json
import tempfile
from pathlib import Path

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from vaultdb.files import directory, exporter, sources
from vaultdb.files.csv_writer import CsvWriter
from vaultdb.files.formulas import escape, unescape
from vaultdb.files.layout import ImportOptions
from vaultdb.files.records import ImportRecord, RecordError, UnreadableFile
from vaultdb.files.sources import FileFormat

SPECIAL_TEXT = st.text(alphabet="=+-@'\t\r\n ,;\"|aé0.%/\0", max_size=6)
KEYS = st.text(alphabet=st.characters(codec="utf-8"), min_size=1, max_size=8) | SPECIAL_TEXT.filter(bool)
TEXTS = SPECIAL_TEXT | st.text(alphabet=st.characters(codec="utf-8"), max_size=20)
ROWS = st.dictionaries(KEYS, TEXTS, max_size=5)


def exported(rows: dict[str, bytes], kind: FileFormat, target: Path, writer: CsvWriter | None, encoding: str) -> None:
    ordered = sorted(rows.items(), key=lambda row: row[0].encode())
    if kind == "directory":
        for key, value in ordered:
            directory.write(target, key, value)
        return
    with target.open("wb") as stream:
        if writer is None:
            exporter.write_json_lines(ordered, stream, lambda _more: None)
        else:
            exporter.write_csv(ordered, stream, writer, encoding, None, lambda _more: None)


def imported(target: Path, kind: FileFormat) -> dict[str, bytes]:
    found: list[ImportRecord | RecordError] = list(sources.inspect(target, kind, ImportOptions()).records())
    assert not [one for one in found if isinstance(one, RecordError)]
    return {one.key: one.value for one in found if isinstance(one, ImportRecord)}


def round_trip(
    rows: dict[str, bytes], kind: FileFormat, writer: CsvWriter | None = None, encoding: str = "utf-8"
) -> None:
    with tempfile.TemporaryDirectory() as place:
        target = Path(place) / "exported"
        if kind == "directory":
            target.mkdir()
        exported(rows, kind, target, writer, encoding)
        if rows or kind == "csv":
            assert imported(target, kind) == rows


@settings(max_examples=300, deadline=None)
@given(ROWS, st.sampled_from(",;\t|"), st.sampled_from(["utf-8", "utf-8-sig", "utf-16"]))
@example({"a": "=1+1", "'=b": "''=2"}, ",", "utf-8")
@example({" ": " "}, ",", "utf-8")
@example({"key": "value", "value": "key", "a": "1"}, ",", "utf-8")
@example({"\ufeff": "\ufeff"}, ";", "utf-16")
def test_csv(rows: dict[str, str], delimiter: str, encoding: str) -> None:
    round_trip({key: value.encode() for key, value in rows.items()}, "csv", CsvWriter(delimiter), encoding)


@settings(max_examples=100, deadline=None)
@given(st.dictionaries(KEYS, st.binary(max_size=20), max_size=5))
def test_bytes(rows: dict[str, bytes]) -> None:
    round_trip(rows, "csv", CsvWriter(is_base64=True))
    round_trip(rows, "jsonl")


@settings(max_examples=300, deadline=None)
@given(st.dictionaries(KEYS | st.text(alphabet="./%a2F", min_size=1, max_size=8), st.binary(max_size=9), max_size=6))
@example({"a": b"1", "a/b": b"2", "a/b/c": b"3", "/": b"4", "..": b"5", "../x": b"6", "a//": b"7", "%2F": b"8"})
@example({".DS_Store": b"1"})
def test_a_directory(rows: dict[str, bytes]) -> None:
    round_trip(rows, "directory")


@given(SPECIAL_TEXT | TEXTS)
def test_no_cell_begins_like_a_formula(text: str) -> None:
    cell = escape(text)
    assert unescape(cell) == text
    if cell[:1] in tuple("=+-@\t\r"):
        float(cell.replace(",", "."))  # Only a signed number may begin with such a character.


def test_columns_of_json_objects() -> None:
    writer = CsvWriter(columns=("price", "note"), is_one_way=True)
    text = writer.line("SAP", b'{"price": 1.50, "note": "=1", "size": 3}') + writer.line("BMW", b"{}")
    assert list(csv.reader(io.StringIO(writer.header + text))) == [
        ["'key", "'price", "'note"],
        ["SAP", "1.50", "'=1"],
        ["BMW", "", ""],
    ]


@settings(max_examples=200, deadline=None)
@given(
    st.dictionaries(KEYS, st.tuples(TEXTS, TEXTS), min_size=1, max_size=4), st.sampled_from(["price", "value", "key"])
)
def test_objects_of_strings_round_trip_through_columns(rows: dict[str, tuple[str, str]], name: str) -> None:
    values = {key: json.dumps({name: one, "note": other}, ensure_ascii=False) for key, (one, other) in rows.items()}
    with tempfile.TemporaryDirectory() as place:
        target = Path(place) / "exported"
        exported(
            {key: value.encode() for key, value in values.items()},
            "csv",
            target,
            CsvWriter(columns=(name, "note")),
            "utf-8",
        )
        chosen = (name, "note") if name == "value" else ()
        found = list(sources.inspect(target, "csv", ImportOptions(header=True, values=chosen)).records())
    assert {one.key: one.value.decode() for one in found if isinstance(one, ImportRecord)} == values


def test_the_columns_of_a_key_round_trip(tmp_path: Path) -> None:
    writer = CsvWriter(keys=("symbol", "time"), columns=("bid", "ask"))
    rows = {f"SAP/{time}": b'{"bid": "1", "ask": "2"}' for time in ("9:30", "9:31")}
    exported(rows, "csv", tmp_path / "a.csv", writer, "utf-8")
    assert (tmp_path / "a.csv").read_text().splitlines() == ["symbol,time,bid,ask", "SAP,9:30,1,2", "SAP,9:31,1,2"]
    options = ImportOptions(keys=("symbol", "time"))
    assert {one.key: one.value for one in sources.inspect(tmp_path / "a.csv", None, options).records()} == rows  # type: ignore[union-attr]
    for key in ("SAP", "SAP/9:30/1", "SAP/"):
        with pytest.raises(UnreadableFile, match="cannot be split at '/' into the columns symbol, time"):
            writer.line(key, b'{"bid": "1", "ask": "2"}')


@pytest.mark.parametrize(
    ("value", "columns"),
    [
        ('{"price": 1.5}', ("price",)),
        ('{"price": "1.5"}', ("price",)),
        ('{"price": 1.5, "note": ""}', ("price", "note")),
        ('{"price": "1.5", "note": "", "size": "3"}', ("price", "note")),
        ('{"price": "1.5"}', ("price", "note")),
        ('{"price":"1.5","note":""}', ("price", "note")),
    ],
)
def test_data_that_would_not_round_trip_is_refused(value: str, columns: tuple[str, ...]) -> None:
    with pytest.raises(UnreadableFile, match=r'the value of "SAP".*--one-way'):
        CsvWriter(columns=columns).line("SAP", value.encode())
    assert CsvWriter(columns=columns, is_one_way=True).line("SAP", value.encode()).startswith("SAP,1.5")


def test_keys_cannot_escape_the_target_directory(tmp_path: Path) -> None:
    top = tmp_path / "top"
    for key in ("..", "../a", "/etc/b", "x/../../c"):
        directory.write(top, key, b"")
    assert [path.name for path in tmp_path.iterdir()] == ["top"]


@pytest.mark.parametrize("name", ["50%.txt", "a%20b", "100%25 sure%", "plain"])
def test_foreign_file_names_are_imported_verbatim(tmp_path: Path, name: str) -> None:
    (tmp_path / name).write_bytes(b"x")
    assert list(directory.read(tmp_path)) == [ImportRecord(f'"{name}"', name, b"x")]
