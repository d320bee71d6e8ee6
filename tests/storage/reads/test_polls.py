"""A poll for changes is answered when there are events or at its deadline, and never waits forever."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from msgspec.structs import astuple

from tests.storage.databases import entry, open_engine
from vaultdb.kv import commands
from vaultdb.kv.machine import AppliedPosition, StateMachine
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.event_history import ROW_BYTES_MAX
from vaultdb.storage.reads.polls import POLLS_MAX, HistoryPolls
from vaultdb.wire import ipc

NEVER_NS = 1 << 62


class Changes(NamedTuple):
    batch: int
    revision: int
    oldest: int
    events: list[list[Any]]

    @property
    def revisions(self) -> list[int]:
        return [revision for revision, _, _ in self.events]


class PollHarness:
    def __init__(self, path: Path) -> None:
        self.engine = open_engine(path)
        self.answers: list[tuple[int, Changes]] = []
        self.open()

    def open(self) -> None:
        self.machine = StateMachine(self.engine)
        self.applier = Applier(self.machine, 0, StorageCounters())
        self.polls = HistoryPolls(self.engine, self.machine, self._reply)

    def _reply(self, message: ipc.Changes) -> None:
        instance_id, *rest = astuple(message)
        self.answers.append((instance_id, Changes(*rest)))

    def request(
        self,
        from_revision: int,
        *,
        batch: int = 1,
        bytes_max: int = 1 << 20,
        deadline_ns: int = NEVER_NS,
        now_ns: int = 0,
        instance_id: int = 7,
    ) -> None:
        self.polls.submit(ipc.PollChanges(instance_id, batch, from_revision, bytes_max, deadline_ns), now_ns)

    def apply(self, *of: commands.Command, now_ns: int = 0) -> None:
        self.applier.apply(self.machine.applied_index + 1, [entry(*of, stamp_ms=50)])
        self.applier.write()
        self.polls.advance(now_ns)

    def answered(self) -> list[Changes]:
        answers, self.answers = self.answers, []
        return [changes for _, changes in answers]


def put(key: bytes, value: bytes) -> commands.Command:
    return commands.put([(key, value)])


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[PollHarness]:
    harness = PollHarness(tmp_path / "db")
    yield harness
    harness.engine.close()


def test_existing_events_are_returned_immediately(harness: PollHarness) -> None:
    harness.apply(put(b"a", b"1"), put(b"b", b"2"), commands.delete([b"a", b"none"]))
    harness.request(1)
    harness.request(3, batch=2)
    deleted = [3, 50, [b"a", None]]
    assert harness.answered() == [
        Changes(1, 3, 1, [[1, 50, [b"a", b"1"]], [2, 50, [b"b", b"2"]], deleted]), Changes(2, 3, 1, [deleted]),
    ]  # fmt: skip


def test_new_events_are_returned_only_once_applied(harness: PollHarness) -> None:
    """Planted bug: every applied entry wakes all waiting polls, so their senders needlessly poll again after each
    entry.
    """
    harness.request(1, batch=1)
    harness.request(2, batch=2)
    harness.polls.advance(5)
    harness.apply()
    assert harness.answered() == []
    harness.apply(put(b"a", b"1"))
    assert [(changes.batch, changes.revisions) for changes in harness.answered()] == [(1, [1])]
    harness.apply(put(b"a", b"2"))
    assert [(changes.batch, changes.revisions) for changes in harness.answered()] == [(2, [2])]
    harness.apply(put(b"a", b"3"))
    assert harness.answered() == []


def test_a_poll_returns_empty_at_its_deadline(harness: PollHarness) -> None:
    harness.apply(put(b"a", b"1"))
    harness.request(2, deadline_ns=10)
    assert harness.polls.next_ns == 10
    harness.polls.advance(9)
    assert harness.answered() == []
    harness.polls.advance(10)
    assert harness.answered() == [Changes(1, 1, 1, [])]
    assert harness.polls.next_ns is None
    harness.request(2, deadline_ns=10, now_ns=10)
    assert harness.answered() == [Changes(1, 1, 1, [])]


def test_a_trimmed_revision_is_reported_immediately_without_events(harness: PollHarness) -> None:
    """Planted bug: the events from the oldest available revision are sent, which leaves it to the client to notice the
    gap.
    """
    harness.apply(*(put(b"a", b"%d" % number) for number in range(5)))
    index, revision, clock_ms = harness.engine.position()
    harness.engine.write({}, AppliedPosition(index, revision + 100, clock_ms))
    harness.open()
    harness.apply(put(b"a", b"new"))
    for first in (1, 5, 105):
        harness.request(first)
        assert harness.answered() == [Changes(1, 106, 106, [])]
    harness.request(106)
    assert harness.answered() == [Changes(1, 106, 106, [[106, 50, [b"a", b"new"]]])]


def test_pages_respect_the_requested_size_and_span_at_most_one_row(harness: PollHarness) -> None:
    for number in range(6):
        harness.apply(put(b"%d" % number, bytes(400_000)))
    harness.request(1, bytes_max=1)
    harness.request(2, bytes_max=900_000)
    harness.request(2, bytes_max=ROW_BYTES_MAX * 5)
    assert [changes.revisions for changes in harness.answered()] == [[1], [2, 3], [2, 3]]


def test_the_number_of_waiting_polls_is_limited(harness: PollHarness) -> None:
    """Planted bugs: all polls are kept, so a sender that polls repeatedly without waiting exhausts the memory; the
    newest poll is evicted instead of the oldest, so a live watch polls in a busy loop while the polls of ended watches
    keep waiting.
    """
    for batch in range(POLLS_MAX + 1):
        harness.request(1, batch=batch)
    assert harness.answered() == [Changes(0, 0, 1, [])]
    assert harness.polls.statistics()["polls_waiting"] == POLLS_MAX
    harness.apply(put(b"a", b"1"))
    assert [changes.batch for changes in harness.answered()] == list(range(1, POLLS_MAX + 1))


def test_a_predecessor_is_not_answered_any_more(harness: PollHarness) -> None:
    harness.request(1, batch=1, instance_id=6)
    harness.request(1, batch=2, instance_id=7)
    harness.request(1, batch=3, instance_id=7)
    harness.apply(put(b"a", b"1"))
    assert [(instance_id, changes.batch) for instance_id, changes in harness.answers] == [(7, 2), (7, 3)]
