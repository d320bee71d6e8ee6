"""A lock is held when it is returned, and a wait without a limit outlasts an outage."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from examples import market_data, strategy_config
from tests.client.scripted import Cluster, Stream, led_by
from tests.documentation.pages import programs
from vaultdb import Client
from vaultdb.client import BYTES, TEXT, Lease
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import (
    Get,
    GrantLease,
    KeyState,
    ListMembers,
    NodeReply,
    RevokeLease,
    Txn,
    TxnReply,
)
from vaultdb.client.locks import Lock, acquire_lock
from vaultdb.errors import Taken, Unauthorized, Unavailable, Undecided, Unknown, Untrusted, VaultError
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.testing import MemoryNode

TTL_S = 3_600
BLOCKS: dict[str, Callable[[Any], Any]] = {
    "lease": lambda client: client.lease(TTL_S),
    "lock": lambda client: client.lock("a", ttl_s=TTL_S),
    "elect": lambda client: client.elect("a", "ann", ttl_s=TTL_S),
    "consume": lambda client: client.consume("t/", "desk", ttl_s=TTL_S),
}


@pytest.mark.parametrize(
    ("block", "delayed"), [("lease", 1), ("lock", 1), ("lock", 2), ("elect", 2), ("consume", 2), ("consume", 3)]
)
def test_a_delayed_reply_does_not_begin_a_block_with_a_lost_lease(any_client: Any, block: str, delayed: int) -> None:
    """The client's clock jumps by more than the TTL while it waits for the reply to one of its writes."""
    executor = any_client._calls.executor
    now_ns, write, writes = executor.now_ns, executor.write, []

    def slow_write(request: Any, *arguments: Any, **options: Any) -> Any:
        reply = yield from write(request, *arguments, **options)
        writes.append(request)
        if len(writes) == delayed:
            executor.now_ns = lambda: now_ns() + 2 * TTL_S * NS_PER_S
        return reply

    executor.write = slow_write
    any_client._calls.timeout_s = 10 * TTL_S
    with BLOCKS[block](any_client) as entered:
        lease = entered._lock if block == "consume" else entered
        assert lease.is_held
        assert any_client.put("bound", b"", lease=lease)
    assert sum(type(one) is GrantLease for one in writes) == 2


def test_a_lease_that_always_arrives_too_late_is_not_handed_out() -> None:
    cluster = Cluster(lambda cluster, _, request, __: cluster.sleep(2) or answer(request))
    lease = Lease(cluster.executor, "", 0, 1, None)
    with pytest.raises(Unavailable, match="too short"):
        cluster.run(lease._acquire(ClientCalls(cluster.executor, BYTES)))


def answer(request: Any) -> NodeReply:
    if isinstance(request, ListMembers):
        return led_by("node0")
    results = {Get: KeyState(None, 0), Txn: TxnReply(True, [])}
    return NodeReply(results.get(type(request), "id"), 1)


def acquire_through(error: type[VaultError], first: type) -> tuple[Cluster, Lock]:
    """Wait for a lock while all requests fail for ten minutes, beginning with one of the type `first`."""
    failed = []

    def script(cluster: Cluster, _node: Any, request: Any, _id: Any) -> NodeReply | VaultError:
        if (failed or isinstance(request, first)) and cluster.now_ns < 600 * NS_PER_S:
            failed.append(request)
            return error("no answer")
        return answer(request)

    cluster = Cluster(script)
    lock = Lock(cluster.executor, "", 0, TTL_S, None)
    cluster.run(acquire_lock(lock, ClientCalls(cluster.executor, BYTES), "report", "me", None))
    return cluster, lock


@pytest.mark.parametrize("first", [Get, GrantLease, Txn])
@pytest.mark.parametrize("error", [Unavailable, Unknown])
def test_a_wait_without_a_limit_outlasts_an_outage(error: type[VaultError], first: type) -> None:
    cluster, lock = acquire_through(error, first)
    assert lock.is_held
    if first is Txn:  # The abandoned transaction may have taken the lock.
        kinds = [type(request) for _, request, _ in cluster.requests]
        assert [kind for kind in kinds if kind in (RevokeLease, GrantLease)][-2:] == [RevokeLease, GrantLease]


def test_a_standby_outlasts_an_outage() -> None:
    def script(cluster: Cluster, _node: Any, request: Any, _id: Any) -> NodeReply | VaultError:
        if len(cluster.requests) == 1:
            return NodeReply(KeyState(b"bob", 1), 1)
        return Unavailable("no leader") if cluster.now_ns < 600 * NS_PER_S else answer(request)

    cluster = Cluster(script)
    cluster.streams = [Stream([])]
    lock = Lock(cluster.executor, "", 0, 10, None)
    cluster.run(acquire_lock(lock, ClientCalls(cluster.executor, BYTES), "report", "me", None))
    assert lock.is_held


@pytest.mark.parametrize("error", [Unauthorized, Untrusted])
def test_a_permanent_error_ends_a_wait_without_a_limit(error: type[VaultError]) -> None:
    with pytest.raises(error):
        acquire_through(error, Get)


def test_another_thread_is_not_told_to_leave_a_block(memory_node: MemoryNode) -> None:
    with Client(memory_node.address) as client, client.lock("a", ttl_s=TTL_S), ThreadPoolExecutor(1) as pool:
        error = pool.submit(client.lock("a", wait_s=0).__enter__).exception()
    assert isinstance(error, Taken)
    assert str(error).endswith("which is this process")


@pytest.mark.parametrize("error", [Undecided, Unavailable])
def test_the_manuals_election_survives_an_outage_and_repeats_no_write(
    memory_node: MemoryNode, monkeypatch: pytest.MonkeyPatch, error: type[VaultError]
) -> None:
    (block,) = [one for one in programs("docs/developing/recipes.md") if ".elect(" in one.text]
    txn, sent = Client.txn, []

    def fail_once(client: Any, *compare: Any, then: Any) -> Any:
        sent.append(then.value)
        if len(sent) == 1:
            raise error("the cluster is down")
        return txn(client, *compare, then=then)

    monkeypatch.setattr(Client, "txn", fail_once)
    exec(block.text.replace("127.0.0.1", memory_node.address), {})
    assert len(sent) == len(set(sent)) == 3


@pytest.mark.parametrize(
    "follow",
    [market_data.boards, lambda client: strategy_config.Strategy(client, "a").follow()],
    ids=["boards", "config"],
)
def test_the_examples_follow_their_keys_through_an_outage(
    memory_node: MemoryNode, monkeypatch: pytest.MonkeyPatch, follow: Callable[[Any], Any]
) -> None:
    snapshot, errors = Client.snapshot, [Unavailable("no leader"), None, Untrusted("wrong certificate")]

    def fail(client: Any, prefix: str) -> Any:
        if error := errors.pop(0):
            raise error
        return snapshot(client, prefix)

    def refuse(*_: Any, **__: Any) -> None:
        raise Unavailable("no leader")

    monkeypatch.setattr(Client, "snapshot", fail)
    monkeypatch.setattr(Client, "watch", refuse)
    states = follow(Client(memory_node.address, codec=TEXT))
    assert next(states).revision == 0
    with pytest.raises(Untrusted):
        next(states)
