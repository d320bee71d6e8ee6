"""Plans all writes: requests become commands, and results become responses. Pure, except that names of leases and
sessions are drawn at random.

Each write may carry Idempotency-Key or Vaultdb-Session (once.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass
from functools import lru_cache, partial
from types import MappingProxyType
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.api.requests import conditions, json_body, levels, ranges, responses, single, transactions
from vaultdb.api.requests.checks import (
    UNHEEDED_ON_ACTIONS,
    UNHEEDED_ON_WRITES,
    Headers,
    Kind,
    Parameters,
    check_write,
    checked_key,
    parameters,
    refuse_unheeded,
)
from vaultdb.api.requests.json_body import kind_of, members_of, too_many
from vaultdb.api.requests.once import Once, drawn, once_of, session_of
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.results import WriteResult
from vaultdb.api.requests.single import lease_of, shown_lease
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

DELETE_RANGE_PARAMETERS: Parameters = {**ranges.PARAMETERS, "limit": None}


class Action(NamedTuple):
    """A write, as far as it is known without its body."""

    kind: Kind
    body_bytes_max: int
    command_of: Callable[[bytes, bytes], Command]
    """Makes the command from `key` and the body. Raises BadRequest or TooLarge."""
    answer: Callable[[Command, WriteResult], Response]
    once: Once | None
    key: bytes = b""
    """The key that the path names, if there is one."""
    queued: bool = False
    """Whether to answer before the commit."""
    is_for_any_key: bool = True
    """Whether it would be the same for another key."""


class Attempts(NamedTuple):
    """A write that may replace one of several revisions of a key: one for each. At most one of them succeeds."""

    actions: tuple[Action, ...]

    @property
    def kind(self) -> Kind:
        return self.actions[0].kind

    @property
    def body_bytes_max(self) -> int:
        return self.actions[0].body_bytes_max


@dataclass(frozen=True, slots=True)
class BatchPlan:
    """POST /batch. The other steps are in batches.py."""

    once: Once | None
    kind: Kind = Kind.POST
    body_bytes_max: int = limits.HTTP_BODY_BYTES_MAX


def _plan_write(kind: Kind, body_bytes_max: int, key: bytes, query: bytes, headers: Headers) -> Action | Attempts:
    """PUT and DELETE /key/<key>, and POST /key, whose keys are in its body. Raises Rejected."""
    if kind is not Kind.POST:
        checked_key(key)
    check_write(headers)
    queued, ttl_ms, lease = _write_parameters(query, kind)
    refuse_unheeded(headers, UNHEEDED_ON_ACTIONS if kind is Kind.POST else UNHEEDED_ON_WRITES)
    if_match, if_none_match = headers.get(conditions.IF_MATCH), headers.get(conditions.IF_NONE_MATCH)
    revisions = () if if_match is None else conditions.matched(if_match)
    compares = conditions.comparisons(key, None if len(revisions) > 1 else if_match, if_none_match)
    once = once_of(headers)
    if queued and (compares or revisions or once):
        what = "exactly once" if once else "a condition"
        raise BadRequest(f"ack=queued is answered before the commit, so it cannot promise {what}; send it without")
    action = partial(_key_action, kind, body_bytes_max, key, queued, ttl_ms, lease)
    if len(revisions) < 2:
        return action(compares, once)
    if once is not None and once.session:
        raise BadRequest("in a session, If-Match can have only one entity tag, because each tag needs a number")
    return Attempts(
        tuple(
            action((commands.compare_revision(key, revision), *compares), None if once is None else once.nth(place))
            for place, revision in enumerate(revisions)
        )
    )


def _key_action(
    kind: Kind,
    body_bytes_max: int,
    key: bytes,
    queued: bool,
    ttl_ms: int,
    lease: int,
    compares: tuple[conditions.Comparison, ...],
    once: Once | None,
) -> Action:
    """The answer is 412 if one of `compares` does not hold."""

    def command_of(key: bytes, body: bytes) -> Command:
        if kind is Kind.POST:
            return commands.put(pairs_of(body), ttl_ms=ttl_ms, lease=lease)
        if kind is Kind.DELETE:
            operation = commands.op_delete(key)
        else:
            operation = commands.op_put(key, body, ttl_ms=ttl_ms, lease=lease)
        return conditions.guarded(compares, operation, key) if compares else single.alone(operation)

    answer = partial(responses.written, kind, queued)
    return Action(kind, body_bytes_max, command_of, answer, once, key, queued, not compares)


plan_put = partial(_plan_write, Kind.PUT, limits.VALUE_BYTES_MAX)
plan_delete = partial(_plan_write, Kind.DELETE, 0)
plan_put_many = partial(_plan_write, Kind.POST, limits.HTTP_BODY_BYTES_MAX)


DELETE_PARAMETERS: Parameters = {"ack": ("committed", "queued")}
PUT_PARAMETERS: Parameters = {**DELETE_PARAMETERS, "ttl_ms": None, "lease": None}


@lru_cache(maxsize=64)
def _write_parameters(query: bytes, kind: Kind) -> tuple[bool, int, int]:
    """The values of ack=queued, ttl_ms and lease."""
    chosen = parameters(query, DELETE_PARAMETERS if kind is Kind.DELETE else PUT_PARAMETERS)
    ttl_ms = levels.number_in(chosen, "ttl_ms", 1, limits.TTL_MS_MAX, default=0)
    lease = single.lease_of(chosen["lease"]) if "lease" in chosen else 0
    if ttl_ms and lease:
        raise BadRequest("ttl_ms and lease exclude each other; a key has one of them at most")
    return chosen.get("ack") == "queued", ttl_ms, lease


def pairs_of(body: bytes) -> list[tuple[bytes, bytes]]:
    """The keys and values of a JSON object of strings. Raises BadRequest, naming the fault, or TooLarge."""
    wanted = 'a JSON object of keys and string values, such as {"price": "100.50"}'
    members = members_of(body, wanted, limits.COMMAND_OPERATIONS_MAX)
    if len(members) > limits.COMMAND_OPERATIONS_MAX:
        raise too_many(limits.COMMAND_OPERATIONS_MAX)
    pairs: dict[bytes, bytes] = {}
    for key, value in members:
        if type(value) is not str:
            sentence = f"the value of {shown(key)} is {kind_of(value)}; values must be JSON strings"
            raise BadRequest(f'{sentence} (write "100.5", not 100.5), or PUT the bytes to /key/<key>').naming(key=key)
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


def plan_transaction(_: bytes, query: bytes, headers: Headers) -> Action:
    """POST /txn. This and all other planners here raise Rejected."""
    checked(query, headers)
    return Action(
        Kind.POST,
        limits.HTTP_BODY_BYTES_MAX,
        lambda _key, body: transactions.command_of(body),
        lambda command, result: responses.acted(transactions.document_of(command, result), result),
        once_of(headers),
    )


def plan_batch(_: bytes, query: bytes, headers: Headers) -> BatchPlan:
    """POST /batch."""
    checked(query, headers)
    return BatchPlan(once_of(headers))


def plan_increment(key: bytes, query: bytes, headers: Headers) -> Action:
    """POST /key/<key>/increment."""
    checked(query, headers)
    return Action(Kind.POST, limits.SMALL_BODY_BYTES_MAX, _increment, _incremented, once_of(headers), checked_key(key))


def plan_delete_range(_: bytes, query: bytes, headers: Headers) -> Action:
    """DELETE /keys."""
    chosen = checked(query, headers, DELETE_RANGE_PARAMETERS)
    bounds = ranges.range_of(chosen)
    if bounds is None:
        raise BadRequest("no range is given; name prefix, or start and end, or prefix= for every key")
    most = limits.COMMAND_OPERATIONS_MAX
    command = commands.delete_range(*bounds, levels.number_in(chosen, "limit", 1, most, default=most))

    def answer(_command: Command, result: WriteResult) -> Response:
        return responses.acted({"revision": result.revision, "deleted": result.keys, "more": result.body}, result)

    return Action(Kind.DELETE, 0, lambda _key, _body: command, answer, once_of(headers))


def _increment(key: bytes, body: bytes) -> Command:
    fields = json_body.parse(body, dict.fromkeys(("by", "min", "max"), json_body.integer)) if body else {}
    return commands.increment(key, fields.get("by", 1), fields.get("min"), fields.get("max"))


def _incremented(_command: Command, result: WriteResult) -> Response:
    headers = [(b"etag", b'"%d"' % result.revision)] if result.keys else []
    return responses.acted({"revision": result.revision, "value": result.body}, result, headers=headers)


def checked(query: bytes, headers: Headers, allowed: Parameters = MappingProxyType({})) -> dict[str, str]:
    """Check the headers of an action, and return its parameters."""
    check_write(headers)
    refuse_unheeded(headers, UNHEEDED_ON_ACTIONS)
    return parameters(query, allowed)


# Leases and sessions.


SESSION_BYTES = 16
_LEASE_BYTES = 8


def grant(once: Once | None, ttl_ms: int) -> Command:
    """A command for a new lease. Every try of the same write asks for the same lease."""
    drawn_bits = int.from_bytes(drawn(once, b"lease", _LEASE_BYTES), "big")
    return commands.lease_grant((drawn_bits >> 1) or 1, ttl_ms)


def open_session(once: Once | None, ttl_ms: int) -> Command:
    """A command for a new session. Every try of the same write asks for the same session."""
    return commands.session_open(drawn(once, b"session", SESSION_BYTES), ttl_ms)


def _opened(command: Command, result: WriteResult) -> Response:
    kind, name = _kind_and_name(command)
    document = {kind: name, "ttl_ms": command[2], "revision": result.revision}
    return responses.acted(document, result, 201, [(b"location", f"/{kind}/{name}".encode())])


def _kept(command: Command, result: WriteResult) -> Response:
    kind, name = _kind_and_name(command)
    ttl = {"ttl_ms": result.body} if kind == "lease" else {}
    return responses.acted({kind: name, **ttl, "revision": result.revision}, result)


def _ended(command: Command, result: WriteResult) -> Response:
    kind, name = _kind_and_name(command)
    deleted = {"deleted": result.keys} if kind == "lease" else {}
    return responses.acted({kind: name, **deleted, "revision": result.revision}, result)


def _kind_and_name(command: Command) -> tuple[str, str]:
    name = command[1]
    return ("lease", shown_lease(name)) if isinstance(name, int) else ("session", name.hex())


def _plan_opening(make: Callable[[Once | None, int], Command], _: bytes, query: bytes, headers: Headers) -> Action:
    """Plan a request for a new lease or session."""
    checked(query, headers)
    once = once_of(headers)

    def command_of(_key: bytes, body: bytes) -> Command:
        fields = json_body.parse(body, {"ttl_ms": json_body.integer})
        if "ttl_ms" not in fields:
            raise BadRequest('the field "ttl_ms" is missing: how long it lives without being kept alive')
        return make(once, fields["ttl_ms"])

    return Action(Kind.POST, limits.SMALL_BODY_BYTES_MAX, command_of, _opened, once)


def _plan_naming(kind: Kind, make: Callable[[Any], Command], name: bytes, query: bytes, headers: Headers) -> Action:
    """Plan a request about the lease or session that the path names."""
    is_lease = make in (commands.lease_keep, commands.lease_revoke)
    command = make(lease_of(name.decode("latin-1")) if is_lease else session_of(name))
    checked(query, headers)
    return Action(kind, 0, lambda _key, _body: command, _kept if kind is Kind.POST else _ended, once_of(headers))


plan_grant = partial(_plan_opening, grant)
plan_keepalive = partial(_plan_naming, Kind.POST, commands.lease_keep)
plan_revoke = partial(_plan_naming, Kind.DELETE, commands.lease_revoke)
plan_open = partial(_plan_opening, open_session)
plan_session_keepalive = partial(_plan_naming, Kind.POST, commands.session_keep)
plan_close = partial(_plan_naming, Kind.DELETE, commands.session_close)
