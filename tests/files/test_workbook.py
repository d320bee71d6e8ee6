"""Importing Excel sheets: each cell becomes the text that a user sees in it, but with exact numbers."""

from __future__ import annotations

import datetime
import sys
from pathlib import Path
from typing import Any

import pytest
from openpyxl import Workbook

from vaultdb.files import sources
from vaultdb.files.layout import ImportOptions
from vaultdb.files.records import ImportRecord, RecordError, UnreadableFile


def read(path: Path, **options: object) -> list[ImportRecord | RecordError]:
    return list(sources.inspect(path, None, ImportOptions(**options)).records())  # type: ignore[arg-type]


def pairs(found: list[ImportRecord | RecordError]) -> dict[str, str]:
    assert all(isinstance(one, ImportRecord) for one in found), found
    return {one.key: one.value.decode() for one in found if isinstance(one, ImportRecord)}


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "prices.xlsx"


def save(path: Path, *rows: list[Any], formats: dict[str, str] | None = None, merged: str = "") -> None:
    book = Workbook()
    sheet = book.active
    assert sheet is not None
    for row in rows:
        sheet.append(row)
    for place, form in (formats or {}).items():
        sheet[place].number_format = form
    if merged:
        sheet.merge_cells(merged)
    book.save(path)


@pytest.mark.parametrize(
    ("value", "form", "text"),
    [
        ("0070", "General", "0070"),
        (70, "0000", "0070"),
        (70, "General", "70"),
        (100.0, "0.00", "100"),
        (100.1, "General", "100.1"),
        (5e-05, "General", "0.00005"),
        (1e21, "General", "1" + "0" * 21),
        (0.0525, "0.00%", "0.0525"),
        (-5.5, "#,##0.00;[Red]-#,##0.00", "-5.5"),
        (True, "General", "TRUE"),
        (" two\nlines ", "General", " two\nlines "),
        (datetime.date(2026, 1, 2), "dd/mm/yyyy", "2026-01-02"),
        (datetime.datetime(2026, 1, 2), "yyyy-mm-dd hh:mm", "2026-01-02T00:00:00"),
        (datetime.datetime(2026, 1, 2, 10, 31, 58, 123000), "yyyy-mm-dd", "2026-01-02T10:31:58.123"),
        (datetime.time(9, 30), "h:mm", "09:30:00"),
        (datetime.timedelta(hours=36), "[h]:mm:ss", "36:00:00"),
        ("1899-05-01", "yyyy-mm-dd", "1899-05-01"),
    ],
)
def test_a_cell_is_converted_to_equivalent_text(path: Path, value: object, form: str, text: str) -> None:
    save(path, ["key", "value"], ["a", value], formats={"B2": form})
    assert pairs(read(path)) == {"a": text}


def test_a_sheet_is_read_like_csv(path: Path) -> None:
    save(path, [], ["", "symbol", "time", "bid"], ["", "SAP", 1, 2.5], [], ["", "SAP", 2, 2.75], ["", "SAP", 3])
    source = sources.inspect(path, None, ImportOptions(keys=("Symbol", "time")))
    assert pairs(list(source.records())) == {"SAP/1": "2.5", "SAP/2": "2.75", "SAP/3": ""}
    assert source.describe() == (
        "the sheet Sheet of a workbook, with a header; key: symbol/time; value: bid; not used: column 1"
    )
    assert (source.document()["format"], source.document()["sheet"]) == ("xlsx", "Sheet")
    assert pairs(read(path, header=True, values=("bid",), skip=2, columns=("a", "s", "t", "bid"), keys=("t",)))
    with pytest.raises(UnreadableFile, match="--encoding and --delimiter are for CSV"):
        read(path, encoding="cp1250")


def test_a_cell_without_a_value_is_reported_by_its_address(path: Path) -> None:
    save(
        path,
        ["key", "value", "x"],
        ["a", "=1+1", "#N/A"],
        ["b", "#DIV/0!"],
        ["c", 0],
        ["d", 4],
        formats={"B4": "d/m/yy"},
    )
    found = read(path, values=("value",))
    assert [str(one) for one in found[:3]] == [
        "line 2: B2 has a formula whose result was not saved",
        "line 3: B3 has the error #DIV/0!",
        "line 4: B4 has no valid date",
    ]
    assert pairs(found[3:]) == {"d": "4"}
    assert pairs(read(path, values=("key",)))["a"] == "a", "errors in other columns do no harm"


@pytest.mark.parametrize("merged", ["B1:C1", "B2:B3", "A2:A3"])
def test_merged_cells_in_the_table_are_refused(path: Path, merged: str) -> None:
    save(path, ["symbol", "bid", "ask"], ["SAP", 1, 2], ["BMW", 3, 4], merged=merged)
    with pytest.raises(UnreadableFile, match=f"the cells {merged} are merged"):
        read(path, header=True, columns=("symbol", "bid", "ask") if merged != "B1:C1" else ())
    if merged == "B2:B3":
        assert pairs(read(path, header=True, values=("ask",))) == {"SAP": "2", "BMW": "4"}


def test_a_merged_title_above_the_table_is_left_out(path: Path) -> None:
    save(path, ["Prices of today"], [], ["symbol", "bid", "ask"], ["SAP", 1, 2], ["BMW", 3, 4], merged="A1:C1")
    with pytest.raises(UnreadableFile, match=r'"Prices of today" looks like a title above the table; .*--skip 2'):
        read(path, header=True)
    assert set(pairs(read(path, header=True, skip=2))) == {"SAP", "BMW"}


def test_one_of_several_sheets_is_chosen(path: Path) -> None:
    book = Workbook()
    for name in ("Prices", "Limits", "Hidden"):
        sheet = book.create_sheet(name)
        sheet.append(["key", "value"])
        sheet.append([name, 1])
    sheet.sheet_state = "hidden"
    book.save(path)
    with pytest.raises(UnreadableFile, match=r"has several sheets \(Prices, Limits\); choose one with --sheet"):
        read(path)
    assert pairs(read(path, sheet="limits")) == {"Limits": "1"}
    assert pairs(read(path, sheet="Hidden")) == {"Hidden": "1"}
    with pytest.raises(UnreadableFile, match='no sheet "x"; the sheets are Sheet, Prices, Limits, Hidden'):
        read(path, sheet="x")
    del book["Limits"]
    book.save(path)
    assert pairs(read(path)) == {"Prices": "1"}, "empty and hidden ones are no choice"


def test_a_missing_xlsx_extra_is_reported(path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    save(path, ["key", "value"], ["a", 1])
    monkeypatch.setitem(sys.modules, "openpyxl", None)
    with pytest.raises(UnreadableFile, match=r"requires openpyxl; .* -m pip install openpyxl`"):
        read(path)


def test_a_damaged_workbook_is_refused(path: Path) -> None:
    save(path, ["key", "value"], *([f"a{number}", number] for number in range(1000)))
    content = bytearray(path.read_bytes())
    at = content.index(b"xl/worksheets/sheet1.xml") + 100
    content[at : at + 50] = bytes(50)
    path.write_bytes(content)
    with pytest.raises(UnreadableFile, match="the workbook is damaged"):
        read(path)
