"""The endpoints under /cluster, and PUT /log-level. Each request becomes an `AdminRequest` with this operation:

    GET    /cluster/members                     members         the leader's view; argument None
           /cluster/members?consistency=stale   members_here    this node's view; argument None
    POST   /cluster/members                     change          one change object, or {"changes": [...]}; a list of maps
    DELETE /cluster/members/<id>                change          [{"change": "remove", "id": <id>}]
    POST   /cluster/leader                      transfer        {"id": <id>}, or {} or nothing for ANY_MEMBER; a node id
    GET    /cluster/version                     versions        this node's view; argument None
    POST   /cluster/version                     upgrade         {} or nothing; argument None
    POST   /cluster/backup                      backup          executed by gateway/backup.py
           /cluster/backup?consistency=stale    backup          the same without a leader: what this node has applied
    PUT    /log-level                           log_level       {"level": "debug"}; executed by api/local_node.py

These functions only check the form of a change. The leader decides whether it is allowed.
"""

from __future__ import annotations

import json
from functools import partial
from typing import Annotated, Any, NamedTuple

from pydantic import Field, TypeAdapter, ValidationError

from vaultdb import limits
from vaultdb.api.http.protocol.checks import Headers, Parameters, RequestKind, admin_parameters, parameters
from vaultdb.api.http.protocol.json_body import (
    FieldParser,
    WrongType,
    array,
    parse,
    parse_body_fields,
    parse_fields,
    parse_members,
    string,
)
from vaultdb.api.http.protocol.responses import API_HEADER, HeaderList
from vaultdb.api.model.admin import (
    ANY_MEMBER,
    BACKUP,
    CHANGE,
    LOG_LEVEL,
    MEMBERS,
    MEMBERS_HERE,
    TRANSFER,
    UPGRADE,
    VERSIONS,
    AdminRequest,
)
from vaultdb.api.model.chunks import OpenBackup
from vaultdb.config import Host, LogLevel, MemberId, Name, Port
from vaultdb.errors import BadRequest, shown

CHANGES_MAX = 64

CONSISTENCY: Parameters = {"consistency": ("linearizable", "stale")}
_ADDRESS = ("name", "host", "http_port", "peer_port", "native_port")
_REQUIRED = {"add": _ADDRESS, "promote": ("id",), "demote": ("id",), "remove": ("id",)}
_OPTIONAL = {"add": ("id", "public_key")}


class AdminPlan(NamedTuple):
    """A parsed admin request, whose body has not been read yet."""

    kind: RequestKind
    operation: str
    body_bytes_max: int = 0
    is_stale: bool = False
    """Whether a backup may be stale, and so needs no leader."""
    argument: Any = None
    """The argument of the AdminRequest, if it comes from the URL and not from the body."""


def plan_members(_: bytes, query: bytes, _headers: Headers) -> AdminPlan:
    """Parse a request for GET /cluster/members. Raises Rejected."""
    return AdminPlan(RequestKind.READ, MEMBERS_HERE if _is_stale(parameters(query, CONSISTENCY)) else MEMBERS)


def plan_versions(_: bytes, query: bytes, _headers: Headers) -> AdminPlan:
    """Parse a request for GET /cluster/version."""
    parameters(query, {})
    return AdminPlan(RequestKind.READ, VERSIONS)


def plan_removal(name: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for DELETE /cluster/members/<id>."""
    if not (name.isdigit() and len(name) <= 5 and int(name) <= 10_000):
        raise BadRequest(
            f"the member in the path is {shown(name.decode('latin-1'))}; it must be an id, from 0 to 10000"
        )
    admin_parameters(query, headers, {})
    return AdminPlan(RequestKind.DELETE, CHANGE, argument=[{"change": "remove", "id": int(name)}])


def plan_backup(_: bytes, query: bytes, headers: Headers) -> AdminPlan:
    """Parse a request for POST /cluster/backup."""
    return AdminPlan(RequestKind.POST, BACKUP, is_stale=_is_stale(admin_parameters(query, headers, CONSISTENCY)))


def _plan_mutation(plan: AdminPlan, _: bytes, query: bytes, headers: Headers) -> AdminPlan:
    admin_parameters(query, headers, {})
    return plan


plan_change = partial(_plan_mutation, AdminPlan(RequestKind.POST, CHANGE, limits.ADMIN_BODY_BYTES_MAX))
plan_transfer = partial(_plan_mutation, AdminPlan(RequestKind.POST, TRANSFER, limits.ADMIN_BODY_BYTES_MAX))
plan_upgrade = partial(_plan_mutation, AdminPlan(RequestKind.POST, UPGRADE, limits.SMALL_BODY_BYTES_MAX))
plan_log_level = partial(_plan_mutation, AdminPlan(RequestKind.POST, LOG_LEVEL, limits.SMALL_BODY_BYTES_MAX))


def _is_stale(given: dict[str, str]) -> bool:
    return given.get("consistency") == "stale"


def parse_request(plan: AdminPlan, body: bytes) -> AdminRequest:
    """Build the AdminRequest from the parsed URL and headers in `plan`, and the body. Raises BadRequest, naming the
    wrong field, or TooLarge.
    """
    if plan.kind is RequestKind.READ or plan.argument is not None:
        return AdminRequest(plan.operation, plan.argument)
    if plan.operation == UPGRADE:
        if body and parse_members(body, "{}"):
            raise BadRequest("an upgrade takes no fields; send {} or nothing")
        return AdminRequest(UPGRADE, None)
    if plan.operation == LOG_LEVEL:
        fields = parse(body, {"level": _TYPES["level"]})
        if "level" not in fields:
            raise BadRequest('the field "level" is missing').naming(field="level")
        return AdminRequest(LOG_LEVEL, fields["level"])
    if plan.operation == TRANSFER:
        fields = parse(body, {"id": _TYPES["id"]}) if body else {}
        return AdminRequest(TRANSFER, fields.get("id", ANY_MEMBER))
    members = parse_members(body, 'a JSON object such as {"change": "promote", "id": 5}')
    if "changes" not in dict(members):
        return AdminRequest(CHANGE, [_parse_change(members)])
    changes = parse_body_fields(members, {"changes": array("changes", _parse_change)}, CHANGES_MAX)["changes"]
    if not changes:
        raise BadRequest('the field "changes" must be an array of at least one change')
    return AdminRequest(CHANGE, changes)


def _parse_change(members: Any) -> dict[str, Any]:
    """Parse one membership change, and return its fields in canonical order. Raises WrongType or BadRequest."""
    if type(members) is not tuple:
        raise WrongType("a JSON object")
    given = dict(members)
    change = given.get("change")
    if not isinstance(change, str) or change not in _REQUIRED:
        what = f"is {_abbreviated(change)}" if "change" in given else "is missing"
        message = f'the field "change" {what}; it must be one of {", ".join(_REQUIRED)}'
        raise BadRequest(message).naming(field="change")
    required = ("change", *_REQUIRED[change])
    types = {name: _TYPES[name] for name in (*required, *_OPTIONAL.get(change, ()))}
    fields = parse_fields(members, types)
    for name in required:
        if name not in fields:
            message = f'the field "{name}" is missing; "{change}" needs {", ".join(_REQUIRED[change])}'
            raise BadRequest(message).naming(field=name)
    return {name: fields[name] for name in types if name in fields}


def _field(name: str, kind: Any) -> FieldParser:
    """Return a field parser that validates the value with pydantic."""
    adapter: TypeAdapter[Any] = TypeAdapter(kind)

    def validate(value: Any) -> Any:
        try:
            return adapter.validate_python(value, strict=True)
        except ValidationError as error:
            reason = error.errors()[0]["msg"].replace("Input should be", "must be").replace("String should", "must")
            message = f'the field "{name}" {reason[0].lower()}{reason[1:]}; it is {_abbreviated(value)}'
            raise BadRequest(message).naming(field=name) from error

    return validate


_TYPES = {
    "change": string,
    "level": _field("level", LogLevel),
    "id": _field("id", MemberId),
    "name": _field("name", Name),
    "public_key": _field("public_key", Annotated[str, Field(max_length=64)]),
    "host": _field("host", Host),
    "http_port": _field("http_port", Port),
    "peer_port": _field("peer_port", Port),
    "native_port": _field("native_port", Port),
}


def _abbreviated(value: Any) -> str:
    """Return a JSON value as text of at most 60 characters, for an error message."""
    text = json.dumps(value)
    return text if len(text) <= 60 else text[:57] + "..."


def backup_headers(backup: OpenBackup) -> HeaderList:
    """Return the headers of the response to POST /cluster/backup."""
    manifest = backup.manifest
    name = f"vaultdb-{manifest.cluster}-{manifest.revision}.tar"
    return [
        API_HEADER,
        (b"content-type", b"application/x-tar"),
        (b"content-length", b"%d" % backup.size_bytes),
        (b"content-disposition", f'attachment; filename="{name}"'.encode()),
        (b"vaultdb-revision", b"%d" % manifest.revision),
        (b"vaultdb-applied-index", b"%d" % manifest.index),
    ]
