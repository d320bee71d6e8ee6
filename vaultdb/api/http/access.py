"""Decides who may call a view, and gives the view its node.

`requires` admits the caller to a view. `current_node` then checks each operation and key again (api/auth), as it does
for the Redis port.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager
from functools import partial
from typing import Any, NamedTuple, cast

from flask import current_app, g, request
from werkzeug.local import LocalProxy

from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.auth.authorized_node import Principal
from vaultdb.api.auth.rate_limits import limit_error
from vaultdb.api.auth.rights import CLUSTER_RIGHTS, Rights
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.server.loop_flask import current_call
from vaultdb.api.http.server.request import HttpRequest
from vaultdb.api.model.admin import Administration
from vaultdb.api.model.concurrency import Requester
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.node import Node
from vaultdb.api.model.results import WriteResult
from vaultdb.api.transport.connections import has_hung_up
from vaultdb.errors import Forbidden
from vaultdb.kv.commands import Command

View = Callable[..., Any]

PUBLIC, ANY_TOKEN, KEYS, PURGE, WRITE = "public", "any token", "keys", "purge", "write"
"""What a view can require besides the cluster rights in auth/rights.py. KEYS and PURGE depend on the keys in the
request, so they admit any token and leave the check to the node. WRITE needs write access to at least one prefix.
"""
BACKEND_KEY = "vaultdb.backend"
"""The key of the `Backend` in the WSGI environment, or else in the application's `extensions`."""
INFO_REQUESTS_MAX = 64
"""The maximum number of concurrent requests for each path that queries the other processes, such as /status."""
_EXEMPT_PATHS = (b"/lease/", b"/session/")


def _callers_node() -> Node:
    call = current_call()
    if "caller" not in g or (call is not None and not call.is_on_loop):  # The node is not thread-safe.
        raise RuntimeError(
            "current_node is available only in `async def` views that require authentication; use a Client elsewhere"
        )
    return cast(Node, g.caller.node)


class _NodeProxy(LocalProxy[Node]):
    """Also offers the operations of `Administration` directly, because extensions call them on `current_node`."""

    def __getattr__(self, name: str) -> Any:
        node = _callers_node()
        return getattr(node.admin() if name[0] != "_" and name in vars(Administration) else node, name)


current_node = cast(Node, _NodeProxy(_callers_node))
"""The node, restricted to the caller's rights. Only `async def` views that are not PUBLIC may use it."""


def requires(right: str, *alternatives: str) -> Callable[[View], View]:
    """Declare the rights that admit a caller to a view. Any one of them is enough."""
    if unknown := {right, *alternatives} - {PUBLIC, ANY_TOKEN, KEYS, PURGE, WRITE, *CLUSTER_RIGHTS}:
        raise ValueError(f'unknown right "{unknown.pop()}" in @requires')
    if alternatives and PUBLIC in (right, *alternatives):
        raise ValueError("PUBLIC cannot be combined with other rights in @requires")
    return _marker("requires", "required_rights", (right, *alternatives))


def audited(event: str) -> Callable[[View], View]:
    """Record each call of a view in the audit log, including refused calls."""
    return _marker("audited", "audit_event", event)


def _marker(decorator: str, name: str, value: object) -> Callable[[View], View]:
    def mark(view: View) -> View:
        if vars(view).get(name, value) != value:
            raise ValueError(f"the function {view.__name__}() has conflicting @{decorator} decorators")
        setattr(view, name, value)
        return view

    return mark


def rights_of(view: object, method: str) -> tuple[str, ...]:
    return marker_of(view, method, "required_rights") or ()


def marker_of(view: object, method: str, name: str) -> Any:
    """Return what a decorator has declared for a view, or None. A class-based view may have it on a method or class."""
    if (view_class := getattr(view, "view_class", None)) is None:
        return getattr(view, name, None)
    handler = getattr(view_class, method.lower(), getattr(view_class, "get", None) if method == "HEAD" else None)
    holders = (handler, getattr(view_class, "dispatch_request", None), view, view_class)
    return next((value for holder in holders if (value := getattr(holder, name, None))), None)


class Caller(NamedTuple):
    """The client of the current request, as `g.caller`."""

    node: Node
    headers: Headers
    principal: Principal | None = None
    """The caller's token, or None if the node requires no tokens."""

    def check(self, required: tuple[str, ...]) -> None:
        """Raise Forbidden unless the caller has one of these rights."""
        if self.principal is not None:
            _check(required, self.principal.rights)

    def requester(self, http_request: HttpRequest, required: tuple[str, ...]) -> Requester:
        """Describe the caller to the limits that its request may wait for. `required` is checked after each wait."""
        connection = http_request.connection
        found = Requester("", connection.load, lambda: http_request.is_cancelled or has_hung_up(connection.transport))
        if (principal := self.principal) is None:
            return found
        recheck = partial(principal.node.recheck_rights, partial(_check, required))
        return found._replace(token=principal.name, recheck=recheck)


def _check(required: tuple[str, ...], rights: Rights) -> None:
    if not {ANY_TOKEN, KEYS, PURGE}.isdisjoint(required) or (WRITE in required and rights.write):
        return
    if required == (WRITE,):
        raise Forbidden("this request requires a token with write access")
    rights.check(*required)


class Backend:
    """The node behind the application. With an authenticator, requests need a token."""

    def __init__(self, node: Node, authenticator: Authenticator | None = None) -> None:
        self.node = node
        self.has_rejoined = False
        """Whether /health/rejoined has succeeded since this process started."""
        self._authenticator = authenticator

    async def authenticate(self, path: bytes, headers: Headers) -> Caller:
        """Identify the client of the current request. Raises Rejected."""
        if self._authenticator is None:
            return Caller(self.node, headers)
        principal = self._authenticator.cached_principal(headers)
        if principal is None:
            principal = await self._authenticator.refresh_and_authenticate(headers, request.remote_addr or "", path)
        if (call := current_call()) is not None:
            log_in(call.request, path, principal)
        return Caller(principal.node, scoped_headers(headers, principal), principal)

    async def place(self) -> AbstractContextManager[object]:
        """Wait for a place among the requests for the current path. Raises Rejected."""
        return await self.node.concurrency_limit(INFO_REQUESTS_MAX, f"requests for {request.path}").acquire()


def current_backend() -> Backend:
    backend: Backend | None = request.environ.get(BACKEND_KEY) or current_app.extensions.get(BACKEND_KEY)
    if backend is None:
        raise RuntimeError("this application has no node; in a test, create it with MemoryNode.create_app")
    return backend


async def commit(command: Command, idempotency_key: IdempotencyKey | None) -> WriteResult:
    """Execute the command of a write request with the caller's rights."""
    count_write()
    return await current_node.write(command, queued=False, idempotency_key=idempotency_key)


def count_write() -> None:
    """Count the current request as a write in the caller's load statistics."""
    if (call := current_call()) is not None:
        call.request.connection.load.write_requests += 1


def log_in(http_request: HttpRequest, path: bytes, principal: Principal) -> None:
    """Count the request's connection against the connection limit of the client's token. If the limit is exceeded, the
    connection is closed after this request, and Busy is raised unless the request renews or ends a lease or session.
    """
    load = http_request.connection.load
    if load.counted_token == principal.name:
        return
    limit = principal.token.limits.connections
    if not load.log_in(principal.name, limit, len(http_request.body)):
        http_request.keep_alive = False
        if not path.startswith(_EXEMPT_PATHS):
            raise limit_error(principal.name, "connections", limit)


def scoped_headers(headers: Headers, principal: Principal) -> Headers:
    """Return the headers, with the Idempotency-Key replaced by one that is private to this principal."""
    key = headers.get(b"idempotency-key")
    return headers if key is None else {**headers, b"idempotency-key": principal.scope_idempotency_key(key)}
