"""The gateway against scripted sibling processes, without sockets and with a clock that the test controls."""

from __future__ import annotations

import asyncio
import itertools
import mmap
from typing import Any

import pytest

from tests.api.links import ME, SETTINGS, ScriptedLink, ScriptedNode, failure_of, scripted, turn
from tests.processes import PATIENCE_S
from vaultdb import limits
from vaultdb.api.gateway import writes as writing
from vaultdb.api.gateway.gateway import DIGESTS_MAX
from vaultdb.api.gateway.ipc import batcher
from vaultdb.api.gateway.ipc.batcher import BATCH_CALLS_MAX
from vaultdb.api.gateway.reads import FETCH_RESEND_MS, INDEX_QUERY_WAIT_NS
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.model.node import read, write, write_all
from vaultdb.api.model.results import Digest, ReadResult, ReadValues, WriteResult
from vaultdb.api.model.scans import ScanSpec
from vaultdb.errors import FAILURES, BadRequest, BrokenInvariant, Busy, NotLeader, Rejected, Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.kv.failures import MESSAGES
from vaultdb.kv.store import AppliedPosition
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns
from vaultdb.runtime.supervisor_link import SHARED_BYTES
from vaultdb.storage.db.cache import ValueCache
from vaultdb.wire import ipc
from vaultdb.wire.applied_table import AppliedTable
from vaultdb.wire.cache import CacheReader
from vaultdb.wire.codec import pack, unpack


@scripted
async def test_writes_of_one_loop_iteration_share_a_message(node: ScriptedNode) -> None:
    """Promise: the writes of one loop iteration share a message, so its cost is not paid for each request."""
    futures = [node.write(b"k%d" % i) for i in range(50)]
    await turn()
    number, deadline_ns, queued, payload = node.consensus.take(ipc.Propose)
    assert not queued
    assert node.has_timeout(5_000, deadline_ns)
    batch = unpack(payload)
    assert [command for _, command in batch] == [[commands.PUT, [b"k%d" % i, b"v"]] for i in range(50)]
    node.storage.send(ipc.Results, [[request, ipc.DONE, 7 + i, 1] for i, (request, _) in enumerate(batch)])
    assert [(await future) for future in futures] == [WriteResult(7 + i, 1) for i in range(50)]
    node.consensus.send(ipc.Rejected, number, "busy", "late", 1)
    assert node.counters.stray == 1


@scripted
async def test_refused_writes_are_not_counted_as_writes(node: ScriptedNode) -> None:
    """Keys are sampled before the outcome is known, so the sample follows one proposal late."""
    sampler = node.counters.load.written_keys
    for key, is_served in ((b"first", False), (b"refused", False), (b"first", True), (b"served", True)):
        pending = write_all(node.gateway, [commands.put([(key, b"")])] * 200)
        await turn()
        number, _, _, payload = node.consensus.take(ipc.Propose)
        if is_served:
            node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1] for request in node.requests_of(payload)])
        else:
            node.consensus.send(ipc.Rejected, number, "not_leader", "there is no quorum", 1)
        await pending
    sampler.end_second()
    assert node.counters.writes == 400
    assert sampler.estimates(of_prefixes=False).keys() - {b"first"} == {b"served"}


@scripted
async def test_the_author_is_sent_only_when_it_changes(node: ScriptedNode) -> None:
    for by in ("", "ada", "ada", "bob", ""):
        node.gateway.propose([commands.delete([b"k"])], lambda _: None, by=by)
    await turn()
    *_, payload = node.consensus.take(ipc.Propose)
    items = [item if type(item) is str else "a request" for item in unpack(payload)]
    assert items == ["a request", "ada", "a request", "a request", "bob", "a request", "", "a request"]
    node.storage.send(ipc.Results, [[item[0], ipc.DONE, 1, 1] for item in unpack(payload) if type(item) is list])


@scripted
async def test_queued_writes_are_sent_separately(node: ScriptedNode) -> None:
    plain, queued = node.write(), node.write(queued=True)
    await turn()
    first, second = node.consensus.sent
    node.consensus.sent.clear()
    assert (first.queued, second.queued) == (False, True)
    node.consensus.send(ipc.Queued, second.batch, True)
    assert await queued == WriteResult(0, 0, queued=True)
    assert not plain.done()
    node.storage.send(ipc.Results, [[r, ipc.DONE, 1, 1] for m in (first, second) for r in node.requests_of(m.payload)])
    assert await plain == WriteResult(1, 1)


@scripted
async def test_a_full_queue_waits_for_the_commit(node: ScriptedNode) -> None:
    """Promise: if the QUEUED reply says that the write was not accepted, the result comes from the commit."""
    future = node.write(queued=True)
    await turn()
    number, _, _, payload = node.consensus.take(ipc.Propose)
    node.consensus.send(ipc.Queued, number, False)
    assert not future.done()
    node.storage.send(ipc.Results, [[node.requests_of(payload)[0], ipc.DONE, 3, 1]])
    assert await future == WriteResult(3, 1, queued=False)


@scripted
async def test_large_writes_are_split_below_the_message_limit(node: ScriptedNode) -> None:
    """Promise: no PROPOSE message exceeds BATCH_BYTES_MAX, and no write is lost when a batch is split."""
    pairs = [(b"k%d" % i, b"x" * limits.VALUE_BYTES_MAX) for i in range(11)]
    futures = [write(node.gateway, commands.put(pairs[i : i + 2])) for i in range(0, 11, 2)]
    await turn()
    payloads = [message.payload for message in node.consensus.sent]
    assert len(payloads) > 1
    assert all(len(payload) <= limits.BATCH_BYTES_MAX for payload in payloads)
    requests = [request for payload in payloads for request in node.requests_of(payload)]
    node.storage.send(ipc.Results, [[request, ipc.DONE, request, 2] for request in requests])
    assert len(await asyncio.gather(*futures)) == 6


@scripted
async def test_writes_that_belong_together_are_not_split(node: ScriptedNode) -> None:
    """Promise: writes that are submitted together share one message, so either all are executed in order or none is.
    Planted bug: each write is placed in a message by its own size.
    """
    half = limits.VALUE_BYTES_MAX // 2
    others = [node.write(value=b"x" * half) for _ in range(8)]
    together = write_all(node.gateway, [commands.put([(b"%d" % i, b"x" * half)]) for i in range(6)])
    await turn()
    first, second = [node.requests_of(message.payload) for message in node.consensus.sent]
    assert [len(first), len(second)] == [8, 6]
    for request in [*first, *second]:
        node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1]])
    assert await together == [WriteResult(1, 1)] * 6
    assert all(future.done() for future in others)
    node.consensus.sent.clear()


@scripted
async def test_only_the_unanswered_part_of_a_split_write_times_out(node: ScriptedNode) -> None:
    together = write_all(node.gateway, [commands.put([(b"k", bytes(limits.VALUE_BYTES_MAX))])] * 5)
    await turn()
    node.storage.send(ipc.Results, [[5, ipc.DONE, 1, 1]])
    node.later(60_000)
    assert [isinstance(outcome, Unknown) for outcome in await together] == [True] * 4 + [False]


@scripted
async def test_writes_too_large_for_one_message_are_split(node: ScriptedNode) -> None:
    """Promise: a batch of any size is executed in order, and its outcomes are returned together."""
    value = b"x" * limits.VALUE_BYTES_MAX
    together = write_all(node.gateway, [commands.put([(b"%d" % i, value)]) for i in range(9)])
    await turn()
    payloads = [message.payload for message in node.consensus.sent]
    assert [len(unpack(payload)) for payload in payloads] == [4, 4, 1]
    assert all(len(payload) <= limits.BATCH_BYTES_MAX for payload in payloads)
    first, second, third = [message.batch for message in node.consensus.sent]
    node.consensus.sent.clear()
    node.consensus.send(ipc.Rejected, second, "busy", "full", 1)
    requests = [request for payload in (payloads[2], payloads[0]) for request in node.requests_of(payload)]
    node.storage.send(ipc.Results, [[request, ipc.DONE, request, 1] for request in requests])
    outcomes = await together
    assert [isinstance(outcome, Busy) for outcome in outcomes] == [False] * 4 + [True] * 4 + [False]
    assert [outcome.revision for outcome in outcomes] == [*sorted(requests)[:4], *[None] * 4, max(requests)]
    for number in (first, third):
        node.consensus.send(ipc.Rejected, number, "busy", "late", 1)
    assert node.counters.stray == 2


@scripted
async def test_the_log_time_is_requested(node: ScriptedNode) -> None:
    """Promise: a request for the log time has the same timeout as any other request."""
    pending = asyncio.ensure_future(node.gateway.log_time_ms())
    await turn()
    [number] = node.consensus.take(ipc.Status)
    node.earlier(4_900)
    node.consensus.send(ipc.Document, number, {"log_time_ms": 7})
    assert await pending == 7


@scripted
async def test_reads_of_one_loop_iteration_share_a_request(node: ScriptedNode) -> None:
    """Promise: all reads of one loop iteration share one READ_INDEX and one READ. Keys that did not fit into the reply
    are requested in another READ.
    """
    count = 20
    futures = [node.read(b"k%d" % i) for i in range(count)]
    await turn()
    number, *_ = node.consensus.take(ipc.ReadIndex)
    assert node.storage.sent == []
    node.consensus.send(ipc.ReadState, number, 42)
    for requested, expected in ((count, 15), (5, 5)):
        fetch_number, min_index, _, _, keys = node.storage.take(ipc.Read)
        assert (min_index, len(keys)) == (42, requested)
        values = [None if k == b"k1" else [b"v" + k, 5] for k in keys[:expected]]
        node.storage.send(ipc.Values, fetch_number, 50, 9, values)
    results = [await future for future in futures]
    assert results[0] == ReadResult(b"vk0", 5, 50, 9, 0)
    assert results[1] == ReadResult(None, 0, 50, 9, 0)
    assert results[-1].value == b"vk%d" % (count - 1)


@scripted
async def test_a_read_never_uses_an_index_requested_before_it_arrived(node: ScriptedNode) -> None:
    """Promise: reads are linearizable. Catches: a later read joins a batch whose READ_INDEX is already in flight."""
    early = node.read(b"a")
    await turn()
    first, *_ = node.consensus.take(ipc.ReadIndex)
    late = node.read(b"b")
    node.consensus.send(ipc.ReadState, first, 10)
    fetch, min_index, _, _, keys = node.storage.take(ipc.Read)
    assert (min_index, keys) == (10, [b"a"])
    node.storage.send(ipc.Values, fetch, 10, 1, [None])
    await early
    await turn()
    second, *_ = node.consensus.take(ipc.ReadIndex)
    assert second != first
    node.consensus.send(ipc.ReadState, second, 12)
    fetch, min_index, _, _, keys = node.storage.take(ipc.Read)
    assert (min_index, keys) == (12, [b"b"])
    node.storage.send(ipc.Values, fetch, 12, 1, [None])
    await late


@scripted
async def test_stale_reads_ask_storage_alone(node: ScriptedNode) -> None:
    """Promise: stale reads work while the consensus process is down."""
    node.consensus.is_reachable = False
    futures = [node.read(b"k", STALE) for _ in range(3)]
    await turn()
    number, min_index, _, _, keys = node.storage.take(ipc.Read)
    assert (min_index, keys) == (0, [b"k"] * 3)
    node.storage.send(ipc.Values, number, 1, 1, [[b"v", 1]] * 3)
    assert [(await future).value for future in futures] == [b"v"] * 3


@scripted
async def test_a_rejection_keeps_its_class_message_and_retry_after(node: ScriptedNode) -> None:
    """Promise: a rejection is raised as the same error as in the other process. An unknown code becomes
    `Unavailable`.
    """
    for code, kind in (("busy", Busy), ("not_leader", NotLeader), ("too_new", Unavailable)):
        write, read = node.write(), node.read(b"k")
        await turn()
        proposal, question = node.consensus.sent
        node.consensus.sent.clear()
        for message in (proposal, question):
            node.consensus.send(ipc.Rejected, message.batch, code, "because", 3)
        for future in (write, read):
            error = await failure_of(future)
            assert type(error) is kind
            assert str(error) == "because"
            assert isinstance(error, Rejected)
            assert error.retry_after_s == 3


@scripted
async def test_a_command_that_the_state_machine_refuses_advises_the_upgrade(node: ScriptedNode) -> None:
    future = node.write()
    await turn()
    payload = node.consensus.take(ipc.Propose)[3]
    node.storage.send(ipc.Results, [[node.requests_of(payload)[0], ipc.REFUSED, 3, 0]])
    error = await failure_of(future)
    assert isinstance(error, Rejected)
    assert "vaultdb cluster upgrade" in str(error)


@scripted
async def test_sent_and_unanswered_is_unknown(node: ScriptedNode) -> None:
    """Promise: once PROPOSE has been sent, a timeout is never reported as a rejection."""
    future = node.write()
    await turn()
    payload = node.consensus.take(ipc.Propose)[3]
    node.earlier(4_900)
    assert not future.done()
    node.later(5_001)
    assert isinstance(await failure_of(future), Unknown)
    node.storage.send(ipc.Results, [[node.requests_of(payload)[0], ipc.DONE, 1, 1]])
    assert node.counters.stray == 1


@scripted
async def test_never_sent_is_unavailable(node: ScriptedNode) -> None:
    """Promise: a write that times out before it is sent is rejected, and is not sent later."""
    node.consensus.is_reachable = False
    future = node.write()
    await turn()
    node.later(5_001)
    assert isinstance(await failure_of(future), Unavailable)
    node.consensus.come_back()
    assert node.consensus.sent == []


@scripted
async def test_pending_requests_are_sent_in_order_when_the_process_is_back(node: ScriptedNode) -> None:
    """Promise: requests wait for a restarting process until their deadline."""
    node.consensus.is_reachable = False
    futures = []
    for i in range(3):
        futures.append(node.write(b"k%d" % i))
        await turn()
    node.consensus.come_back()
    payloads = [unpack(message.payload) for message in node.consensus.sent]
    assert [command[1][0] for [(_, command)] in payloads] == [b"k0", b"k1", b"k2"]
    node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1] for [(request, _)] in payloads])
    await asyncio.gather(*futures)


@scripted
async def test_a_proposal_is_never_sent_twice(node: ScriptedNode) -> None:
    """Promise: the gateway never causes a write to be applied twice. Catches: resending every pending batch when the
    connection to consensus is lost.
    """
    future = node.write()
    await turn()
    node.consensus.take(ipc.Propose)
    node.consensus.die()
    node.consensus.come_back()
    node.earlier(4_000)
    assert node.consensus.sent == []
    node.later(5_001)
    assert isinstance(await failure_of(future), Unknown)


@scripted
async def test_writes_lost_in_a_consensus_crash_soon_end_as_unknown(node: ScriptedNode) -> None:
    """Promise: a client need not wait for the full timeout before it retries with the same idempotency key."""
    future = node.write()
    await turn()
    node.consensus.take(ipc.Propose)
    node.consensus.die()
    node.earlier(1_400)
    assert not future.done()
    node.later(1_600)
    assert isinstance(await failure_of(future), Unknown)


@scripted
async def test_results_may_come_after_consensus_died(node: ScriptedNode) -> None:
    """Promise: a committed write succeeds, even if the consensus process that proposed it has died."""
    future = node.write()
    await turn()
    payload = node.consensus.take(ipc.Propose)[3]
    node.consensus.die()
    node.storage.send(ipc.Results, [[node.requests_of(payload)[0], ipc.DONE, 1, 1]])
    assert await future == WriteResult(1, 1)


@scripted
async def test_a_read_survives_the_restart_of_storage(node: ScriptedNode) -> None:
    """Promise: if storage dies, its pending reads are resent with a new request number and the same read index."""
    future = node.read(b"k")
    await turn()
    node.consensus.send(ipc.ReadState, node.consensus.take(ipc.ReadIndex)[0], 10)
    first = node.storage.take(ipc.Read)
    node.storage.die()
    assert node.storage.sent == []
    node.storage.come_back()
    second = node.storage.take(ipc.Read)
    assert second[0] != first[0]
    assert second[1:] == first[1:]
    node.storage.send(ipc.Values, first[0], 9, 1, [[b"old", 1]])
    assert not future.done()
    node.storage.send(ipc.Values, second[0], 10, 2, [[b"new", 2]])
    assert (await future).value == b"new"
    assert (node.counters.resent, node.counters.stray) == (1, 1)


@scripted
async def test_a_query_is_resent_when_consensus_restarts(node: ScriptedNode) -> None:
    """Promise: if consensus dies, READ_INDEX is resent, and a late reply to the first request is ignored."""
    future = node.read(b"k")
    await turn()
    first, *_ = node.consensus.take(ipc.ReadIndex)
    node.consensus.die()
    node.consensus.come_back()
    second, *_ = node.consensus.take(ipc.ReadIndex)
    node.consensus.send(ipc.ReadState, first, 1)
    assert node.storage.sent == []
    node.consensus.send(ipc.ReadState, second, 5)
    number, min_index, _, _, _ = node.storage.take(ipc.Read)
    assert min_index == 5
    node.storage.send(ipc.Values, number, 5, 1, [None])
    await future


@scripted
async def test_an_unanswered_read_is_resent(node: ScriptedNode) -> None:
    """Promise: a lost reply delays the read by a second, but does not make it fail."""
    future = node.read(b"k", STALE)
    await turn()
    node.storage.take(ipc.Read)
    node.earlier(FETCH_RESEND_MS // 2)
    assert node.storage.sent == []
    node.later(FETCH_RESEND_MS + 1)
    number = node.storage.take(ipc.Read)[0]
    node.storage.send(ipc.Values, number, 1, 1, [None])
    await future


@scripted
async def test_a_read_that_waits_for_a_revision_is_sent_once(node: ScriptedNode) -> None:
    """Promise: storage holds only one request for a waiting read. Planted bug: the read is resent every second, and
    storage keeps every copy.
    """
    future = node.read(b"k", ConsistencyLevel("session", min_revision=9))
    await turn()
    node.storage.take(ipc.Read)
    node.later(FETCH_RESEND_MS + 1)
    assert node.storage.sent == []
    node.storage.die()
    node.storage.come_back()
    number = node.storage.take(ipc.Read)[0]
    node.storage.send(ipc.Values, number, 9, 9, [None])
    await future


@scripted
async def test_reads_that_time_out_are_unavailable(node: ScriptedNode) -> None:
    """Promise: a read that times out gets 503, whichever process failed to reply."""
    linearizable, stale = node.read(b"k"), node.read(b"k", STALE)
    node.storage.is_reachable = False
    await turn()
    node.later(5_001)
    for future in (linearizable, stale):
        assert type(await failure_of(future)) is Unavailable


@scripted
async def test_answers_to_a_former_instance_are_ignored(node: ScriptedNode) -> None:
    """Promise: replies addressed to an earlier api process are ignored, although each process reuses the same request
    numbers.
    """
    write, read = node.write(), node.read(b"k", STALE)
    await turn()
    payload = node.consensus.take(ipc.Propose)[3]
    number = node.storage.take(ipc.Read)[0]
    request = node.requests_of(payload)[0]
    node.storage.send(ipc.Results, [[request, ipc.DONE, 99, 1]], instance_id=ME - 1)
    node.storage.send(ipc.Values, number, 1, 1, [[b"old", 1]], instance_id=ME - 1)
    assert not write.done()
    assert not read.done()
    node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1]])
    node.storage.send(ipc.Values, number, 1, 1, [[b"new", 1]])
    assert (await write).revision == 1
    assert (await read).value == b"new"


@pytest.mark.parametrize(
    "frame",
    [b"", b"\xc1", pack(7), pack([]), pack([999, ME]), ipc.encode(ipc.Values(ME, 1, 1, 1, None)), pack({"a": 1})],
)
def test_an_invalid_message_from_a_sibling_is_a_broken_invariant(frame: bytes) -> None:
    """Promise: a malformed message from another process of the node is a bug, so it raises `BrokenInvariant`."""

    async def run() -> None:
        node = ScriptedNode()
        with pytest.raises(BrokenInvariant):
            node.storage.send_bytes(frame)

    asyncio.run(run())


def test_operations_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a request beyond API_REQUESTS_MAX is rejected as busy, without affecting the others."""
    monkeypatch.setattr(limits, "API_REQUESTS_MAX", 4)

    @scripted
    async def run(node: ScriptedNode) -> None:
        futures: list[asyncio.Future[Any]] = [node.write(), node.write(), node.read(b"k"), node.write()]
        for request in (node.write, lambda: node.read(b"k")):
            with pytest.raises(Busy, match="4 concurrent operations"):
                await request()
        await turn()
        node.later(5_001)
        assert len(await asyncio.gather(*futures, return_exceptions=True)) == 4
        last = node.write()
        node.gateway.close()
        await failure_of(last)

    run()


@pytest.mark.sources
def test_new_writes_are_rejected_behind_a_long_slow_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: behind a long, slow backlog, a write is rejected immediately instead of after seconds. A short period
    without a leader does not cause this. Planted bug: the queue is limited only by its length, and a slow machine needs
    minutes to work through it.
    """
    monkeypatch.setattr(limits, "API_ADMITTED_REQUESTS_MIN", 3)

    @scripted
    async def run(node: ScriptedNode) -> None:
        first = node.write()
        await turn()
        [request] = node.requests_of(node.consensus.take(ipc.Propose)[3])
        writes = [node.write() for _ in range(12)]
        await turn()
        requests = node.requests_of(node.consensus.take(ipc.Propose)[3])
        node.later(2_000)
        writes.append(node.write())
        monkeypatch.setattr(writing, "monotonic_ns", lambda: monotonic_ns() + 4 * limits.API_WAIT_MS * NS_PER_MS)
        node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1]])
        assert (await first).revision == 1
        node.later(0)
        with pytest.raises(Busy, match="overloaded"):
            await node.write()
        node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1] for request in requests[2:]])
        with pytest.raises(Busy, match="overloaded"):
            await node.write()
        node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1] for request in requests[:2]])
        writes.append(node.write())
        node.gateway.close()
        await asyncio.gather(*writes, return_exceptions=True)

    run()


@scripted
async def test_several_keys_are_one_operation(node: ScriptedNode) -> None:
    """Promise: a read is not rejected as busy just because it has many keys."""
    pending = read(node.gateway, [b"k"] * (limits.API_REQUESTS_MAX + 1), STALE)
    assert node.gateway.operations == 1
    node.gateway.close()
    await failure_of(pending)


def test_bytes_of_writes_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: the total size of pending writes is limited, whether or not they were sent. Completed writes free their
    share.
    """
    monkeypatch.setattr(limits, "API_OUTBOX_BYTES_MAX", 10_000)

    @scripted
    async def run(node: ScriptedNode) -> None:
        first = node.write(value=b"x" * 9_000)
        with pytest.raises(Busy, match="10000"):
            await node.write(value=b"x" * 1_000)
        await turn()
        payload = node.consensus.take(ipc.Propose)[3]
        node.storage.send(ipc.Results, [[node.requests_of(payload)[0], ipc.DONE, 1, 1]])
        await first
        second = node.write(value=b"x" * 9_000)
        await turn()
        node.later(5_001)
        await failure_of(second)

    run()


@scripted
async def test_status_is_null_for_an_unresponsive_process(node: ScriptedNode) -> None:
    """Promise: the status page does not hang on a dead process."""
    node.storage.is_reachable = False
    status = asyncio.ensure_future(node.gateway.process_statuses())
    await turn()
    node.consensus.send(ipc.Document, node.consensus.take(ipc.Status)[0], {"role": "follower"})
    node.later(501)
    siblings = await status
    assert siblings == ({"role": "follower"}, None)


@scripted
async def test_digest_and_its_bound(node: ScriptedNode) -> None:
    """Promise: at most DIGESTS_MAX digests run at once, and they are requested again if storage dies."""
    digests = [asyncio.ensure_future(node.gateway.digest()) for _ in range(DIGESTS_MAX)]
    await turn()
    waiting = asyncio.ensure_future(node.gateway.digest())
    await turn()
    assert len(node.storage.sent) == DIGESTS_MAX
    waiting.cancel()
    node.storage.die()
    node.storage.sent.clear()
    node.storage.come_back()
    for message in node.storage.sent:
        node.storage.send(ipc.DigestReply, message.batch, 8, 4, 2, "ab")
    assert [await digest for digest in digests] == [Digest(8, 4, 2, "ab")] * DIGESTS_MAX


@scripted
async def test_ready_is_a_linearizable_read(node: ScriptedNode) -> None:
    ready = asyncio.ensure_future(node.gateway.ready())
    await turn()
    node.consensus.send(ipc.ReadState, node.consensus.take(ipc.ReadIndex)[0], 3)
    number, min_index, _, _, _ = node.storage.take(ipc.Read)
    assert min_index == 3
    node.storage.send(ipc.Values, number, 3, 1, [None])
    await ready
    unready = asyncio.ensure_future(node.gateway.ready())
    await turn()
    _, refuse_at_ns, _ = node.consensus.take(ipc.ReadIndex)
    # Consensus knows the reason, so it must reject the read before the one-second timeout.
    assert node.has_timeout(800, refuse_at_ns)
    node.later(1_001)
    assert isinstance(await failure_of(unready), Unavailable)


@scripted
async def test_a_stale_read_of_a_node_without_any_state_is_refused(node: ScriptedNode) -> None:
    """Promise: a node without any state never reports a key as missing. It gives the same reason as /health/ready.

    Catches: a node that is waiting to be added to the cluster, and has applied nothing, responds with 404.
    """
    ready = asyncio.ensure_future(node.gateway.ready())
    await turn()
    node.consensus.send(ipc.Rejected, node.consensus.take(ipc.ReadIndex)[0], "unavailable", "no data; `add` it", 1)
    assert str(await failure_of(ready)) == "no data; `add` it"
    stale = node.read(b"k", STALE)
    await turn()
    node.storage.send(ipc.Values, node.storage.take(ipc.Read)[0], 0, 0, [None])
    error = await failure_of(stale)
    assert (type(error), str(error)) == (
        Unavailable,
        "this node has no data yet: no data; `add` it; try another node",
    )


@scripted
async def test_close_ends_everything(node: ScriptedNode) -> None:
    """Promise: a stopping node fails all pending requests, and distinguishes unknown outcomes from rejections."""
    sent = node.write()
    await turn()
    node.consensus.is_reachable = False
    unsent, read = node.write(), node.read(b"k")
    node.gateway.close()
    assert isinstance(await failure_of(sent), Unknown)
    assert isinstance(await failure_of(unsent), Unavailable)
    assert isinstance(await failure_of(read), Unavailable)
    assert node.consensus.closed
    assert node.storage.closed
    for request in (node.write, lambda: node.read(b"k")):
        with pytest.raises(Unavailable, match="stopping"):
            await request()
    assert await node.gateway.process_statuses() == (None, None)
    with pytest.raises(Unavailable, match="stopping"):
        await asyncio.wait_for(node.gateway.ready(), PATIENCE_S)


@scripted
async def test_a_client_that_gave_up_does_not_affect_others(node: ScriptedNode) -> None:
    """Promise: cancelling a request does not affect the others in its batch."""
    cancelled, remaining = node.write(), node.write()
    read_cancelled, read_remaining = node.read(b"a"), node.read(b"b")
    await turn()
    cancelled.cancel()
    read_cancelled.cancel()
    proposal, question = node.consensus.sent
    node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1] for request in node.requests_of(proposal.payload)])
    node.consensus.send(ipc.ReadState, question.batch, 1)
    node.storage.send(ipc.Values, node.storage.take(ipc.Read)[0], 1, 1, [None, None])
    assert (await remaining).revision == 1
    assert (await read_remaining).value is None


def test_every_rejection_code_is_known() -> None:
    """Promise: the errors that consensus raises are all rejections, so they reach the api with their own class."""
    for error in (BadRequest, Busy, Unavailable, NotLeader):
        assert issubclass(error, Rejected)


@scripted
async def test_writes_are_sent_with_their_idempotency_key(node: ScriptedNode) -> None:
    """Promise: a command is sent with its idempotency key and its fingerprint, and the fingerprint depends on the
    value.
    """
    key, session = IdempotencyKey(key=b"order-1"), IdempotencyKey(session=b"\xab", sequence=7, lowest=5)
    given = [(b"v", key), (b"w", key), (b"v", session)]
    futures = [write(node.gateway, commands.put([(b"k", value)]), once) for value, once in given]
    futures.append(node.write())
    await turn()
    batch = unpack(node.consensus.take(ipc.Propose)[3])
    first, second, third = (item[2] for item in batch[:3])
    assert (first[:2], second[:2], third[:4]) == ([0, b"order-1"], [0, b"order-1"], [1, b"\xab", 7, 5])
    assert len(batch[3]) == 2
    assert first[-1] == third[-1] != second[-1]
    assert {len(once[-1]) for once in (first, second, third)} == {limits.FINGERPRINT_BYTES}
    node.storage.send(ipc.Results, [[item[0], ipc.DONE, 3, 1, None, True] for item in batch])
    assert [await future for future in futures] == [WriteResult(3, 1, replayed=True)] * 4


@scripted
async def test_a_failure_keeps_all_its_details(node: ScriptedNode) -> None:
    """Promise: each failure of the state machine is raised as its own error class, with all its details."""
    futures = [node.write() for _ in FAILURES]
    await turn()
    requests = node.requests_of(node.consensus.take(ipc.Propose)[3])
    results = [
        [request, ipc.FAILED, 9, 0, [code, f"the {code}", {"key": b"k%d" % i, "min": i}], i % 2 == 1]
        for i, (request, code) in enumerate(zip(requests, FAILURES, strict=True))
    ]
    with pytest.MonkeyPatch.context() as patch:  # Late in its timeout, no write is proposed again.
        patch.setattr(writing, "monotonic_ns", lambda: monotonic_ns() + 4 * NS_PER_S)
        node.storage.send(ipc.Results, results)
    for i, (future, code) in enumerate(zip(futures, FAILURES, strict=True)):
        error = await failure_of(future)
        assert type(error) is FAILURES[code]
        assert (str(error), error.code, error.revision, error.replayed) == (f"the {code}", code, 9, i % 2 == 1)
        assert error.about == {"key": f"k{i}", "min": i}


def test_every_failure_of_the_state_machine_is_known() -> None:
    """Promise: every failure code of the state machine has an error class and an HTTP status."""
    assert set(FAILURES) == set(MESSAGES)
    assert {error.http_status for error in FAILURES.values()} == {404, 409, 410, 413, 422, 429, 503}


@scripted
async def test_no_write_is_larger_than_it_was_charged_for(node: ScriptedNode) -> None:
    """Promise: the size limits on messages and pending writes hold for every kind of command, with or without an
    idempotency key.
    """
    key, once = b"k", IdempotencyKey(key=b"i" * 255)
    samples = [
        commands.put([(b"%d" % i, b"") for i in range(3_000)]),
        commands.put([(b"%d" % i, b"") for i in range(300)], ttl_ms=5),
        commands.delete([b"%d" % i for i in range(3_000)]),
        commands.txn(
            [commands.compare_revision(key, 2**62)] * 300,
            [commands.op_get_revision(key)] * 300,
            [commands.op_put(key, b"")] * 300,
        ),
        commands.increment(key, -(2**63), -(2**63), 2**63 - 1),
        commands.delete_range(b"", b"", 10_000),
        commands.lease_grant(2**63 - 1, 5_000),
        commands.session_open(b"s" * 64, 10_000),
    ]
    for command in samples:
        for name in (None, once, IdempotencyKey(session=b"s" * 64, sequence=2**63 - 1, lowest=2**62)):
            future = write(node.gateway, command, name)
            charged = node.gateway.stats()["outbox_bytes"]
            await turn()
            payload = node.consensus.take(ipc.Propose)[3]
            assert len(payload) <= charged, command[0]
            node.storage.send(ipc.Results, [[unpack(payload)[0][0], ipc.DONE, 1, 1]])
            await future


@scripted
async def test_a_burst_leaves_in_one_message(node: ScriptedNode) -> None:
    """Promise: a batch grows, up to a limit, while each loop iteration adds writes. A single write is sent after one
    iteration that adds none.
    """

    def begin(count: int) -> None:
        for _ in range(count):
            node.write()

    def proposed() -> int:
        requests = unpack(node.consensus.take(ipc.Propose)[3])
        node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1] for request, _ in requests])
        return len(requests)

    begin(1)
    await turn()
    assert proposed() == 1
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(batcher, "GATHER_NS", NS_PER_S * 1_000)  # The batch must not time out, even if the test stalls.
        for _ in range(3):
            begin(2)
            await asyncio.sleep(0)
    assert node.consensus.sent == []
    await turn()
    assert proposed() == 6
    begin(BATCH_CALLS_MAX)
    await asyncio.sleep(0)
    assert proposed() == BATCH_CALLS_MAX


@scripted
async def test_a_burst_does_not_wait_for_long_loop_iterations(node: ScriptedNode) -> None:
    """Promise: the first write of a batch waits only briefly for others, however slowly they arrive. Planted bug: it
    waits for BATCH_CALLS_MAX iterations, each of which takes milliseconds and adds one write.
    """
    writes = []
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(batcher, "GATHER_NS", 0)
        for request in range(1, 4):
            writes.append(node.write())
            await asyncio.sleep(0)
            assert node.requests_of(node.consensus.take(ipc.Propose)[3]) == [request]
    node.storage.send(ipc.Results, [[request, ipc.DONE, 1, 1] for request in range(1, 4)])
    await asyncio.gather(*writes)


@pytest.fixture
def _slow_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    """Advance the clock of the reads only when they query it, so that no wait expires on a busy machine."""
    monkeypatch.setattr("vaultdb.api.gateway.reads.monotonic_ns", itertools.count(monotonic_ns(), 50_000).__next__)
    monkeypatch.setattr("vaultdb.api.gateway.ipc.batcher.GATHER_NS", 0)


@pytest.mark.usefixtures("_slow_clock")
@scripted
async def test_reads_wait_for_the_request_in_flight(node: ScriptedNode) -> None:
    """Promise: reads that arrive while a READ_INDEX is in flight share the next one. They do not wait long for a slow
    reply.
    """
    found: list[tuple[str, Any]] = []

    def ask(name: str) -> None:
        def then(values: ReadValues | None, fault: Exception | None) -> None:
            found.append((name, type(fault) if values is None else values.found[0]))

        node.gateway.submit_read([name.encode()], LINEARIZABLE, then)

    ask("a")
    await turn()
    (first, _, _) = node.consensus.take(ipc.ReadIndex)
    ask("b")
    ask("c")
    await turn()
    assert node.consensus.sent == []
    node.consensus.send(ipc.ReadState, first, 7, 0)
    number, index, *_, keys = node.storage.take(ipc.Read)
    assert (index, keys) == (7, [b"a"])
    node.storage.send(ipc.Values, number, 7, 5, [[b"1", 5]])
    await turn()
    assert found == [("a", [b"1", 5])]
    (second, _, _) = node.consensus.take(ipc.ReadIndex)
    ask("d")
    while not node.consensus.sent:  # The read waits only briefly.
        await asyncio.sleep(INDEX_QUERY_WAIT_NS / 10**9)
    (third, _, _) = node.consensus.take(ipc.ReadIndex)
    node.consensus.send(ipc.Rejected, second, "unavailable", "no leader", 1)
    assert sorted(found[1:]) == [("b", Unavailable), ("c", Unavailable)]
    ask("e")
    node.gateway.close()
    assert sorted(found[3:]) == [("d", Unavailable), ("e", Unavailable)]
    assert third > second


@scripted
async def test_a_read_with_metadata_is_served_by_storage(node: ScriptedNode) -> None:
    found = [node.read(b"k") for _ in range(2)]
    await turn()
    (question, _, _) = node.consensus.take(ipc.ReadIndex)
    node.consensus.send(ipc.ReadState, question, 7, 3)
    number, index, *_, keys = node.storage.take(ipc.Read)
    assert (index, keys) == (7, [b"k", b"k"])
    node.storage.send(ipc.Values, number, 8, 5, [[b"1", 4, 77, 9], None])
    assert [await one for one in found] == [ReadResult(b"1", 4, 8, 5, 3, 77, 9), ReadResult(None, 0, 8, 5, 3)]


@scripted
async def test_reads_that_are_refused_are_counted(node: ScriptedNode) -> None:
    """Promise: each key of a rejected read is counted. These reads are the slowest, so they matter most in the latency
    histogram.
    """
    pending = [read(node.gateway, keys, LINEARIZABLE) for keys in ([b"k"], [b"k", b"l"])]
    await turn()
    while node.consensus.sent:
        question = node.consensus.sent.pop().batch
        node.consensus.send(ipc.Rejected, question, "unavailable", "no leader", 1)
    assert [str(await failure_of(one)) for one in pending] == ["no leader"] * 2
    assert node.counters.reads == sum(node.counters.read_times["linearizable"].counts) == 3


def test_storage_is_asked_only_for_reads_with_a_key_that_is_not_cached() -> None:
    """Promise: all values of a read come from one state. Planted bug: cached values are combined with values from a
    later state.
    """

    async def scenario() -> None:
        memory = mmap.mmap(-1, 1 << 20)
        cache = ValueCache(len(memory), memory)
        cache.begin(AppliedPosition(4, 4))
        cache.write({b"a": (b"old", 5), b"deleted": None}, AppliedPosition(5, 5))
        consensus, storage = ScriptedLink(), ScriptedLink()
        gateway = ScriptedNode(consensus, storage, cache=CacheReader(memory)).gateway
        assert (await read(gateway, [b"a", b"deleted"], STALE)).found == [(b"old", 5), None]
        found = read(gateway, [b"a", b"b"], STALE)
        await turn()
        number, _, _, _, keys = storage.take(ipc.Read)
        assert (keys, storage.sent) == ([b"a", b"b"], [])
        storage.send(ipc.Values, number, 6, 6, [[b"new", 6], [b"new", 6]])
        assert (await found).found == [[b"new", 6]] * 2
        assert (gateway.operations, gateway.stats()["cached_reads"]) == (0, 2)

    asyncio.run(scenario())


@scripted
async def test_single_and_multi_key_reads_of_one_level_share_a_request(node: ScriptedNode) -> None:
    levels = (LINEARIZABLE, ConsistencyLevel("bounded", 100), STALE)
    pending: list[asyncio.Future[Any]] = []
    for level in levels:
        pending += [node.read(b"a", level), read(node.gateway, [b"b", b"c"], level)]
    await turn()
    assert [type(message) for message in node.consensus.sent] == [ipc.ReadIndex] * 2
    for question in node.consensus.sent:
        node.consensus.send(ipc.ReadState, question.batch, 5, 0)
    for fetch in node.storage.sent:
        node.storage.send(ipc.Values, fetch.batch, 5, 5, [[key, 5] for key in fetch.keys])
    for single, several in zip(pending[::2], pending[1::2], strict=True):
        assert (await single).value == b"a"
        assert (await several).found == [[b"b", 5], [b"c", 5]]


@scripted
async def test_a_multi_key_read_returns_the_values_that_fit_or_an_error(node: ScriptedNode) -> None:
    keys = [b"a", b"b", b"c"]
    some, refused, late = (
        read(node.gateway, keys, level) for level in (STALE, LINEARIZABLE, ConsistencyLevel("session", -1, 7))
    )
    await turn()
    (question, _, _) = node.consensus.take(ipc.ReadIndex)
    node.consensus.send(ipc.Rejected, question, "unavailable", "no leader", 1)
    assert str(await failure_of(refused)) == "no leader"
    fetches = {fetch.min_revision: fetch.batch for fetch in node.storage.sent}
    node.storage.send(ipc.Values, fetches[0], 5, 5, [[b"1", 5], None])
    assert (await some).found == [[b"1", 5], None]
    node.later(SETTINGS.request_timeout_ms)
    assert isinstance(await failure_of(late), Unavailable)


@scripted
async def test_a_multi_key_read_on_a_node_without_state_is_refused(node: ScriptedNode) -> None:
    """Planted bug: all the keys are reported as missing."""
    pending = read(node.gateway, [b"a", b"b"], STALE)
    await turn()
    number, *_ = node.storage.take(ipc.Read)
    node.storage.send(ipc.Values, number, 0, 0, [None, None])
    assert "no data yet" in str(await failure_of(pending))


def test_consensus_can_see_that_clients_read_here() -> None:
    """Writes and health checks do not count as reads, so a node that has only those need not be woken for each
    commit.
    """

    async def scenario() -> None:
        applied = AppliedTable(mmap.mmap(-1, SHARED_BYTES))
        gateway = ScriptedNode(applied=applied).gateway
        long_ns = 1 << 56

        write(gateway, commands.put([(b"k", b"v")]))
        gateway.readiness.probe()
        gateway.sweep(long_ns)
        assert not applied.has_recent_reads(long_ns)
        gateway.submit_read([b"k"], STALE, lambda *_: None)
        gateway.sweep(long_ns)
        assert applied.has_recent_reads(long_ns)
        long_ns *= 2
        gateway.sweep(long_ns)
        assert not applied.has_recent_reads(long_ns)

    asyncio.run(scenario())


@pytest.mark.parametrize("is_monitoring", [False, True])
def test_a_count_for_monitoring_is_no_client_read(is_monitoring: bool) -> None:
    """A monitor that polls INFO must not stop a node from batching its commits."""

    async def scenario() -> None:
        applied = AppliedTable(mmap.mmap(-1, SHARED_BYTES))
        gateway = ScriptedNode(applied=applied).gateway
        long_ns = 1 << 56

        counting = asyncio.ensure_future(gateway.scans.count(ScanSpec(level=STALE, is_monitoring=is_monitoring)))
        await turn()
        gateway.sweep(long_ns)
        counting.cancel()
        assert applied.has_recent_reads(long_ns) is not is_monitoring

    asyncio.run(scenario())


@scripted
async def test_a_failing_caller_does_not_affect_the_others(node: ScriptedNode) -> None:
    """Promise: if one callback raises, the other reads and writes of the batch still get their results, and the
    exception then reaches the event loop. Planted bug: the callbacks run in a loop without error handling.
    """
    received: list[object] = []
    asyncio.get_running_loop().set_exception_handler(lambda _, context: received.append(type(context["exception"])))

    def bad(*_: object) -> None:
        raise KeyError("a bug")

    for then in (bad, lambda *_: received.append("read")):
        node.gateway.submit_read([b"k"], STALE, then)
    for then in (bad, lambda *_: received.append("written")):
        node.gateway.propose([commands.put([(b"k", b"v")])], then)
    await turn()
    number, *_ = node.storage.take(ipc.Read)
    node.storage.send(ipc.Values, number, 5, 5, [[b"1", 5], [b"1", 5]])
    requests = node.requests_of(node.consensus.take(ipc.Propose)[3])
    node.storage.send(ipc.Results, [[request, ipc.DONE, 6, 1] for request in requests])
    assert received == ["read", "written"]
    await turn()
    assert received == ["read", "written", KeyError, KeyError]


def test_a_read_that_waits_for_a_slow_disk_reports_the_cause() -> None:
    """Storage receives entries only after they are synced to disk. Catches: an error that blames the storage
    process.
    """

    async def scenario() -> None:
        applied = AppliedTable(mmap.mmap(-1, SHARED_BYTES))
        gateway = ScriptedNode(applied=applied).gateway
        for sync_ms, reason in ((1_200, "the disk of this node takes 1200 ms per sync"), (0, "the storage process")):
            applied.publish_slow_sync(sync_ms)
            reading = read(gateway, (b"k",), STALE)
            await turn()
            gateway.sweep(monotonic_ns() + SETTINGS.request_timeout_ms * NS_PER_MS)
            assert reason in str(await failure_of(reading))

    asyncio.run(scenario())
