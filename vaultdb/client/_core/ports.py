"""Chooses the port at which a node is asked: HTTP or native. Without I/O.

HTTP is used from the first call on. The native port is faster, and replaces it once there is a connection to that port.
The connection is made in the background, so a port that is closed, filtered or used by another cluster delays no call.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.client._core.nodes import NodeEndpoint, NodePort
from vaultdb.client._core.requests import (
    HistoryRequest,
    ListMembers,
    NodeReply,
    Request,
    ScanPage,
    WatchRequest,
    WriteId,
)
from vaultdb.client._core.steps import SendStep, Steps
from vaultdb.client._transport.native_format import NATIVE_CURSOR
from vaultdb.errors import BadRequest, Unauthorized, Unavailable
from vaultdb.net.tokens import NO_TOKEN, TokenSource

CONNECT_TIMEOUT_S = 5.0
"""The timeout for a connection that is made in the background."""


class NotConnected(Unavailable):
    """No connection to the native port is free. One is being made for later calls."""


def must_be_native(request: Request) -> bool:
    """Whether a request must use the native port. A scan must continue at the port where it began, because the node's
    other port does not know its cursor.
    """
    return type(request) is ScanPage and request.cursor.startswith(NATIVE_CURSOR)


def must_be_http(request: Request) -> bool:
    """Whether the native port does not have the request."""
    return (
        type(request) is ListMembers
        or type(request) is HistoryRequest
        or (type(request) is ScanPage and bool(request.at))
    )


class PortSelector:
    """Sends requests to nodes, at the ports that it chooses."""

    def __init__(self, now_ns: Callable[[], int], login: TokenSource = NO_TOKEN) -> None:
        self._now_ns = now_ns
        self._login = login

    def send(
        self, node: NodeEndpoint, request: Request, write_id: WriteId | None, timeout_s: float
    ) -> Steps[NodeReply]:
        """Send a request to a port of the node. Raises the same errors as Transport.ask."""
        native = node.native
        if native is not None and self._should_try(native, request):
            try:
                answer: NodeReply = yield SendStep(native, request, write_id, timeout_s)
                return answer
            except NotConnected:
                pass
            except BadRequest:
                if (
                    type(request) is not WatchRequest
                ):  # older nodes do not know AUTHORS; over HTTP, there is no need to ask
                    raise
            except (Unavailable, Unauthorized) as error:
                if must_be_native(request) or (error.is_answer and not isinstance(error, Unauthorized)):
                    raise
                native.failed(self._now_ns())
        sent_token = self._login.token
        try:
            answer = yield SendStep(node.http, request, write_id, timeout_s)
        except Unauthorized:
            if not self._login.is_replaced(sent_token):
                raise
            answer = yield SendStep(node.http, request, write_id, timeout_s)
        return answer

    def _should_try(self, native: NodePort, request: Request) -> bool:
        if type(request) is WatchRequest:  # it would wait for its connection
            return native.is_open and not native.is_backing_off(self._now_ns)
        if type(request) is ScanPage and request.cursor:
            return must_be_native(request)
        return not must_be_http(request)
