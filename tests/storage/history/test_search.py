"""History queries are answered as if every state had been stored, or are refused."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import astuple

from tests.storage.db.test_event_history import settings
from vaultdb import limits
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import AppliedPosition, Changes, Event
from vaultdb.storage.db import event_history
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.db.layout import DATA, HISTORY_END, history_key
from vaultdb.storage.history.reader import QUERIES_MAX, HistoryReader
from vaultdb.storage.history.search import ANSWER_BYTES_MAX
from vaultdb.wire import ipc
from vaultdb.wire.ipc import HistoryQuery

NEVER_NS = 1 << 62
KEYS = [b"a", b"ab", b"b/1", b"b/2", b"b0", b"c\xff", b"c\xff\x00"]
State = dict[bytes, list[Any]]


class Reply(NamedTuple):
    batch: int
    applied_index: int
    revision: int
    oldest: int
    rows: list[Any]
    next: Any
    purges: list[Any]
    is_busy: bool = False


class HistoryHarness:
    """An engine with its history reader, and a record of every state that it has had."""

    def __init__(self, engine: Engine) -> None:
        self.engine = engine
        self.answers: list[Reply] = []
        self.past = HistoryReader(engine, self._reply)
        self.states: list[State] = [{}]
        self.turns = 0

    def _reply(self, message: ipc.HistoryReply) -> None:
        instance_id, *position, result, purges, is_busy = astuple(ipc.decode(ipc.encode(message)))
        assert instance_id == 7
        timed = "ambiguous" if result.is_time_ambiguous else result.first_timed and [*result.first_timed]
        others = (result.next_key, result.next_revision, result.known_from, timed)
        [following] = [other for other in others if other is not None] or [None]
        self.answers.append(Reply(*position, message.result.rows, following, [*map(list, purges)], is_busy))

    def write(self, *changes: dict[bytes, bytes | None]) -> int:
        """Write one revision for each dictionary of changes in a single batch, and return the last revision."""
        index, before, _ = self.engine.position()
        events: list[Event] = []
        data: Changes = {}
        for revision, change in enumerate(changes, before + 1):
            state = dict(self.states[-1])
            for key, value in change.items():
                data[key] = None if value is None else (value, revision)
                state.pop(key, None)
                if value is not None:
                    state[key] = [value, revision]
            self.states.append(state)
            events.append((revision, 1_000 + revision, [part for pair in change.items() for part in pair]))
        self.engine.write(data, AppliedPosition(index + 1, before + len(changes), 1_000), events=events)
        return before + len(changes)

    def begin(
        self, what: int, start: bytes, end: bytes, revision: int, until: int = ipc.NOW, rows_max: int = 1_000
    ) -> None:
        self.past.begin(HistoryQuery(7, 1, 0, 0, NEVER_NS, what, start, end, revision, until, rows_max))

    def request(self, what: int, start: bytes, end: bytes, revision: int, *options: int) -> Reply:
        self.begin(what, start, end, revision, *options)
        while self.past.busy:
            self.past.advance(0)
            self.turns += 1
        return self.answers.pop()

    def value(self, key: bytes, revision: int) -> Any:
        """Return [value, revision], or None if the key did not exist. If its state is unknown, return a revision
        number.
        """
        rows = self.request(ipc.VALUE, key, key + b"\x00", revision).rows
        return rows[0][1] if rows else None


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[HistoryHarness]:
    engine = Engine(tmp_path / "db", settings())
    yield HistoryHarness(engine)
    engine.close()


def fill(harness: HistoryHarness, source: random.Random, revisions: int) -> None:
    """Keys are set, deleted and set again, alone and together, in writes of one revision or several."""
    left = revisions
    while left:
        together = min(left, source.choice((1, 1, 5)))
        left -= together
        harness.write(
            *(
                {key: source.choice((None, b"", b"%d" % source.randrange(3))) for key in source.sample(KEYS, k)}
                for k in source.choices((1, 2, len(KEYS)), k=together)
            )
        )


@pytest.fixture(params=[1_000_000, 40, 1_000], ids=["whole", "trimmed", "in parts"])
def filled(request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[HistoryHarness]:
    monkeypatch.setattr(limits, "STEP_ROWS", 3)
    if request.param == 1_000:
        monkeypatch.setattr(limits, "LARGE_REVISION_BYTES", 50)
        monkeypatch.setattr(event_history, "ROW_BYTES_MAX", 1)
    engine = Engine(tmp_path / "db", settings(revisions=request.param))
    harness = HistoryHarness(engine)
    fill(harness, random.Random(request.param), 120)
    yield harness
    engine.close()


def check_state(harness: HistoryHarness, key: bytes, revision: int, state: Any) -> None:
    """Check that `state` is the key's state at `revision` or, if the history lacks that state, the revision of its next
    change.
    """
    if isinstance(state, int):
        oldest = harness.engine.history.extent.oldest
        assert oldest > 1
        was = harness.states[revision].get(key)
        assert was is None or was[1] < oldest
        changed = (at for at in range(revision + 1, len(harness.states)) if _changes(harness, key, at))
        assert state == next(changed)
    else:
        assert state == harness.states[revision].get(key), (key, revision)


def _changes(harness: HistoryHarness, key: bytes, revision: int) -> bool:
    history = harness.engine.history
    events = history.read(revision, 1) or [
        one for part in range(len(KEYS)) for one in history.read_part(revision, part)
    ]
    return any(key in event[2][::2] for event in events)


@pytest.mark.long
def test_a_value_is_read_correctly_at_every_retained_revision(filled: HistoryHarness) -> None:
    """Planted bugs: the first change at or after the revision is returned; a deleted key is returned with its last
    value.
    """
    oldest, current = filled.engine.history.extent.oldest, len(filled.states) - 1
    known = 0
    for revision in range(oldest - 1, current + 1):
        for key in (*KEYS, b"never"):
            result = filled.value(key, revision)
            check_state(filled, key, revision, result)
            known += not isinstance(result, int)
    assert known > (current - oldest) * len(KEYS) // 2


def test_what_is_not_kept_is_refused_with_the_oldest_revision(filled: HistoryHarness) -> None:
    """Planted bug: the current value is returned for a revision before the history. After a restore, that value may be
    wrong.
    """
    oldest = filled.engine.history.extent.oldest
    for revision in (*range(oldest - 1), filled.engine.position().revision + 1):
        result = filled.request(ipc.VALUE, b"a", b"a\x00", revision)
        assert (result.oldest, result.rows, result.revision) == (oldest, [], 120)


def test_a_key_whose_value_is_older_than_the_history_is_known_as_long_as_it_stays(tmp_path: Path) -> None:
    engine = Engine(tmp_path / "db", settings(revisions=10))
    harness = HistoryHarness(engine)
    harness.write({b"quiet": b"1"})
    for _ in range(30):
        harness.write({b"loud": b"x"})
    oldest = engine.history.extent.oldest
    assert oldest > 2
    assert harness.value(b"quiet", oldest) == [b"1", 1]
    assert harness.request(ipc.VERSIONS, b"quiet", b"quiet\x00", ipc.NOW).rows == [[1, 0, b"1", 0, None]]
    changed = harness.write({b"quiet": b"2"})
    assert harness.value(b"quiet", changed - 1) == changed
    assert harness.request(ipc.VERSIONS, b"quiet", b"quiet\x00", ipc.NOW).rows == [
        [changed, 1_000 + changed, b"2", 0, None]
    ]
    engine.close()


def test_after_a_restore_only_the_new_history_is_returned(harness: HistoryHarness) -> None:
    """A restore advances the revision and discards the history. The old cluster may have used the skipped revisions for
    other changes.
    """
    harness.write({b"a": b"1"})
    index, revision, _ = harness.engine.position()
    restored = revision + 1_000
    harness.engine.write({}, AppliedPosition(index, restored, 1_000))
    assert harness.value(b"a", restored) == [b"1", 1]
    for gone in (1, revision + 1, restored - 1):
        result = harness.request(ipc.VALUE, b"a", b"a\x00", gone)
        assert (result.oldest, result.rows) == (restored + 1, [])


@pytest.mark.repeats("rows_max")
@pytest.mark.parametrize("rows_max", [1, 2, 1_000])
def test_the_versions_of_a_key_come_page_by_page(filled: HistoryHarness, rows_max: int) -> None:
    """Planted bug: the row that did not fit into a page is missing from the next one."""
    oldest = filled.engine.history.extent.oldest
    for key in KEYS:
        found: list[Any] = []
        revision = ipc.NOW
        while True:
            result = filled.request(ipc.VERSIONS, key, key + b"\x00", revision, ipc.NOW, rows_max)
            assert len(result.rows) <= rows_max
            found += result.rows
            if result.next is None:
                break
            revision = result.next
        expected = [
            [at, 1_000 + at, filled.states[at].get(key, [None])[0], 0, None]
            for at in range(len(filled.states) - 1, oldest - 1, -1)
            if _changes(filled, key, at)
        ]
        assert found == expected


@pytest.mark.repeats("filled", "rows_max")
@pytest.mark.parametrize("rows_max", [1, 3, 1_000])
@pytest.mark.parametrize("prefix", [b"", b"b/", b"b", b"c\xff", b"none"])
def test_the_differences_are_those_of_the_two_states(filled: HistoryHarness, prefix: bytes, rows_max: int) -> None:
    """Planted bugs: a key that was dropped from a page is never returned; a key with another prefix is included."""
    oldest, current = filled.engine.history.extent.oldest, len(filled.states) - 1
    for begin, until in ((oldest - 1, current), (oldest + 5, oldest + 20), (current - 1, current), (current, current)):
        start, end = prefix, end_of_prefix(prefix)
        found: dict[bytes, Any] = {}
        while True:
            result = filled.request(ipc.DIFFERENCES, start, end, begin, until, rows_max)
            assert len(result.rows) <= rows_max
            assert not found or all(key > max(found) for key, _, _ in result.rows)
            found |= {key: (before, after) for key, before, after in result.rows}
            if result.next is None:
                break
            start = result.next
        changed = {key for key in KEYS if any(_changes(filled, key, at) for at in range(begin + 1, until + 1))}
        assert found.keys() == {key for key in changed if key.startswith(prefix)}
        for key, (before, after) in found.items():
            check_state(filled, key, begin, before)
            assert after == filled.states[until].get(key)


def test_a_diff_includes_the_deadline_and_lease_of_the_current_value(harness: HistoryHarness) -> None:
    harness.write({b"a": b"1"})
    engine = harness.engine
    engine.write({b"a": (b"2", 2, 5_000, 0)}, AppliedPosition(2, 2, 1_000), events=[(2, 1_002, [b"a", b"2"])])
    assert harness.request(ipc.DIFFERENCES, b"", b"", 1).rows == [[b"a", [b"1", 1], [b"2", 2, 5_000, 0]]]


def test_internal_keys_are_never_returned(harness: HistoryHarness) -> None:
    """Internal keys include the token hashes. Planted bug: the range of all keys has no upper bound."""
    harness.write({limits.TOKENS_KEY: b"secret", b"a": b"1"})
    assert [row[0] for row in harness.request(ipc.DIFFERENCES, b"", b"", 0).rows] == [b"a"]


def switch_times(harness: HistoryHarness, behind_ms: int, least_ms: int) -> None:
    """Record a new clock offset from the next revision on, as kv/state/recorded_time.py does."""
    index, revision, clock_ms = harness.engine.position()
    row = {rows.time_from(revision + 1): rows.TimeRow(behind_ms, least_ms).packed()}
    harness.engine.write({}, AppliedPosition(index + 1, revision, clock_ms), row)


def moment(harness: HistoryHarness, time_ms: int) -> Any:
    """Return the revision at this time. If the time is too early, return the first revision with a known time, and that
    time.
    """
    result = harness.request(ipc.REVISION_AT_TIME, b"", b"", time_ms)
    return result.rows[0][0] if result.rows else result.next


def test_a_time_selects_the_latest_revision_at_or_before_it(tmp_path: Path) -> None:
    """Here, the log time of a revision is 1000 ms plus its number.

    Planted bugs: the first revision at or after the time is returned; the search uses the clock offset of another
    leader.
    """
    engine = Engine(tmp_path / "db", settings(revisions=50))
    harness = HistoryHarness(engine)
    assert moment(harness, 5_000) is None
    for _ in range(4):
        harness.write({b"a": b"1"}, {b"b": b"1"}, {b"a": None})
    assert moment(harness, 5_000) is None, "nobody has told the time"
    switch_times(harness, 10_000, 0)
    for _ in range(4):
        harness.write({b"a": b"1"}, {b"b": b"1"}, {b"a": None})
    switch_times(harness, 9_990, 11_024)
    for _ in range(4):
        harness.write({b"a": b"1"}, {b"b": b"1"}, {b"a": None})
    times = {revision: 11_000 + revision for revision in range(13, 25)}
    times |= {revision: max(10_990 + revision, 11_024) for revision in range(25, 37)}
    for query_ms in range(11_013, 11_030):
        assert moment(harness, query_ms) == max(revision for revision, time_ms in times.items() if time_ms <= query_ms)
    assert moment(harness, 11_012) == [13, 11_013]
    rows = harness.request(ipc.VERSIONS, b"b", b"b\x00", ipc.NOW).rows
    assert [(revision, time_ms) for revision, _, _, time_ms, _ in rows] == [
        (revision, times.get(revision, 0)) for revision in range(35, 0, -3)
    ]
    for _ in range(40):
        harness.write({b"a": b"1"})
    oldest = engine.history.extent.oldest
    assert moment(harness, 11_013) == [oldest, max(10_990 + oldest, 11_024)]
    engine.close()


def test_a_time_about_which_the_clocks_of_leaders_disagree_is_refused(harness: HistoryHarness) -> None:
    """A leader's clock was briefly six hours ahead, so later writes all get the same recorded time until real time
    catches up.

    Planted bug: a query for a time within those six hours returns the state from before them.
    """
    six_hours_ms = 21_600_000
    switch_times(harness, 10_000, 0)
    harness.write({b"a": b"monday"})
    switch_times(harness, 10_000 + six_hours_ms, 0)
    harness.write({b"a": b"tuesday"})
    switch_times(harness, 10_000, 11_002 + six_hours_ms)
    harness.write({b"a": b"wednesday"})
    assert moment(harness, 11_001) == 1
    for query_ms in (11_003, 11_002 + six_hours_ms - 1):
        assert moment(harness, query_ms) == "ambiguous"
    assert moment(harness, 11_002 + six_hours_ms) == 3


@pytest.mark.sources
def test_searches_do_not_iterate_over_tombstones(harness: HistoryHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """RocksDB visits tombstones one by one.

    Planted bugs: seeking a deleted key in the view steps through all tombstones after it; a reverse iteration runs past
    the start of the history, into the tombstones of all trimmed rows.
    """
    for _ in range(3):
        harness.write(dict.fromkeys(KEYS, b"1"))
    harness.write(dict.fromkeys(KEYS))
    seeks: list[bytes] = []
    seek = DatabaseView._iterate

    def recording_seek(view: DatabaseView, low: bytes, high: bytes, reverse: bool) -> Any:
        seeks.append(low)
        return seek(view, low, high, reverse)

    monkeypatch.setattr(DatabaseView, "_iterate", recording_seek)
    assert len(harness.request(ipc.DIFFERENCES, b"", b"", 3).rows) == len(KEYS)
    assert harness.request(ipc.VERSIONS, b"x", b"x\x00", ipc.NOW).rows == []
    assert {low for low in seeks if low >= DATA} == {history_key(1)}
    view = harness.engine.view_with_history()
    taken, ended = view.take(history_key(2), HISTORY_END, 10, limits.MIB, reverse=True)
    assert ([key for key, _ in taken], ended) == ([history_key(4), history_key(3), history_key(2)], True)
    assert view._iterator.key() == history_key(2), "it went on"
    view.close()


def test_large_values_make_small_pages(harness: HistoryHarness) -> None:
    for number in range(6):
        harness.write({b"k%d" % number: bytes(ANSWER_BYTES_MAX // 2)})
    start, found = b"", []
    while True:
        result = harness.request(ipc.DIFFERENCES, start, b"", 0)
        assert len(result.rows) <= 2
        found += [key for key, _, _ in result.rows]
        if result.next is None:
            break
        start = result.next
    assert found == [b"k%d" % number for number in range(6)]


@pytest.mark.long
def test_a_query_runs_in_slices_and_keeps_its_state(tmp_path: Path) -> None:
    """Concurrent writes and trimming do not affect the result. Planted bug: the whole history is searched in one loop
    iteration.
    """
    engine = Engine(tmp_path / "db", settings(revisions=5_000))
    harness = HistoryHarness(engine)
    harness.write({b"a": b"old"})
    for _ in range(4_000):
        harness.write({b"b": b"x"})
    harness.write({b"a": None})
    harness.begin(ipc.VALUE, b"a", b"a\x00", 1)
    harness.past.advance(0)
    assert harness.past.busy
    for _ in range(6_000):
        harness.write({b"b": b"y"})
    assert engine.history.extent.oldest > 4_002
    turns = 0
    while harness.past.busy:
        harness.past.advance(0)
        turns += 1
    assert turns >= 4
    assert harness.answers.pop().rows == [[b"a", [b"old", 1], None]]
    engine.close()


def test_a_query_past_its_deadline_is_dropped(harness: HistoryHarness) -> None:
    harness.write({b"a": b"1"})
    harness.past.begin(HistoryQuery(7, 1, 0, 0, 5, ipc.VALUE, b"b", b"b\x00", 0, ipc.NOW, 1))
    harness.past.advance(5)
    assert not harness.past.busy
    assert harness.answers == []


def test_a_query_over_the_concurrency_limit_is_refused(harness: HistoryHarness) -> None:
    harness.write({b"a": b"1"})
    for _ in range(QUERIES_MAX + 1):
        harness.begin(ipc.VALUE, b"b", b"b\x00", 0)
    assert [result.is_busy for result in harness.answers] == [True]
    harness.past.close()
    assert not harness.past.busy
