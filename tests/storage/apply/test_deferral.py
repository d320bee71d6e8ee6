"""A follower without clients applies entries in larger batches, and no client can tell."""

from __future__ import annotations

import mmap
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from tests.processes import wait_until
from tests.storage.databases import entry
from tests.storage.harness import PATIENCE_MS, StorageNode, in_ms
from vaultdb import limits, versions
from vaultdb.kv import commands
from vaultdb.runtime import slices
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.storage import process
from vaultdb.storage.apply.deferral import BYTES_MAX, PAUSE_NS, WORK_NS_MAX, ApplyDeferral
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.engine import Engine
from vaultdb.wire import ipc
from vaultdb.wire.cache import CacheReader
from vaultdb.wire.codec import pack


def put(value: bytes, key: bytes = b"k") -> bytes:
    return entry(commands.put([(key, value)]), origin=1)


def claim(target: int, operand: list[Any]) -> bytes:
    return entry(commands.unchecked_txn([commands.Compare(b"k", target, commands.EQUAL, operand)], [], []), origin=1)


class Follower:
    """A storage process in this thread, whose clock moves only when the test moves it."""

    def __init__(self, node: StorageNode, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now_ns = monotonic_ns()
        monkeypatch.setattr(process, "monotonic_ns", lambda: self.now_ns)
        monkeypatch.setattr(process, "_IDLE_NS", NS_PER_MS)
        monkeypatch.setattr(slices, "clock", lambda: 0)
        memory = mmap.mmap(-1, limits.MIB)
        self.node, self.cache = node, CacheReader(memory)
        self.engine = Engine(node.node.database_dir, node.node.config.storage)
        self.storage = process.StorageProcess(node.node, self.engine, node.context, cache_memory=memory)
        self.sent = 0

    @property
    def applied(self) -> int:
        return self.engine.position().applied_index

    def run_until(self, condition: Callable[[], object]) -> None:
        wait_until(lambda: self.storage.run_once() or condition(), "storage has handled the message")

    def send(self, payload: bytes, kind: type[ipc.Entries] = ipc.DeferrableEntries, after_ms: int = 20) -> None:
        """Send an entry, and wait until storage has applied or deferred it."""
        self.now_ns += after_ms * NS_PER_MS
        self.sent += 1
        self.node.consensus.order(kind, self.node.consensus.subscriber, self.sent, [payload])
        assert self.storage._consensus.poll(PATIENCE_MS)
        self.storage._waiter.note_send(self.storage._consensus)
        self.storage.run_once()


@pytest.fixture
def follower(monkeypatch: pytest.MonkeyPatch) -> Iterator[Follower]:
    """A follower that has applied the entry 1, and has had no client since."""
    node = StorageNode(flush_interval_ms=3_600_000)
    follower = Follower(node, monkeypatch)
    try:
        follower.run_until(lambda: node.consensus.socket.poll(0))
        node.consensus.expect(ipc.Subscribe)
        follower.send(put(b"old"))
        follower.now_ns += PAUSE_NS
        yield follower
    finally:
        follower.storage.close()
        follower.engine.close()
        node.close()


def test_five_messages_are_written_in_one_batch(follower: Follower) -> None:
    applied = []
    for _ in range(10):
        follower.send(put(b"new"))
        applied.append(follower.applied)
    assert applied == [1, 1, 1, 1, 6, 6, 6, 6, 6, 11]
    follower.send(put(b"last"))
    follower.now_ns += 80 * NS_PER_MS
    follower.storage.run_once()
    assert follower.cache.lookup([b"k"], 0, 0) == ([(b"last", 12)], 12, 12)


def test_a_stale_read_sees_the_deferred_entries(follower: Follower) -> None:
    """Planted bugs: the cache stays visible; a request does not end the deferral."""
    follower.send(put(b"new"))
    assert (follower.applied, follower.cache.lookup([b"k"], 0, 0)) == (1, None)
    api = follower.node.api
    batch = api.read(b"k")
    follower.run_until(lambda: api.socket.poll(0))
    assert api.values(batch) == [2, 2, [[b"new", 2]]]
    follower.send(put(b"newer"))
    assert follower.applied == 3, "consensus may not know of the reader yet"


def test_a_new_watch_gets_the_deferred_entries(follower: Follower) -> None:
    follower.send(put(b"new"))
    api = follower.node.api
    api.raw(ipc.encode(ipc.PollChanges(42, 1, from_revision=2, deadline_ns=in_ms(PATIENCE_MS), bytes_max=1_000)))
    follower.run_until(lambda: api.socket.poll(0))
    assert api.expect(ipc.Changes)[-1] == [[2, 1, [b"k", b"new"]]]


URGENT = {
    "hold": claim(commands.HOLD, [7, 1, 1_000, b"h" * 8, b"", []]),
    "blocked pop": claim(commands.WAIT, [7, 1, 1_000, 1_000, "list", [b"k"]]),
    "tokens": entry([commands.PUT, [limits.TOKENS_KEY, b"{}"]], origin=1),
    "upgrade": pack([versions.to_dict(versions.NEWEST)]),
    "large transaction": entry([commands.ASSEMBLE, b"u" * 16, 1], origin=1),
}


@pytest.mark.parametrize("kind", URGENT)
def test_entries_that_the_api_acts_on_are_not_deferred(follower: Follower, kind: str) -> None:
    follower.send(put(b"new"))
    assert follower.applied == 1
    follower.send(URGENT[kind])
    assert follower.applied == 3


def test_an_awaited_entry_ends_the_deferral(follower: Follower) -> None:
    follower.send(put(b"new"))
    follower.send(put(b"awaited"), ipc.Entries)
    assert follower.applied == 3


def test_a_clean_stop_applies_the_deferred_entries(follower: Follower) -> None:
    follower.send(put(b"new"))
    follower.storage.finish()
    assert follower.applied == 2


@pytest.mark.parametrize(
    ("took_ns", "deferred"), [(2 * WORK_NS_MAX, 0), (WORK_NS_MAX * 2 // 7, 3), (0, BYTES_MAX // 1_000)]
)
def test_no_more_is_deferred_than_a_read_may_wait_for(took_ns: int, deferred: int) -> None:
    deferral = ApplyDeferral(ValueCache(limits.MIB))
    deferral.on_applied(1_000, took_ns)
    due = []
    for number in range(deferred + 1):
        deferral.on_entries([b""], 1_000, now_ns=1, is_first=number == 0)
        due.append(deferral.until_ns <= 1)
    assert due == [False] * deferred + [True]


def test_old_versions_do_not_evict_the_data_of_a_follower(follower: Follower) -> None:
    for _ in range(3 * len(follower.cache.memory) // 16_000):
        follower.send(put(bytes(16_000), b"quote"))
        follower.storage.run_once()
    follower.send(put(b"last", b"quote"), ipc.Entries)
    assert follower.cache.lookup([b"k"], follower.sent, 0)[0] == [(b"old", 1)]
