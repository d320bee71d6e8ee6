"""History queries about keys that a retention rule covers, and about purged keys."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from tests.storage.history.test_retention import KEYS, Node
from tests.storage.history.test_search import HistoryHarness, switch_times
from vaultdb import limits
from vaultdb.kv.commands import end_of_prefix
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.storage.db.layout import retained_key
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

PREFIX = b"b/"
KEPT = [key for key in KEYS if key.startswith(PREFIX)]


@pytest.fixture
def node(tmp_path: Path) -> Iterator[Node]:
    node = Node(tmp_path, history_revisions=20)
    yield node
    node.close()


def harness_for(node: Node) -> HistoryHarness:
    harness = HistoryHarness(node.engine)
    harness.states = node.states
    return harness


def filled(node: Node) -> tuple[HistoryHarness, int]:
    """Write random changes under a rule. Return a harness and the first revision that the rule retains."""
    source = random.Random(5)
    node.write(dict.fromkeys(KEYS, b"0"))
    node.rule(PrefixRule(PREFIX))
    node.run_until_idle()
    since = node.engine.position().revision
    for number in range(90):
        node.write(
            {key: source.choice((None, b"%d" % number)) for key in source.sample(KEYS, source.choice((1, 2, 5)))}
        )
    assert node.engine.history.extent.oldest > since + 50
    return harness_for(node), since


def pages(harness: HistoryHarness, what: int, *revisions: int, rows_max: int) -> list[Any]:
    start, found = PREFIX, []
    while True:
        result = harness.request(what, start, end_of_prefix(PREFIX), *revisions, rows_max)
        assert len(result.rows) <= rows_max
        found += result.rows
        if result.next is None:
            return found
        assert isinstance(result.next, bytes)
        start = result.next


@pytest.mark.parametrize("rows_max", [1, 100])
def test_a_rule_makes_everything_since_its_start_readable(
    node: Node, monkeypatch: pytest.MonkeyPatch, rows_max: int
) -> None:
    """Planted bugs: the index is not consulted for changes that have left the event history; a page omits its
    last key.
    """
    monkeypatch.setattr(limits, "STEP_ROWS", 2)
    harness, since = filled(node)
    current = len(node.states) - 1
    for revision in range(since, current + 1):
        then: Any = node.states[revision]
        assert [harness.value(key, revision) for key in KEPT] == [then.get(key) for key in KEPT]
        expected = [[key, *then[key]] for key in KEPT if key in then]
        assert pages(harness, ipc.KEYS, revision, ipc.NOW, rows_max=rows_max) == expected
        until = min(revision + 7, current)
        later: Any = node.states[until]
        results = [
            row for row in pages(harness, ipc.DIFFERENCES, revision, until, rows_max=rows_max) if row[1] != row[2]
        ]
        assert results == [[key, then.get(key), later.get(key)] for key in KEPT if then.get(key) != later.get(key)]
    refused = harness.request(ipc.KEYS, PREFIX, end_of_prefix(PREFIX), since - 1)
    assert (refused.rows, refused.oldest) == ([], since + 1)
    assert harness.request(ipc.KEYS, b"", b"", since).oldest == node.engine.history.extent.oldest, (
        "no rule keeps all keys"
    )


@pytest.mark.parametrize("rows_max", [1, 100])
def test_a_rule_makes_all_versions_of_a_key_readable(node: Node, rows_max: int) -> None:
    harness, _ = filled(node)
    for key in KEPT:
        found: list[Any] = []
        revision: Any = ipc.NOW
        while revision is not None:
            result = harness.request(ipc.VERSIONS, key, key + b"\x00", revision, ipc.NOW, rows_max)
            found += [(row[0], row[2]) for row in result.rows]
            revision = result.next
        states: Any = node.states
        writes = [(at, states[at][key][0]) for at in range(len(states)) if states[at].get(key, [0, 0])[1] == at > 0]
        assert [row for row in found if row[1] is not None] == writes[::-1]
        assert found == sorted(found, reverse=True, key=lambda row: row[0])


def test_a_rule_by_count_does_not_hide_what_the_history_still_has(node: Node) -> None:
    node.rule(PrefixRule(PREFIX, count=1))
    node.run_until_idle()
    for _ in range(30):  # This makes the rule older than the event history.
        node.write({b"a": b""})
    first, second, _ = (node.write({b"b/1": value}) for value in (b"1", b"2", b"3"))
    node.run_until_idle()
    assert harness_for(node).value(b"b/1", first) == [b"1", first]
    assert harness_for(node).value(b"b/1", second) == [b"2", second]
    versions = harness_for(node).request(ipc.VERSIONS, b"b/1", b"b/1\x00", ipc.NOW)
    assert [row[2] for row in versions.rows] == [b"3", b"2", b"1"]


def test_times_go_back_as_far_as_the_rule(node: Node) -> None:
    """Planted bug: only the times in the event history are searched."""
    node.write({b"b/1": b"0"})
    node.rule(PrefixRule(PREFIX))
    node.run_until_idle()
    switch_times(harness_for(node), 5_000_000, 0)
    at = {}
    for number in range(40):
        node.clock_ms += 2_000
        at[node.write({b"b/1": b"%d" % number})] = 5_000_000 + node.clock_ms
    harness = harness_for(node)
    for revision, time_ms in at.items():
        assert harness.request(ipc.REVISION_AT_TIME, b"b/1", b"b/1\x00", time_ms + 500).rows[0][0] == revision
    assert harness.request(ipc.REVISION_AT_TIME, b"c", b"c\x00", min(at.values())).rows == []


@pytest.mark.long
@pytest.mark.parametrize("seed", range(4))
def test_a_time_selects_the_exact_state_or_one_that_is_refused(node: Node, seed: int) -> None:
    """Many revisions share a second, while rules remove changes and keys are purged."""
    source = random.Random(seed)
    node.rule(PrefixRule(PREFIX, *source.choice(((0, 0), (0, 20), (15_000, 0)))), PrefixRule(b"b/2"))
    switch_times(harness_for(node), 5_000_000, 0)
    node.run_until_idle()
    first = node.engine.position().revision + 1
    for number in range(200):
        node.clock_ms += source.choice((0, 1, 30, 30, 400))
        key = source.choice((*KEPT, b"c"))
        is_purge = key == b"b/1" and number < 100 and source.random() < 0.1
        node.write({limits.PURGE_KEY: key} if is_purge else {key: source.choice((None, b"%d" % number))})
        if source.random() < 0.05:
            node.run_until_idle()
    node.run_until_idle()
    node.check()
    harness, history, answered = harness_for(node), node.history(), 0
    for clock_ms in {clock_ms + more for clock_ms in node.clocks[first:] for more in (0, 29)}:
        then = node.states[max(at for at, written_ms in enumerate(node.clocks) if written_ms <= clock_ms)]
        for start, end in ((PREFIX, end_of_prefix(PREFIX)), (b"b/1", b"b/1\x00")):
            for revision, *_ in harness.request(ipc.REVISION_AT_TIME, start, end, 5_000_000 + clock_ms).rows:
                for key in KEPT:
                    if start <= key < end and type(state := history.state_at(key, revision)) is not int:
                        assert state == then.get(key), (key, clock_ms)
                        answered += 1
    assert answered > 300


def test_messages_are_not_kept_and_those_of_an_earlier_release_go(node: Node) -> None:
    message = limits.MESSAGE_PREFIX + b"news"
    node.rule(PrefixRule(b""))
    node.run_until_idle()
    published = node.write({message: b"hello", b"a": b"1"})
    node.write({message: None})
    assert [*node.rows()] == [b"a"]
    node.engine.retention.replace((), {retained_key(message, published): pack((node.clock_ms, b"hello"))})
    for _ in range(30):
        node.write({b"c": b""})
    assert harness_for(node).request(ipc.KEYS, b"", b"", published).rows == [[b"a", b"1", published]]
    node.run_until_idle()
    assert [*node.rows()] == [b"a", b"c"]


def test_purged_values_are_never_returned(node: Node) -> None:
    """Planted bugs: the value before the purged one is returned instead; a purged key is reported as not having
    existed.
    """
    node.write({b"a": b"older"}, {b"a": b"secret"}, {b"b": b"1"}, {b"a": b"new"})
    harness = harness_for(node)
    node.write({limits.PURGE_KEY: b"a"})
    node.run_until_idle()
    assert [harness.value(b"a", revision) for revision in range(5)] == [None, 4, 4, 4, [b"new", 4]]
    assert [row[:3:2] for row in harness.request(ipc.VERSIONS, b"a", b"a\x00", ipc.NOW).rows] == [[4, b"new"]]
    assert harness.request(ipc.KEYS, b"", b"", 2).next == 4
    assert harness.request(ipc.KEYS, b"", b"", 4).rows == [[b"a", b"new", 4], [b"b", b"1", 3]]
    assert harness.request(ipc.DIFFERENCES, b"", b"", 0, 3).rows == [[b"a", None, 5], [b"b", None, [b"1", 3]]]


@pytest.mark.sources
def test_a_search_within_one_second_waits_for_the_index(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "STEP_ROWS", 2)
    node.rule(PrefixRule(PREFIX))
    node.run_until_idle()
    switch_times(harness_for(node), 5_000_000, 0)
    written = []
    for _ in range(40):
        node.clock_ms += 100
        written.append((node.write({b"b/1": b""}), 5_000_000 + node.clock_ms))
    harness, (revision, time_ms) = harness_for(node), written[14]
    with mock.patch.object(type(node.engine.retention.index), "is_complete", new=False):
        harness.begin(ipc.REVISION_AT_TIME, b"b/1", b"b/1\x00", time_ms)
        for _ in range(50):
            harness.past.advance(0)
    assert harness.answers == []
    while harness.past.busy:
        harness.past.advance(0)
    assert harness.answers[0].rows[0][0] == revision
