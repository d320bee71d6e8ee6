"""Importing JSON Lines from VaultDB and from other programs, with the text of each value preserved."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from vaultdb.files import sources
from vaultdb.files.layout import ImportOptions
from vaultdb.files.records import ImportRecord, RecordError, UnreadableFile
from vaultdb.kv.encoding.pages import Summary

SUMMARY = Summary("list", 3, 27).packed(1).decode()


def read(path: Path, text: str | bytes, **options: object) -> list[ImportRecord | RecordError]:
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return list(sources.inspect(path, None, ImportOptions(**options)).records())  # type: ignore[arg-type]


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "rows.jsonl"


def test_text_and_bytes(path: Path) -> None:
    text = '{"key": "a", "value": "é\\n"}\n\n{"key": "b", "value_base64": "/wA=", "revision": 7}\n'
    assert read(path, text) == [ImportRecord(1, "a", "é\n".encode()), ImportRecord(3, "b", b"\xff\x00")]
    assert read(path, text.encode("utf-16")) == read(path, text), "as PowerShell writes it"


@pytest.mark.parametrize("literal", ["1.50", "12345678901234567890.10", '{"b": 1.0,  "a": [ ]}', "true"])
def test_non_string_values_are_kept_verbatim(path: Path, literal: str) -> None:
    assert read(path, f'{{"key": "a", "value": {literal} }}') == [ImportRecord(1, "a", literal.encode())]


def test_a_scan_that_curl_has_saved(path: Path) -> None:
    text = '{"revision":7}\n{"key":"a","value":"1","revision":3}\n{"count":1,"more":false,"cursor":null}\n'
    assert read(path, text) == [ImportRecord(2, "a", b"1")]
    broken_off = '{"revision":7}\n{"key":"a","value":"1","revision":3}\n{"error":{"code":"unavailable"}}\n'
    assert isinstance(read(path, broken_off)[-1], RecordError)


def test_other_objects_need_the_key_field_to_be_specified(path: Path) -> None:
    line = '{"symbol": "SAP", "price": 1.50, "size": "3"}'
    assert read(path, line, keys=("symbol",)) == [ImportRecord(1, "SAP", b'{"price": 1.50, "size": "3"}')]
    assert read(path, line, keys=("symbol",), values=("price",), prefix="p/") == [ImportRecord(1, "p/SAP", b"1.50")]
    (fault,) = read(path, line)
    assert (
        str(fault)
        == 'line 1: there is no field "key" (available fields: "symbol", "price", "size"); choose the key with --key'
    )


@pytest.mark.parametrize(
    ("line", "reason"),
    [
        ('{"key": "a", "val', "not a JSON object: Unterminated string"),
        ('{"key": "a"', "after the field value at column 12"),
        ('{"key": "a", "value": NaN}', "NaN is not valid JSON"),
        ('{"key": "a", "value": null}', '"value" is null'),
        ('{"key": "a", "value": "1", "value": "2"}', '"value" occurs twice'),
        ('{"key": "a", "value": "1", "value_base64": "MQ=="}', "both"),
        ('{"key": "a", "value_base64": "!"}', "value_base64"),
        ('{"key": "\\ud800", "value": ""}', "incomplete character"),
        ('{"key": "a", "value": ""} {}', "after the closing brace"),
        ('"a"', "expected '{'"),
        (json.dumps({"key": "a", "value": SUMMARY}), "summary of a Redis collection"),
        (f'{{"key": "a", "value": {SUMMARY}}}', "summary of a Redis collection"),
    ],
)
def test_a_bad_line_is_reported_with_the_reason(path: Path, line: str, reason: str) -> None:
    good = '{"key": "good", "value": ""}'
    first, fault, last = read(path, f"{good}\n{line}\n{good}\n")
    assert isinstance(first, ImportRecord)
    assert isinstance(last, ImportRecord)
    assert isinstance(fault, RecordError)
    assert fault.location == 2
    assert reason in fault.reason


ROWS = [{"symbol": "SAP", "price": 1.50, "tags": ["a, b", {"x": "}"}]}, {"symbol": "BMW", "price": 2, "tags": []}]
SAME = [
    ImportRecord(1, "SAP", b'{"price": 1.5, "tags": ["a, b", {"x": "}"}]}'),
    ImportRecord(2, "BMW", b'{"price": 2, "tags": []}'),
]


@pytest.mark.parametrize(
    "text",
    [
        "\n".join(map(json.dumps, ROWS)),
        json.dumps(ROWS),
        json.dumps(ROWS, indent=2),
        json.dumps(ROWS, indent="\t").replace("\n", "\r\n"),
        "\n".join(json.dumps(row, indent=4) for row in ROWS),
        ",\n".join(json.dumps(row, indent=1).replace("{\n", "{", 1) for row in ROWS),
        "[\n" + ",\n".join(map(json.dumps, ROWS)) + "\n]\n",
        "\ufeff" + "\n\ufeff".join(map(json.dumps, ROWS)),
    ],
    ids=[
        "lines",
        "array",
        "indented array",
        "tabs",
        "indented objects",
        "objects and commas",
        "array of lines",
        "joined files with marks",
    ],
)
@pytest.mark.parametrize("ending", ["json", "jsonl", "txt"])
def test_json_gives_the_same_records_in_every_form(path: Path, text: str, ending: str) -> None:
    found = read(path.with_suffix(f".{ending}"), text, keys=("symbol",))
    assert [one[1:] for one in found] == [one[1:] for one in SAME]


def test_objects_in_a_document_are_identified_by_their_first_line(path: Path) -> None:
    text = '[\n  {"key": "a",\n   "value": "1"},\n  7,\n  {"key": "b"},\n  {\n  "key": "c", "value": "2"}\n]\n'
    good, number, bad, last = read(path, text)
    assert (good, last) == (ImportRecord(2, "a", b"1"), ImportRecord(6, "c", b"2"))
    assert str(number) == "line 4: not a JSON object: expected '{' at column 1"
    assert str(bad) == 'line 5: there is no field "value" (available fields: "key")'


@pytest.mark.parametrize("end", [2, 20, 40, 60, -1])
def test_a_truncated_document_is_refused(path: Path, end: int) -> None:
    text = json.dumps([{"key": "a", "value": "1"}, {"key": "b", "value": "2"}], indent=1)
    with pytest.raises(UnreadableFile, match="the JSON document is incomplete"):
        read(path, text[:end])


def test_a_key_may_be_several_fields_in_any_letter_case(path: Path) -> None:
    line = '{"Symbol": "SAP", "time": 9.30, "price": 1.50}'
    assert read(path, line, keys=("symbol", "TIME")) == [ImportRecord(1, "SAP/9.30", b'{"price": 1.50}')]
    assert read(path, line, keys=("time", "Symbol"), separator=":", values=("Price",)) == [
        ImportRecord(1, "9.30:SAP", b"1.50")
    ]
    (fault,) = read(path, '{"a": "", "b": "1", "c": "2"}', keys=("a", "b"))
    assert str(fault) == "line 1: a part of the key is empty (part 1 of 2)"


def test_all_values_have_the_shape_of_the_first(path: Path) -> None:
    plain, extra = '{"key": "a", "value": "5"}\n', '{"key": "b", "value": "7", "remark": ""}\n'
    assert 'line 2: the field "remark"' in str(read(path, plain + extra)[1])
    collection = '{"key": "jobs", "vaultdb_type": "list", "elements": ["a"]}\n'
    assert 'line 2: the field "remark"' in str(read(path, collection + extra)[1])
    assert "line 2: this value is a single field" in str(read(path, extra + plain)[1])
    assert [one[-1] for one in read(path, plain + extra, values=("value",))] == [b"5", b"7"]
    assert read(path, extra) == [ImportRecord(1, "b", b'{"value": "7", "remark": ""}')]
    assert sources.inspect(path, None, ImportOptions()).describe().endswith("all other fields")
