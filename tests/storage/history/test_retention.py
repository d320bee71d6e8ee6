"""Retained changes give a key's true earlier state or report it as unknown, and stay within the rule's limits."""

from __future__ import annotations

import itertools
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import pytest

from tests.storage.db.test_event_history import settings
from tests.storage.integrity.test_digest import digest_of
from vaultdb import limits
from vaultdb.errors import IoFailed
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.encoding import retention
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.kv.machine import AppliedPosition, Changes, Event
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.storage.background import POLL_NS
from vaultdb.storage.db import revision_index
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import RETAINED, TIME_SAMPLES_END, parse_retained_key, retained_key, retained_start
from vaultdb.storage.history import retention_worker
from vaultdb.storage.history.key_history import KeyHistory, RestoreGap, with_gap
from vaultdb.storage.history.retention_worker import PASS_INTERVAL_NS, RetentionWorker

KEYS = [b"a", b"a\x00", b"a\x00\x01", b"ab", b"b/1", b"b/1/x", b"b/2", b"b\xff", b"c", b"\xff\xff"]
PREFIXES = [b"", b"a", b"a\x00", b"b/", b"b/1", b"\xff"]
MINUTE_MS = 60_000


class Node:
    """An engine with its retention worker, and a record of every state that it has had."""

    def __init__(self, directory: Path, history_revisions: int = 1_000_000) -> None:
        self._path = directory / "db"
        self._settings = settings(revisions=history_revisions)
        self.has_room = True
        self.states: list[dict[bytes, list[object]]] = [{}]
        self.clocks = [0]
        self.clock_ms = 1_000_000
        self.now_ns = 0
        self._open()

    def _open(self) -> None:
        self.engine = Engine(self._path, self._settings)
        self.worker = RetentionWorker(self.engine, lambda: self.has_room, lambda: 0)

    def reopen(self) -> None:
        self.close()
        self._open()

    def close(self) -> None:
        self.worker.close()
        self.engine.flush()
        self.engine.close()

    def write(self, *events: dict[bytes, bytes | None]) -> int:
        """Write one revision for each event in a single batch, and return the last revision."""
        index, before, _ = self.engine.position()
        changes: Changes = {}
        results: list[Event] = []
        for revision, event in enumerate(events, before + 1):
            state = dict(self.states[-1])
            for key, value in event.items():
                changes[key] = None if value is None else (value, revision)
                state.pop(key, None)
                if value is not None:
                    state[key] = [value, revision]
            self.states.append(state)
            self.clocks.append(self.clock_ms)
            results.append((revision, self.clock_ms, [part for pair in event.items() for part in pair]))
        self.engine.write(changes, AppliedPosition(index + 1, before + len(events), self.clock_ms), events=results)
        return before + len(events)

    def rule(self, *rules: PrefixRule) -> int:
        return self.write({limits.RETENTION_KEY: retention.encode_rules(rules)})

    def run_until_idle(self, after_slice: Callable[[], None] = lambda: None) -> None:
        """Run the retention worker until it is idle, including one complete pass."""
        for _ in range(2):
            self.now_ns += PASS_INTERVAL_NS
            for _ in range(1_000):
                self.now_ns = max(self.now_ns, self.worker.next_ns)
                self.worker.advance(self.now_ns)
                after_slice()
                if self.worker._job is None:
                    break
            else:
                pytest.fail("the upkeep does not end")

    def history(self) -> KeyHistory:
        return KeyHistory(self.engine.view_with_history())

    def rows(self) -> dict[bytes, list[int]]:
        """Return the revisions of each key's retained changes."""
        found: dict[bytes, list[int]] = {}
        for row, _ in self.engine.take(RETAINED, b"\x06", 1 << 30, 1 << 40)[0]:
            key, revision = parse_retained_key(row)
            found.setdefault(key, []).append(revision)
        return found

    def check(self) -> None:
        """Checks every answer about the past against the model, and the counts against the stored rows."""
        history = self.history()
        current = self.engine.position().revision
        for key in KEYS:
            since = history.complete_since(key, key + b"\x00")
            if since is None:
                continue
            for revision in range(current + 1):
                state = history.state_at(key, revision)
                if type(state) is int:
                    assert revision < state
                    assert history.state_at(key, state) == self.states[state].get(key), (key, revision)
                else:
                    assert state == self.states[revision].get(key), (key, revision)
        stored, _ = self.engine.take(RETAINED, TIME_SAMPLES_END, 1 << 30, 1 << 40)
        extent = self.engine.retention.extent
        assert extent == (len(stored), sum(len(key) + len(row) for key, row in stored))


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path)
    yield node
    node.close()


def test_rows_sort_by_key_and_then_by_the_last_change() -> None:
    names = [(key, revision) for key in KEYS for revision in (300, 299, 256, 1, 0)]
    rows = [retained_key(*name) for name in names]
    assert [parse_retained_key(row) for row in sorted(rows)] == sorted(names, key=lambda name: (name[0], -name[1]))
    for key in KEYS:
        belong = [
            parse_retained_key(row)[0] for row in rows if retained_start(key) <= row < retained_start(key + b"\x00")
        ]
        assert belong == [key] * 5


def test_a_rarely_written_key_keeps_its_history_next_to_a_hot_key(tmp_path: Path) -> None:
    node = Node(tmp_path, history_revisions=100)
    before = node.write({b"risk/A": b"500"}, {b"risk/B": b"1"})
    node.rule(PrefixRule(b"risk/"))
    node.run_until_idle()
    changed = node.write({b"risk/A": b"900"})
    for tick in range(50):
        ticks: list[dict[bytes, bytes | None]] = [{b"prices/A": b"%d" % (tick * 10 + more)} for more in range(10)]
        node.write(*ticks)
    assert node.engine.history.extent.oldest > changed
    history = node.history()
    since = history.complete_since(b"risk/", end_of_prefix(b"risk/"))
    assert since is not None
    assert since < changed
    assert history.state_at(b"risk/A", changed - 1) == [b"500", before - 1]
    assert history.state_at(b"risk/A", changed + 100) == [b"900", changed]
    result, is_all = history.changes(b"risk/A", 1 << 40, 10, 1 << 20)
    assert ([(one.revision, one.value) for one in result], is_all) == ([(changed, b"900"), (before - 1, b"500")], True)
    assert history.complete_since(b"prices/", end_of_prefix(b"prices/")) is None
    node.close()


@pytest.mark.long
def test_history_is_correct_after_any_mix_of_writes_rules_and_restarts(tmp_path: Path) -> None:
    """Planted bugs: a tombstone that was removed before the cutoff is reported as unknown; when a rule is removed,
    another rule takes over its prefix and wrongly treats its history as complete.
    """
    for seed in range(12):
        source = random.Random(seed)
        directory = tmp_path / str(seed)
        directory.mkdir()
        node = Node(directory)
        for _ in range(150):
            node.clock_ms += source.choice((1, 500, 20_000))
            match source.randrange(12):
                case 0:
                    prefixes = source.sample(PREFIXES, source.randrange(4))
                    limited = [(one, source.choice((0, MINUTE_MS)), source.choice((0, 0, 3))) for one in prefixes]
                    node.rule(*(PrefixRule(*one) for one in limited))
                case 1:
                    node.reopen()
                case 2 | 3:
                    node.run_until_idle()
                case 4:
                    node.worker.advance(node.now_ns)
                case _:
                    values = (None, b"", b"%d" % source.randrange(99))
                    events = [source.sample(KEYS, 2) for _ in range(source.randrange(1, 4))]
                    node.write(*({key: source.choice(values) for key in event} for event in events))
        node.check()
        node.run_until_idle()
        node.check()
        node.close()


def test_only_the_last_changes_are_kept_by_count(node: Node) -> None:
    node.rule(PrefixRule(b"b/", count=3))
    node.run_until_idle()
    for number in range(10):
        node.write({b"b/1": b"%d" % number, b"c": b"x"})
    node.run_until_idle()
    last = node.engine.position().revision
    assert node.rows() == {b"b/1": [last, last - 1, last - 2, 0]}, "the last one says that there were more"
    assert node.history().state_at(b"b/1", last - 3) == last - 2
    node.check()


def test_only_recent_changes_are_kept_by_age(node: Node) -> None:
    """The value that was current at the cutoff is kept, although it is older. Keys deleted long ago leave no rows."""
    node.rule(PrefixRule(b"", age_ms=10 * MINUTE_MS))
    node.run_until_idle()
    node.write({b"a": b"gone"})
    node.write({b"a": None})
    for number in range(40):
        node.clock_ms += MINUTE_MS
        node.write({b"b/1": b"%d" % number})
    quiet = node.write({b"c": b"quiet"})
    node.clock_ms += 30 * MINUTE_MS
    last = node.write({b"b/2": b"now"})
    node.run_until_idle()
    assert node.rows() == {b"b/1": [quiet - 1], b"b/2": [last], b"c": [quiet]}
    assert node.worker.statistics()["removed_total"] >= 41
    node.check()


@pytest.mark.long
@pytest.mark.parametrize("slice_rows", [1, 2, 3, 7])
@pytest.mark.parametrize(
    "limit", [{"count": 2}, {"age_ms": 5 * MINUTE_MS}, {"age_ms": 5 * MINUTE_MS, "count": 4}], ids=str
)
def test_the_past_is_right_in_the_middle_of_a_pass(
    node: Node, monkeypatch: pytest.MonkeyPatch, limit: dict[str, int], slice_rows: int
) -> None:
    """Queries and crashes can occur between two slices. An old row must not become visible because later ones were
    removed.
    """
    monkeypatch.setattr(limits, "STEP_ROWS", slice_rows)
    node.rule(PrefixRule(b"", **limit))
    node.run_until_idle()
    for minute in range(20):
        node.clock_ms += MINUTE_MS
        value = b"%d" % minute
        node.write({b"a": value}, {b"ab": value if minute < 9 else None} if minute < 10 else {b"c": value})
    node.run_until_idle(node.check)
    kept = node.rows()
    assert len(kept[b"a"]) <= 7
    assert (b"ab" in kept) == ("age_ms" not in limit)


@pytest.mark.long
@pytest.mark.parametrize("limit", [{"count": 10}, {"age_ms": 10_000}], ids=str)
def test_removal_keeps_up_with_writes_that_leave_it_no_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, limit: dict[str, int]
) -> None:
    """The rule keeps ten changes of each of 200 keys. The timer never triggers a pass, and each slice appears to be
    slow.
    """
    monkeypatch.setattr(limits, "STEP_ROWS", 50)
    monkeypatch.setattr(retention_worker, "_GROWTH_WEIGHT_MIN", 10_000)
    node = Node(tmp_path)
    node.rule(PrefixRule(b"", **limit))
    node.run_until_idle()
    node.worker = RetentionWorker(node.engine, lambda: True, itertools.count(step=NS_PER_S).__next__)
    most = 0
    for _ in range(100):
        node.clock_ms += 1_000
        node.write({b"%03d" % number: b"value" for number in range(200)})
        node.worker.advance(0)
        most = max(most, node.engine.retention.extent.rows)
    node.close()
    assert most < 2.5 * 2_000


@pytest.mark.long
def test_frequent_purges_do_not_keep_a_pass_from_the_last_keys(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: each purge restarts the pass at the first key, or at the start of the same key's long history."""
    monkeypatch.setattr(limits, "STEP_ROWS", 10)
    node.rule(PrefixRule(b"", count=1), PrefixRule(b"050 long", count=100))
    node.run_until_idle()
    for value in range(100):
        node.write({b"050 long": b"%d" % value})
    for value in range(5):
        node.write({b"%03d" % number: b"%d" % value for number in range(100)})
    for _ in range(60):
        node.write({limits.PURGE_KEY: b"secret"})
        slices = 0
        while slices < 3:
            node.now_ns = max(node.now_ns, node.worker.next_ns)
            node.worker.advance(node.now_ns)
            slices += not node.engine.purges
    assert max(len(rows) for key, rows in node.rows().items() if key != b"050 long") == 2
    node.check()


def test_small_writes_make_a_pass_read_little_of_large_values(node: Node) -> None:
    """Planted bug: the pass is paced by the number of rows written, so a few hundred short rows block storage for a
    second.
    """
    node.rule(PrefixRule(b"a", count=1), PrefixRule(b"b"))
    node.run_until_idle()
    node.write({b"a%d" % number: bytes(64 * limits.KIB) for number in range(100)})
    node.now_ns += PASS_INTERVAL_NS
    node.worker.advance(node.now_ns)
    node.write({b"b%d" % number: b"1" for number in range(700)})
    node.worker.advance(node.now_ns)
    assert node.worker._pass is not None
    assert 0 < node.worker._pass.read_weight < limits.MIB


@pytest.mark.sources
def test_a_pass_begins_anew_when_a_full_disk_has_refused_a_slice(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise, old changes would be removed without the marker that says they are unknown, and the key would appear
    not to have existed.
    """

    def refuse(_rows: object) -> None:
        node.has_room = False
        raise IoFailed("no space left")

    monkeypatch.setattr(limits, "STEP_ROWS", 5)
    node.rule(PrefixRule(b"", count=2))
    node.run_until_idle()
    for number in range(20):
        node.write({b"a": b"%d" % number})
    with monkeypatch.context() as full:
        full.setattr(node.engine, "amend", refuse)
        for _ in range(3):  # The ranges before the key's range are empty.
            node.worker.advance(node.now_ns + PASS_INTERVAL_NS)
    assert not node.has_room
    node.has_room = True
    node.run_until_idle(node.check)
    assert len(node.rows()[b"a"]) == 3


def test_without_a_rule_nothing_is_left(node: Node) -> None:
    digest = digest_of(node.engine)
    node.write({b"a": b"1"})
    node.rule(PrefixRule(b""))
    node.run_until_idle()
    node.write({b"a": b"2", b"b/1": b"3"})
    assert node.rows() == {b"a": [3, 1], b"b/1": [3]}
    node.rule()
    node.run_until_idle()
    assert node.rows() == {}
    assert node.engine.retention.extent == (0, 0)
    assert digest != digest_of(node.engine)


def test_the_state_hash_does_not_depend_on_what_was_copied_or_removed_so_far(node: Node) -> None:
    node.write({b"a": b"1"}, {b"a": b"2"})
    node.rule(PrefixRule(b"", count=1))
    node.write({b"a": b"3"}, {b"a": b"4"})
    before = digest_of(node.engine)
    node.run_until_idle()
    assert digest_of(node.engine) == before


@pytest.mark.long
def test_a_copy_that_a_restart_interrupts_begins_anew(node: Node) -> None:
    """Planted bug: the rule is considered complete from the revision at which the first copy began."""
    node.write({b"key%05d" % number: bytes(100) for number in range(5_000)})
    node.rule(PrefixRule(b"key"))
    while not node.rows():
        node.worker.advance(node.now_ns)
        node.now_ns = node.worker.next_ns
    assert node.history().complete_since(b"key", b"kez") is None
    assert node.worker.statistics()["rules_incomplete"] == 1
    assert 0 < len(node.rows()) < 5_000
    node.reopen()
    later = node.write({b"key00000": b"new"})
    node.run_until_idle()
    assert node.history().complete_since(b"key", b"kez") == later
    assert len(node.rows()) == 5_000
    node.check()


def test_a_copy_does_not_bring_back_what_was_purged_meanwhile(node: Node) -> None:
    """Planted bug: the copy continues with a view that still contains the purged value."""
    node.write({b"key%05d" % number: b"secret" for number in range(5_000)})
    node.rule(PrefixRule(b"key"))
    while not node.rows():
        node.worker.advance(node.now_ns)
        node.now_ns = node.worker.next_ns
    node.write({b"key04999": b"new"})
    node.write({limits.PURGE_KEY: b"key04999"})
    node.run_until_idle()
    changes, _ = node.history().changes(b"key04999", 1 << 40, 10, 1 << 20)
    assert [change.value for change in changes] == [b"new"]
    node.check()


def test_nothing_is_copied_while_the_disk_is_full(node: Node) -> None:
    node.write({b"a": b"1"})
    node.rule(PrefixRule(b""))
    node.has_room = False
    node.worker.advance(0)
    assert node.worker.statistics()["rules_incomplete"] == 1
    assert node.worker.next_ns == NS_PER_S
    node.has_room = True
    node.now_ns = NS_PER_S
    node.run_until_idle()
    assert node.worker.statistics()["rules_incomplete"] == 0


def test_a_range_is_read_as_it_was(node: Node) -> None:
    node.write(dict.fromkeys(KEYS[:5], b"1"))
    node.rule(PrefixRule(b""))
    node.run_until_idle()
    since = node.write({b"a": None, b"ab": b"2"}, {b"c": b"3"})
    node.write({key: None for key in KEYS if key in node.states[-1]})
    history = node.history()
    for revision in range(since - 1, since + 2):
        for start, end in ((b"", b""), (b"a\x00", b"b/1/"), (b"b", b"")):
            found: dict[bytes, object] = {}
            following: bytes | None = start
            while following is not None:
                page, following = history.keys(following, end, revision, 2)
                found |= page
            there = node.states[revision].items()
            assert found == {key: state for key, state in there if start <= key < (end or b"\xff" * 9)}


def test_a_worker_that_must_not_block_pauses_briefly_while_writes_would_stall(node: Node) -> None:
    stalls = [True, False]
    node.worker = RetentionWorker(node.engine, lambda: True, would_stall=lambda: stalls.pop(0))
    node.rule(PrefixRule(b""))
    assert node.worker.next_ns == 0
    node.worker.advance(0)
    assert (node.worker._job, node.worker.next_ns) == (None, POLL_NS)
    node.worker.advance(POLL_NS)
    assert node.worker._job is not None


@pytest.mark.sources
def test_a_write_error_is_fatal_if_the_disk_has_room(node: Node) -> None:
    node.write({b"a": b"1"})
    node.rule(PrefixRule(b"", count=2))
    with (
        mock.patch.object(node.engine, "amend", side_effect=IoFailed("broken")),
        pytest.raises(IoFailed, match="broken"),
    ):
        node.run_until_idle()


def test_a_second_restore_keeps_the_gap_of_the_first(node: Node) -> None:
    gaps = [RestoreGap(0, 100, 1), RestoreGap(150, 250, 2)]
    for gap in gaps:
        node.engine.write({}, AppliedPosition(1, gap.restored_revision, 0), with_gap(node.engine, gap))
    assert [node.history().gap(revision) for revision in (100, 150, 151)] == [gaps[0], None, gaps[1]]


def test_no_time_is_known_before_the_first_rule(node: Node) -> None:
    node.write({b"a": b"1"})
    assert node.history().first_sampled_revision is None
    node.rule(PrefixRule(b"", count=2))
    assert [node.history().time_sample(revision) for revision in (1, 2)] == [(0, 0), (2, node.clock_ms)]


@pytest.mark.parametrize("outer", [PrefixRule(b"", age_ms=100 * MINUTE_MS), PrefixRule(b"", count=100)])
def test_before_the_upgrade_an_outer_rule_with_an_age_inherits_the_start_of_a_removed_rule(node: Node, outer) -> None:
    node.rule(outer, PrefixRule(b"a", age_ms=MINUTE_MS))
    node.run_until_idle()
    for number in range(5):
        node.clock_ms += MINUTE_MS
        node.write({b"a": b"%d" % number})
    node.run_until_idle()
    before = dict(node.engine.retention.complete)
    assert before[b"a"] > before[b""]
    node.rule(outer)
    assert node.engine.retention.complete == ({b"": before[b"a"]} if outer.age_ms else before)
    node.check()


def test_the_last_removal_of_a_range_is_found_again_after_its_eviction(node: Node, monkeypatch) -> None:
    monkeypatch.setattr(revision_index, "_RANGES_CACHED", 1)
    node.rule(PrefixRule(b"", count=1))
    node.run_until_idle()
    node.write(*[{key: b""} for key in (b"a", b"b") * 2])
    node.run_until_idle()
    index = node.engine.retention.index
    assert [index.last_removal(key, key + b"z") for key in (b"a", b"b", b"a")] == [2, 3, 2]
    assert len(index._removals) == 1
