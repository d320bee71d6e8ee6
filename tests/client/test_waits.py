"""Waiting for a lock ends in time and says why, and closing a client leaves no idle session."""

from __future__ import annotations

from typing import Any

import pytest

from tests.client.scripted import Cluster, Stream, led_by
from vaultdb.client import BYTES
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import (
    CloseSession,
    Get,
    Increment,
    KeepLease,
    KeyState,
    ListMembers,
    NodeReply,
    OpenSession,
    RawEvent,
    Request,
    Txn,
)
from vaultdb.client.locks import GRACE_S, Lock, acquire_lock
from vaultdb.errors import Busy, LeaseNotFound, Taken, Unavailable, Undecided, Unknown, VaultError
from vaultdb.runtime.clock import NS_PER_S


def cluster_with(holder: bytes | None, answers: int, txn: VaultError | None = None) -> Cluster:
    """Return a cluster that becomes unavailable after this many answers."""

    def script(cluster: Cluster, _node: Any, request: Request, _id: Any) -> NodeReply | VaultError:
        cluster.sleep(0.01)
        if len(cluster.requests) > answers:
            return Unavailable("there is no leader")
        if isinstance(request, ListMembers):
            return led_by("node0")
        if isinstance(request, Txn) and txn is not None:
            return txn
        return NodeReply(KeyState(holder, 1) if isinstance(request, Get) else "id", 1)

    return Cluster(script)


def acquire(cluster: Cluster, wait_s: float | None) -> None:
    cluster.run(
        acquire_lock(
            Lock(cluster.executor, "", 0, 60, None), ClientCalls(cluster.executor, BYTES), "report", "me", wait_s
        )
    )


@pytest.mark.parametrize("wait_s", [0, 5])
@pytest.mark.parametrize(("holder", "answers"), [(None, 0), (None, 1), (None, 2), (None, 3), (b"desk 7", 1)])
def test_an_outage_does_not_extend_the_wait(holder: bytes | None, answers: int, wait_s: float) -> None:
    cluster = cluster_with(holder, answers)
    cluster.streams = [Stream([[RawEvent(1, 1, ())]])]
    with pytest.raises(Taken if holder and not wait_s else Unavailable):
        acquire(cluster, wait_s)
    assert wait_s <= cluster.now_ns / NS_PER_S <= wait_s + GRACE_S + 0.1


def test_a_lease_that_always_expires_does_not_extend_the_wait() -> None:
    with pytest.raises(Unavailable, match="too short"):
        acquire(cluster_with(None, 10_000, LeaseNotFound("expired")), 1)


def test_a_lock_whose_acquisition_was_delayed_is_renewed_in_time() -> None:
    cluster = cluster_with(None, 1)
    lock = Lock(cluster.executor, "id", 0, 10, None)
    cluster.sleep(9)
    cluster.run(lock._keep_renewing())
    assert cluster.requests[0][1] == KeepLease("id")


@pytest.mark.parametrize(
    ("reply", "is_kept"),
    [
        (NodeReply(KeyState(b"me", 7), 9), True),
        (Busy("throttled").naming(limit="reads"), True),
        (NodeReply(KeyState(None, 0), 9), False),
        (Unavailable("reads fail"), False),
    ],
)
def test_a_renewal_counts_only_if_the_key_is_unchanged(reply: NodeReply | VaultError, is_kept: bool) -> None:
    def script(cluster: Cluster, _node: Any, request: Request, _id: Any) -> NodeReply | VaultError:
        if isinstance(request, KeepLease):
            return NodeReply(None, 9) if cluster.now_ns < 100 * NS_PER_S else LeaseNotFound("revoked")
        return reply if isinstance(request, Get) else led_by("node0")

    if isinstance(reply, VaultError):
        reply.is_answer = True
    cluster = Cluster(script)
    losses: list[float] = []
    lock = Lock(cluster.executor, "id", 0, 10, lambda: losses.append(cluster.now_ns / NS_PER_S))
    lock.key, lock.token = "lock/report", 7
    cluster.run(lock._keep_renewing())
    (lost_s,) = losses
    assert lost_s >= 100 if is_kept else lost_s <= 10


def test_a_lock_that_may_have_been_taken_is_released() -> None:
    cluster = cluster_with(None, 10_000, Unknown("lost"))
    with pytest.raises(Undecided):
        acquire(cluster, 0)
    assert type(cluster.requests[-1][1]).__name__ == "RevokeLease"


@pytest.mark.parametrize(("wait_s", "warnings"), [(1, 0), (30, 1)])
def test_a_long_wait_logs_the_holder_once(caplog: pytest.LogCaptureFixture, wait_s: float, warnings: int) -> None:
    cluster = cluster_with(b"desk 7", 10_000)
    cluster.streams = [Stream([]) for _ in range(100)]
    with pytest.raises(Taken):
        acquire(cluster, wait_s)
    assert caplog.messages == ["lock/report is held by desk 7; waiting for up to 28 s"] * warnings


def test_closing_spares_a_session_with_a_write_in_flight_and_gives_up_in_an_outage() -> None:
    cluster = cluster_with(None, 2)
    cluster.run(cluster.executor.write(Increment("n"), 30))
    in_flight = cluster.executor.write(Increment("n"), 30)
    next(in_flight)
    cluster.run(cluster.executor.close_sessions())
    assert [type(request) for _, request, _ in cluster.requests] == [OpenSession, Increment]
    with pytest.raises(StopIteration):
        in_flight.send(NodeReply(2, 2))
    cluster.run(cluster.executor.close_sessions())
    assert [request for _, request, _ in cluster.requests[2:]] == [CloseSession("id")] * 3
