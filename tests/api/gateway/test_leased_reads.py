"""Linearizable reads do not ask consensus while the node holds a lease."""

from __future__ import annotations

import asyncio
import mmap
from typing import Any

import pytest

from tests.api.links import ScriptedNode, read_one, turn
from vaultdb.api.gateway import reads
from vaultdb.api.model.levels import LATEST, LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.model.node import read
from vaultdb.api.model.results import ReadResult, ReadValues
from vaultdb.errors import Unavailable
from vaultdb.kv import commands
from vaultdb.kv.store import AppliedPosition
from vaultdb.kv.write_set import write_set
from vaultdb.runtime.clock import NS_PER_US
from vaultdb.runtime.supervisor_link import LEASE_BYTES
from vaultdb.storage.db.cache import ValueCache
from vaultdb.wire import ipc
from vaultdb.wire.cache import CacheReader
from vaultdb.wire.lease import WANTED_US, SharedLease

KEY = b"k"
LONG_US = 1 << 50


class Leader(ScriptedNode):
    """A gateway on the leader, with storage at index 5. After `begin`, KEY is cached."""

    def __init__(self, patches: pytest.MonkeyPatch) -> None:
        self.now_ns = 1_000_000_000
        patches.setattr(reads, "boot_ns", lambda: self.now_ns)
        memory = mmap.mmap(-1, 1 << 20)
        self.cache, self.lease = ValueCache(len(memory), memory), SharedLease(bytearray(LEASE_BYTES))
        self.cache.begin(AppliedPosition(5, 5))
        super().__init__(cache=CacheReader(memory), lease=self.lease)

    async def begin(self) -> None:
        """Do a first read, which goes through consensus and storage, and caches KEY."""
        pending = read_one(self.gateway, KEY)
        await turn()
        self.confirm(5)
        number, *_ = self.storage.take(ipc.Read)
        self.cache.fill([KEY], [(b"v", 3)])
        self.storage.send(ipc.Values, number, 5, 5, [[b"v", 3]])
        assert (await pending).value == b"v"

    def publish(self, until_us: int, index: int, keys: Any = None, committed: int | None = None) -> None:
        """Publish a lease as consensus does. The entry at `index` may change `keys`, or by default any key."""
        if keys is None:
            self.lease.mark_all(index)
        else:
            self.lease.mark(keys, index)
        self.lease.publish(until_us, index, index if committed is None else committed)

    @property
    def is_lease_wanted(self) -> bool:
        return self.lease.is_wanted(self.now_ns // NS_PER_US)

    def confirm(self, index: int) -> None:
        question, *_ = self.consensus.take(ipc.ReadIndex)
        self.consensus.send(ipc.ReadState, question, index, 0)


@pytest.fixture
def at_leader(monkeypatch: pytest.MonkeyPatch) -> Any:
    def run(test: Any) -> None:
        async def whole() -> None:
            leader = Leader(monkeypatch)
            await leader.begin()
            await test(leader)
            assert leader.gateway.operations == 0

        asyncio.run(whole())

    return run


def test_reads_send_no_requests_while_the_lease_is_valid(at_leader: Any) -> None:
    async def scenario(leader: Leader) -> None:
        gateway = leader.gateway
        assert gateway.read_cached([KEY], LINEARIZABLE) is None
        leader.publish(leader.now_ns // NS_PER_US + 50, 5)
        bounded = ConsistencyLevel("bounded", 10)
        for level in (LINEARIZABLE, bounded):
            assert gateway.read_cached([KEY], level) == ReadValues([(b"v", 3)], 5, 5, 0)
        leader.now_ns += 50 * NS_PER_US
        assert gateway.read_cached([KEY], LINEARIZABLE) is None

    at_leader(scenario)


def test_a_commit_that_storage_has_not_applied_is_waited_for(at_leader: Any) -> None:
    """Planted bug: the lease's index is ignored."""

    async def scenario(leader: Leader) -> None:
        gateway = leader.gateway
        leader.publish(LONG_US, 6)
        assert gateway.read_cached([KEY], LINEARIZABLE) is None
        pending = read_one(gateway, KEY)
        await turn()
        assert leader.consensus.sent == []
        number, index, *_ = leader.storage.take(ipc.Read)
        assert index == 6
        leader.storage.send(ipc.Values, number, 6, 6, [[b"new", 6]])
        assert (await pending).value == b"new"

    at_leader(scenario)


def test_a_bounded_read_does_not_wait_for_the_newest_commit(at_leader: Any) -> None:
    """Catches: a bounded read waited for storage to reach the lease's index, although an older index was sufficient."""

    async def scenario(leader: Leader) -> None:
        leader.publish(LONG_US, 6)
        pending = read_one(leader.gateway, KEY, ConsistencyLevel("bounded", 5_000))
        await turn()
        question, *_ = leader.consensus.take(ipc.ReadIndex)
        leader.consensus.send(ipc.ReadState, question, 5, 70)
        assert await pending == ReadResult(b"v", 3, 5, 5, 70)
        assert leader.storage.sent == []

    at_leader(scenario)


def test_only_linearizable_reads_of_clients_ask_for_a_lease(at_leader: Any) -> None:
    async def scenario(leader: Leader) -> None:
        gateway = leader.gateway
        assert leader.is_lease_wanted, "the first read had no lease"
        leader.publish(LONG_US, 5)
        leader.now_ns += WANTED_US * NS_PER_US
        for level in (STALE, ConsistencyLevel("bounded", 10)):
            assert gateway.read_cached([KEY], level) is not None
        assert not leader.is_lease_wanted
        assert gateway.read_cached([KEY], LINEARIZABLE) is not None
        assert leader.is_lease_wanted
        assert (gateway.stats()["local_reads"], leader.consensus.sent) == (1, [])

    at_leader(scenario)


def test_a_pending_write_delays_only_reads_of_its_keys_and_reads_of_the_revision(at_leader: Any) -> None:
    async def scenario(leader: Leader) -> None:
        gateway = leader.gateway
        leader.publish(LONG_US, 6, keys=[b"other"])
        assert gateway.read_cached([KEY], LINEARIZABLE) == ReadValues([(b"v", 3)], 5, 5, 0)
        assert gateway.read_cached([KEY], LATEST) is None
        assert gateway.read_cached([KEY], ConsistencyLevel("bounded", 10)) is None
        leader.publish(LONG_US, 7, keys=[KEY])
        assert gateway.read_cached([KEY], LINEARIZABLE) is None

    at_leader(scenario)


@pytest.mark.parametrize("obstacle", [None, "marked", "missing", "expiring", "lapsed", "incomplete"])
def test_an_uncached_read_waits_for_a_commit_only_if_that_may_change_its_keys(at_leader: Any, obstacle: Any) -> None:
    async def scenario(leader: Leader) -> None:
        leader.publish(LONG_US, 6, keys=[b"b" if obstacle == "marked" else b"other"], committed=5)
        pending = read(leader.gateway, [b"a", b"b"], LINEARIZABLE)
        await turn()
        number, index, *_ = leader.storage.take(ipc.Read)
        assert index == 0
        if obstacle == "lapsed":
            leader.lease.withdraw()
        second = {"missing": [None], "expiring": [[b"old", 2, 9_000, 0]], "incomplete": []}.get(obstacle, [[b"old", 2]])
        leader.storage.send(ipc.Values, number, 5, 5, [[b"old", 1], *second])
        if obstacle:
            number, index, *_ = leader.storage.take(ipc.Read)
            assert index == 6
            leader.storage.send(ipc.Values, number, 6, 6, [[b"old", 1], [b"new", 6]])
        assert (await pending).found[1][0] == (b"new" if obstacle else b"old")

    at_leader(scenario)


@pytest.mark.parametrize("binding", [(0, 0), (9_000, 0), (0, 7)])
def test_a_collection_is_read_under_the_lease_unless_it_may_have_changed(at_leader: Any, binding: Any) -> None:
    async def scenario(leader: Leader) -> None:
        stored = (b"summary", 6, *binding, b"root")
        current = ReadValues([stored], 6, 6, 0)
        leader.cache.write({KEY: stored}, AppliedPosition(6, 6))
        leader.publish(LONG_US, 6)
        assert leader.gateway.read_cached([KEY], LINEARIZABLE) == current
        for index, key, expected in ((7, b"other", None if any(binding) else current), (8, KEY, None)):
            change = commands.txn([], [commands.StoreOp(commands.STORE, key, b"summary", b"new root", 0, 0, 0)])
            leader.publish(LONG_US, index, keys=write_set([[1, change]])[0])
            assert leader.gateway.read_cached([KEY], LINEARIZABLE) == expected

    at_leader(scenario)


def test_a_read_that_waits_for_an_uncommitted_entry_fails_when_the_node_stops(at_leader: Any) -> None:
    async def scenario(leader: Leader) -> None:
        leader.publish(LONG_US, 6, committed=5)
        pending = read_one(leader.gateway, KEY)
        await turn()
        leader.gateway.close()
        with pytest.raises(Unavailable):
            await pending

    at_leader(scenario)


def test_a_caller_that_fails_on_a_cached_value_does_not_affect_others(at_leader: Any) -> None:
    """Promise: reads that miss the cache are still sent to storage. Planted bug: the callback's exception propagates
    before they are sent.
    """

    async def test(leader: Leader) -> None:
        faults: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, context: faults.append(context["exception"]))

        def bad(*_: object) -> None:
            raise KeyError("a bug")

        leader.publish(LONG_US, 5)
        leader.gateway.submit_read((KEY,), LINEARIZABLE, bad)
        other = read_one(leader.gateway, b"other")
        await turn()
        await turn()
        number, *_ = leader.storage.take(ipc.Read)
        leader.storage.send(ipc.Values, number, 5, 5, [None])
        assert (await other).value is None
        assert len(faults) == 1

    at_leader(test)


def test_a_caller_that_asks_for_more_while_the_node_stops_is_refused(at_leader: Any) -> None:
    """Promise: a stopping node leaves no request pending. Planted bug: a write that is proposed from the callback of
    one of the last reads is neither sent nor rejected.
    """

    async def test(leader: Leader) -> None:
        ends: list[Any] = []

        def unblocked(*_: object) -> None:
            leader.gateway.propose([commands.put([(KEY, b"w")])], ends.extend)
            leader.gateway.submit_read((KEY,), LINEARIZABLE, lambda *end: ends.append(end[1]))

        leader.publish(LONG_US, 5)
        leader.gateway.submit_read((KEY,), LINEARIZABLE, unblocked)
        leader.gateway.close()
        await turn()
        assert [type(end) for end in ends] == [Unavailable, Unavailable]

    at_leader(test)


def test_a_gateway_that_was_closed_before_it_served_sends_nothing(at_leader: Any) -> None:
    """An api process that was stopped during its start must not crash on the closed socket."""

    async def scenario(leader: Leader) -> None:
        leader.gateway.close()
        waiting = asyncio.ensure_future(leader.gateway.wait_until_serving(1_000))
        await turn()
        assert (waiting.done(), leader.consensus.sent) == (True, [])

    at_leader(scenario)


@pytest.mark.parametrize(("committed", "written", "indexes"), [(6, b"a", [6]), (5, b"b", [0]), (5, b"a", [0, 6])])
def test_a_lone_miss_is_sent_at_once_and_sees_earlier_writes(
    at_leader: Any, committed: int, written: bytes, indexes: list[int]
) -> None:
    async def scenario(leader: Leader) -> None:
        leader.publish(LONG_US, 6, [written], committed)
        results: list[Any] = []
        leader.gateway.submit_read([b"a"], LINEARIZABLE, lambda values, _: results.append(values.found))
        for expected in indexes:
            number, index, *_ = leader.storage.take(ipc.Read)
            assert (index, results) == (expected, [])
            leader.storage.send(ipc.Values, number, index or 5, index or 5, [[b"v", index or 5]])
            await turn()
        assert [tuple(value) for (value,) in results] == [(b"v", indexes[-1] or 5)]

    at_leader(scenario)


def test_only_the_first_of_several_bursts_of_misses_is_split(at_leader: Any) -> None:
    async def scenario(leader: Leader) -> None:
        sizes = []
        for _ in range(3):
            for key in (b"a", b"b", b"c"):
                leader.gateway.submit_read([key], STALE, lambda *_: None)
            await turn()
            while leader.storage.sent:
                sent = leader.storage.sent.pop(0)
                leader.storage.send(ipc.Values, sent.batch, 5, 5, [None] * len(sent.keys))
                sizes.append(len(sent.keys))
        assert sizes == [1, 2, 3, 3]

    at_leader(scenario)
