"""The endpoints that the archiver uses. Each request becomes an `AdminRequest` with this operation:

    GET    /cluster/log?after=                          read_log           argument: the index, or None
    PUT    /cluster/archiver?owner=&timeline=&abandon=  archiver_claim     argument: an ArchiverClaim
    DELETE /cluster/archiver?owner=                     archiver_release   argument: the owner
    PUT    /cluster/archiver/report                     archiver_report    argument: the fields of the body

gateway/archiving.py executes the first three, and consensus/archiving.py keeps the report.

GET /cluster/log returns a MessagePack map with the next `entries`, and the cluster's `index`, `revision`, `time_ms`,
`timeline` and `cluster_id`. It returns 410 if the node no longer has those entries.
"""

from __future__ import annotations

import re
from typing import Annotated, Any

from pydantic import BaseModel, Field, ValidationError

from vaultdb import limits
from vaultdb.api.http.endpoints.cluster import AdminPlan
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.checks import Headers, Parameters, RequestKind, admin_parameters, parameters
from vaultdb.api.http.protocol.params import optional_number
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.model.admin import (
    ARCHIVER_CLAIM,
    ARCHIVER_RELEASE,
    ARCHIVER_REPORT,
    READ_LOG,
    AdminRequest,
    ArchiverClaim,
)
from vaultdb.api.model.results import Fields
from vaultdb.config import STRICT
from vaultdb.errors import BadRequest
from vaultdb.wire.codec import pack

MSGPACK = "application/vnd.msgpack"
AFTER: Parameters = {"after": None}
OWNER: Parameters = {"owner": None}
CLAIM: Parameters = {"owner": None, "timeline": None, "abandon": None}
NAME_PATTERN = "^[A-Za-z0-9][A-Za-z0-9._-]{0,99}$"
NUMBER_MAX = 2**53 - 1

_Number = Annotated[int, Field(ge=0, le=NUMBER_MAX)]
_Fault = Annotated[str, Field(max_length=limits.ARCHIVER_FAULT_CHARACTERS_MAX)] | None


class _Report(BaseModel):
    """The body of PUT /cluster/archiver/report. schemas/status_schema.py describes the fields."""

    model_config = STRICT

    owner: Annotated[str, Field(pattern=NAME_PATTERN)]
    timeline: Annotated[str, Field(pattern=NAME_PATTERN)]
    index: _Number
    lag_ms: _Number | None
    active_since_ms: _Number
    base_ms: _Number
    base_interval_ms: _Number
    check_ms: _Number
    check_interval_ms: _Number
    gap_ms: _Number
    log_fault: _Fault
    base_fault: _Fault
    check_fault: _Fault


def plan_log(_: bytes, query: bytes, _headers: Headers) -> AdminPlan:
    """Parse a request for GET /cluster/log. Raises Rejected."""
    after = optional_number(parameters(query, AFTER), "after", 0, NUMBER_MAX, default=None)
    return AdminPlan(RequestKind.READ, READ_LOG, argument=after)


def plan_claim(_: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for PUT /cluster/archiver."""
    given = admin_parameters(query, headers, CLAIM)
    abandon = _name(given, "abandon") if "abandon" in given else None
    claim = ArchiverClaim(_name(given, "owner"), _name(given, "timeline"), abandon)
    return AdminPlan(RequestKind.PUT, ARCHIVER_CLAIM, argument=claim)


def plan_release(_: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for DELETE /cluster/archiver."""
    owner = _name(admin_parameters(query, headers, OWNER), "owner")
    return AdminPlan(RequestKind.DELETE, ARCHIVER_RELEASE, argument=owner)


def plan_report(_: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for PUT /cluster/archiver/report."""
    admin_parameters(query, headers, {})
    return AdminPlan(RequestKind.POST, ARCHIVER_REPORT, limits.ADMIN_BODY_BYTES_MAX)


def parse_report(body: bytes) -> AdminRequest:
    """Parse the JSON body of the archiver's status report. Raises BadRequest, naming the invalid field."""
    try:
        return AdminRequest(ARCHIVER_REPORT, _Report.model_validate_json(body).model_dump())
    except ValidationError as error:
        first: Any = error.errors()[0]
        field = ".".join(map(str, first["loc"]))[:60] or "the body"
        raise BadRequest(f"{field}: {first['msg']}").naming(field=field) from error


def log_response(found: Fields) -> HttpResponse:
    return responses.page(MSGPACK.encode(), pack(found))


def _name(given: dict[str, str], parameter: str) -> str:
    if not re.fullmatch(NAME_PATTERN, given.get(parameter, "")):
        raise BadRequest(f"{parameter}= must be 1 to 100 letters, digits, dots, hyphens and underscores")
    return given[parameter]
