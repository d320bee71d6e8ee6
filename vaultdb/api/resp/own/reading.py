"""Reading many keys at a time, and ranges page by page."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate

from vaultdb import limits
from vaultdb.api.node.node import Node, read_parts
from vaultdb.api.requests.cluster_requests import MEMBERS_HERE, AdminRequest
from vaultdb.api.requests.json_rows import Row
from vaultdb.api.requests.range_requests import PAGE_KEYS_MAX, ScanPlan
from vaultdb.api.requests.ranges import Range
from vaultdb.api.requests.results import Values, Versioned
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.own import grammar
from vaultdb.api.resp.own.failures import own_command
from vaultdb.api.resp.own.grammar import RANGE, RANGE_USAGE
from vaultdb.api.resp.plans import Look
from vaultdb.api.resp.replies import Raw, Reply, bulk_strings, null_of
from vaultdb.api.resp.session import Session
from vaultdb.errors import BadRequest
from vaultdb.kv import commands

ANSWER_KEYS_MAX = 1_000
_ROOM_BYTES = limits.BATCH_ANSWER_BYTES_MAX


async def _found(node: Node, arguments: Arguments) -> tuple[int, Sequence[Versioned | None]]:
    """The revision, and the values of the first keys, as many as fit into an answer. Raises Rejected."""
    level, keys = grammar.level_of(arguments[0]), arguments[1 : 1 + ANSWER_KEYS_MAX]
    if b"" in keys or max(map(len, keys)) > limits.KEY_BYTES_MAX:
        for key in keys:
            commands.check_key(key)
    parts = await read_parts(node, keys, level, _ROOM_BYTES)
    found = [one for part in parts for one in part.found]
    sizes = [0 if one is None else len(one[0]) for one in found]
    if sum(sizes) > _ROOM_BYTES:
        found = found[: max(1, sum(size <= _ROOM_BYTES for size in accumulate(sizes)))]
    return max(part.revision for part in parts), found


async def _get(node: Node, session: Session, arguments: Arguments) -> Reply:
    revision, found = await _found(node, arguments)
    null = null_of(session.protocol) + b":0\r\n"
    parts = [null if one is None else b"$%d\r\n%b\r\n:%d\r\n" % (len(one[0]), one[0], one[1]) for one in found]
    return Raw(b"*%d\r\n:%d\r\n%b" % (1 + 2 * len(parts), revision, b"".join(parts)))


async def _values(node: Node, session: Session, arguments: Arguments) -> Reply:
    revision, found = await _found(node, arguments)
    return Raw(b"*%d\r\n:%d\r\n%b" % (1 + len(found), revision, bulk_strings(found, null_of(session.protocol))))


def _plan(answer: Callable[[Values], Reply], arguments: Arguments) -> Look | None:
    """For one key. Reading several may take more than one question."""
    return Look(arguments[1:], answer, grammar.level_of(arguments[0])) if len(arguments) == 2 else None


def _entry(values: Values) -> Reply:
    (found,) = values.found
    return [values.revision, None, 0] if found is None else [values.revision, found[0], found[1]]


def _value(values: Values) -> Reply:
    (found,) = values.found
    return [values.revision, None if found is None else found[0]]


# Pages.


def _limit(name: str, text: bytes) -> int:
    limit = grammar.integer(name, text)
    if not 1 <= limit <= PAGE_KEYS_MAX:
        raise BadRequest(f"{name} must be a number from 1 to {PAGE_KEYS_MAX}")
    return limit


_LIMIT = {b"LIMIT": _limit}
_SCAN: grammar.Options = {**RANGE, **_LIMIT, b"REVERSE": None, b"KEYS": None}


async def _scan(node: Node, session: Session, arguments: Arguments) -> Reply:
    level, given = grammar.level_of(arguments[0]), grammar.options_of(arguments[1:], _SCAN)
    plan = ScanPlan(
        grammar.range_of(given) or Range(),
        level,
        given.get(b"LIMIT"),
        keys_only=b"KEYS" in given,
        reverse=b"REVERSE" in given,
    )
    return await _sheet(node, session, plan)


async def _next(node: Node, session: Session, arguments: Arguments) -> Reply:
    given = grammar.options_of(arguments[1:], _LIMIT)
    cursor = arguments[0].decode("latin-1")
    return await _sheet(node, session, ScanPlan(limit=given.get(b"LIMIT"), cursor=cursor))


async def _sheet(node: Node, session: Session, plan: ScanPlan) -> Reply:
    null = null_of(session.protocol)

    def encoded(rows: list[Row]) -> list[bytes]:
        return [
            b"$%d\r\n%b\r\n%b:%d\r\n"
            % (len(key), key, null if value is None else b"$%d\r\n%b\r\n" % (len(value), value), revision)
            for key, value, revision in rows
        ]

    revision, cursor, rows = await node.scans.sheet(plan, encoded)
    end = null if cursor is None else b"$%d\r\n%b\r\n" % (len(cursor), cursor.encode())
    return Raw(b"*%d\r\n:%d\r\n%b%b" % (2 + 3 * len(rows), revision, end, b"".join(rows)))


# The cluster.


async def _cluster(node: Node, _: Session, __: Arguments) -> Reply:
    told = await node.admin(AdminRequest(MEMBERS_HERE, None))
    return str(told.get("cluster_id", "")).encode()


async def _leader(node: Node, _: Session, __: Arguments) -> Reply:
    told = await node.admin(AdminRequest(MEMBERS_HERE, None))
    for member in told.get("members", ()):
        if member["id"] == told["leader"] and member["name"] is not None:
            return [member["name"].encode(), member["host"].encode(), member["http_port"], member["native_port"]]
    return []


COMMANDS = (
    own_command("get level key+", "Values and revisions of keys, at a read level",
        plan=partial(_plan, _entry), ask=_get),
    own_command("values level key+", "Values of keys, at a read level", plan=partial(_plan, _value), ask=_values),
    own_command(f"scan level [{RANGE_USAGE}] [LIMIT count] [REVERSE] [KEYS]",
        "The first keys of a range, with their values and revisions", ask=_scan),
    own_command("next cursor [LIMIT count]", "The next ones of the same state", ask=_next),
    own_command("cluster", "The id of the node's cluster", ask=_cluster),
    own_command("leader", "The node that leads", ask=_leader),
)  # fmt: skip
