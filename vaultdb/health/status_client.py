"""Asks one node over one persistent connection: HTTP/1.1 by h11 on asyncio streams. The monitor asks for /status all
the time, and a node when it judges its cluster.

The only module that meets network, HTTP and JSON faults of the nodes; all of them become `NoAnswer`.
"""

from __future__ import annotations

import asyncio
import errno
import json
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple, TypeVar

import h11

from vaultdb.config import NodeAddress
from vaultdb.errors import Unavailable
from vaultdb.health.node_status import (
    REFUSAL_FIELDS,
    TEXT_CHARACTERS_MAX,
    NodeStatus,
    parse_process,
    parse_status,
    rebuild_processes,
)
from vaultdb.health.observations import NodeObservation, clock_ahead_ms
from vaultdb.net import tls, tokens
from vaultdb.net.tls import Trust
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, wall_ms

T = TypeVar("T")

READ_BYTES = 64 * 1024
STATUS_BYTES_MAX = 1024 * 1024
AUTH_FAILURE_STATUSES = (401, 403)
"""The node wants a token, or another one."""
_LOCAL_PAUSE_MS = 100
"""A timeout that comes later than this tells that this process was paused."""

Headers = Sequence[tuple[str, str]]


class NoAnswer(Unavailable):
    """`refused`: the machine answered that nobody listens; otherwise the node may only be slow. `status`: that of its
    answer, if it gave one. `certificate_error`: why its certificate is not accepted, if that is the reason.
    """

    def __init__(self, reason: str, *, refused: bool = False, status: int = 0, certificate_error: str = "") -> None:
        self.refused = refused
        self.status = status
        self.certificate_error = certificate_error
        super().__init__(reason)


class Answer(NamedTuple):
    status: int
    headers: dict[bytes, bytes]
    """Names are in lower case."""
    body: bytes


class NodeClient:
    """Owns at most one connection. After any NoAnswer the connection is closed and the next request opens another."""

    def __init__(self, address: NodeAddress, timeout_ms: int, trust: Trust | None = None, *, token: str = "") -> None:
        """`trust`: None where the nodes speak no TLS."""
        self._trust = trust
        self._address = address
        self.set_token(token)
        self._timeout_ms = timeout_ms
        self._http = h11.Connection(h11.CLIENT)
        self._reader: asyncio.StreamReader | None = None
        self._writer: asyncio.StreamWriter | None = None

    def set_token(self, token: str) -> None:
        """With the next requests; none if it is empty."""
        self._login = list(tokens.headers(token).items())

    async def ask(
        self, method: str, target: str, headers: Headers = (), body: bytes = b"", *, bytes_max: int = STATUS_BYTES_MAX
    ) -> Answer:
        """The node's answer, whatever its status; raises NoAnswer, at the latest after the timeout. A write may have
        happened then.
        """
        head = h11.Request(
            method=method,
            target=target,
            headers=[
                ("Host", self._address.http_address),
                ("User-Agent", "vaultdb-monitor"),
                *([("Content-Length", str(len(body)))] if body else []),
                *headers,
                *self._login,
            ],
        )
        try:
            async with asyncio.timeout(self._timeout_ms / 1000):
                try:
                    return await self._exchange(head, body, bytes_max)
                except (OSError, h11.ProtocolError):
                    if self._writer is None or method != "GET":
                        raise
                    self.close()  # the node may have closed an idle connection: that alone is no failure
                    return await self._exchange(head, body, bytes_max)
        except TimeoutError as error:
            self.close()
            raise NoAnswer(f"no answer within {self._timeout_ms} ms") from error
        except OSError as error:
            self.close()
            refused = error.errno in (errno.ECONNREFUSED, errno.ECONNRESET, errno.EPIPE)
            words = "connection refused" if error.errno == errno.ECONNREFUSED else tls.reason(error)
            raise NoAnswer(words.lower(), refused=refused, certificate_error=tls.verification_error(error)) from error
        except h11.ProtocolError as error:
            self.close()
            raise NoAnswer(f"the answer is not HTTP: {error}"[:TEXT_CHARACTERS_MAX]) from error
        except NoAnswer:
            self.close()
            raise

    def close(self) -> None:
        """Drop the connection, if any, at once."""
        if self._writer is not None:
            self._writer.transport.abort()
        self._reader = self._writer = None

    async def _exchange(self, head: h11.Request, content: bytes, bytes_max: int) -> Answer:
        if self._reader is None or self._writer is None:
            reader, writer = await asyncio.open_connection(
                self._address.host,
                self._address.http_port,
                ssl=None if self._trust is None else self._trust.context(),
            )
            self._reader, self._writer = reader, writer
            self._http = h11.Connection(h11.CLIENT)
        request = [self._http.send(head), self._http.send(h11.Data(content)), self._http.send(h11.EndOfMessage())]
        self._writer.write(b"".join(part or b"" for part in request))
        code, headers, body = 0, {}, bytearray()
        while True:
            event = self._http.next_event()
            if event is h11.NEED_DATA:
                self._http.receive_data(await self._reader.read(READ_BYTES))
            elif isinstance(event, h11.Response):
                code, headers = event.status_code, dict(event.headers)
            elif isinstance(event, h11.Data):
                body += event.data
                if len(body) > bytes_max:
                    raise NoAnswer(f"the answer is longer than {bytes_max} bytes")
            elif isinstance(event, h11.EndOfMessage | h11.ConnectionClosed):
                break
        if h11.MUST_CLOSE in self._http.states.values() or self._http.our_state is not h11.DONE:
            self.close()
        else:
            self._http.start_next_cycle()
        return Answer(code, headers, bytes(body))


class StatusClient(NodeClient):
    async def fetch(self) -> NodeStatus:
        """The node's status; raises NoAnswer, at the latest after the timeout."""
        return await self._fetch("/status", parse_status)

    async def token_info(self) -> dict[str, Any]:
        """The name and the rights of the token that is shown; raises NoAnswer in the same way."""
        return await self._fetch("/auth/self", dict)

    async def _fetch(self, path: str, read: Callable[[Any], T]) -> T:
        code, _, body = await self.ask("GET", path, [("Accept", "application/json")])
        if code != 200:
            raise _refusal(code, body)
        try:
            return read(json.loads(body))
        except (ValueError, TypeError, RecursionError) as error:
            self.close()
            raise NoAnswer("the answer is not a node's status") from error

    async def observe(self) -> NodeObservation:
        """The node as it is now; never raises."""
        begun_ns = monotonic_ns()
        found = await self._observe_once()
        lasted_ms = (monotonic_ns() - begun_ns) / NS_PER_MS
        if found.status is None and lasted_ms > self._timeout_ms + _LOCAL_PAUSE_MS:
            found = await self._observe_once()  # this process got no processor time, which says nothing about the node
        return found

    async def _observe_once(self) -> NodeObservation:
        asked_ms = wall_ms()
        try:
            status = await self.fetch()
        except NoAnswer as error:
            return NodeObservation(
                address=self._address,
                error=str(error),
                is_down=error.refused,
                refuses_status=error.status != 0,
                rejects_token=error.status in AUTH_FAILURE_STATUSES,
                certificate_error=error.certificate_error,
                processes=tuple(map(parse_process, rebuild_processes(error.about))),
                has_lost_data=error.about.get("lost_data") is True,
                awaits_cluster=error.about.get("awaits_cluster") is True,
            )
        return NodeObservation(
            address=self._address, status=status, clock_ahead_ms=clock_ahead_ms(status.time_ms, asked_ms, wall_ms())
        )


def _refusal(code: int, body: bytes) -> NoAnswer:
    """In the node's own words, if it has any."""
    try:
        problem = json.loads(body)
        detail = problem["detail"]
    except (ValueError, RecursionError, TypeError, KeyError):
        problem, detail = {}, None
    error = NoAnswer(str(detail)[:TEXT_CHARACTERS_MAX] if detail else f"answers with HTTP status {code}", status=code)
    error.naming(**{name: problem[name] for name in REFUSAL_FIELDS if name in problem})
    return error
