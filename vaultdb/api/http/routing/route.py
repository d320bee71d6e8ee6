"""The types that describe a route: how its requests are parsed, and its documentation. The table of routes is in
routes.py.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from vaultdb.api.http.endpoints.auth import TokenPlan
from vaultdb.api.http.endpoints.cluster import AdminPlan
from vaultdb.api.http.endpoints.history import HistoryPlan
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.endpoints.scans import ScanPlan
from vaultdb.api.http.endpoints.watches import WatchPlan
from vaultdb.api.http.endpoints.writes import BatchPlan, HttpWritePlan, MultiMatchPlan
from vaultdb.api.http.protocol.checks import Headers, Parameters, RequestKind
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.schemas.header_schemas import NONE, HeaderNames
from vaultdb.api.model.node import Node

JSON = "application/json"
RAW = "application/octet-stream"

PUBLIC, ANY_TOKEN, KEYS, WRITE = "public", "any token", "keys", "write"
"""The access levels of routes, besides the cluster rights in auth/rights.py. PUBLIC needs no token, and ANY_TOKEN needs
a valid token. KEYS needs access to every key in the request, and WRITE needs write access to at least one key.
"""


class InfoPlan(NamedTuple):
    """A parsed request for information about the node or the API, such as GET /status. It has no parameters and no
    body.
    """

    respond: Callable[[Node], Awaitable[HttpResponse]]
    kind: RequestKind = RequestKind.READ
    body_bytes_max: int = 0


RangePlan = ScanPlan | WatchPlan | HistoryPlan
Plan = HttpReadPlan | HttpWritePlan | MultiMatchPlan | BatchPlan | RangePlan | AdminPlan | TokenPlan | InfoPlan
"""A request that has been parsed and checked up to its body. `dispatch.execute` executes it."""
Planner = Callable[[bytes, bytes, Headers], Plan]
"""A function that parses and checks a request up to its body. It takes the percent-decoded part of the path that
`<key>`, `<id>` or `<name>` matched, the query string and the headers. Raises Rejected if the request can be refused
without its body.
"""


class Endpoint(NamedTuple):
    """One HTTP method of a route: the function that parses its requests, and its documentation. The fields after
    `right` are only used for documentation.
    """

    method: str
    path: str
    """The path pattern. `<id>` and `<name>` match one segment, and `<key>` matches all the rest of the path."""
    plan: Planner
    right: str
    """The access right that the documentation lists as required for this endpoint. The server only checks whether this
    field is PUBLIC, in which case no token is needed. All other rights are enforced in api/auth, regardless of this
    field.
    """
    summary: str
    """A description for users. It is empty if another route has the same endpoint and documents it."""
    example_response: Any = None
    """An example of the JSON response, or None if the response is not JSON."""
    example_body: Any = None
    """An example of the request body, as JSON or bytes, or None if the endpoint takes no body."""
    query: Parameters = MappingProxyType({})
    status: int = 200
    types: tuple[str, ...] = (JSON,)
    """The media types that the response may have."""
    page: str = ""
    """The page in docs/ with more about the route."""
    takes: str = ""
    """The name of the request body's schema in schemas/bodies.py, if the body is JSON."""
    returns: str = ""
    """The name of the response body's schema."""
    items: str = ""
    """The name of the schema of each line or event, if the response is a stream."""
    headers: HeaderNames = NONE
    required: tuple[str, ...] = ()
    """The query parameters that must be given, and "body" if there must be one."""


class Route(NamedTuple):
    path: str
    operations: Mapping[str, Endpoint]
    """The operations by method. HEAD is implied by GET."""

    @property
    def documented(self) -> dict[str, Endpoint]:
        return {method: operation for method, operation in self.operations.items() if operation.summary}

    @property
    def methods(self) -> str:
        """The value of the Allow header."""
        return ", ".join(sorted({*self.operations, "OPTIONS", *(["HEAD"] if "GET" in self.operations else [])}))
