"""Batching of calls from threads. Each call gets its own result, even if the sending thread is interrupted."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import pytest

from tests.client.transports import use_transport
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client
from vaultdb.client._batching.batch_queue import QUEUES_MAX, WRITES
from vaultdb.client._core.requests import Batch, NodeReply, OpenSession, Request, WriteId
from vaultdb.client._core.sending.nodes import NodePort
from vaultdb.client._transport.blocking_connections import BlockingConnectionPool
from vaultdb.errors import NotANumber, OutOfRange, Unknown
from vaultdb.runtime.clock import sleep_ms

CALLS = 20


class GatedPool(BlockingConnectionPool):
    """A fake connection pool that holds increments until `go` is set, and then returns each one's key as an integer.
    The key "13" fails with NotANumber.
    """

    def __init__(self, client: Client[bytes], on_request: Callable[[Request], object] = lambda _: None) -> None:
        super().__init__()
        self.requests: list[tuple[Request, WriteId | None]] = []
        self.go = threading.Event()
        self._on_request = on_request
        self._timeout_s = client._calls.timeout_s
        self.batcher = use_transport(client, self)

    def send(self, _port: NodePort, request: Request, write_id: WriteId | None, _timeout_s: float) -> NodeReply:
        if isinstance(request, OpenSession):
            return NodeReply("s", 0)
        if write_id is None:
            raise Unknown("who leads?")
        self.requests.append((request, write_id))
        self.go.wait(PATIENCE_S)
        self._on_request(request)
        if isinstance(request, Batch):
            return NodeReply([self._result_of(one) for one in request.operations], 9)
        return NodeReply(self._result_of(request), 9)

    def _result_of(self, one: Any) -> Any:
        return NotANumber("text") if one.key == "13" else int(one.key)

    @property
    def waiting(self) -> int:
        return len(self.batcher._state.queues(WRITES, self._timeout_s).waiting)


def start_calls(client: Client[bytes], slow: GatedPool, pool: ThreadPoolExecutor) -> Sequence[Future[int]]:
    """Start CALLS increments, and return their futures. Two are in flight, and the rest are queued behind them."""
    calls: list[Future[int]] = []
    for number in range(CALLS):
        calls.append(pool.submit(client.increment, str(number)))
        wait_until(lambda: len(slow.requests) + slow.waiting == len(calls), "it waits, or is in progress")
    return calls


@pytest.fixture
def client(monkeypatch: pytest.MonkeyPatch) -> Client[bytes]:
    """A client whose queued calls wait practically forever for the requests in flight."""
    monkeypatch.setattr("vaultdb.client._batching.batch_queue.DELAY_S_MAX", 1_000.0)
    monkeypatch.setattr("vaultdb.client._batching.batch_queue._DELAY_DIVISOR", 0.03)
    return Client("127.0.0.1")


def test_threads_share_requests(client: Client[bytes]) -> None:
    slow = GatedPool(client)
    with ThreadPoolExecutor(CALLS) as pool:
        calls = start_calls(client, slow, pool)
        slow.go.set()
        for number, call in enumerate(calls):
            if number == 13:
                with pytest.raises(NotANumber):
                    call.result()
            else:
                assert call.result() == number
    assert len(slow.requests) == 3


def test_an_error_of_the_whole_batch_reaches_every_caller(client: Client[bytes]) -> None:
    def refuse(request: Request) -> None:
        if isinstance(request, Batch):
            raise OutOfRange("too much")

    slow = GatedPool(client, refuse)
    with ThreadPoolExecutor(CALLS) as pool:
        calls = start_calls(client, slow, pool)
        slow.go.set()
        results = [call.exception() for call in calls]
    assert [type(one) for one in results] == [type(None)] * 2 + [OutOfRange] * (CALLS - 2)
    assert len(set(map(id, results[2:]))) == CALLS - 2, "an error is raised by one thread alone"


def test_interrupting_the_sending_thread_does_not_fail_other_calls(client: Client[bytes]) -> None:
    """Another thread takes over the batch and resends it with the same WriteId. Planted bug: every call in the batch
    fails with an unknown outcome.
    """
    interrupted: list[Request] = []

    def interrupt(request: Request) -> None:
        if isinstance(request, Batch) and not interrupted:
            interrupted.append(request)
            raise KeyboardInterrupt

    slow = GatedPool(client, interrupt)
    with ThreadPoolExecutor(CALLS) as pool:
        calls = start_calls(client, slow, pool)
        slow.go.set()
        results = [type(call.exception()) for call in calls]
    assert [results.count(kind) for kind in (type(None), KeyboardInterrupt, NotANumber)] == [CALLS - 2, 1, 1]
    assert slow.requests[2] == slow.requests[3]
    assert client.increment("1") == 1, "there is room again"


def test_an_unresponsive_node_does_not_block_other_calls() -> None:
    """Planted bug: queued calls wait for the requests in flight to finish, which can use up their whole timeout."""
    client = Client("127.0.0.1")
    slow = GatedPool(client)
    with ThreadPoolExecutor(CALLS) as pool:
        calls = [pool.submit(client.increment, str(number)) for number in range(12)]
        wait_until(lambda: not slow.waiting and len(slow.requests) > 2, "all are sent")
        slow.go.set()
        assert [call.result() for call in calls] == [*range(12)]


def test_a_call_with_a_short_timeout_reports_its_outcome(monkeypatch: pytest.MonkeyPatch) -> None:
    """Catches: Undecided was raised for calls that another thread had not sent yet."""
    monkeypatch.setattr("vaultdb.client._batching.blocking_batcher._GRACE_S", 1_000.0)
    client = Client("127.0.0.1", timeout_s=0.01)
    # Stop the clock, so that no call times out before it is sent, however busy the machine is.
    client._calls.executor.now_ns = lambda: 1
    slow = GatedPool(client)
    with ThreadPoolExecutor(CALLS) as pool:
        calls = [pool.submit(client.increment, str(number)) for number in range(12)]
        wait_until(lambda: not slow.waiting and len(slow.requests) > 2, "all are sent")
        sleep_ms(100)
        slow.go.set()
        assert [call.result() for call in calls] == [*range(12)]


def test_a_call_from_a_signal_handler_bypasses_the_queue(client: Client[bytes]) -> None:
    """A call from a signal handler must bypass the queue. Otherwise, it could wait for a slot that its own thread
    holds.
    """
    results: list[int] = []

    def handle(_: Request) -> None:
        results.append(len(results))
        if len(results) < 5:
            client.increment("7")

    slow = GatedPool(client, handle)
    slow.go.set()
    assert client.increment("5") == 5
    assert results == [0, 1, 2, 3, 4]


def test_calls_with_individual_timeouts_use_bounded_memory(address: str) -> None:
    """Each call has a different timeout, as in a program that passes on the time remaining until its own deadline."""
    with Client(address) as client:
        for number in range(2 * QUEUES_MAX):
            client.using(timeout_s=30 + number).get("k")
        assert client._batcher._state.queues.cache_info().currsize <= QUEUES_MAX
