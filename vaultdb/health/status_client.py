"""Asks a node for its status. Commands call `get_once`; the monitor and `GET /cluster/health` use StatusClient.

Every network, HTTP and JSON error becomes a `NoAnswer`, with a message that can be shown in a finding.
"""

from __future__ import annotations

import asyncio
import errno
from functools import partial
from ssl import SSLError
from typing import Any

from vaultdb.client.http import AsyncNodeHttpClient
from vaultdb.client.node_http import BadResponse, Headers, NodeHttpClient, Response
from vaultdb.config import NodeAddress
from vaultdb.errors import Unavailable, Unknown
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.node_status import TEXT_CHARACTERS_MAX, NodeStatus, parse_status
from vaultdb.health.observations import NodeObservation, clock_ahead_ms
from vaultdb.net import tls
from vaultdb.net.certificates import expired_client_certificate
from vaultdb.net.tls import Trust
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, wall_ms

STATUS_BYTES_MAX = 1024 * 1024
_LOCAL_PAUSE_MS = 100
"""The most by which a request's timeout may fire late. A longer delay means that this process itself was paused, so the
request is repeated.
"""
_NOT_A_STATUS = "the response is not a valid node status; check that the address belongs to a VaultDB node"
_ACCEPT_JSON = [("Accept", "application/json")]


def get_once(address: NodeAddress, path: str, timeout_ms: int, trust: Trust | None, token: str) -> dict[str, Any]:
    """Block until the node has returned the JSON object at `path`. Raises NoAnswer.

    The timeout does not include the lookup of the host name, so a slow name server does not make a node look dead.
    """
    client = NodeHttpClient(address.host, address.http_port, timeout_s=timeout_ms / 1000, trust=trust, token=token)
    try:
        response = client.request("GET", path, headers=_ACCEPT_JSON, bytes_max=STATUS_BYTES_MAX)
    except (Unavailable, Unknown) as error:
        raise _no_answer(error, timeout_ms, trust) from error
    finally:
        client.close()
    return _document_of(response)


def status_of(document: dict[str, Any]) -> NodeStatus:
    """Parse the response to /status. Raises NoAnswer."""
    try:
        return parse_status(document)
    except ValueError as error:
        raise NoAnswer(_NOT_A_STATUS) from error


class StatusClient:
    """Sends requests to one node, with one overall timeout for each. A failed connection is reopened when needed."""

    def __init__(self, address: NodeAddress, timeout_ms: int, trust: Trust | None = None, *, token: str = "") -> None:
        """`trust` has the CA certificates with which to verify the node, and is None if the nodes do not use TLS."""
        self._address = address
        self._timeout_ms = timeout_ms
        self._trust = trust
        self._http = AsyncNodeHttpClient(address.host, address.http_port, timeout_s=timeout_ms / 1000, trust=trust)
        self.set_token(token)  # not validated here: it may come from a login, and the node decides

    def set_token(self, token: str) -> None:
        """Send `token` with all further requests, or no token if it is empty."""
        self._http.token = token

    def close(self) -> None:
        self._http.close()

    async def observe(self) -> NodeObservation:
        """Return the node's status, or the reason why there is none. Never raises."""
        sent_ms = wall_ms()
        try:
            status = await self.fetch()
        except NoAnswer as error:
            return error.observation(self._address)
        if status.id not in (None, self._address.id) and status.node != self._address.name:
            self.close()  # The next connection resolves the host name again.
            return NodeObservation(address=self._address, error=f"its address is in use by {status.node}")
        ahead_ms = clock_ahead_ms(status.time_ms, sent_ms, wall_ms())
        return NodeObservation(address=self._address, status=status, clock_ahead_ms=ahead_ms)

    async def fetch(self) -> NodeStatus:
        """Return the node's /status. Raises NoAnswer."""
        try:
            return status_of(await self.get_json("/status"))
        except NoAnswer as error:
            if not error.status:  # Another server may have the address, so the next request resolves the name again.
                self.close()
            raise

    async def token_info(self) -> dict[str, Any]:
        """Return the name and the rights of this client's token. Raises NoAnswer."""
        return await self.get_json("/auth/self")

    async def get_json(self, path: str, *, bytes_max: int = STATUS_BYTES_MAX) -> dict[str, Any]:
        """Return the JSON object at `path`. Raises NoAnswer."""
        get = partial(self.request, "GET", path, headers=_ACCEPT_JSON, bytes_max=bytes_max)
        started_ns = monotonic_ns()
        try:
            response = await get()
        except NoAnswer:
            if (monotonic_ns() - started_ns) / NS_PER_MS <= self._timeout_ms + _LOCAL_PAUSE_MS:
                raise
            response = await get()  # this process got no CPU time, which says nothing about the node
        return _document_of(response)

    async def request(
        self, method: str, path: str, body: bytes = b"", headers: Headers = (), *, bytes_max: int = STATUS_BYTES_MAX
    ) -> Response:
        """Send a request and return the response, whatever its status.

        Raises NoAnswer, at the latest after the timeout. A write may have been executed nevertheless.
        """
        headers = [("User-Agent", "vaultdb-monitor"), *headers]
        may_retry = method == "GET" and self._http.is_connected
        try:
            async with asyncio.timeout(self._timeout_ms / 1000):
                try:
                    return await self._http.request(method, path, body, headers, bytes_max=bytes_max)
                except Unknown as error:
                    if not may_retry or isinstance(error, BadResponse) or isinstance(error.__cause__, TimeoutError):
                        raise
                    self.close()  # the node may just have closed the idle connection
                    return await self._http.request(method, path, body, headers, bytes_max=bytes_max)
        except (TimeoutError, Unavailable, Unknown) as error:
            self.close()
            raise _no_answer(error, self._timeout_ms, self._trust) from error


class RoundTripTimer(AsyncNodeHttpClient):
    async def measure_ms(self) -> int:
        """Time a TCP handshake, which the node's kernel completes even if its processes hang. Raises Unavailable."""
        started_ns = monotonic_ns()
        await self._connect()
        self.close()
        return (monotonic_ns() - started_ns) // NS_PER_MS


def _document_of(response: Response) -> dict[str, Any]:
    if response.is_from_extension and response.status != 200:
        raise NoAnswer(str(response.error())[:TEXT_CHARACTERS_MAX], status=response.status, is_from_extension=True)
    if (document := response.document()) is None:
        raise NoAnswer(f"{_NOT_A_STATUS} (HTTP status {response.status})")
    if response.status != 200:
        detail = str(response.error())[:TEXT_CHARACTERS_MAX]
        reason = detail if document.get("detail") else f"the node returned {detail}"
        raise NoAnswer(reason, status=response.status, problem=document)
    return document


def _no_answer(error: Exception, timeout_ms: int, trust: Trust | None) -> NoAnswer:
    cause = error if isinstance(error, TimeoutError) else error.__cause__
    if isinstance(cause, TimeoutError):
        return NoAnswer(f"no answer within {timeout_ms} ms")
    # A node closes the connection without giving a reason if it rejects the client certificate.
    may_be_rejected = isinstance(error, Unknown) or isinstance(cause, ConnectionResetError | BrokenPipeError | SSLError)
    if trust is not None and may_be_rejected and (expired := expired_client_certificate(trust)):
        reason = f"{expired} has expired"
        return NoAnswer(reason, certificate_error=reason, is_client_certificate=True)
    if not isinstance(cause, OSError):
        return NoAnswer(str(error))
    reason = "connection refused" if cause.errno == errno.ECONNREFUSED else tls.reason(cause).lower()
    refused = cause.errno in (errno.ECONNREFUSED, errno.ECONNRESET, errno.EPIPE)
    return NoAnswer(reason.replace("tls", "TLS"), refused=refused, certificate_error=tls.verification_error(cause))
