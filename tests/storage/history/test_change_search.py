"""The changes in a range are listed in order. The list is complete, or the reply gives the revision from which it
is.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.storage.history.test_retention import KEYS, Node
from tests.storage.history.test_search import HistoryHarness, switch_times
from tests.storage.integrity.test_digest import digest_of
from vaultdb import limits
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.layout import INDEXED_KEY, KEYSPACE_END, REVISION_INDEX
from vaultdb.storage.history import change_search
from vaultdb.storage.history.key_history import RestoreGap, with_gap
from vaultdb.wire import ipc

EVERYTHING = 1 << 40
Change = tuple[int, bytes, bytes | None]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path, history_revisions=5)
    yield node
    node.close()


def listed(node: Node, prefix: bytes, after: int = 0, rows_max: int = 1_000) -> tuple[list[Change], int]:
    """Return the changes on all pages, and the revision from which the first page says that they are complete."""
    desk, found, oldest = HistoryHarness(node.engine), [], []
    while True:
        page = desk.request(ipc.CHANGE_LIST, prefix, end_of_prefix(prefix), after, ipc.NOW, rows_max)
        found += [(row[0], *pair) for row in page.rows for pair in zip(row[2][::2], row[2][1::2], strict=True)]
        oldest.append(page.oldest)
        if page.next is None:
            return found, oldest[0]
        after = page.next - 1


def write(node: Node, *events: dict[bytes, bytes | None]) -> list[Change]:
    first = node.write(*events) - len(events) + 1
    return [(revision, key, event[key]) for revision, event in enumerate(events, first) for key in sorted(event)]


def with_rules(node: Node, *rules: PrefixRule) -> int:
    revision = node.rule(*rules)
    node.run_until_idle()
    return revision


def push_out_of_history(node: Node) -> None:
    for _ in range(6):
        node.write({b"z": b""})


def index_rows(node: Node) -> list[bytes]:
    return [row for row, _ in node.engine.take(REVISION_INDEX, KEYSPACE_END, EVERYTHING, EVERYTHING)[0]]


def count_reads(monkeypatch: pytest.MonkeyPatch) -> list[int]:
    """Return a list that receives the number of rows of each range read."""
    counts, take = [], Engine.take

    def counted(*arguments: Any) -> Any:
        found = take(*arguments)
        counts.append(len(found[0]))
        return found

    monkeypatch.setattr(Engine, "take", counted)
    return counts


@pytest.mark.parametrize("is_slow", [False, True])
def test_changes_are_listed_in_order_across_rules_and_the_history(
    node: Node, monkeypatch: pytest.MonkeyPatch, is_slow: bool
) -> None:
    """Nested rules are added and removed, so that a key's changes are spread over several sections of the index."""
    if is_slow:
        monkeypatch.setattr(change_search, "_PAGE_MS", 0)
        monkeypatch.setattr(limits, "STEP_BYTES", 1_000)
    source, written = random.Random(1), []
    since = with_rules(node, PrefixRule(b""))
    for inner in (b"a", b"b/1", b"b/", b"a\x00"):
        with_rules(node, PrefixRule(b""), PrefixRule(inner))
        for _ in range(8):
            events = [{key: source.choice((None, b"", b"1")) for key in source.sample(KEYS, 3)} for _ in range(2)]
            written += write(node, *events)
        node.reopen()
    for prefix in (b"", b"a", b"b/1", b"\xff"):
        for after, rows_max in ((0, 1_000), (since, 1), (30, 4)):
            wanted = [change for change in written if change[0] > after and change[1].startswith(prefix)]
            assert listed(node, prefix, after, rows_max) == (wanted, since + 1)


def test_a_count_leaves_a_gap_only_in_the_ranges_of_its_key(node: Node) -> None:
    since = with_rules(node, PrefixRule(b"b/", count=2))
    quiet = write(node, {b"b/2": b"quiet"})
    push_out_of_history(node)
    assert listed(node, b"b/") == (quiet, since + 1)  # This caches the absence of a gap.
    removed = write(node, {b"b/1": b"1"}, {b"b/1": b"2"})
    push_out_of_history(node)
    kept = write(node, {b"b/1": b"3"}, {b"b/1": None})
    push_out_of_history(node)
    node.run_until_idle()
    for _ in range(2):
        assert listed(node, b"b/") == (quiet + kept, removed[-1][0] + 1)
        assert listed(node, b"b/2") == (quiet, since + 1)
        node.reopen()


def test_changes_that_are_pruned_during_a_search_are_reported(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STEP_BYTES", 1)
    with_rules(node, PrefixRule(b"a", count=1))
    written = write(node, *({b"a": b"%d" % number} for number in range(5)))
    push_out_of_history(node)
    desk = HistoryHarness(node.engine)
    desk.begin(ipc.CHANGE_LIST, b"a", b"b", written[0][0] - 1)
    desk.past.advance(0)
    node.run_until_idle()
    while desk.past.busy:
        desk.past.advance(0)
    (page,) = desk.answers
    assert ([row[0] for row in page.rows], page.oldest) == ([written[0][0], written[-1][0]], written[-1][0])


def test_a_range_that_no_rule_covers_is_incomplete(node: Node) -> None:
    with_rules(node, PrefixRule(b"b/1"), PrefixRule(b"b/2"))
    kept, *_ = write(node, {b"b/1": b"1", b"b/2": b"1", b"b/3": b"1"})
    node.rule(PrefixRule(b"b/1"))
    push_out_of_history(node)
    assert listed(node, b"b/") == ([kept], node.engine.history.extent.oldest)
    with_rules(node)
    assert (index_rows(node), node.engine.rows([INDEXED_KEY])) == ([], [None])


def test_a_copied_value_does_not_hide_the_time_of_its_revision(node: Node) -> None:
    with_rules(node, PrefixRule(b"b"))
    revision = node.write({b"a": b"1", b"b": b"1"})
    with_rules(node, PrefixRule(b"a"), PrefixRule(b"b"))
    push_out_of_history(node)
    (row,) = HistoryHarness(node.engine).request(ipc.CHANGE_LIST, b"a", b"c", 0).rows
    assert row[:3] == [revision, node.clock_ms, [b"a", b"1", b"b", b"1"]]


def test_purged_values_are_listed_as_such(node: Node) -> None:
    with_rules(node, PrefixRule(b"a"))
    retained, _, deleted = write(node, {b"a": b"secret"}, {b"a": b"secret"}, {b"a": None})
    push_out_of_history(node)
    recent, current = write(node, {b"a": b"secret"}, {b"a": b"new"})
    node.write({limits.PURGE_KEY: b"a"})
    node.run_until_idle()
    assert listed(node, b"a")[0] == [(*retained[:2], False), deleted, (*recent[:2], False), current]


def test_a_purge_is_listed_after_a_count_has_removed_older_changes(node: Node) -> None:
    with_rules(node, PrefixRule(b"a", count=2))
    _, purged, current = write(node, {b"a": b"old"}, {b"a": b"secret"}, {b"a": b"new"})
    push_out_of_history(node)
    node.run_until_idle()
    node.write({limits.PURGE_KEY: b"a"})
    node.run_until_idle()
    assert listed(node, b"a") == ([(*purged[:2], False), current], purged[0])


def test_revisions_that_a_restore_has_lost_are_a_gap(node: Node) -> None:
    since = with_rules(node, PrefixRule(b"a"))
    written = write(node, {b"a": b"1"})
    backup = node.engine.position()
    gap = RestoreGap(backup.revision, backup.revision + 100, 0)
    node.engine.write({}, backup._replace(revision=gap.restored_revision), with_gap(node.engine, gap))
    node.reopen()
    assert node.engine.retention.index.is_complete
    assert listed(node, b"a", since) == (written, since + 1)
    assert listed(node, b"a", backup.revision + 1) == ([], gap.restored_revision + 1)


@pytest.mark.parametrize("action", ["write", "prune"])
def test_the_index_is_rebuilt_after_a_release_without_it(
    node: Node, monkeypatch: pytest.MonkeyPatch, action: str
) -> None:
    monkeypatch.setattr(limits, "STEP_ROWS", 2)
    since = with_rules(node, PrefixRule(b"a", count=2))
    written = write(node, *({key: b"1"} for key in (b"ab", b"a", b"a", b"a")))
    push_out_of_history(node)
    before: dict[bytes, Any] = dict(node.engine.take(REVISION_INDEX, KEYSPACE_END, EVERYTHING, EVERYTHING)[0])
    before[INDEXED_KEY] = node.engine.rows([INDEXED_KEY])[0]
    if action == "write":
        written += write(node, {b"ac": b"1"})
        push_out_of_history(node)
    else:
        node.run_until_idle()
        since = written.pop(1)[0]
    node.engine.amend(dict.fromkeys(index_rows(node)) | before)
    node.reopen()
    digest, desk = digest_of(node.engine), HistoryHarness(node.engine)
    desk.begin(ipc.CHANGE_LIST, b"a", b"b", 0)
    while not node.engine.retention.index.is_complete:
        desk.past.advance(0)
        node.worker.advance(node.now_ns)
    assert desk.answers == [], "queries wait for the index"
    desk.past.close()
    assert listed(node, b"a") == (written, since + 1)
    assert len(index_rows(node)) == sum(map(len, node.rows().values()))
    assert digest_of(node.engine) == digest
    node.reopen()
    assert node.engine.retention.index.is_complete


def test_the_work_is_linear_and_done_in_slices(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """The count limit has removed one change of every key, and a second rule retains as many changes again."""
    keys = 1_500
    with_rules(node, PrefixRule(b"a", count=1), PrefixRule(b"b"))
    for _ in range(2):
        node.write(*({b"%s%d" % (prefix, at + more): b"" for prefix in (b"a", b"b") for more in range(100)}
                     for at in range(0, keys, 100)))  # fmt: skip
    push_out_of_history(node)
    node.run_until_idle()
    counts = count_reads(monkeypatch)
    assert len(listed(node, b"a", rows_max=300)[0]) == keys
    assert sum(counts) < 3 * keys
    desk = HistoryHarness(node.engine)
    assert desk.request(ipc.CHANGE_LIST, b"bx", b"by", 0).rows == []
    assert desk.turns >= 3


def test_a_time_is_resolved_without_examining_every_key(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    with_rules(node, PrefixRule(b"a"))
    switch_times(HistoryHarness(node.engine), 0, 0)
    node.write({b"a%d" % number: b"" for number in range(500)})
    for clock_ms in (2_000_000, 2_000_010, 2_000_020, 3_000_000):
        node.clock_ms = clock_ms
        last = node.write({b"a": b""})
    push_out_of_history(node)
    counts = count_reads(monkeypatch)
    assert HistoryHarness(node.engine).request(ipc.REVISION_AT_TIME, b"a", b"b", 2_000_015).rows[0][0] == last - 2
    assert 0 < sum(counts) < 10
