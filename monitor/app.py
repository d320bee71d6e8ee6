"""The monitor's ASGI application: the page, its state as JSON, and the same as a stream of Server-Sent Events.

    GET /                      the page, which loads /app.js, /style.css and so on
    GET /api/state[?since=P]   the report (see monitor.report); P is the "incarnation.version" that the client has
    GET /api/stream[?since=P]  one message per version, with id P; a client that reconnects sends Last-Event-ID
    GET /api/history?minutes=N the charts of the last N minutes, up to a week (see monitor.report.history_report)
    GET /health/live           200 as long as the event loop runs
    POST /api/login            takes {"token": text} and sets the cookie that /api/ needs if tokens are required
    POST /api/logout           ends the session
    /api/silences              see monitor.silence_api
    /api/keys, /api/load, …    see monitor.key_proxy

A position P that does not come from this run of the monitor is answered with the full report.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import json
import secrets
from collections.abc import Awaitable, Callable, Mapping, MutableMapping
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs

from monitor import key_proxy, limits
from monitor.collector import Collector
from monitor.logins import LoginSessions
from monitor.report import history_report, report
from monitor.silence_api import METHODS, SilenceApi
from vaultdb.errors import BadRequest, NotFound, Rejected, Unauthorized, Unavailable, Unknown
from vaultdb.runtime.clock import monotonic_ns, wall_ms

Scope = MutableMapping[str, Any]
Receive = Callable[[], Awaitable[MutableMapping[str, Any]]]
Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]
Headers = list[tuple[bytes, bytes]]

CONTENT_TYPES = {
    ".html": b"text/html; charset=utf-8",
    ".js": b"text/javascript; charset=utf-8",
    ".css": b"text/css; charset=utf-8",
    ".svg": b"image/svg+xml",
}
SECURITY_HEADERS: Headers = [
    (
        b"content-security-policy",
        b"default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self';"
        b" base-uri 'none'; form-action 'none'; frame-ancestors 'none'",
    ),
    (b"x-content-type-options", b"nosniff"),
    (b"referrer-policy", b"no-referrer"),
    (b"cross-origin-resource-policy", b"same-origin"),
    (b"cross-origin-opener-policy", b"same-origin"),
]
JSON: Headers = [(b"content-type", b"application/json"), (b"cache-control", b"no-store")]
PROBLEM: Headers = [(b"content-type", b"application/problem+json"), (b"cache-control", b"no-store")]
EVENTS: Headers = [(b"content-type", b"text/event-stream"), (b"cache-control", b"no-store")]


class UnsupportedMethod(BadRequest):
    code = "method_not_allowed"
    http_status = 405

    def __init__(self, message: str, allowed: bytes = b"GET, HEAD") -> None:
        self.allowed = allowed
        super().__init__(message)


@dataclass(frozen=True, slots=True)
class Asset:
    """One file of the page, held in memory; revalidated by ETag at each load."""

    content_type: bytes
    etag: bytes
    body: bytes


def load_page(directory: Path) -> dict[str, Asset]:
    """Read all files of the page, and return them by URL path."""
    assets = {}
    for path in sorted(directory.iterdir()):
        if path.suffix in CONTENT_TYPES:
            body = path.read_bytes()
            etag = f'"{hashlib.blake2b(body, digest_size=8).hexdigest()}"'.encode()
            assets[f"/{path.name}"] = Asset(CONTENT_TYPES[path.suffix], etag, body)
    assets["/"] = assets["/index.html"]
    assets["/favicon.ico"] = assets["/favicon.svg"]
    return assets


class MonitorApp:
    """The ASGI application that serves the monitor's page and API. It shares its event loop with the `Collector`, which
    holds the results of polling the nodes, and only reads from it.

    At most `limits.STREAMS_MAX` event streams are open at a time.
    """

    def __init__(
        self,
        collector: Collector,
        assets: Mapping[str, Asset],
        logins: LoginSessions | None = None,
        silences: SilenceApi | None = None,
    ) -> None:
        """`logins` holds the browser sessions. It is None if the cluster requires no tokens, and the page is then open
        to everyone.
        """
        self._silences = silences
        self._logins = logins
        self._collector = collector
        self._keys = key_proxy.KeyProxy(collector, logins)
        self._assets = assets
        self._incarnation = secrets.token_hex(4)
        self._streams = 0
        self._changed = asyncio.Event()
        self._closed = False
        self._latest: tuple[int, int, bytes] = (-1, -1, b"")

    def publish(self) -> None:
        """Wake all event streams, so that they send the latest state to their browsers."""
        self._changed.set()
        self._changed = asyncio.Event()

    def close(self) -> None:
        """End all open event streams. A stream that is opened afterwards ends after its first message."""
        self._closed = True
        self.publish()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        assert scope["type"] == "http", scope["type"]
        try:
            await self._route(scope, receive, send)
        except (Rejected, Unknown) as error:
            problem = {
                "type": "about:blank",
                "title": error.title,
                "status": error.http_status,
                "detail": str(error),
                "code": error.code,
            }
            if scope["path"].startswith("/api/"):  # elsewhere, clients would take the monitor for a node
                problem["outcome"] = "rejected" if isinstance(error, Rejected) else "unknown"
            headers = list(PROBLEM)
            if error.retry_after_s is not None:
                headers.append((b"retry-after", str(error.retry_after_s).encode()))
            if isinstance(error, UnsupportedMethod):
                headers.append((b"allow", error.allowed))
            await _respond(send, error.http_status, headers, json.dumps(problem).encode())

    async def _route(self, scope: Scope, receive: Receive, send: Send) -> None:
        path = scope["path"]
        headers: dict[bytes, bytes] = dict(scope["headers"])
        if path in ("/api/login", "/api/logout") and self._logins is not None:
            await self._log_in_or_out(self._logins, scope, headers, receive, send)
            return
        if path == "/api/silences" and self._silences is not None:
            if scope["method"] not in METHODS:
                raise UnsupportedMethod("silences are read, begun and ended", ", ".join(METHODS).encode())
            body = partial(_body, receive, limits.LOGIN_BYTES_MAX)
            found = await self._silences.handle(scope["method"], headers, body)
            await _respond(send, 200, JSON, json.dumps(found).encode())
            return
        if path in key_proxy.PATHS:
            methods = self._keys.methods(path)
            if scope["method"] not in methods:
                raise UnsupportedMethod(f"only {', '.join(methods)} is possible here", ", ".join(methods).encode())
            body = partial(_body, receive, limits.KEY_VALUE_BYTES_MAX)
            client_host, _ = scope.get("client") or ("", 0)
            answer = await self._keys.handle(scope["method"], path, scope["query_string"], headers, client_host, body)
            await _respond(send, *answer)
            return
        exists = path in self._assets or path in ("/api/state", "/api/stream", "/api/history", "/health/live")
        if not exists:
            raise NotFound("there is no such page; the monitor is at /")
        if scope["method"] not in ("GET", "HEAD"):
            raise UnsupportedMethod("the monitor only answers GET and HEAD")
        cookies = headers.get(b"cookie", b"")
        if self._logins is not None and path.startswith("/api/"):
            await self._logins.check(cookies)
        if path in self._assets:
            await _respond_asset(send, self._assets[path], headers.get(b"if-none-match", b""))
        elif path == "/api/state":
            await _respond(send, 200, JSON, self._report(self._since(scope)))
        elif path == "/api/history":
            found = history_report(self._collector, _minutes(scope), wall_ms())
            await _respond(send, 200, JSON, json.dumps(found, separators=(",", ":")).encode())
        elif path == "/health/live":
            await _respond(send, 200, JSON, b'{"status": "live"}')
        elif scope["method"] == "HEAD":
            await _respond(send, 200, EVENTS, b"")
        else:
            await self._stream(receive, send, self._since(scope, headers.get(b"last-event-id")), cookies)

    async def _log_in_or_out(
        self, logins: LoginSessions, scope: Scope, headers: Mapping[bytes, bytes], receive: Receive, send: Send
    ) -> None:
        if scope["method"] != "POST":
            raise UnsupportedMethod("log in and out with POST", b"POST")
        if headers.get(b"content-type", b"").partition(b";")[0].strip() != b"application/json":
            raise BadRequest("send application/json, which pages of other sites cannot do")
        if scope["path"] == "/api/logout":
            cookie = logins.log_out(headers.get(b"cookie", b""))
        else:
            cookie = await logins.log_in(_token_of(await _body(receive, limits.LOGIN_BYTES_MAX)))
        await _respond(send, 204, [(b"set-cookie", cookie), (b"cache-control", b"no-store")], b"")

    async def _stream(self, receive: Receive, send: Send, since: int, cookies: bytes) -> None:
        """Send reports as Server-Sent Events until the client disconnects.

        Each message has everything since the previous message to this client, so a slow client gets fewer and larger
        messages, and no queue builds up.
        """
        if self._streams >= limits.STREAMS_MAX:
            raise Unavailable(f"the limit of {limits.STREAMS_MAX} open streams is reached; poll /api/state instead")
        self._streams += 1
        gone = asyncio.create_task(_wait_for_disconnect(receive))
        try:
            await send({"type": "http.response.start", "status": 200, "headers": EVENTS + SECURITY_HEADERS})
            while not gone.done():
                changed, version = self._changed, self._collector.version
                message = {"type": "http.response.body", "body": self._message(since), "more_body": not self._closed}
                await asyncio.wait_for(send(message), limits.SEND_TIMEOUT_MS / 1000)
                if self._closed:
                    return
                since = version
                change = asyncio.create_task(changed.wait())
                await asyncio.wait({change, gone}, return_when=asyncio.FIRST_COMPLETED)
                change.cancel()
                if self._logins is not None:
                    await self._logins.check(cookies)
        except (TimeoutError, Unauthorized):
            return  # the server closes a connection whose response was left unfinished
        finally:
            self._streams -= 1
            gone.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await gone

    def _message(self, since: int) -> bytes:
        """Return a Server-Sent Event with all changes after version `since` of the monitor's state. It is cached for
        other clients that have the same version.
        """
        version = self._collector.version
        if self._latest[:2] != (version, since):
            head = f"id: {self._incarnation}.{version}\ndata: ".encode()
            self._latest = (version, since, head + self._report(since) + b"\n\n")
        return self._latest[2]

    def _report(self, since: int) -> bytes:
        now = report(
            self._collector, incarnation=self._incarnation, since=since, now_ns=monotonic_ns(), wall_ms=wall_ms()
        )
        now |= {"has_login": self._logins is not None, "exposure": self._collector.config.exposure}
        now["silences"] = [] if self._silences is None else self._silences.records()
        return json.dumps(now, separators=(",", ":"), allow_nan=False).encode()

    def _since(self, scope: Scope, last_event_id: bytes | None = None) -> int:
        """Return the version of the monitor's state that the client says it already has, or 0 if it needs the full
        report.
        """
        query = parse_qs(scope["query_string"].decode("latin-1"), max_num_fields=8)
        position = last_event_id.decode("latin-1") if last_event_id else query.get("since", [""])[0]
        incarnation, _, digits = position.partition(".")
        if incarnation != self._incarnation or not digits.isascii() or not digits.isdecimal() or len(digits) > 18:
            return 0
        version = int(digits)
        return version if version <= self._collector.version else 0


def _minutes(scope: Scope) -> int:
    """Return the query parameter `minutes`. Raises BadRequest."""
    text = parse_qs(scope["query_string"].decode("latin-1"), max_num_fields=8).get("minutes", [""])[0]
    if not text.isascii() or not text.isdecimal() or len(text) > 6:
        raise BadRequest("minutes must be a number")
    return int(text)


async def _body(receive: Receive, bytes_max: int) -> bytes:
    """Read the request body. Raises BadRequest if it is incomplete or longer than `bytes_max`."""
    body = bytearray()
    while (message := await receive())["type"] == "http.request":
        body += message.get("body", b"")
        if len(body) > bytes_max:
            break
        if not message.get("more_body", False):
            return bytes(body)
    raise BadRequest(f"the request is incomplete, or longer than {bytes_max} bytes")


def _token_of(body: bytes) -> str:
    """Return the token in the body of a login request. Raises BadRequest."""
    try:
        token = json.loads(body)["token"]
    except (ValueError, TypeError, KeyError) as error:
        raise BadRequest('a login must be {"token": text}') from error
    if not isinstance(token, str) or not token.isascii() or not token.isprintable() or not token.strip():
        raise BadRequest("a token must be a word of ASCII characters")
    return str(token.strip())


async def _wait_for_disconnect(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass


async def _respond_asset(send: Send, asset: Asset, cached_etag: bytes) -> None:
    headers = [(b"content-type", asset.content_type), (b"etag", asset.etag), (b"cache-control", b"no-cache")]
    if asset.etag in cached_etag:
        await _respond(send, 304, headers, b"")
    else:
        await _respond(send, 200, headers, asset.body)


async def _respond(send: Send, status: int, headers: Headers, body: bytes) -> None:
    length = [] if status in (204, 304) else [(b"content-length", str(len(body)).encode())]
    await send({"type": "http.response.start", "status": status, "headers": headers + length + SECURITY_HEADERS})
    await send({"type": "http.response.body", "body": body})
