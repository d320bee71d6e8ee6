"""The routes that report the cluster's state, once or as a stream of Server-Sent Events.

A client names the state that it already has by its position, "incarnation.version". A position that does not come from
this run of the monitor is answered with the full report (monitor.report).
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import re
import secrets
from collections.abc import AsyncIterator, Callable
from typing import Any

from flask import Blueprint, Response, request

from monitor import limits
from monitor.collector import Collector
from monitor.login_api import session_id
from monitor.logins import LoginSessions
from monitor.report import history_report, report
from vaultdb.api.http.server.loop_flask import StreamResponse
from vaultdb.errors import BadRequest, Unauthorized, Unavailable
from vaultdb.runtime.clock import monotonic_ns, wall_ms


class StateFeed:
    """Encodes the collector's state for browsers, and wakes their streams when it changes."""

    def __init__(self, collector: Collector, silences: Callable[[], list[dict[str, Any]]] = list) -> None:
        self.collector = collector
        self._silences = silences
        self._incarnation = secrets.token_hex(4)
        self._changed = asyncio.Event()
        self._is_closed = False
        self._latest: tuple[int, int, bytes] = (-1, -1, b"")

    def publish(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def close(self) -> None:
        """End all streams."""
        self._is_closed = True
        self.publish()

    def version_at(self, position: str) -> int:
        """Return the version that a client at `position` has, or 0 if it needs the full report."""
        found = re.fullmatch(rf"{self._incarnation}\.([0-9]{{1,18}})", position)
        return int(found[1]) if found and int(found[1]) <= self.collector.version else 0

    def report(self, since: int) -> bytes:
        collector, config = self.collector, self.collector.config
        state = report(collector, incarnation=self._incarnation, since=since, now_ns=monotonic_ns(), wall_ms=wall_ms())
        state |= {"has_login": config.security.tokens, "exposure": config.exposure, "silences": self._silences()}
        return json.dumps(state, separators=(",", ":"), allow_nan=False).encode()

    async def events(self, since: int) -> AsyncIterator[bytes]:
        """Yield events that each have all changes since the previous one, so that no queue builds up for a slow client.
        Clients that have the same version share the encoded event.
        """
        while not self._is_closed:
            changed, version = self._changed, self.collector.version
            if self._latest[:2] != (version, since):
                head = f"id: {self._incarnation}.{version}\ndata: ".encode()
                self._latest = (version, since, head + self.report(since) + b"\n\n")
            yield self._latest[2]
            since = version
            await changed.wait()


def create_blueprint(feed: StateFeed, logins: LoginSessions | None) -> Blueprint:
    blueprint = Blueprint("state", __name__, url_prefix="/api")
    streams = asyncio.Semaphore(limits.STREAMS_MAX)

    @blueprint.before_request
    async def require_login() -> None:
        if logins is not None:
            await logins.check(session_id())

    @blueprint.get("/state")
    async def state() -> Response:
        """Return the changes after the position `since`."""
        return Response(feed.report(feed.version_at(request.args.get("since", ""))), mimetype="application/json")

    @blueprint.get("/history")
    async def history() -> dict[str, Any]:
        """Return the charts of the last `minutes`, up to a week."""
        if not re.fullmatch("[0-9]{1,6}", minutes := request.args.get("minutes", "")):
            raise BadRequest("the parameter `minutes` must be a number")
        return history_report(feed.collector, int(minutes), wall_ms())

    @blueprint.get("/stream")
    async def stream() -> Response:
        """Stream the changes after the position in Last-Event-ID or `since`."""
        if streams.locked():
            raise Unavailable(
                f"too many event streams are open (the limit is {limits.STREAMS_MAX}); poll /api/state instead"
            )
        since = feed.version_at(request.headers.get("Last-Event-ID") or request.args.get("since", ""))
        events = while_logged_in(feed.events(since), session_id())
        await streams.acquire()
        return StreamResponse(events, streams.release, mimetype="text/event-stream")

    async def while_logged_in(events: AsyncIterator[bytes], session: str) -> AsyncIterator[bytes]:
        with contextlib.suppress(Unauthorized):
            async for event in events:
                if logins is not None:
                    await logins.check(session)
                yield event

    return blueprint
