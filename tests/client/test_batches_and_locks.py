"""Batches, leases, locks and elections of both clients, on a real node."""

from __future__ import annotations

import contextlib
import threading
from typing import Any

import pytest

from tests.client.transports import second_client
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client, errors
from vaultdb.client import JSON, Key
from vaultdb.client._core.requests import RevokeLease
from vaultdb.client._core.steps import SleepStep
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.testing import MemoryNode

pytestmark = pytest.mark.system

TTL_S = 3_600
"""A TTL that expires only if a test advances the clock."""


def test_a_batch_has_an_outcome_for_each_operation(client: Any) -> None:
    client.put("a", b"1")
    with client.batch() as batch:
        value, missing = batch.get("a"), batch.get("none")
        revision, total = batch.put("b", b"\xff"), batch.increment("n", 5)
        gone = batch.delete("none")
        with pytest.raises(errors.BadRequest, match="not been sent yet"):
            _ = value.value
    assert (value.value, missing.value, total.value, gone.value) == (b"1", None, 5, False)
    assert client.entry("b").revision == revision.value


def test_a_deletion_that_a_read_has_seen_advances_the_session(client: Any) -> None:
    def in_batch(keys: list[str]) -> None:
        with client.batch() as batch:
            batch.get(keys[0])

    with second_client(client) as other:
        for read in (client.get_many, in_batch):
            other.put("a", b"1")
            deleted = other.txn(then=Key("a").delete()).revision
            read(["a", "b"])
            assert client._calls.executor.level("session").min_revision >= deleted


@pytest.mark.long
def test_a_batch_can_be_any_size(client: Any) -> None:
    with client.batch() as batch:
        for number in range(2_100):
            batch.increment("n")
            if number % 300 == 0:
                batch.put(f"large/{number}", b"x" * (1 << 20))
    assert client.get("n") == b"2100"
    assert len(client.snapshot("large/").values) == 7


def test_a_batch_reports_failures_after_the_rest_is_done(client: Any) -> None:
    client.put("a", b"1")
    batch = client.batch()
    operations = batch.__enter__()
    failed, done = operations.put("a", b"2", if_revision=0), operations.put("b", b"2")
    with pytest.raises(errors.PreconditionFailed):
        batch.__exit__(None, None, None)
    assert failed.error.code == "precondition_failed"
    assert client.entry("b").revision == done.value


def test_a_batch_reports_the_outcome_of_each_operation(client: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """The batch needs three requests. The second one is lost, so the third is never sent. One value is not valid
    JSON.
    """
    client.put("k", b"{")
    sent: list[int] = []
    other = client.using(codec=JSON)
    calls = other._calls if isinstance(other, Client) else other._wrapped._calls
    write = calls.executor.write

    def lose(request: Any, timeout_s: float) -> Any:
        sent.append(len(request.operations))
        if len(sent) == 2:
            raise errors.Undecided("lost")
        return write(request, timeout_s)

    monkeypatch.setattr(calls.executor, "write", lose)
    batch = other.batch()
    operations = batch.__enter__()
    unreadable = operations.get("k")
    deferred = [operations.increment("n") for _ in range(2_500)]
    with pytest.raises(errors.Undecided):
        batch.__exit__(None, None, None)
    assert sent == [1_000, 1_000]
    assert type(unreadable.error) is errors.Unreadable
    assert deferred[998].value == 999
    assert [type(deferred[at].error) for at in (999, 1_998, 1_999)] == [
        errors.Undecided,
        errors.Undecided,
        errors.Unavailable,
    ]


def test_a_batch_that_is_not_finished_is_not_sent(client: Any) -> None:
    with contextlib.suppress(ZeroDivisionError), client.batch() as batch:
        batch.put("c", b"")
        _ = 1 / 0
    assert client.get("c") is None


def test_a_batch_rejects_operations_that_it_would_not_send(client: Any) -> None:
    with client.batch() as batch:
        batch.put("c", b"")
    with pytest.raises(errors.BadRequest, match="already been sent"):
        batch.put("d", b"")


@pytest.fixture
def renewal_pauses(monkeypatch: pytest.MonkeyPatch) -> list[float]:
    """Shorten the pauses between lease renewals. Return a list that collects their original lengths in seconds."""
    pauses: list[float] = []

    def shortened(seconds: float) -> SleepStep:
        pauses.append(seconds)
        return SleepStep(0.01)

    monkeypatch.setattr("vaultdb.client.locks.SleepStep", shortened)
    return pauses


def wait_for_renewal(client: Any, lease: Any) -> None:
    """Wait for a renewal that began after this call. The reads keep the event loop running."""
    expires_ns = client._calls.executor.now_ns() + TTL_S * NS_PER_S
    wait_until(lambda: client.get("none") or lease._expires_ns > expires_ns, "the lease is renewed")


def test_a_lease_outlives_its_ttl(any_client: Any, memory_node: MemoryNode, renewal_pauses: list[float]) -> None:
    """Planted bugs: the lease is never renewed; it is renewed too rarely."""
    with any_client.lease(TTL_S) as lease:
        any_client.put("workers/7", b"alive", lease=lease)
        for _ in range(3):
            wait_for_renewal(any_client, lease)
            memory_node.advance(TTL_S / 2)
        assert any_client.get("workers/7") == b"alive"
    assert max(renewal_pauses) < TTL_S / 2


@pytest.mark.usefixtures("renewal_pauses")
def test_a_lease_is_kept_until_the_end(client: Any) -> None:
    with client.lease(TTL_S) as lease:
        client.put("workers/7", b"alive", lease=lease)
        for _ in range(2):
            wait_for_renewal(client, lease)
        assert client.get("workers/7") == b"alive"
        lease.check()
    assert client.get("workers/7") is None
    assert not lease.is_held
    with pytest.raises(errors.Lost, match="no longer held"):
        lease.check()


def test_a_lock_has_one_holder_at_a_time(client: Any) -> None:
    with second_client(client) as other:
        with client.lock("nightly", ttl_s=TTL_S, owner="ann") as lock:
            assert client.get("lock/nightly") == b"ann"
            with pytest.raises(errors.Taken, match="held by ann"), other.lock("nightly", wait_s=0):
                pass
            assert client.txn(lock.held, then=[Key("report").put(b"1")])
        with other.lock("nightly", ttl_s=TTL_S, wait_s=0) as next_one:
            assert next_one.token > lock.token
            assert not client.txn(lock.held, then=[Key("report").put(b"late")])


def test_a_waiter_gets_the_lock_when_it_is_released(address: str) -> None:
    with Client(address) as ann, Client(address) as bob:
        tokens: list[int] = []

        def wait() -> None:
            with bob.lock("nightly", ttl_s=TTL_S) as lock:
                tokens.append(lock.token)

        with ann.lock("nightly", ttl_s=TTL_S) as first:
            waiting = threading.Thread(target=wait)
            waiting.start()
        waiting.join()
        assert tokens > [first.token]


@pytest.mark.usefixtures("renewal_pauses")
def test_a_lost_lock_is_reported(client: Any) -> None:
    results: list[bool] = []
    with client.lock("nightly", ttl_s=TTL_S, on_lost=lambda: results.append(True)) as lock:
        with second_client(client) as other:
            other._run(other._calls.executor.read(RevokeLease(lock.id), PATIENCE_S))
        wait_until(lambda: client.get("none") or results, "the holder hears of it")
        assert not lock.is_held
        with pytest.raises(errors.Lost, match="lock/nightly"):
            lock.check()
        assert not client.txn(lock.held, then=[Key("report").put(b"late")])


@pytest.mark.parametrize("is_taken_over", [False, True])
def test_a_holder_notices_that_its_key_is_gone(any_client: Any, is_taken_over: bool) -> None:
    with any_client.elect("desk", "ann", ttl_s=3_600) as leader:
        any_client._run(leader._renew())
        any_client.delete(leader.key)
        if is_taken_over:
            any_client.put(leader.key, b"ann")
        with pytest.raises(errors.Lost):
            any_client._run(leader._renew())
        assert not leader.is_held
    assert any_client.get(leader.key) == (b"ann" if is_taken_over else None)


@pytest.mark.parametrize("is_taken_over", [False, True])
def test_a_holder_may_rewrite_its_own_key(client: Any, is_taken_over: bool) -> None:
    with client.elect("desk", "ann", ttl_s=3_600) as leader:
        for rewrite in (
            lambda: client.put(leader.key, b"starting", lease=leader),
            lambda: client.put_many({leader.key: b"loading"}, lease=leader.id),
            lambda: client.txn(then=Key(leader.key).put(b"ready", lease=leader)),
            lambda: None,
        ):
            rewrite()
            client._run(leader._renew())
            assert leader.is_held
        if is_taken_over:
            client.delete(leader.key)
        client.put(leader.key, b"ready" if is_taken_over else b"bob")
        with pytest.raises(errors.Lost):
            client._run(leader._renew())


def test_an_idle_consumer_notices_that_its_lock_is_gone(any_client: Any) -> None:
    with any_client.consume("fills/", "risk", ttl_s=1) as consumer:
        any_client.delete("lock/consumer/risk/fills/")
        with pytest.raises(errors.Lost):
            consumer.poll(wait_s=PATIENCE_S)


def test_an_election_is_visible_to_all_clients(client: Any) -> None:
    with client.watch(key="lock/election/desk") as changes:
        with client.elect("desk", "ann", ttl_s=TTL_S) as leadership:
            assert client.entry("lock/election/desk")[1:] == (b"ann", leadership.token)
        assert next(changes).changes == {"lock/election/desk": b"ann"}
        assert next(changes).deleted == {"lock/election/desk"}


def test_a_lease_ttl_of_zero_is_refused(client: Any) -> None:
    with pytest.raises(errors.BadRequest, match="positive number of seconds"), client.lease(0):
        pass
