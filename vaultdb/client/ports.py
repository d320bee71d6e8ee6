"""Chooses the port at which a node is asked: HTTP or native. Without I/O.

HTTP is used from the first call on. The native port is faster, and replaces it once there is a connection to that port.
The connection is made in the background, so a port that is closed, filtered or used by another cluster delays no call.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.client.native_format import NATIVE
from vaultdb.client.nodes import Node, Port
from vaultdb.client.requests import Answer, Name, Page, Past, Request, Watch, WhoServes
from vaultdb.client.steps import Ask, Steps
from vaultdb.errors import BadRequest, Unauthorized, Unavailable
from vaultdb.tokens import NO_LOGIN, Login

CONNECTING_S = 5.0
"""The timeout for a connection that is made in the background."""


class NotConnected(Unavailable):
    """No connection to the native port is free. One is being made for later calls."""


def must_be_native(request: Request) -> bool:
    """Whether a request must use the native port. A scan must continue at the port where it began, because the node's
    other port does not know its cursor.
    """
    return type(request) is Page and request.cursor.startswith(NATIVE)


def must_be_http(request: Request) -> bool:
    """Whether the native port does not have the request."""
    return type(request) is WhoServes or type(request) is Past or (type(request) is Page and bool(request.at))


class Ports:
    """Sends requests to nodes, at the ports that it chooses."""

    def __init__(self, now_ns: Callable[[], int], login: Login = NO_LOGIN) -> None:
        self._now_ns = now_ns
        self._login = login

    def ask(self, node: Node, request: Request, name: Name | None, timeout_s: float) -> Steps[Answer]:
        """Send a request to a port of the node. Raises the same errors as Transport.ask."""
        native = node.native
        if native is not None and self._is_tried(native, request):
            try:
                answer: Answer = yield Ask(native, request, name, timeout_s)
                return answer
            except NotConnected:
                pass
            except BadRequest:
                if type(request) is not Watch:  # older nodes do not know AUTHORS; over HTTP, there is no need to ask
                    raise
            except (Unavailable, Unauthorized) as error:
                if must_be_native(request) or (error.is_answer and not isinstance(error, Unauthorized)):
                    raise
                native.failed(self._now_ns())
        shown = self._login.token
        try:
            answer = yield Ask(node.http, request, name, timeout_s)
        except Unauthorized:
            if not self._login.is_replaced(shown):
                raise
            answer = yield Ask(node.http, request, name, timeout_s)
        return answer

    def _is_tried(self, native: Port, request: Request) -> bool:
        if type(request) is Watch:  # it would wait for its connection
            return native.is_open and not native.rests(self._now_ns)
        if type(request) is Page and request.cursor:
            return must_be_native(request)
        return not must_be_http(request)
