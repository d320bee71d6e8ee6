"""Calls become spans and attempts are logged, without values or secrets."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import pickle
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter
from opentelemetry.trace import SpanKind, StatusCode

from tests.client.sync_adapter import SyncAdapter
from tests.client.transports import know_no_ports
from tests.processes import wait_until
from vaultdb import AsyncClient, Client
from vaultdb.client import Key
from vaultdb.client._core.runtime import tracing
from vaultdb.client.base import redirect_default_clients
from vaultdb.errors import BadRequest, NotANumber
from vaultdb.testing import MemoryNode

DEAD = "closed.in-memory"


class Recorder(TracerProvider):
    def __init__(self) -> None:
        super().__init__(shutdown_on_exit=False)
        self.add_span_processor(SimpleSpanProcessor(exporter := InMemorySpanExporter()))
        self.spans = exporter.get_finished_spans


@pytest.fixture
def recorder() -> Recorder:
    return Recorder()


@pytest.fixture(params=[Client, AsyncClient])
def traced(request: pytest.FixtureRequest, memory_node: MemoryNode, recorder: Recorder) -> Iterator[Any]:
    client = request.param([memory_node.address, DEAD], token=memory_node.token("desk"), tracing=recorder)
    know_no_ports(client)
    prefer(client, memory_node.address)
    loop = asyncio.new_event_loop()
    with contextlib.closing(loop), client if request.param is Client else SyncAdapter(client, loop) as entered:
        yield entered
    assert not tracing.current.get()


def prefer(client: Any, host: str) -> None:
    client._calls.executor.nodes.by_rank.sort(key=lambda node: node.host != host)


def test_a_span_shows_the_node_and_the_retries(traced: Any, memory_node: MemoryNode, recorder: Recorder) -> None:
    prefer(traced, DEAD)
    with recorder.get_tracer("service").start_as_current_span("request") as parent:
        traced.using(read="linearizable").get("k")
    span, _ = recorder.spans()
    assert (span.name, span.kind, span.parent) == ("get", SpanKind.CLIENT, parent.get_span_context())
    assert span.status.status_code is StatusCode.UNSET
    assert span.attributes == {
        "db.system.name": "vaultdb",
        "db.operation.name": "get",
        "server.address": memory_node.address,
        "server.port": 11000,
        "vaultdb.retries": 1,
    }
    (event,) = span.events
    assert event.attributes == {"server.address": DEAD, "server.port": 11000, "error.type": "Unavailable"}


def test_each_call_is_one_span_and_nothing_secret_is_recorded(
    traced: Any, recorder: Recorder, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG, "vaultdb.client")
    with traced.lease(3_600) as lease:
        traced.put("secret-key", b"secret-value", lease=lease)
        with pytest.raises(NotANumber):
            traced.increment("secret-key")
        traced.txn(then=Key("a").put(b"secret-value"))
        traced.transact(lambda tx: tx.put("a", b""))
        with pytest.raises(ZeroDivisionError):
            traced.transact(lambda _: 1 / 0)
        assert list(traced.scan())
        with traced.batch() as batch:
            batch.get("a")
    spans = recorder.spans()
    assert [(span.name, span.attributes.get("error.type")) for span in spans] == [
        *[("lease", None), ("put", None), ("increment", "NotANumber"), ("txn", None), ("transact", None)],
        *[("transact", "ZeroDivisionError"), ("scan", None), ("batch", None), ("release", None)],
    ]
    assert spans[2].status.status_code is StatusCode.ERROR
    assert spans[2].attributes["db.response.status_code"] == "not_a_number"
    (session,) = traced._calls.executor.open_sessions()._sessions
    recorded = f"{[span.to_json() for span in spans]} {[vars(record) for record in caplog.records]} {lease}"
    assert "Increment at" in caplog.text
    for secret in ("secret-key", "secret-value", lease.id, session.id, traced._transport._login.token):
        assert secret not in recorded


def test_attempts_are_logged_without_tracing(memory_node: MemoryNode, caplog: pytest.LogCaptureFixture) -> None:
    client = Client([memory_node.address, DEAD])
    prefer(client, memory_node.address)
    client.get("k")
    caplog.set_level(logging.DEBUG, "vaultdb.client")
    prefer(client, DEAD)
    client.get("k")
    assert [message.partition(" after ")[0] for message in caplog.messages] == [
        f"GetMany at {DEAD}:11000: Unavailable",
        f"GetMany at {memory_node.address}:11000: ok",
    ]


def test_the_calls_of_tasks_that_share_a_request_each_get_its_node(memory_node: MemoryNode, recorder: Recorder) -> None:
    async def main() -> None:
        async with AsyncClient(memory_node.address, tracing=recorder) as client:
            await asyncio.gather(*(client.put(f"k{number % 5}", b"") for number in range(30)))
            await asyncio.gather(*(client.get("k0") for _ in range(30)))

    asyncio.run(main())
    assert [span.attributes["server.address"] for span in recorder.spans()] == [memory_node.address] * 60


def test_the_calls_of_threads_that_share_a_request_each_get_its_node(
    memory_node: MemoryNode, recorder: Recorder
) -> None:
    with Client(memory_node.address, tracing=recorder) as client, ThreadPoolExecutor(3) as pool:
        queue = client._batcher._state.queues("writes", client._calls.timeout_s)
        queue.in_flight, queue.delay_s_max = {-1: None, -2: None}, 3_600
        puts = [pool.submit(client.put, key, b"") for key in "abc"]
        wait_until(lambda: len(queue.waiting) == 3, "the writes are queued")
        queue.in_flight.clear()
        queue.waiting[0].wake()
        assert all(put.result() for put in puts)
    assert [span.attributes["server.address"] for span in recorder.spans()] == [memory_node.address] * 3


def test_a_cancelled_call_ends_its_span(recorder: Recorder) -> None:
    with pytest.raises(TimeoutError):
        asyncio.run(asyncio.wait_for(AsyncClient(DEAD, timeout_s=3_600, tracing=recorder).get("k"), 0.05))
    assert [span.attributes["error.type"] for span in recorder.spans()] == ["cancelled"]


def test_a_pickled_or_redirected_client_keeps_tracing(memory_node: MemoryNode, recorder: Recorder) -> None:
    client = Client(tracing=recorder)
    assert pickle.loads(pickle.dumps(client))._calls.executor.observer.is_tracing
    with redirect_default_clients(memory_node.address):
        client.get("k")
    assert len(recorder.spans()) == 1


def test_mistakes_are_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(BadRequest, match="TracerProvider"):
        Client(tracing="yes")
    monkeypatch.setitem(sys.modules, "opentelemetry", None)
    with pytest.raises(BadRequest, match="pip install opentelemetry-api"):
        Client(tracing=True)
