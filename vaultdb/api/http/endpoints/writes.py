"""The endpoints that write. Requests become commands, and results become responses. This module does no I/O, but
generates random ids for leases and sessions.

Each write may carry an Idempotency-Key or Vaultdb-Session header (model/idempotency.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache, partial
from types import MappingProxyType
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.http.endpoints import transactions
from vaultdb.api.http.protocol import conditions, json_body, params, responses
from vaultdb.api.http.protocol.checks import (
    UNSUPPORTED_ON_KEY_WRITES,
    UNSUPPORTED_ON_OTHER_WRITES,
    Headers,
    Parameters,
    RequestKind,
    check_write,
    checked_key,
    parameters,
    reject_unsupported,
)
from vaultdb.api.http.protocol.idempotency_headers import parse_idempotency
from vaultdb.api.http.protocol.json_body import parse_members, type_name
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.model import operations
from vaultdb.api.model.errors import too_many_operations
from vaultdb.api.model.idempotency import IdempotencyKey, parse_session
from vaultdb.api.model.operations import conditional, format_lease, grant_lease, open_session, parse_lease
from vaultdb.api.model.results import WriteResult
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

DELETE_RANGE_PARAMETERS: Parameters = {**params.RANGE_PARAMETERS, "limit": None}
APPEND_PARAMETERS: Parameters = {"prefix": None, "ttl_ms": None}


class HttpWritePlan(NamedTuple):
    """A parsed write request whose body has not been read yet. With the body, it becomes one command of the state
    machine.
    """

    kind: RequestKind
    body_bytes_max: int
    make_command: Callable[[bytes, bytes], Command]
    """Builds the command from `key` and the body. Raises BadRequest or TooLarge."""
    make_response: Callable[[Command, WriteResult], HttpResponse]
    idempotency_key: IdempotencyKey | None
    key: bytes = b""
    """The key that the path names, if there is one."""
    queued: bool = False
    """Whether to respond as soon as the write is queued, before it is committed."""
    is_key_independent: bool = True
    """Whether this parsed request stays valid if `key` is replaced. Only then can it be cached for requests that differ
    in their key.
    """


class MultiMatchPlan(NamedTuple):
    """A parsed write request whose If-Match lists several revisions. It has one conditional write for each revision.
    They are tried in order, and at most one succeeds.
    """

    attempts: tuple[HttpWritePlan, ...]

    @property
    def kind(self) -> RequestKind:
        return self.attempts[0].kind

    @property
    def body_bytes_max(self) -> int:
        return self.attempts[0].body_bytes_max


@dataclass(frozen=True, slots=True)
class BatchPlan:
    """A parsed request for POST /batch, without its body. batches.py parses and executes the body."""

    idempotency_key: IdempotencyKey | None
    kind: RequestKind = RequestKind.POST
    body_bytes_max: int = limits.HTTP_BODY_BYTES_MAX


def _plan_write(
    kind: RequestKind, body_bytes_max: int, key: bytes, query: bytes, headers: Headers
) -> HttpWritePlan | MultiMatchPlan:
    """Parse the URL and headers of PUT or DELETE /key/<key>, or of POST /key, whose keys are in its body. Raises
    Rejected.
    """
    if kind is not RequestKind.POST:
        checked_key(key)
    check_write(headers)
    queued, ttl_ms, lease = _write_parameters(query, kind)
    reject_unsupported(headers, UNSUPPORTED_ON_OTHER_WRITES if kind is RequestKind.POST else UNSUPPORTED_ON_KEY_WRITES)
    if_match, if_none_match = headers.get(conditions.IF_MATCH), headers.get(conditions.IF_NONE_MATCH)
    revisions = () if if_match is None else conditions.if_match_revisions(if_match)
    compares = conditions.comparisons(key, None if len(revisions) > 1 else if_match, if_none_match)
    idempotency_key = parse_idempotency(headers)
    if queued and (compares or revisions or idempotency_key):
        what = "exactly once" if idempotency_key else "a condition"
        raise BadRequest(f"ack=queued is answered before the commit, so it cannot promise {what}; send it without")
    make_plan = partial(_key_write_plan, kind, body_bytes_max, key, queued, ttl_ms, lease)
    if len(revisions) < 2:
        return make_plan(compares, idempotency_key)
    if idempotency_key is not None and idempotency_key.session:
        raise BadRequest("in a session, If-Match can have only one entity tag, because each tag needs a number")
    return MultiMatchPlan(
        tuple(
            make_plan(
                (commands.compare_revision(key, revision), *compares),
                None if idempotency_key is None else idempotency_key.nth(position),
            )
            for position, revision in enumerate(revisions)
        )
    )


def _key_write_plan(
    kind: RequestKind,
    body_bytes_max: int,
    key: bytes,
    queued: bool,
    ttl_ms: int,
    lease: int,
    compares: tuple[commands.Compare, ...],
    idempotency_key: IdempotencyKey | None,
) -> HttpWritePlan:
    """Return an object that builds the command and the response for a put or delete. The response has status 412 if one
    of `compares` does not hold.
    """

    def make_command(key: bytes, body: bytes) -> Command:
        if kind is RequestKind.POST:
            return commands.put(parse_pairs(body), ttl_ms=ttl_ms, lease=lease)
        operation: commands.Op
        if kind is RequestKind.DELETE:
            operation = commands.op_delete(key)
        else:
            operation = commands.op_put(key, body, ttl_ms=ttl_ms, lease=lease)
        return conditional(compares, operation, key) if compares else operations.as_command(operation)

    answer = partial(responses.written, kind, queued)
    return HttpWritePlan(kind, body_bytes_max, make_command, answer, idempotency_key, key, queued, not compares)


plan_put = partial(_plan_write, RequestKind.PUT, limits.VALUE_BYTES_MAX)
plan_delete = partial(_plan_write, RequestKind.DELETE, 0)
plan_put_many = partial(_plan_write, RequestKind.POST, limits.HTTP_BODY_BYTES_MAX)


DELETE_PARAMETERS: Parameters = {"ack": ("committed", "queued")}
PUT_PARAMETERS: Parameters = {**DELETE_PARAMETERS, "ttl_ms": None, "lease": None}


@lru_cache(maxsize=64)
def _write_parameters(query: bytes, kind: RequestKind) -> tuple[bool, int, int]:
    """Parse the query string of a write, and return (queued, ttl_ms, lease)."""
    given = parameters(query, DELETE_PARAMETERS if kind is RequestKind.DELETE else PUT_PARAMETERS)
    ttl_ms = params.optional_number(given, "ttl_ms", 1, limits.TTL_MS_MAX, default=0)
    lease = operations.parse_lease(given["lease"]) if "lease" in given else 0
    if ttl_ms and lease:
        raise BadRequest("ttl_ms and lease exclude each other; a key has one of them at most")
    return given.get("ack") == "queued", ttl_ms, lease


def parse_pairs(body: bytes) -> list[tuple[bytes, bytes]]:
    """Parse a JSON object of strings into keys and values. Raises BadRequest or TooLarge."""
    wanted = 'a JSON object of keys and string values, such as {"price": "100.50"}'
    members = parse_members(body, wanted, limits.COMMAND_OPERATIONS_MAX)
    if len(members) > limits.COMMAND_OPERATIONS_MAX:
        raise too_many_operations(limits.COMMAND_OPERATIONS_MAX)
    pairs: dict[bytes, bytes] = {}
    for key, value in members:
        if type(value) is not str:
            message = f"the value of {shown(key)} is {type_name(value)}; values must be JSON strings"
            raise BadRequest(f'{message} (write "100.5", not 100.5), or PUT the bytes to /key/<key>').naming(key=key)
        try:
            pairs[key.encode()] = value.encode()
        except UnicodeEncodeError as error:
            raise BadRequest(f"the key or value of {shown(key)} has half a surrogate pair; it is no text") from error
    if not pairs:
        raise BadRequest("the JSON object is empty; it must have at least one key")
    if len(pairs) < len(members):
        ((key, _),) = Counter(key for key, _ in members).most_common(1)
        raise BadRequest(f"the key {shown(key)} is given twice in the JSON object").naming(key=key)
    return list(pairs.items())


def plan_transaction(_: bytes, query: bytes, headers: Headers) -> HttpWritePlan:
    """Parse the URL and headers of POST /txn. Raises Rejected."""
    _write_query(query, headers)
    return HttpWritePlan(
        RequestKind.POST,
        limits.HTTP_BODY_BYTES_MAX,
        lambda _key, body: transactions.parse_transaction(body),
        lambda command, result: responses.write_document(transactions.result_document(command, result), result),
        parse_idempotency(headers),
    )


def plan_batch(_: bytes, query: bytes, headers: Headers) -> BatchPlan:
    """Parse the URL and headers of POST /batch."""
    _write_query(query, headers)
    return BatchPlan(parse_idempotency(headers))


def plan_increment(key: bytes, query: bytes, headers: Headers) -> HttpWritePlan:
    """Parse the URL and headers of POST /key/<key>/increment."""
    _write_query(query, headers)
    return HttpWritePlan(
        RequestKind.POST,
        limits.SMALL_BODY_BYTES_MAX,
        _increment,
        _increment_response,
        parse_idempotency(headers),
        checked_key(key),
    )


def plan_append(_: bytes, query: bytes, headers: Headers) -> HttpWritePlan:
    """Parse the URL and headers of POST /append."""
    given = _write_query(query, headers, APPEND_PARAMETERS)
    if "prefix" not in given:
        raise BadRequest("the parameter prefix is missing; it names the tape, as in prefix=trades/")
    prefix = params.parse_key("prefix", given["prefix"], may_be_empty=True)
    commands.check_tape_prefix(prefix)
    ttl_ms = params.optional_number(given, "ttl_ms", 1, limits.TTL_MS_MAX, default=0)

    def answer(_command: Command, result: WriteResult) -> HttpResponse:
        document = transactions.appended(prefix, result.body, result.revision)
        return responses.write_document(document, result, headers=[(b"etag", b'"%d"' % result.revision)])

    return HttpWritePlan(
        RequestKind.POST,
        limits.VALUE_BYTES_MAX,
        lambda _key, body: commands.append(prefix, body, ttl_ms=ttl_ms),
        answer,
        parse_idempotency(headers),
    )


def plan_delete_range(_: bytes, query: bytes, headers: Headers) -> HttpWritePlan:
    """Parse a request for DELETE /keys."""
    given = _write_query(query, headers, DELETE_RANGE_PARAMETERS)
    bounds = params.parse_range(given)
    if bounds is None:
        raise BadRequest("no range is given; name prefix, or start and end, or prefix= for every key")
    limit = limits.COMMAND_OPERATIONS_MAX
    command = commands.delete_range(*bounds, params.optional_number(given, "limit", 1, limit, default=limit))

    def answer(_command: Command, result: WriteResult) -> HttpResponse:
        return responses.write_document(
            {"revision": result.revision, "deleted": result.keys, "more": result.body}, result
        )

    return HttpWritePlan(RequestKind.DELETE, 0, lambda _key, _body: command, answer, parse_idempotency(headers))


def _increment(key: bytes, body: bytes) -> Command:
    fields = json_body.parse(body, transactions.INCREMENT_FIELDS) if body else {}
    return commands.increment(key, fields.get("by", 1), fields.get("min"), fields.get("max"))


def _increment_response(_command: Command, result: WriteResult) -> HttpResponse:
    headers = [(b"etag", b'"%d"' % result.revision)] if result.keys else []
    return responses.write_document({"revision": result.revision, "value": result.body}, result, headers=headers)


def _write_query(query: bytes, headers: Headers, allowed: Parameters = MappingProxyType({})) -> dict[str, str]:
    """Check the headers of a write that supports no conditions, and return its query parameters."""
    check_write(headers)
    reject_unsupported(headers, UNSUPPORTED_ON_OTHER_WRITES)
    return parameters(query, allowed)


# Leases and sessions.


def _created_response(command: Command, result: WriteResult) -> HttpResponse:
    assert isinstance(command, commands.LeaseGrant | commands.SessionOpen)
    kind, name = _kind_and_name(command)
    document = {kind: name, "ttl_ms": command.ttl_ms, "revision": result.revision}
    return responses.write_document(document, result, 201, [(b"location", f"/{kind}/{name}".encode())])


def _renewed_response(command: Command, result: WriteResult) -> HttpResponse:
    kind, name = _kind_and_name(command)
    ttl = {"ttl_ms": result.body} if kind == "lease" else {}
    return responses.write_document({kind: name, **ttl, "revision": result.revision}, result)


def _ended_response(command: Command, result: WriteResult) -> HttpResponse:
    kind, name = _kind_and_name(command)
    deleted = {"deleted": result.keys} if kind == "lease" else {}
    return responses.write_document({kind: name, **deleted, "revision": result.revision}, result)


def _kind_and_name(command: Command) -> tuple[str, str]:
    if isinstance(command, commands.LeaseGrant | commands.LeaseCommand):
        return "lease", format_lease(command.lease)
    assert isinstance(command, commands.SessionOpen | commands.SessionControl)
    return "session", command.session.hex()


def _plan_create(
    make: Callable[[IdempotencyKey | None, int], Command], _: bytes, query: bytes, headers: Headers
) -> HttpWritePlan:
    """Parse the URL and headers of a request for a new lease or session."""
    _write_query(query, headers)
    idempotency_key = parse_idempotency(headers)

    def make_command(_key: bytes, body: bytes) -> Command:
        fields = json_body.parse(body, {"ttl_ms": json_body.integer})
        if "ttl_ms" not in fields:
            raise BadRequest('the field "ttl_ms" is missing: how long it lives without being kept alive')
        return make(idempotency_key, fields["ttl_ms"])

    return HttpWritePlan(
        RequestKind.POST, limits.SMALL_BODY_BYTES_MAX, make_command, _created_response, idempotency_key
    )


def _plan_by_id(
    kind: RequestKind, make: Callable[[Any], Command], name: bytes, query: bytes, headers: Headers
) -> HttpWritePlan:
    """Parse a request that renews or ends the lease or session named in the path."""
    is_lease = make in (commands.lease_keep, commands.lease_revoke)
    command = make(parse_lease(name.decode("latin-1")) if is_lease else parse_session(name))
    _write_query(query, headers)
    return HttpWritePlan(
        kind,
        0,
        lambda _key, _body: command,
        _renewed_response if kind is RequestKind.POST else _ended_response,
        parse_idempotency(headers),
    )


plan_grant = partial(_plan_create, grant_lease)
plan_keepalive = partial(_plan_by_id, RequestKind.POST, commands.lease_keep)
plan_revoke = partial(_plan_by_id, RequestKind.DELETE, commands.lease_revoke)
plan_open = partial(_plan_create, open_session)
plan_session_keepalive = partial(_plan_by_id, RequestKind.POST, commands.session_keep)
plan_close = partial(_plan_by_id, RequestKind.DELETE, commands.session_close)
