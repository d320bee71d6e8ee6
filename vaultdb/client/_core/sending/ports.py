"""Chooses between a node's HTTP port and its Redis protocol port, which the code calls "native". This module does no
I/O.

HTTP is used from the first call on. The Redis protocol is faster, and takes over once a connection to its port exists.
That connection is opened in the background, so no call is delayed by a port that is closed, filtered, or used by
another cluster.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.client._core.requests import (
    NATIVE_CURSOR,
    CheckHealth,
    HistoryRequest,
    ListMembers,
    NodeReply,
    Request,
    ScanPage,
    Txn,
    WatchRequest,
    WriteId,
)
from vaultdb.client._core.runtime.tracing import Observer
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodePort
from vaultdb.client._core.steps import SendStep, Steps
from vaultdb.errors import BadRequest, Unauthorized, Unavailable
from vaultdb.net.tokens import NO_TOKEN, TokenSource
from vaultdb.runtime.clock import ms_until

CONNECT_TIMEOUT_S = 5.0
"""The timeout for a connection that is made in the background."""
TOKEN_DELAY_MS = 1_000
_HTTP_ONLY = {ListMembers, CheckHealth, HistoryRequest}
_SPECIAL = {WatchRequest, ScanPage, Txn, *_HTTP_ONLY}
"""The requests that cannot always use the Redis protocol."""


class NotConnected(Unavailable):
    """No connection to the node's Redis protocol port is free, so this call should use HTTP. A connection is being
    opened for later calls.
    """


def must_be_native(request: Request) -> bool:
    """Return whether the request must use the Redis protocol ("native") port, because it continues a scan that started
    there. The scan's cursor is not valid over HTTP.
    """
    return type(request) is ScanPage and request.cursor.startswith(NATIVE_CURSOR)


def must_be_http(request: Request) -> bool:
    """Return whether the request exists only in the HTTP API. That includes holds, because on a pipelined connection, a
    commit could end up behind a write that waits for its hold.
    """
    if type(request) is Txn:
        return bool(request.hold)
    return bool(request.at) if type(request) is ScanPage else type(request) in _HTTP_ONLY


class PortSelector:
    """Sends a request to a node's Redis protocol port if possible, and otherwise to its HTTP port."""

    def __init__(self, now_ns: Callable[[], int], login: TokenSource = NO_TOKEN) -> None:
        self._now_ns = now_ns
        self._login = login
        self.observer = Observer()

    def send(
        self,
        node: NodeEndpoint,
        request: Request,
        write_id: WriteId | None,
        timeout_s: float,
        is_observed: bool = False,
    ) -> Steps[NodeReply]:
        """Send a request to the node, and return its reply. Raises the same errors as `Transport.send`."""
        if self.observer.is_active() and not is_observed:
            steps = self.send(node, request, write_id, timeout_s, is_observed=True)
            return (yield from self.observer.attempt(node, request, steps, self._now_ns))
        native, port = node.native, node.http
        if native is not None and self._should_try(native, request):
            try:
                answer: NodeReply = yield SendStep(native, request, write_id, timeout_s)
                return answer
            except NotConnected:
                pass
            except BadRequest:
                # Older nodes reject the AUTHORS option of a watch, which HTTP does not need.
                if type(request) is not WatchRequest:
                    raise
            except (Unavailable, Unauthorized) as error:
                if error.is_answer and not isinstance(error, Unauthorized):
                    raise
                if not must_be_native(request):
                    native.failed(self._now_ns())
                elif self.has_new_token():
                    port = native  # The transport has closed the connections that use the old token.
                else:
                    raise
        while True:
            sent_token = self._login.token
            try:
                answer = yield SendStep(port, request, write_id, timeout_s)
                return answer
            except Unauthorized:
                if not self._login.is_replaced(sent_token):
                    raise

    def has_new_token(self) -> bool:
        """Return whether the client's token has ever been replaced, after reading its file again."""
        self._login.reload()
        return self._login.changed_ns is not None

    @property
    def is_token_spreading(self) -> bool:
        """Whether the token is so new that even healthy nodes may not have applied its creation yet."""
        return self._login.changed_ns is not None and ms_until(self._login.changed_ns) > -TOKEN_DELAY_MS

    def _should_try(self, native: NodePort, request: Request) -> bool:
        if type(request) not in _SPECIAL:
            return True
        if type(request) is WatchRequest:  # a watch opens its own connection, so try only a port that is known to work
            return native.is_open and not native.is_backing_off(self._now_ns)
        if type(request) is ScanPage and request.cursor:
            return must_be_native(request)
        return not must_be_http(request)
