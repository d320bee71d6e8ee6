"""An import validates the whole file first, and an interrupted import resumes without writing anything twice."""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from vaultdb.errors import Unavailable
from vaultdb.files import importer, sources
from vaultdb.files.importer import GROUP_RECORDS
from vaultdb.files.journal import ImportJournal
from vaultdb.files.layout import ImportOptions
from vaultdb.files.records import ImportRecord, UnreadableFile
from vaultdb.files.sources import ImportSource
from vaultdb.runtime import clock

ROWS = 3 * GROUP_RECORDS + 10


class Cluster:
    """A fake cluster that executes each idempotency key once. A write fails before the group numbered `breaks_before`,
    and loses its reply after the group numbered `breaks_after`.
    """

    def __init__(self, breaks_before: int = -1, breaks_after: int = -1) -> None:
        self.breaks_before, self.breaks_after = breaks_before, breaks_after
        self.done: dict[str, list[ImportRecord]] = {}

    def put(self, group: Sequence[ImportRecord], name: str) -> int:
        if len(self.done) == self.breaks_before:
            raise Unavailable("no quorum")
        assert self.done.setdefault(name, list(group)) == list(group), "one name for two groups"
        if len(self.done) - 1 == self.breaks_after:
            raise KeyboardInterrupt
        return len(self.done)

    def written(self) -> list[ImportRecord]:
        return [one for group in self.done.values() for one in group]


def source(path: Path, text: str | None = None) -> ImportSource:
    path.write_text(text or "key,value\n" + "".join(f"k{number},{number}\n" for number in range(ROWS)))
    return sources.inspect(path, None, ImportOptions())


def journal(directory: Path, fingerprint: str) -> ImportJournal:
    found = ImportJournal.find(directory, "c1", fingerprint)
    return found or ImportJournal.begin(directory, "c1", fingerprint)


@pytest.mark.parametrize("broken", [{"breaks_before": 2}, {"breaks_after": 0}, {"breaks_after": 3}])
def test_a_resumed_import_writes_nothing_twice(tmp_path: Path, broken: dict[str, int]) -> None:
    opened = source(tmp_path / "rows.csv")
    checked = importer.check(opened)
    assert (checked.records, checked.faults) == (ROWS, ())
    cluster = Cluster(**broken)
    with pytest.raises((Unavailable, KeyboardInterrupt)):
        importer.write(opened, checked, cluster, journal(tmp_path / "j", checked.fingerprint), lambda _more: None)
    cluster.breaks_before = cluster.breaks_after = -1
    again = journal(tmp_path / "j", checked.fingerprint)
    importer.write(opened, checked, cluster, again, lambda _more: None)
    assert cluster.written() == list(opened.records())
    assert again.is_done
    assert importer.write(opened, checked, cluster, again, lambda _more: None) is None


def test_the_same_rows_are_recognized_in_another_file(tmp_path: Path) -> None:
    first = importer.check(source(tmp_path / "a.csv", "key,value\na,1\nb,2\n"))
    same = importer.check(source(tmp_path / "b.csv", "\ufeffkey;value\r\na;1\r\nb;2"))
    other = importer.check(source(tmp_path / "c.csv", "key,value\na,1\nb,3\n"))
    assert first.fingerprint == same.fingerprint != other.fingerprint


def test_a_file_that_changes_meanwhile_is_noticed(tmp_path: Path) -> None:
    checked = importer.check(source(tmp_path / "rows.csv", "key,value\na,1\n"))
    changed = source(tmp_path / "rows.csv", "key,value\na,2\n")
    with pytest.raises(UnreadableFile, match="changed during"):
        importer.write(changed, checked, Cluster(), journal(tmp_path / "j", checked.fingerprint), lambda _more: None)


def test_a_duplicate_key_is_an_error_that_names_both_lines(tmp_path: Path) -> None:
    opened = source(tmp_path / "rows.csv", "key,value\na,1\nb,2\na,3\n")
    checked = importer.check(opened)
    assert [str(fault) for fault in checked.faults] == ['line 4: the key "a" is already in line 2']
    assert importer.check(opened, last_wins=True).faults == ()


@pytest.mark.parametrize(
    ("key", "note"),
    [
        ("SAP ", 'some keys begin or end with a space, such as "SAP "'),
        ("\u00a0SAP", "some keys begin or end with a space"),
        ("Note: closing auction", ""),
        ("EUR / USD", ""),
        ("9.78031E+12", "some keys look like numbers that a spreadsheet has shortened"),
        ("isbn/9.78031E+12", "some keys look like numbers that a spreadsheet has shortened"),
        ("a b", ""),
        ("9780306406157", ""),
        ("SKU1E+12", ""),
    ],
)
def test_suspicious_keys_are_reported(tmp_path: Path, key: str, note: str) -> None:
    """A space is invisible in a spreadsheet, and a program that looks up the key without it finds nothing."""
    checked = importer.check(source(tmp_path / "rows.csv", f"key,value\nBMW,1\n{key},2\nVW,3\n"))
    assert checked.notes == () if not note else checked.notes[0].startswith(note)
    assert checked.records == 3


@pytest.mark.parametrize(("row", "note"), [(" SAP,x", "begin or end with"), ("SAP ,x", "next to a separator")])
def test_a_space_around_a_part_of_a_key_is_reported(tmp_path: Path, row: str, note: str) -> None:
    (path := tmp_path / "rows.csv").write_text(f"a,b,c\nBMW,x,1\n{row},2\n")
    assert note in importer.check(sources.inspect(path, None, ImportOptions(keys=("a", "b"), prefix="p/"))).notes[0]


@pytest.mark.parametrize(
    ("header", "row"), [("symbol,size\n", "SAP,1\n"), ("", '{"symbol": "SAP", "size": "1"}\n')], ids=["csv", "json"]
)
def test_equal_rows_are_told_apart_by_their_number(tmp_path: Path, header: str, row: str) -> None:
    (path := tmp_path / "statement").write_text(f"{header}{row}\n{row}invalid\n{row}")
    for keys, start in ((), ""), (("symbol",), "SAP/"):
        opened = sources.inspect(path, None, ImportOptions(header=bool(header) or None, keys=keys, number_rows=True))
        records = [one for one in opened.records() if isinstance(one, ImportRecord)]
        assert [one.key for one in records] == [f"{start}00000000{number}" for number in (1, 2, 4)]
        assert keys or records[0].value == b'{"symbol": "SAP", "size": "1"}'
        assert "the row number" in opened.describe()


@pytest.mark.parametrize("key", ["Total", "prices/Grand total", "SUMME"])
def test_a_trailing_totals_row_is_reported(tmp_path: Path, key: str) -> None:
    checked = importer.check(source(tmp_path / "rows.csv", f"key,value\nBMW,1\nVW,3\n{key},4\n"))
    assert checked.notes == (f'line 4, the last one, looks like a row of totals: "{key}"',)
    assert importer.check(source(tmp_path / "rows.csv", f"key,value\n{key},4\nVW,3\n")).notes == ()


def test_the_first_errors_are_listed_and_all_are_counted(tmp_path: Path) -> None:
    checked = importer.check(source(tmp_path / "rows.csv", "key,value\na,1\n" + "x\n" * 100))
    assert [fault.location for fault in checked.faults] == list(range(3, 3 + importer.FAULTS_SHOWN))
    assert checked.faults_all == 100


def test_an_import_continues_if_its_journal_cannot_be_written(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    opened = source(tmp_path / "rows.csv", "key,value\na,1\n")
    checked = importer.check(opened)
    mine = ImportJournal.begin(tmp_path / "file" / "below", "c1", checked.fingerprint)
    assert importer.write(opened, checked, Cluster(), mine, lambda _more: None) == 1
    assert not mine.is_saved


@pytest.mark.parametrize(("hours", "is_late"), [(0, False), (20, False), (25, True), (100, True), (-30, True)])
def test_a_journal_expires_with_the_clusters_idempotency_keys(tmp_path: Path, hours: int, is_late: bool) -> None:
    then = clock.wall_ns() - hours * 3600 * clock.NS_PER_S
    os.utime(ImportJournal.begin(tmp_path, "c1", "rows").path, ns=(then, then))
    found = ImportJournal.find(tmp_path, "c1", "rows")
    assert found is not None
    assert found.is_expired == is_late


def test_old_journals_are_deleted(tmp_path: Path) -> None:
    old, young = ImportJournal.begin(tmp_path, "c1", "old"), ImportJournal.begin(tmp_path, "c1", "young")
    ten_days_ago = clock.wall_ns() - 10 * 24 * 3600 * clock.NS_PER_S
    os.utime(old.path, ns=(ten_days_ago, ten_days_ago))
    ImportJournal.begin(tmp_path, "c1", "new")
    assert young.path.exists()
    assert not old.path.exists()
