"""Waiting reads are answered in order, limited in number, and dropped after their deadline."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.storage.reads.wait_queue import ReadWaitQueue
from vaultdb.wire import ipc


def read(min_index: int, batch: int = 0, deadline_ns: int = NS_PER_S, min_revision: int = 0) -> ipc.Read:
    return ipc.Read(1, batch, min_index, min_revision, deadline_ns, [b"k"])


def waiting_reads(capacity: int = limits.READS_WAITING_MAX) -> ReadWaitQueue:
    return ReadWaitQueue(capacity)


def test_reads_come_out_when_their_index_is_reached_lowest_first_then_oldest() -> None:
    waiting = waiting_reads()
    for min_index, batch in ((7, 1), (5, 2), (5, 3), (6, 4)):
        assert waiting.add(read(min_index, batch))
    assert waiting.pop_ready(4, 0, now_ns=0) == []
    assert [ready.batch for ready in waiting.pop_ready(6, 0, now_ns=0)] == [2, 3, 4]
    assert [ready.batch for ready in waiting.pop_ready(7, 0, now_ns=0)] == [1]
    assert len(waiting) == 0


def test_a_read_at_its_deadline_is_not_answered() -> None:
    waiting = waiting_reads()
    waiting.add(read(5, 1, deadline_ns=10))
    waiting.add(read(5, 2, deadline_ns=11))
    assert [ready.batch for ready in waiting.pop_ready(5, 0, now_ns=10)] == [2]
    assert waiting.expired == 1


def test_a_read_waits_for_its_revision_behind_its_index() -> None:
    """A session that has written through another node must read its own writes.

    Planted bug: the read waits only for the index, so it returns an older state than its client has already seen.
    """
    waiting = waiting_reads()
    for batch, (min_index, min_revision) in enumerate([(0, 7), (5, 7), (5, 6), (9, 1), (0, 8)]):
        waiting.add(read(min_index, batch, min_revision=min_revision))
    assert waiting.pop_ready(6, 5, now_ns=0) == []
    assert [ready.batch for ready in waiting.pop_ready(6, 7, now_ns=0)] == [2, 0, 1]
    assert len(waiting) == 2
    assert [ready.batch for ready in waiting.pop_ready(9, 8, now_ns=NS_PER_S - 1)] == [4, 3]


def test_a_read_that_waits_for_a_revision_expires_too() -> None:
    waiting = waiting_reads()
    waiting.add(read(0, 1, deadline_ns=10, min_revision=5))
    assert waiting.pop_ready(1, 4, now_ns=0) == []
    waiting.sweep(now_ns=10)
    assert (len(waiting), waiting.expired) == (0, 1)


def test_a_full_queue_refuses_new_reads_and_keeps_the_waiting_ones() -> None:
    waiting = waiting_reads()
    accepted = [waiting.add(read(number)) for number in range(limits.READS_WAITING_MAX + 1)]
    assert accepted.count(False) == 1
    assert not accepted[-1]
    assert len(waiting) == limits.READS_WAITING_MAX
    assert len(waiting.pop_ready(limits.READS_WAITING_MAX, 0, now_ns=0)) == limits.READS_WAITING_MAX


def test_sweep_frees_what_has_expired_though_its_index_never_came() -> None:
    waiting = waiting_reads(capacity=2)
    waiting.add(read(9, 1, deadline_ns=10))
    waiting.add(read(8, 2, deadline_ns=NS_PER_S))
    waiting.sweep(now_ns=10)
    assert waiting.add(read(7, 3))
    assert waiting.expired == 1
    assert [ready.batch for ready in waiting.pop_ready(9, 0, now_ns=11)] == [3, 2]
