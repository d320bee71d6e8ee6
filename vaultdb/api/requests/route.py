"""Describes a route: how its requests are planned, and its documentation. The table of routes is in routes.py."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from types import MappingProxyType
from typing import Any, NamedTuple

from vaultdb.api.node.node import Node
from vaultdb.api.requests.actions import Action, Attempts, BatchPlan
from vaultdb.api.requests.checks import Headers, Kind, Parameters
from vaultdb.api.requests.cluster_requests import AdminPlan
from vaultdb.api.requests.header_schemas import NONE, HeaderNames
from vaultdb.api.requests.operations import KeyPlan
from vaultdb.api.requests.range_requests import RangePlan
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.token_requests import TokenPlan

JSON = "application/json"
RAW = "application/octet-stream"

PUBLIC, ANY_TOKEN, KEYS, WRITE = "public", "any token", "keys", "write"
"""The rights that routes need, besides those about the cluster (access/rights.py): none; any token; to read or write
all keys that the request names; to write some keys, whichever they are.
"""


class InquiryPlan(NamedTuple):
    """A read without parameters or a body: one question to the node, and its answer."""

    answer: Callable[[Node], Awaitable[Response]]
    kind: Kind = Kind.READ
    body_bytes_max: int = 0


Plan = KeyPlan | Action | Attempts | BatchPlan | RangePlan | AdminPlan | TokenPlan | InquiryPlan
"""A request as far as it is known without its body. `answering.answer` carries it out."""
Planner = Callable[[bytes, bytes, Headers], Plan]
"""Called with the part of the path that `<key>`, `<id>` or `<name>` stands for, percent-decoded, the query string and
the headers. Raises Rejected if the request can be refused without its body.
"""


class Operation(NamedTuple):
    """One method of a route. All fields behind `right` are for its documentation."""

    method: str
    path: str
    """`<id>` and `<name>` stand for one segment, `<key>` for all the rest of the path."""
    plan: Planner
    right: str
    """The right that a token needs for the operation."""
    what: str
    """A description. It is empty if another route has the same operation and documents it."""
    answer: Any = None
    """An example of the JSON in the answer. None if the answer is not JSON."""
    body: Any = None
    """An example of the body, as JSON or bytes. None if the operation takes no body."""
    query: Parameters = MappingProxyType({})
    status: int = 200
    types: tuple[str, ...] = (JSON,)
    """The media types of the answer."""
    page: str = ""
    """The page in docs/ with more about the route."""
    takes: str = ""
    """The name of the body's schema in schemas.py, if the body is JSON."""
    returns: str = ""
    """The same for the answer."""
    items: str = ""
    """The same for each line or event of an answer that is a stream."""
    headers: HeaderNames = NONE
    required: tuple[str, ...] = ()
    """The query parameters that must be given, and "body" if there must be one."""


class Route(NamedTuple):
    path: str
    operations: Mapping[str, Operation]
    """The operations by method. HEAD is implied by GET."""

    @property
    def page(self) -> str:
        return next((one.page for one in self.operations.values() if one.page), "")

    @property
    def documented(self) -> dict[str, Operation]:
        return {method: operation for method, operation in self.operations.items() if operation.what}

    @property
    def methods(self) -> str:
        """The value of the Allow header."""
        return ", ".join(sorted({*self.operations, "OPTIONS", *(["HEAD"] if "GET" in self.operations else [])}))
