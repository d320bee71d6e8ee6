"""Tests of batching entries for storage: waiting clients are never delayed, and an idle node rarely wakes storage."""

from __future__ import annotations

import pytest
from msgspec.structs import astuple

from vaultdb.consensus.apply_pacer import APPLY_DELAY_NS, ApplyPacer
from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.consensus.timers import NEVER
from vaultdb.raft.messages import Entry, EntryKind
from vaultdb.wire import ipc


def entries(first: int, bytes_max: int) -> list[Entry]:
    return [Entry(1, index, EntryKind.COMMAND, b"p" * 100) for index in range(first, 101)][: max(1, bytes_max // 100)]


class PacerHarness:
    def __init__(self, window_bytes: int = 1 << 20) -> None:
        self.sent: list[int] = []
        """The last index of each message."""
        self.is_deferrable: list[bool] = []
        self.is_read = self.is_leader = False
        self.storage = StorageStream(self._send, window_bytes)
        self.storage.subscribed(9, applied_index=10, flushed_index=10)
        self.steps = ApplyPacer(self.storage, lambda: self.is_read)

    def _send(self, message: bytes) -> bool:
        _, first_index, payloads = astuple(ipc.decode(message))
        self.sent.append(first_index + len(payloads) - 1)
        self.is_deferrable.append(type(ipc.decode(message)) is ipc.DeferrableEntries)
        return True

    def commit(self, index: int, at_ns: int) -> None:
        self.steps.pump(
            index, lambda first, size: entries(first, size)[: index - first + 1], at_ns, is_leader=self.is_leader
        )


def test_a_quiet_node_gets_the_commits_of_a_step_at_once() -> None:
    harness = PacerHarness()
    harness.commit(11, at_ns=1_000)
    harness.commit(12, at_ns=1_000 + APPLY_DELAY_NS - 1)
    assert harness.sent == []
    assert harness.steps.wakes_at_ns == 1_000 + APPLY_DELAY_NS
    harness.commit(13, at_ns=1_000 + APPLY_DELAY_NS)
    assert harness.sent == [13]
    assert harness.steps.wakes_at_ns == NEVER
    harness.commit(14, at_ns=1_001 + APPLY_DELAY_NS)
    assert harness.sent == [13]


@pytest.mark.parametrize("reason", [None, "is_read", "is_leader", "own write"])
def test_storage_may_defer_entries_only_on_a_follower_without_clients(reason: str | None) -> None:
    harness = PacerHarness()
    harness.is_read, harness.is_leader = reason == "is_read", reason == "is_leader"
    harness.steps.expedite(11 if reason == "own write" else 0)
    harness.commit(11, at_ns=0)
    harness.commit(11, at_ns=APPLY_DELAY_NS)
    assert harness.is_deferrable == [reason is None]


def test_a_waiter_gets_its_commit_at_once_and_the_next_one_is_paced() -> None:
    harness = PacerHarness()
    harness.commit(11, at_ns=1)
    harness.steps.expedite(12)
    harness.commit(12, at_ns=2)
    assert harness.sent == [12]
    harness.commit(13, at_ns=3)
    assert harness.sent == [12]


def test_a_read_index_that_is_not_committed_here_yet_is_sent_when_it_is() -> None:
    """Planted bug: the next commit cancels the expedite request, so the read waits for the batching delay."""
    harness = PacerHarness()
    harness.steps.expedite(13)
    harness.commit(12, at_ns=1)
    harness.commit(13, at_ns=2)
    assert harness.sent == [12, 13]
    harness.commit(14, at_ns=3)
    assert harness.sent == [12, 13]


def test_commits_are_not_delayed_on_a_node_that_serves_reads() -> None:
    harness = PacerHarness()
    harness.is_read = True
    harness.commit(11, at_ns=1)
    harness.commit(12, at_ns=2)
    assert harness.sent == [11, 12]


def test_entries_that_storage_had_no_room_for_follow_without_another_step() -> None:
    """Planted bug: the remaining entries are delayed again, so that a replay after a crash takes minutes."""
    harness = PacerHarness(window_bytes=1_000)
    harness.commit(100, at_ns=0)
    harness.commit(100, at_ns=APPLY_DELAY_NS)
    assert harness.steps.wakes_at_ns == NEVER
    while harness.sent[-1] < 100:
        before = harness.sent[-1]
        harness.storage.applied(9, before, 0)
        harness.commit(100, at_ns=APPLY_DELAY_NS + 1)
        assert harness.sent[-1] > before
