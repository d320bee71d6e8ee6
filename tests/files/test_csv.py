"""CSV as people and spreadsheets save it: how its layout is detected, which records it yields, and what is refused."""

from __future__ import annotations

import csv
import json
from pathlib import Path

import pytest

from vaultdb import limits
from vaultdb.files import sources
from vaultdb.files.layout import ImportOptions
from vaultdb.files.records import ImportRecord, RecordError, UnreadableFile

TABLE = 'symbol;name;price\nSAP;Münchener Rück;100,50\nBMW;"two\nlines; one cell";0092,00\n'
ROWS = {
    "SAP": {"name": "Münchener Rück", "price": "100,50"},
    "BMW": {"name": "two\nlines; one cell", "price": "0092,00"},
}


def read(path: Path, text: str | bytes, **options: object) -> list[ImportRecord | RecordError]:
    path.write_bytes(text if isinstance(text, bytes) else text.encode())
    return list(sources.inspect(path, None, ImportOptions(**options)).records())  # type: ignore[arg-type]


def pairs(found: list[ImportRecord | RecordError]) -> dict[str, str]:
    assert all(isinstance(one, ImportRecord) for one in found), found
    return {one.key: one.value.decode() for one in found if isinstance(one, ImportRecord)}


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "prices.csv"


@pytest.mark.parametrize(
    "text",
    [
        TABLE.encode(),
        TABLE.encode("utf-8-sig"),
        TABLE.encode("utf-16"),
        TABLE.encode("utf-16-le"),
        TABLE.encode("utf-16-be"),
        TABLE.encode("utf-32"),
        TABLE.encode("cp1252"),
        f"{TABLE}\n\n;;\n  \n".encode(),
        TABLE.rstrip("\n").encode(),
        f"sep=;\n{TABLE}".encode(),
        "".join(f"{line};\n" if "two" not in line else f"{line}\n" for line in TABLE.splitlines()).encode(),
    ],
    ids=["utf-8", "mark", "utf-16", "le", "be", "utf-32", "cp1252", "empty end", "no end", "sep", "trailing"],
)
def test_a_table_is_the_same_however_it_was_saved(path: Path, text: bytes) -> None:
    assert {key: json.loads(value) for key, value in pairs(read(path, text, header=True)).items()} == ROWS


@pytest.mark.parametrize("end", ["\r\n", "\r"])
def test_line_endings_separate_rows_and_are_preserved_in_cells(path: Path, end: str) -> None:
    assert pairs(read(path, f'key,value{end}a,"1{end}2"{end}b,3{end}')) == {"a": f"1{end}2", "b": "3"}


@pytest.mark.parametrize(
    ("text", "delimiter"),
    [
        ("a;1,5\nb;2,25\n", ";"),
        ("a\t1,5\nb\t2,5\n", "\t"),
        ('a,"x;y"\nb,"z;w"\nc,7\n', ","),
        ('"a","1"\n"b","2"\n', ","),
        ("a|1\nb|2\n", "|"),
        ("key, value\na, 1\n", ","),
    ],
)
def test_the_delimiter_is_found(path: Path, text: str, delimiter: str) -> None:
    path.write_text(text)
    assert sources.inspect(path, None, ImportOptions(header=False)).document()["delimiter"] == delimiter


def test_spaces_after_every_delimiter_are_part_of_the_delimiter(path: Path) -> None:
    assert pairs(read(path, 'key, value\na, 1\nb, "x, y"\n')) == {"a": "1", "b": "x, y"}
    assert pairs(read(path, "key,value\na, 1\n")) == {"a": " 1"}


@pytest.mark.parametrize(
    "value", ["=1+1", "+49 89", "-5", "@x", "007", "2024-01-02", "1.50", "1e5", "'=x", " spaced ", "TRUE", "1,5"]
)
def test_values_are_kept_verbatim(path: Path, value: str) -> None:
    assert pairs(read(path, f'key;value\na;"{value}"\n')) == {"a": value}


def test_the_presence_of_a_header_can_be_specified(path: Path) -> None:
    rows = {"SAP": "1", "BMW": "2"}
    assert pairs(read(path, "symbol,price\nSAP,1\nBMW,2\n", header=True)) == rows
    assert pairs(read(path, "SAP,1\nBMW,2\n", header=False)) == rows
    assert pairs(read(path, "SAP,1,\nBMW,2,\n", header=False)) == rows, "an end of a line is no column"
    assert pairs(read(path, ",price\nSAP,1\nBMW,2\n", header=True)) == rows, "an index of pandas has no name"


@pytest.mark.parametrize(
    "text",
    [
        "No,Name\n1,SAP\n",
        "ticker,2023,2024\nSAP,1,2\n",
        "country,yes,no\nDE,5,6\nFR,7,8\n",
        "date,2026-01-01\nSAP,5\n",
        "metric,0.5,0.99\nlatency,3,9\n",
        "0,1\nSAP,5\n",
        "SAP,halted\nBMW,92\nVW,93\n",
        "SAP,1\nBMW,2\n",
        "symbol,price\nSAP,1\nBMW,2\n",
        "key,abc\nport,80\n",
        ",Bonn\nAnna,7\n",
        "SAP,1.5,2026-01-02,ok\nBMW,2,2026-01-03,ok\n",
        "SAP,n/a,unknown\nBMW,2,2026-01-03\n",
        "SAP,#N/A,NaT\nBMW,2,2026-01-03\n",
        "SAP,,\nBMW,2,2026-01-03\n",
        "SAP,halted,halted\nBMW,2,3\n",
        "SAP,halted,closed,7\nBMW,2,3,8\n",
        "SAP,12 kg,EUR 5\nBMW,2,3\n",
        "SAP,halted,closed\nBMW,2,3\nVW,halted,4\n",
        "symbol,price,date\n",
    ],
)
@pytest.mark.parametrize("columns", [(), ("a", "b"), ("a", "b", "c")])
def test_an_ambiguous_header_is_never_guessed(path: Path, text: str, columns: tuple[str, ...]) -> None:
    with pytest.raises(UnreadableFile, match="use --header or --no-header"):
        read(path, text, columns=columns)


@pytest.mark.parametrize(
    "rows",
    [
        "SAP,100.5,2026-01-02,first\nBMW,92,2026-01-03,\n",
        'SAP,"1.234,50 €",02.01.2026,\nBMW,,n/a,x\n',
        'SAP,-1.5E-3,"Jan 2, 2026 3:04 PM",x\nBMW,(7),2-Feb-26,y\n',
        "SAP,5%,2026-01-02T03:04:05Z,x\nBMW,$5,2026-01-02 03:04:05+01:00,7\n",
    ],
)
def test_words_above_several_columns_of_numbers_and_dates_are_a_header(path: Path, rows: str) -> None:
    found = pairs(read(path, f"symbol,price,date,note\n{rows}"))
    assert list(found) == ["SAP", "BMW"]
    assert found["SAP"].startswith('{"price": ')
    assert "symbol" in pairs(read(path, f"symbol,price,date,note\n{rows}", header=False))


def test_columns_may_take_the_place_of_a_header(path: Path) -> None:
    text = "symbol,price\nSAP,100\n"
    columns = ("sym", "px")
    assert pairs(read(path, text, columns=columns, header=True)) == {"SAP": "100"}
    assert pairs(read(path, text, columns=columns, header=True, keys=("px",))) == {"100": "SAP"}
    assert pairs(read(path, "SAP,100\n", columns=columns, header=False)) == {"SAP": "100"}
    assert pairs(read(path, text, columns=("Symbol", "price"))) == {"SAP": "100"}, "the first row has just these names"
    assert pairs(read(path, "key,value\nSAP,100\n", columns=columns)) == {"SAP": "100"}
    assert pairs(read(path, "key,value_base64\nSAP,MTAw\n", columns=columns)) == {"SAP": "100"}
    with pytest.raises(UnreadableFile, match="use --header or --no-header"):
        read(path, text, columns=columns, keys=("sym",))


def test_selecting_a_column_by_name_implies_a_header(path: Path) -> None:
    text = "name,city\nAnna,Bonn\n"
    assert pairs(read(path, text, header=True)) == {"Anna": "Bonn"}
    assert pairs(read(path, text, header=False)) == {"name": "city", "Anna": "Bonn"}
    assert pairs(read(path, text, keys=("city",))) == {"Bonn": "Anna"}, "a name of a column tells"


def test_columns_are_chosen_by_name_and_number(path: Path) -> None:
    text = "id,symbol,price,size\n1,SAP,2.50,3\n"
    assert pairs(read(path, text, keys=("symbol",), values=("price",))) == {"SAP": "2.50"}
    assert pairs(read(path, text, keys=("2",), values=("4", "price"))) == {"SAP": '{"size": "3", "price": "2.50"}'}
    own = {"columns": ("s", "p", "q"), "header": False}
    assert pairs(read(path, "SAP,2,3\n", prefix="x/", **own)) == {"x/SAP": '{"p": "2", "q": "3"}'}
    with pytest.raises(UnreadableFile, match='no column "bid"; the columns are id, symbol, price, size'):
        read(path, text, keys=("bid",))


def test_a_key_may_be_made_of_several_columns(path: Path) -> None:
    text = "time,symbol,price\n10:31:58,SAP,202.74\n10:31:58,BMW,92\n10:32:04,SAP,202.75\n"
    rows = {"SAP/10:31:58": "202.74", "BMW/10:31:58": "92", "SAP/10:32:04": "202.75"}
    assert pairs(read(path, text, keys=("symbol", "time"))) == rows
    assert pairs(read(path, text, keys=("2", "time"), separator=" ")) == {
        key.replace("/", " "): value for key, value in rows.items()
    }
    assert sources.inspect(path, None, ImportOptions(keys=("symbol", "time"))).document()["key"] == "symbol/time"
    (fault,) = read(path, "time,symbol,price\n10:31:58,,1\n", keys=("symbol", "time"))
    assert str(fault) == "line 2: a part of the key is empty (part 1 of 2)"
    with pytest.raises(UnreadableFile, match="every column is part of the key"):
        read(path, text, keys=("symbol", "time", "price"))


def test_column_names_are_case_insensitive(path: Path) -> None:
    text = "Symbol,Price,price,PE\nSAP,1,2,3\n"
    assert pairs(read(path, text, keys=("symbol",), values=("pe", "price"))) == {"SAP": '{"PE": "3", "price": "2"}'}
    with pytest.raises(UnreadableFile, match='2 columns are named "PRICE"; choose one by its number: 2 or 3'):
        read(path, text, keys=("symbol",), values=("PRICE",))
    with pytest.raises(UnreadableFile, match='2 columns are named "x"; choose one by its number: 2 or 3'):
        read(path, "a,x,x\n1,2,3\n", header=True, values=("x",))


@pytest.mark.parametrize(
    "again", ["key,value\n", "\ufeffkey,value\n", "Key, Value\n", '\ufeff"key","value"\n', "key,value,\n"]
)
def test_a_repeated_header_in_concatenated_files_is_reported_as_an_error(path: Path, again: str) -> None:
    """Such a file results from `cat mon.csv tue.csv`."""
    first, fault, last = read(path, f"key,value\nAAPL,187.5\n{again}MSFT,415.1\n")
    assert str(fault) == "line 3: the header is repeated, probably because several files were concatenated"
    assert pairs([first, last]) == {"AAPL": "187.5", "MSFT": "415.1"}


def test_joined_files_with_their_columns_in_another_order_are_refused(path: Path) -> None:
    with pytest.raises(UnreadableFile, match="line 3 repeats the header with the columns in a different order"):
        read(path, "symbol,bid,ask\nSAP,1,2\nsymbol,ask,bid\nSAP,2,1\n", header=True)


def test_concatenated_headerless_files_may_have_a_bom_between_them(path: Path) -> None:
    text = '\ufeff"SAP",1\n\ufeff"BMW",2\n\ufeffVW,3\n'
    assert pairs(read(path, text, header=False)) == {"SAP": "1", "BMW": "2", "VW": "3"}


def test_an_extra_column_is_not_dropped_silently(path: Path) -> None:
    text = "value,a note,key\n1,x,a\n"
    with pytest.raises(
        UnreadableFile, match="`--value value` to import the column \"value\", or `--value value --value 'a note'`"
    ):
        read(path, text)
    assert pairs(read(path, text, values=("value",))) == {"a": "1"}
    assert pairs(read(path, text, values=("value", "a note"))) == {"a": '{"value": "1", "a note": "x"}'}


def test_leading_empty_columns_are_not_used_as_the_key(path: Path) -> None:
    assert pairs(read(path, ",,symbol,price\n,,SAP,1\n,,BMW,2\n", header=True)) == {"SAP": "1", "BMW": "2"}
    assert pairs(read(path, ",SAP,1\n,BMW,2\n", header=False)) == {"SAP": "1", "BMW": "2"}


def test_a_title_above_the_table_is_reported(path: Path) -> None:
    text = "Prices of today,,\n\nsymbol,price,size\nSAP,1,2\nBMW,1,2\n"
    with pytest.raises(UnreadableFile, match=r'"Prices of today,," looks like a title above the table; .*--skip 2'):
        read(path, text)
    with pytest.raises(UnreadableFile, match="--skip 2"):
        read(path, text, header=True)
    assert set(pairs(read(path, text, header=True, skip=2))) == {"SAP", "BMW"}


@pytest.mark.parametrize("padding", ["", ",,"], ids=["as published", "saved by a spreadsheet"])
@pytest.mark.parametrize("title", [["Example Fund"], []], ids=["title", "no title"])
def test_the_advised_skip_also_passes_labels_with_values(path: Path, title: list[str], padding: str) -> None:
    above = [*title, 'Holdings as of,"Mar 04, 2024"', "Stock,-", "Bond,-", "Cash,-", "\u00a0"]
    text = "".join(f"{line}{padding}\n" for line in above) + "Ticker,Name,Shares,Price\nSAP,SAP,1,2\nBMW,BMW,3,4\n"
    with pytest.raises(UnreadableFile, match=f'the row "Ticker, Name, Shares, Price", use --skip {len(above)}$'):
        read(path, text, header=True)
    assert set(pairs(read(path, text, skip=len(above)))) == {"SAP", "BMW"}


@pytest.mark.parametrize(
    ("text", "location", "reason"),
    [
        ("key,value\na,1\nb\n", 3, "1 column instead of 2"),
        ("key,value\na,1,2\n", 2, "3 columns instead of 2"),
        ('key,value\na,"1\n2"\n,3\n', 4, "the key is empty"),
        ('key,value\na,1\nb,"trunca', 3, "a quotation mark is opened here, but never closed"),
        ('key,value\na,"1" 2\n', 2, "must be doubled"),
        (f"key,value\n{'k' * (limits.KEY_BYTES_MAX + 1)},1\n", 2, "4,097 bytes; the maximum is 4,096"),
        (f"key,value\na,{'v' * (limits.VALUE_BYTES_MAX + 1)}\n", 2, "1,048,577 bytes; the maximum is 1,048,576"),
        ("key,value\nä,é\nü,".encode() + b"\xfc\n", 3, "the byte 0xfc is not valid in utf-8"),
        ("key,value\na,ä\n".encode("utf-16") + b"x", 3, "1 column"),
    ],
)
def test_a_bad_line_is_reported_with_the_reason(path: Path, text: str | bytes, location: int, reason: str) -> None:
    (fault,) = [one for one in read(path, text) if isinstance(one, RecordError)]
    assert fault.location == location
    assert reason in fault.reason


def test_an_unclosed_quote_affects_only_one_row(path: Path) -> None:
    found = read(path, 'key,value\na,"1\nb,2\nc,3\n')
    assert [one.location for one in found] == [2, 3, 4]
    assert isinstance(found[0], RecordError)
    assert pairs(found[1:]) == {"b": "2", "c": "3"}


def test_a_bad_header_does_not_affect_the_next_row(path: Path) -> None:
    fault, row = read(path, 'key,"val"ue\na,1\n')
    assert isinstance(fault, RecordError)
    assert pairs([row]) == {"a": "1"}


def test_the_largest_key_and_value_are_accepted(path: Path) -> None:
    key, value = "k" * limits.KEY_BYTES_MAX, "v" * limits.VALUE_BYTES_MAX
    assert pairs(read(path, f"key,value\n{key},{value}\n")) == {key: value}
    assert csv.field_size_limit() > limits.VALUE_BYTES_MAX


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (b"", "the file is empty"),
        (b"\n\n", "no rows"),
        (b"one\ntwo\n", "--delimiter"),
        (b"a;b,c\nd;e,f\n", "could be semicolons or commas"),
        (b"PK\x03\x04rest", "save the sheet as .xlsx or CSV"),
        (b"\xd0\xcf\x11\xe0rest", "an old or encrypted Excel workbook; save the sheet as"),
        (b"\x1f\x8brest", "gunzip"),
        ("имя;город\nИван;Москва\n".encode("cp1251"), "--encoding, such as cp1250, cp1251"),
        ("imię;miasto\nŁukasz;Łódź\n".encode("cp1250"), "--encoding, such as cp1250"),
    ],
)
def test_an_unreadable_file_is_refused_with_a_remedy(path: Path, text: bytes, message: str) -> None:
    with pytest.raises(UnreadableFile, match=message):
        read(path, text)


def test_the_encoding_can_be_specified(path: Path) -> None:
    text = "key;value\nŁukasz;Łódź\n".encode("cp1250")
    assert pairs(read(path, text, encoding="cp1250")) == {"Łukasz": "Łódź"}
    with pytest.raises(UnreadableFile, match="unknown encoding 'cp9999'"):
        read(path, text, encoding="cp9999")


def test_the_description_shows_the_detected_format(path: Path) -> None:
    path.write_bytes("symbol;price;note\nMünchen;1,5;x\nBonn;2,5;y\n".encode("cp1252"))
    assert sources.inspect(path, None, ImportOptions(values=("price",))).describe() == (
        'CSV in windows-1252 (a guess from "München"), separated by semicolons, with a header; key: symbol; value:'
        " price; not used: note"
    )
