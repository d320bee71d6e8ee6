"""Tests of the monitor's ASGI application, which is called directly without a server."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable, MutableMapping
from typing import Any

import pytest

from monitor import limits
from monitor.app import MonitorApp, load_page
from monitor.collector import Collector
from monitor.server import PAGE_DIRECTORY
from tests.monitor.fakes import configuration, status
from tests.processes import PATIENCE_S
from vaultdb.health.node_status import parse_status
from vaultdb.health.observations import NodeObservation
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

Message = MutableMapping[str, Any]


class RecordedRequest:
    """One request, with the messages that the application sent in response."""

    def __init__(self, app: MonitorApp, target: str, *, method: str = "GET", **headers: str) -> None:
        path, _, query = target.partition("?")
        raw = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
        self._scope = {"type": "http", "method": method, "path": path, "query_string": query.encode(), "headers": raw}
        self._app = app
        self._left = asyncio.Event()
        self.messages: asyncio.Queue[Message] = asyncio.Queue()

    async def run(self) -> None:
        await self._app(self._scope, self._receive, self.messages.put)

    def leave(self) -> None:
        self._left.set()

    async def answer(self) -> tuple[int, dict[str, str], bytes]:
        await self.run()
        start, body = self.messages.get_nowait(), self.messages.get_nowait()
        return start["status"], {k.decode(): v.decode() for k, v in start["headers"]}, body["body"]

    async def event(self) -> tuple[str, dict[str, Any]]:
        """Return the id and data of the next event in the stream."""
        message = await asyncio.wait_for(self.messages.get(), PATIENCE_S)
        head, _, data = message["body"].decode().partition("\n")
        return head.removeprefix("id: "), json.loads(data.removeprefix("data: "))

    async def _receive(self) -> Message:
        await self._left.wait()
        return {"type": "http.disconnect"}


class AppUnderTest:
    def __init__(self) -> None:
        self.collector = Collector(configuration([1001, 1002, 1003, 1004, 1005]))
        self.app = MonitorApp(self.collector, load_page(PAGE_DIRECTORY))
        self.now_ns = monotonic_ns()

    def poll(self, *, term: int = 3) -> None:
        self.now_ns += NS_PER_S
        for i in range(5):
            address = self.collector.nodes[i].address
            self.collector.record_poll(
                NodeObservation(address=address, status=parse_status(status(i, term=term))), self.now_ns
            )
        self.collector.finish_round(self.now_ns, self.now_ns // 1_000_000, sample=True)
        self.app.publish()

    async def get(self, target: str, **options: str) -> tuple[int, dict[str, str], bytes]:
        return await RecordedRequest(self.app, target, **options).answer()


def run_scenario(scenario: Callable[[AppUnderTest], Awaitable[None]]) -> None:
    async def run() -> None:
        await scenario(AppUnderTest())

    asyncio.run(run())


def test_page_and_its_files() -> None:
    """Every file that the page uses is served with a strict content security policy and a working ETag."""

    async def scenario(stage: AppUnderTest) -> None:
        for path in ("/", "/app.js", "/chart.js", "/style.css", "/favicon.svg", "/favicon.ico"):
            code, headers, body = await stage.get(path)
            assert (code, bool(body)) == (200, True), path
            assert "default-src 'none'" in headers["content-security-policy"]
            assert "unsafe" not in headers["content-security-policy"]
            again, _, nothing = await stage.get(path, if_none_match=headers["etag"])
            assert (again, nothing) == (304, b""), path

    run_scenario(scenario)


def test_page_is_self_contained() -> None:
    """The page refers to no other host, has no inline scripts or styles, and inserts data only as text, never as
    markup.
    """
    for path in PAGE_DIRECTORY.iterdir():
        source = path.read_text(encoding="utf-8")
        assert "https://" not in source, path
        for sink in ("innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", " style=", "onclick="):
            assert sink not in source, (path, sink)


@pytest.mark.parametrize(
    ("target", "method", "code", "name"),
    [
        ("/nowhere", "GET", 404, "not_found"),
        ("/../server.py", "GET", 404, "not_found"),
        ("/api/state", "POST", 405, "method_not_allowed"),
    ],
)
def test_errors_are_problem_documents(target: str, method: str, code: int, name: str) -> None:
    """Errors are returned as problem+json with a stable code."""

    async def scenario(stage: AppUnderTest) -> None:
        answered, headers, body = await RecordedRequest(stage.app, target, method=method).answer()
        assert (answered, headers["content-type"]) == (code, "application/problem+json")
        assert json.loads(body)["code"] == name

    run_scenario(scenario)


def test_state_since_a_position() -> None:
    """Polling returns each sample once. A position that is invalid or belongs to another monitor process returns the
    full state.
    """

    async def scenario(stage: AppUnderTest) -> None:
        stage.poll()
        first = json.loads((await stage.get("/api/state"))[2])
        position = f"{first['incarnation']}.{first['version']}"
        stage.poll()
        later = json.loads((await stage.get(f"/api/state?since={position}"))[2])
        assert (first["full"], later["full"]) == (True, False)
        assert (len(first["samples"]), len(later["samples"])) == (1, 1)
        for odd in ("other.1", "", "x", f"{first['incarnation']}.999", f"{first['incarnation']}.-1", "%ff", "9" * 5000):
            assert json.loads((await stage.get(f"/api/state?since={odd}"))[2])["full"], odd

    run_scenario(scenario)


def test_stream_follows_and_resumes() -> None:
    """The stream sends the full state and then one event per version. A client that reconnects with Last-Event-ID
    misses nothing.
    """

    async def scenario(stage: AppUnderTest) -> None:
        stage.poll()
        reader = RecordedRequest(stage.app, "/api/stream")
        running = asyncio.create_task(reader.run())
        start = await reader.messages.get()
        assert (b"content-type", b"text/event-stream") in start["headers"]
        assert (await reader.event())[1]["full"]
        stage.poll()
        position, second = await reader.event()
        assert not second["full"]
        reader.leave()
        await running
        stage.poll(term=4)
        stage.poll(term=4)
        returned = RecordedRequest(stage.app, "/api/stream", last_event_id=position)
        running = asyncio.create_task(returned.run())
        await returned.messages.get()
        missed = (await returned.event())[1]
        assert (missed["full"], len(missed["samples"]), len(missed["events"])) == (False, 2, 1)
        returned.leave()
        await running

    run_scenario(scenario)


def test_streams_are_bounded_and_released() -> None:
    """A stream beyond the limit is rejected with 503 and Retry-After. A client that disconnects frees its slot."""

    async def scenario(stage: AppUnderTest) -> None:
        readers = [RecordedRequest(stage.app, "/api/stream") for _ in range(limits.STREAMS_MAX)]
        running = [asyncio.create_task(reader.run()) for reader in readers]
        for reader in readers:
            await reader.messages.get()
        code, headers, _ = await stage.get("/api/stream")
        assert (code, headers["retry-after"]) == (503, "1")
        readers[0].leave()
        await running[0]
        late = RecordedRequest(stage.app, "/api/stream")
        running[0] = asyncio.create_task(late.run())
        assert (await late.messages.get())["status"] == 200
        stage.app.close()
        await asyncio.wait_for(asyncio.gather(*running), PATIENCE_S)

    run_scenario(scenario)
