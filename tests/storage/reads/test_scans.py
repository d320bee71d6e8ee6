"""Scans return ordered, complete, bounded pages of one instant, and their views expire."""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from msgspec.structs import astuple

from tests.storage.databases import flip_byte, open_engine, sst_files
from vaultdb import limits
from vaultdb.errors import CorruptData
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.machine import AppliedPosition, Changes
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.reads import scans as scans_module
from vaultdb.storage.reads.scans import PAGE_BYTES, ScanScheduler
from vaultdb.wire import ipc

NEVER_NS = 1 << 62
FIRST_VIEW = 1_000
SLICE_KEYS = 10


class Page(NamedTuple):
    batch: int
    applied_index: int
    revision: int
    view: int
    rows: list[tuple[bytes, bytes | None, int]]
    more: bool
    found: int
    next: bytes = b""

    @property
    def keys(self) -> list[bytes]:
        return [key for key, _, _ in self.rows]


class ScanHarness:
    """A scan scheduler on an engine, with a clock that the test controls."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.counters = StorageCounters()
        self.now_ns = 0
        self.answers: list[Page] = []
        self.batches = 0
        self.has_room = True
        self.scans = ScanScheduler(engine, self.counters, self._reply, FIRST_VIEW, 1 << 40, lambda: self.has_room)

    def _reply(self, message: ipc.Page) -> None:
        instance_id, *rest = astuple(message)
        assert instance_id == 7
        self.answers.append(Page(*rest))

    def begin(
        self,
        start: bytes = b"",
        end: bytes = b"",
        *,
        view: int = 0,
        keys_max: int = 1_000_000,
        flags: int = 0,
        at_least: int = 0,
        deadline_ns: int = NEVER_NS,
    ) -> None:
        self.batches += 1
        scan = ipc.Scan(7, self.batches, 0, 0, deadline_ns, view, start, end, keys_max, flags, at_least)
        self.scans.begin(scan, self.now_ns)

    def turns(self) -> int:
        """Advance until no scan is in progress, and return the number of iterations."""
        turns = 0
        while self.scans.busy:
            self.scans.advance(self.now_ns)
            turns += 1
        return turns

    def page(self, start: bytes = b"", end: bytes = b"", **wanted: Any) -> Page:
        self.begin(start, end, **wanted)
        self.turns()
        (page,) = self.answers
        self.answers.clear()
        assert page.batch == self.batches
        return page

    def pages(self, start: bytes = b"", end: bytes = b"", *, flags: int = 0, **wanted: Any) -> Iterator[Page]:
        """Yield all pages of the range from one view."""
        view = 0
        while True:
            page = self.page(start, end, view=view, flags=flags | ipc.KEEP, **wanted)
            yield page
            if not page.more:
                assert page.view == 0
                return
            view = page.view
            if flags & ipc.REVERSE:
                end = page.next
            else:
                start = page.next


@pytest.fixture
def engine(tmp_path: Path) -> Iterator[Engine]:
    opened = open_engine(tmp_path / "db")
    yield opened
    opened.close()


@pytest.fixture
def harness(engine: Engine) -> Iterator[ScanHarness]:
    harness = ScanHarness(engine)
    yield harness
    harness.scans.close()


def number_keys(count: int, value_bytes: int = 10) -> Changes:
    return {b"key%06d" % number: (random.Random(number).randbytes(value_bytes), 1) for number in range(count)}


def fill(engine: Engine, changes: Changes) -> None:
    index, revision, clock_ms = engine.position()
    engine.write(changes, AppliedPosition(index + 1, revision + 1, clock_ms))


@pytest.mark.parametrize("flags", [0, ipc.REVERSE])
def test_a_page_ends_at_its_last_row_and_says_whether_there_are_more(harness: ScanHarness, flags: int) -> None:
    """Planted bug: `more` is set whenever the page is full, so a client needlessly requests an empty page."""
    fill(harness.engine, number_keys(5))
    keys = sorted(number_keys(5), reverse=bool(flags))
    assert [(page.keys, page.more) for page in harness.pages(keys_max=2, flags=flags)] == [
        (keys[:2], True), (keys[2:4], True), (keys[4:], False),
    ]  # fmt: skip
    assert [(len(page.keys), page.more) for page in harness.pages(keys_max=5, flags=flags)] == [(5, False)]
    assert [(len(page.keys), page.more) for page in harness.pages(keys_max=4, flags=flags)] == [(4, True), (1, False)]


def test_an_empty_range_is_one_empty_page(harness: ScanHarness) -> None:
    assert harness.page() == Page(1, 0, 0, 0, [], False, 0)
    fill(harness.engine, {b"b": (b"1", 1)})
    for start, end in ((b"c", b""), (b"", b"b"), (b"b", b"b"), (b"c", b"a"), (b"b\0", b"c")):
        for flags in (0, ipc.REVERSE, ipc.COUNT_ONLY, ipc.KEYS_ONLY, ipc.REVERSE | ipc.KEYS_ONLY):
            page = harness.page(start, end, flags=flags)
            assert (page.rows, page.more, page.found) == ([], False, 0), (start, end, flags)


def test_a_prefix_ends_where_the_next_one_begins_and_the_last_with_the_data(harness: ScanHarness) -> None:
    """Keys may contain any bytes, including keys that sort next to other kinds of rows."""
    keys = [b"\0", b"a", b"a/", b"a/1", b"a/\xff", b"a0", b"\xfe", b"\xff", b"\xff\0", b"\xff\xff", b"\xff" * 40]
    harness.engine.write(
        dict.fromkeys(keys, (b"v", 1)),
        AppliedPosition(1, 1, 0),
        {b"\x02sx": b"session", b"\x03x": b"due"},
        [(1, 0, [*(item for key in keys for item in (key, b"v"))])],
    )
    for prefix in (b"", b"a", b"a/", b"\xff", b"\xff\xff", b"b"):
        expected = [key for key in keys if key.startswith(prefix)]
        for flags in (0, ipc.KEYS_ONLY):
            assert harness.page(prefix, end_of_prefix(prefix), flags=flags).keys == expected
            assert harness.page(prefix, end_of_prefix(prefix), flags=flags | ipc.REVERSE).keys == expected[::-1]
        assert harness.page(prefix, end_of_prefix(prefix), flags=ipc.COUNT_ONLY).found == len(expected)


@pytest.mark.parametrize("flags", [0, ipc.REVERSE])
def test_a_page_fits_its_byte_limit_or_holds_one_row(harness: ScanHarness, flags: int) -> None:
    """Planted bug: only rows are counted, so a page of large values exceeds the size limit of a message."""
    sizes = [10, PAGE_BYTES - 100, 200, PAGE_BYTES * 3, 1, 1, PAGE_BYTES, 5]
    fill(harness.engine, {b"%d" % number: (bytes(size), 1) for number, size in enumerate(sizes)})
    seen = []
    for page in harness.pages(flags=flags):
        taken = sum(len(value or b"") for _, value, _ in page.rows)
        assert taken <= PAGE_BYTES or len(page.rows) == 1
        seen += page.keys
    assert seen == sorted((b"%d" % number for number in range(len(sizes))), reverse=bool(flags))


def test_keys_only_and_deadlines(harness: ScanHarness) -> None:
    changes: Changes = {
        b"plain": (b"1", 5), b"short": (b"2", 6, 1_234, 0), b"leased": (b"3", 7, 0, 99), b"large": (bytes(1 << 20), 8),
    }  # fmt: skip
    fill(harness.engine, changes)
    assert harness.page(b"m").rows == [(b"plain", b"1", 5), (b"short", b"2", 6)]
    assert harness.page(b"le", b"m").rows == [(b"leased", b"3", 7)]
    keys = [(b"large", None, 8), (b"leased", None, 7), (b"plain", None, 5), (b"short", None, 6)]
    assert harness.page(flags=ipc.KEYS_ONLY).rows == keys, "large values do not count in a page without values"
    assert harness.engine.read(list(changes)) == list(changes.values())


def test_only_what_was_written_since(harness: ScanHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """The last page has `more` unset, even if rows follow that the filter excludes."""
    monkeypatch.setattr(limits, "STEP_ROWS", SLICE_KEYS)
    fill(harness.engine, {b"%03d" % number: (b"v", number) for number in range(100)})
    wanted = [b"%03d" % number for number in range(90, 100)]
    assert [(page.keys, page.more) for page in harness.pages(keys_max=5, at_least=90)] == [
        (wanted[:5], True), (wanted[5:], False),
    ]  # fmt: skip
    reverse = harness.page(at_least=90, flags=ipc.REVERSE, keys_max=10)
    assert (reverse.keys, reverse.more) == (wanted[::-1], False)
    assert harness.page(at_least=90, flags=ipc.COUNT_ONLY).found == 10
    assert harness.page(at_least=100).rows == []


@pytest.mark.parametrize("flags", [0, ipc.REVERSE, ipc.KEYS_ONLY])
def test_all_pages_show_one_instant_however_much_is_written(harness: ScanHarness, flags: int) -> None:
    """Planted bug: each page is read from the current state, so keys that moved appear twice or not at all."""
    source = random.Random(3)
    before: Changes = {b"%04d" % number: (b"old", 1) for number in range(0, 2_000, 2)}
    fill(harness.engine, before)
    seen: list[bytes] = []
    for page in harness.pages(flags=flags, keys_max=37):
        seen += page.keys
        assert (page.applied_index, page.revision) == (1, 1)
        assert all(revision == 1 and value in (b"old", None) for _, value, revision in page.rows)
        fill(
            harness.engine,
            {b"%04d" % source.randrange(2_000): source.choice([None, (b"new", 9)]) for _ in range(100)},
        )
        harness.engine.flush()
    assert seen == sorted(before, reverse=bool(flags & ipc.REVERSE))
    assert len(harness.page().rows) != len(before)


@given(
    keys=st.sets(st.binary(min_size=1, max_size=3), max_size=40),
    start=st.binary(max_size=3),
    end=st.binary(max_size=3),
    keys_max=st.integers(1, 7),
    flags=st.sampled_from([0, ipc.REVERSE, ipc.KEYS_ONLY, ipc.KEYS_ONLY | ipc.REVERSE]),
    at_least=st.integers(0, 4),
)
@settings(max_examples=60, deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_pages_match_the_sorted_data(
    tmp_path_factory: pytest.TempPathFactory,
    monkeypatch: pytest.MonkeyPatch,
    keys: set[bytes],
    start: bytes,
    end: bytes,
    keys_max: int,
    flags: int,
    at_least: int,
) -> None:
    """Slices, pages and filters are combined at random. A slice has three keys, so that their boundaries often
    coincide.
    """
    monkeypatch.setattr(limits, "STEP_ROWS", 3)
    engine = open_engine(tmp_path_factory.mktemp("db"))
    harness = ScanHarness(engine)
    try:
        revisions = {key: sum(key) % 5 for key in keys}
        fill(engine, {key: (key, revision) for key, revision in revisions.items()})
        within = [key for key in keys if start <= key and (not end or key < end) and revisions[key] >= at_least]
        expected = sorted(within, reverse=bool(flags & ipc.REVERSE))
        found: list[Any] = []
        for page in harness.pages(start, end, flags=flags, keys_max=keys_max, at_least=at_least):
            assert len(page.rows) <= keys_max
            assert page.more == (len(found) + len(page.rows) < len(expected))
            assert page.found == len(page.rows)
            found += page.rows
        assert found == [(key, None if flags & ipc.KEYS_ONLY else key, revisions[key]) for key in expected]
        assert harness.page(start, end, flags=ipc.COUNT_ONLY, at_least=at_least).found == len(expected)
    finally:
        harness.scans.close()
        engine.close()


@pytest.mark.parametrize("flags", [0, ipc.KEYS_ONLY, ipc.REVERSE])
def test_a_search_for_rare_rows_returns_a_page_every_second(
    harness: ScanHarness, monkeypatch: pytest.MonkeyPatch, flags: int
) -> None:
    """Planted bugs: a page must contain rows, so every request for a large range times out without a reply; the next
    page begins after the last returned row, so the same keys are examined forever.
    """
    monkeypatch.setattr(limits, "STEP_ROWS", SLICE_KEYS)
    fill(harness.engine, number_keys(100))
    rare = sorted(number_keys(100))[0 if flags & ipc.REVERSE else -1]
    fill(harness.engine, {rare: (b"new", 2)})
    start = end = b""
    view, pages = 0, 0
    while True:
        harness.begin(
            start, end, view=view, flags=flags | ipc.KEEP, at_least=2, deadline_ns=harness.now_ns + 5 * NS_PER_S
        )
        while harness.scans.busy:
            harness.scans.advance(harness.now_ns)
            harness.now_ns += NS_PER_S // 2
        page = harness.answers.pop()
        pages += 1
        if not page.more:
            break
        assert page.rows == []
        assert page.view == (view or page.view)
        view = page.view
        start, end = (start, page.next) if flags & ipc.REVERSE else (page.next, end)
    assert (page.keys, page.view) == ([rare], 0)
    assert pages == 5, "two slices of ten keys each"
    harness.begin(at_least=2, deadline_ns=harness.now_ns + NS_PER_S)
    harness.scans.advance(harness.now_ns)
    harness.scans.advance(harness.now_ns + NS_PER_S // 2)
    assert harness.answers[0].more, "half of the time until the deadline"


def test_a_count_takes_many_turns_and_pages_are_served_in_between(
    harness: ScanHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: the count runs in a single step, so no other request is served until it ends."""
    monkeypatch.setattr(limits, "STEP_ROWS", 50)
    fill(harness.engine, number_keys(1_000))
    harness.begin(flags=ipc.COUNT_ONLY)
    harness.begin(keys_max=3)
    assert harness.turns() == 21
    fill(harness.engine, {b"later": (b"x", 2)})
    page, counted = harness.answers
    assert (page.batch, page.found, len(page.rows)) == (2, 3, 3)
    assert counted == Page(1, 1, 1, 0, [], False, 1_000)


def test_a_count_reflects_the_state_at_its_start(harness: ScanHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STEP_ROWS", SLICE_KEYS)
    fill(harness.engine, number_keys(100))
    harness.begin(flags=ipc.COUNT_ONLY)
    while harness.scans.busy:
        fill(harness.engine, dict.fromkeys(number_keys(100)))
        harness.scans.advance(0)
    assert [page.found for page in harness.answers] == [100]


def test_an_unknown_view_is_reported(harness: ScanHarness) -> None:
    fill(harness.engine, number_keys(3))
    assert harness.page(view=99, flags=ipc.KEEP) == Page(1, 1, 1, ipc.NO_VIEW, [], False, 0)
    view = harness.page(keys_max=1, flags=ipc.KEEP).view
    assert view >= FIRST_VIEW
    harness.scans.release(view)
    harness.scans.release(view)
    assert harness.page(view=view).view == ipc.NO_VIEW
    assert harness.counters.scans_refused_total == 2


def test_a_view_is_kept_only_if_it_is_asked_for_and_something_is_left(harness: ScanHarness) -> None:
    fill(harness.engine, number_keys(3))
    assert harness.page(keys_max=1).view == 0
    assert harness.page(flags=ipc.KEEP).view == 0
    view = harness.page(keys_max=1, flags=ipc.KEEP).view
    assert harness.page(view=view, keys_max=1).view == 0, "the last page was asked for without KEEP"
    assert harness.page(view=view).view == ipc.NO_VIEW
    assert harness.scans.statistics()["views"] == 0


def test_an_idle_view_is_dropped_and_one_in_use_is_not(harness: ScanHarness) -> None:
    fill(harness.engine, number_keys(10))
    idle, used = (harness.page(keys_max=1, flags=ipc.KEEP).view for _ in range(2))
    for second in (20, 40):
        harness.now_ns = second * NS_PER_S
        harness.scans.sweep(harness.now_ns)
        assert harness.page(view=used, keys_max=1, flags=ipc.KEEP).view == used
    assert harness.page(view=idle).view == ipc.NO_VIEW
    assert harness.scans.statistics()["views_dropped_total"] == 1


def test_a_view_that_is_always_in_use_is_dropped_when_it_is_old(harness: ScanHarness) -> None:
    """Planted bug: a client that requests one page every 29 s keeps all deleted and overwritten data on disk
    forever.
    """
    fill(harness.engine, number_keys(1_000))
    page = harness.page(keys_max=1, flags=ipc.KEEP)
    for _ in range(scans_module.VIEW_AGE_NS // (29 * NS_PER_S)):
        harness.now_ns += 29 * NS_PER_S
        page = harness.page(start=page.keys[-1] + b"\0", view=page.view, keys_max=1, flags=ipc.KEEP)
        assert page.view > 0
    harness.now_ns += 29 * NS_PER_S
    harness.scans.sweep(harness.now_ns)
    assert harness.page(view=page.view, keys_max=1, flags=ipc.KEEP).view == ipc.NO_VIEW


def test_no_view_is_kept_while_the_disk_is_full(harness: ScanHarness) -> None:
    """Planted bug: open views prevent compactions from freeing space, so the disk stays full."""
    fill(harness.engine, number_keys(10))
    page = harness.page(keys_max=1, flags=ipc.KEEP)
    harness.has_room = False
    harness.now_ns += NS_PER_S
    harness.scans.sweep(harness.now_ns)
    assert harness.page(view=page.view, keys_max=1, flags=ipc.KEEP).view == ipc.NO_VIEW


def test_a_view_over_the_limit_evicts_the_idlest_or_is_refused(harness: ScanHarness) -> None:
    """Planted bug: the limit is not enforced, so views accumulate, and each of them holds memory."""
    fill(harness.engine, number_keys(10))
    views = []
    for number in range(limits.VIEWS_MAX):
        harness.now_ns = number
        views.append(harness.page(keys_max=1, flags=ipc.KEEP).view)
    assert len(set(views)) == limits.VIEWS_MAX
    assert harness.page(keys_max=1, flags=ipc.KEEP).view == ipc.BUSY_VIEWS
    assert harness.page(keys_max=1).view == 0, "a single page needs none"
    harness.now_ns = 6 * NS_PER_S
    assert harness.page(view=views[0], keys_max=1, flags=ipc.KEEP).view == views[0]
    assert harness.page(keys_max=1, flags=ipc.KEEP).view > 0
    assert harness.page(view=views[1]).view == ipc.NO_VIEW
    assert harness.page(view=views[0]).view == 0
    assert harness.scans.statistics()["views"] == limits.VIEWS_MAX - 1


def test_views_that_keep_much_memory_make_room_for_each_other(engine: Engine) -> None:
    harness = ScanHarness(engine)
    harness.scans = ScanScheduler(engine, harness.counters, harness._reply, FIRST_VIEW, 1, lambda: True)
    fill(engine, number_keys(1_000))
    first = harness.page(keys_max=1, flags=ipc.KEEP).view
    engine.flush()
    assert engine.pinned_bytes > 0, "the view keeps the memtable that was flushed"
    assert harness.page(keys_max=1, flags=ipc.KEEP).view == ipc.BUSY_VIEWS
    harness.now_ns = 6 * NS_PER_S
    assert harness.page(keys_max=1, flags=ipc.KEEP).view > first
    assert harness.page(view=first).view == ipc.NO_VIEW
    assert engine.pinned_bytes == 0
    harness.scans.close()


def test_a_scan_past_its_deadline_is_given_up(harness: ScanHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STEP_ROWS", SLICE_KEYS)
    fill(harness.engine, number_keys(100))
    view = harness.page(keys_max=1, flags=ipc.KEEP).view
    harness.begin(flags=ipc.COUNT_ONLY, deadline_ns=5)
    harness.begin(flags=ipc.KEEP, deadline_ns=5)
    harness.begin(view=view, flags=ipc.KEEP, deadline_ns=5)
    for _ in range(3):
        harness.scans.advance(4)
    harness.now_ns = 5
    harness.turns()
    assert harness.answers == []
    assert harness.counters.scans_expired_total == 3
    assert harness.scans.statistics()["views"] == 1, "who asked for a page of the one that was there may ask again"


def test_a_released_view_serves_the_scan_that_is_using_it(
    harness: ScanHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "STEP_ROWS", SLICE_KEYS)
    fill(harness.engine, number_keys(100))
    view = harness.page(keys_max=1, flags=ipc.KEEP).view
    harness.begin(view=view, flags=ipc.KEEP, keys_max=50)
    harness.scans.advance(0)
    harness.scans.release(view)
    harness.turns()
    assert [(len(page.rows), page.more, page.view) for page in harness.answers] == [(50, True, 0)]


def test_too_many_scans_at_once_are_refused(harness: ScanHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scans_module, "_SCANS_MAX", 2)
    for _ in range(3):
        harness.begin()
    assert [(page.batch, page.view) for page in harness.answers] == [(3, ipc.BUSY_VIEWS)]


@pytest.mark.parametrize("flags", [0, ipc.REVERSE, ipc.COUNT_ONLY, ipc.KEYS_ONLY])
def test_a_damaged_block_is_not_mistaken_for_the_end_of_a_scan(tmp_path: Path, flags: int) -> None:
    """Planted bug: the iterator's status is not checked, so the page claims to be the last one."""
    engine = open_engine(tmp_path / "db")
    fill(engine, number_keys(2_000, value_bytes=100))
    engine.flush()
    engine.close()
    file = max(sst_files(tmp_path / "db"), key=lambda sst: sst.stat().st_size)
    flip_byte(file, file.stat().st_size // 3)
    engine = open_engine(tmp_path / "db")
    harness = ScanHarness(engine)
    with pytest.raises(CorruptData):
        list(harness.pages(flags=flags))
    harness.scans.close()
    engine.close()


def live_keys(engine: Engine) -> object:
    return engine.keys_in(b"", b"", 10_000)


def live_rows(engine: Engine) -> object:
    return engine.take(b"\x01", b"\x02", 10_000, 1 << 40)


@pytest.mark.parametrize("walk", [live_keys, live_rows])
def test_a_damaged_block_is_not_mistaken_for_the_end_on_the_fast_path(
    tmp_path: Path, walk: Callable[[Engine], object]
) -> None:
    """Planted bug: the end of rocksdict's fast iterator is taken for the end of the data, so a range is only partly
    deleted.
    """
    engine = open_engine(tmp_path / "db")
    fill(engine, number_keys(2_000, value_bytes=100))
    engine.flush()
    engine.close()
    file = max(sst_files(tmp_path / "db"), key=lambda sst: sst.stat().st_size)
    flip_byte(file, file.stat().st_size // 3)
    engine = open_engine(tmp_path / "db")
    with pytest.raises(CorruptData):
        walk(engine)
    engine.close()


def test_the_largest_page_fits_into_a_message() -> None:
    assert limits.MESSAGE_BYTES_MAX > PAGE_BYTES + limits.VALUE_BYTES_MAX


def test_an_oversized_row_at_the_start_of_a_step_gets_a_page_of_its_own(harness: ScanHarness) -> None:
    small = number_keys(limits.STEP_ROWS)
    fill(harness.engine, small | {b"large": (bytes(PAGE_BYTES), 1)})
    assert [page.keys for page in harness.pages()] == [[*small], [b"large"]]


def test_a_released_view_stays_open_until_its_last_scan_ends(harness: ScanHarness) -> None:
    keys = number_keys(3 * limits.STEP_ROWS)
    fill(harness.engine, keys)
    view = harness.page(keys_max=1, flags=ipc.KEEP).view
    harness.begin(view=view, keys_max=2 * limits.STEP_ROWS)
    harness.begin(view=view)
    harness.scans.release(view)
    harness.turns()
    assert [page.keys for page in harness.answers] == [[*keys][: 2 * limits.STEP_ROWS], [*keys]]
