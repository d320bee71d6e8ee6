"""Tests of the monitor's page and state routes."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable

import pytest

from monitor import limits
from monitor.app import PAGE_DIRECTORY, create_app
from monitor.collector import Collector
from monitor.state_api import StateFeed
from tests.api.conversation import turns
from tests.monitor.exchange import Exchange
from tests.monitor.fakes import configuration, status
from vaultdb.health.node_status import parse_status
from vaultdb.health.observations import NodeObservation
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns


class AppUnderTest:
    def __init__(self) -> None:
        self.collector = Collector(configuration([1001, 1002, 1003, 1004, 1005]))
        self.feed = StateFeed(self.collector)
        self.app = create_app(self.feed)
        self.now_ns = monotonic_ns()

    def poll(self, *, term: int = 3) -> None:
        self.now_ns += NS_PER_S
        for i in range(5):
            address = self.collector.nodes[i].address
            self.collector.record_poll(
                NodeObservation(address=address, status=parse_status(status(i, term=term))), self.now_ns
            )
        self.collector.finish_round(self.now_ns, self.now_ns // 1_000_000, sample=True)
        self.feed.publish()

    async def get(self, target: str, **options: str) -> tuple[int, dict[str, str], bytes]:
        return await Exchange(self.app, "GET", target, **options).answer()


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
        answered, headers, body = await Exchange(stage.app, method, target).answer()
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
        reader = Exchange(stage.app, "GET", "/api/stream")
        start = await reader.head()
        assert start[1]["content-type"] == "text/event-stream; charset=utf-8"
        assert (await reader.event())[1]["full"]
        stage.poll()
        position, second = await reader.event()
        assert not second["full"]
        reader.leave()
        stage.poll(term=4)
        stage.poll(term=4)
        returned = Exchange(stage.app, "GET", "/api/stream", last_event_id=position)
        await returned.head()
        missed = (await returned.event())[1]
        assert (missed["full"], len(missed["samples"]), len(missed["events"])) == (False, 2, 1)
        returned.leave()

    run_scenario(scenario)


def test_streams_are_bounded_and_released() -> None:
    """A stream beyond the limit is rejected with 503 and Retry-After. A client that disconnects frees its slot."""

    async def scenario(stage: AppUnderTest) -> None:
        readers = [Exchange(stage.app, "GET", "/api/stream") for _ in range(limits.STREAMS_MAX)]
        for reader in readers:
            await reader.head()
        code, headers, _ = await stage.get("/api/stream")
        assert (code, headers["retry-after"]) == (503, "1")
        readers[0].leave()
        await turns()
        late = Exchange(stage.app, "GET", "/api/stream")
        assert (await late.head())[0] == 200
        stage.feed.close()
        await asyncio.gather(*(reader.body() for reader in (*readers[1:], late)))

    run_scenario(scenario)
