"""A purge runs over many iterations, but no earlier value is returned once it has been requested."""

from __future__ import annotations

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.storage.history.test_retention import KEYS, Node
from tests.storage.history.test_search import HistoryHarness
from vaultdb import limits
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.storage.db.layout import KEYSPACE_END, RETAINED
from vaultdb.wire import ipc

KEY = b"b/1"
EVERYTHING = 1 << 40


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Node]:
    monkeypatch.setattr(limits, "STEP_ROWS", 3)
    node = Node(tmp_path)
    yield node
    node.close()


def purge(node: Node, key: bytes = KEY) -> int:
    return node.write({limits.PURGE_KEY: key})


def stored(node: Node) -> bytes:
    """Return all stored history rows, concatenated in key order."""
    return b"".join(packed for _, packed in node.engine.take(b"\x04", KEYSPACE_END, EVERYTHING, EVERYTHING)[0])


def watch_events(node: Node) -> list[Any]:
    """Return all changes that a watch would receive."""
    engine = node.engine
    return [event[2] for event in engine.history.read(engine.history.extent.oldest, EVERYTHING, engine.purges)]


def fill(node: Node) -> None:
    for number in range(20):
        node.write({KEY: b"secret%02d" % number}, {b"c": b"%d" % number})


@pytest.mark.parametrize("is_kept", [True, False])
def test_a_purge_runs_in_slices_and_no_old_value_is_returned_meanwhile(node: Node, is_kept: bool) -> None:
    """Promise: no earlier value is returned, either to a query that began before the purge or to a watch that
    resumes.
    """
    if is_kept:
        node.rule(PrefixRule(b"b/"))
        node.run_until_idle()
    fill(node)
    desk = HistoryHarness(node.engine)
    desk.begin(ipc.VERSIONS, KEY, KEY + b"\x00", ipc.NOW)
    purge(node)
    desk.begin(ipc.VALUE, KEY, KEY + b"\x00", node.engine.position().revision - 5)
    turns = 0
    while node.engine.purges:
        desk.past.advance(0)
        assert desk.answers == []
        assert b"secret18" not in b"".join(part or b"" for flat in watch_events(node) for part in flat)
        node.worker.advance(node.now_ns)
        turns += 1
    assert turns > 5
    while desk.past.busy:
        desk.past.advance(0)
    answers = {answer.rows[0][0]: answer for answer in desk.answers}
    assert [row[2] for answer in answers.values() for row in answer.rows if row[0] != KEY] == [b"secret19"]
    assert type(answers[KEY].rows[0][1]) is int
    assert b"secret18" not in stored(node)
    assert b"secret19" in stored(node)


def test_queries_waiting_for_a_purge_time_out_at_their_deadline(node: Node) -> None:
    fill(node)
    purge(node)
    desk = HistoryHarness(node.engine)
    desk.begin(ipc.VALUE, KEY, KEY + b"\x00", 3)
    desk.past.advance(1 << 62)
    node.run_until_idle()
    assert not desk.past.busy
    assert desk.answers == []


def test_a_purge_resumes_after_a_restart(node: Node) -> None:
    fill(node)
    purge(node)
    node.worker.advance(0)
    node.reopen()
    assert len(node.engine.purges) == 1
    node.run_until_idle()
    assert not node.engine.purges
    assert b"secret18" not in stored(node)
    node.reopen()
    assert not node.engine.purges


@pytest.mark.long
def test_after_any_mixture_only_last_changes_are_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Purges are mixed with other writes, in the same batch or alone, and continue while the history is trimmed."""
    monkeypatch.setattr(limits, "STEP_ROWS", 2)
    for seed in range(15):
        source = random.Random(seed)
        (tmp_path / str(seed)).mkdir()
        node = Node(tmp_path / str(seed), history_revisions=source.choice((25, 1_000)))
        node.rule(*(PrefixRule(one) for one in source.sample((b"", b"a", b"b/"), 2)))
        gone: set[bytes] = set()
        left: dict[bytes, set[bytes]] = {}
        for number in range(80):
            events: list[dict[bytes, bytes | None]] = []
            for place in range(source.randrange(1, 4)):
                key = source.choice(KEYS)
                if source.random() < 0.15:
                    events.append({limits.PURGE_KEY: key})
                    values = sorted(left.get(key, ()))
                    last = node_value(node, events, key)
                    gone.update(value for value in values if value != last)
                    left[key] = {last} if last else set()
                else:
                    value = None if source.random() < 0.2 else b"<%d.%d.%d>" % (seed, number, place)
                    events.append({key: value})
                    if value:
                        left.setdefault(key, set()).add(value)
            node.write(*events)
            if source.random() < 0.7:
                node.worker.advance(node.now_ns)
            if source.random() < 0.05:
                node.reopen()
        while node.engine.purges:
            node.run_until_idle()
        assert gone
        node.check()
        past = stored(node)
        assert [value for value in gone if value in past] == []
        extent = node.engine.history.extent
        rows, _ = node.engine.take(b"\x04", RETAINED, EVERYTHING, EVERYTHING)
        assert extent[1:] == (sum(len(row) + len(packed) for row, packed in rows), len(rows))
        node.close()


def node_value(node: Node, events: list[dict[bytes, bytes | None]], key: bytes) -> bytes | None:
    """Returns the state of `key` after `events`, which are not written yet."""
    for event in reversed(events):
        if key in event:
            return event[key]
    state: Any = node.states[-1].get(key)
    return None if state is None else state[0]
