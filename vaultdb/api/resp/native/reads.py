"""Native commands that read many keys at a time, ranges page by page, and the cluster's id and leader."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from itertools import accumulate

from vaultdb import limits
from vaultdb.api.model.node import Node, read_parts
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import ReadValues, Versioned
from vaultdb.api.model.scans import PAGE_KEYS_MAX, Row, ScanSpec
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.native import grammar
from vaultdb.api.resp.native.errors import native_command
from vaultdb.api.resp.native.grammar import RANGE, RANGE_USAGE
from vaultdb.api.resp.plans import ReadPlan
from vaultdb.api.resp.replies import EncodedReply, Reply, bulk_strings, null_reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import BadRequest
from vaultdb.kv import commands
from vaultdb.kv.store import REVISION_FIELD, VALUE_FIELD

REPLY_KEYS_MAX = 1_000
_REPLY_BYTES_MAX = limits.BATCH_ANSWER_BYTES_MAX


async def _read_keys(node: Node, arguments: Arguments) -> tuple[int, Sequence[Versioned | None]]:
    """Return the revision and the values of as many of the first keys as fit into a reply. Raises Rejected."""
    level, keys = grammar.parse_level(arguments[0]), arguments[1 : 1 + REPLY_KEYS_MAX]
    if b"" in keys or max(map(len, keys)) > limits.KEY_BYTES_MAX:
        for key in keys:
            commands.check_key(key)
    parts = await read_parts(node, keys, level, _REPLY_BYTES_MAX)
    found = [one for part in parts for one in part.found]
    sizes = [0 if one is None else len(one[VALUE_FIELD]) for one in found]
    if sum(sizes) > _REPLY_BYTES_MAX:
        found = found[: max(1, sum(size <= _REPLY_BYTES_MAX for size in accumulate(sizes)))]
    return max(part.revision for part in parts), found


async def _get(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    revision, found = await _read_keys(node, arguments)
    null = null_reply(session.protocol) + b":0\r\n"
    parts = [
        null
        if one is None
        else b"$%d\r\n%b\r\n:%d\r\n" % (len(one[VALUE_FIELD]), one[VALUE_FIELD], one[REVISION_FIELD])
        for one in found
    ]
    return EncodedReply(b"*%d\r\n:%d\r\n%b" % (1 + 2 * len(parts), revision, b"".join(parts)))


async def _values(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    revision, found = await _read_keys(node, arguments)
    return EncodedReply(b"*%d\r\n:%d\r\n%b" % (1 + len(found), revision, bulk_strings(found, session.protocol)))


def _plan_single_read(make_reply: Callable[[ReadValues], Reply], arguments: Arguments) -> ReadPlan | None:
    """Express the command as one read if it names a single key. Return None for several keys, which may need more than
    one read.
    """
    return ReadPlan(arguments[1:], make_reply, grammar.parse_level(arguments[0])) if len(arguments) == 2 else None


def _get_reply(values: ReadValues) -> Reply:
    (found,) = values.found
    return [values.revision, None, 0] if found is None else [values.revision, found[VALUE_FIELD], found[REVISION_FIELD]]


def _values_reply(values: ReadValues) -> Reply:
    (found,) = values.found
    return [values.revision, None if found is None else found[VALUE_FIELD]]


# Pages.


def _limit(name: str, text: bytes) -> int:
    limit = grammar.integer(name, text)
    if not 1 <= limit <= PAGE_KEYS_MAX:
        raise BadRequest(f"{name} is {limit}; it must be a number from 1 to {PAGE_KEYS_MAX}")
    return limit


_LIMIT: grammar.Options = {b"LIMIT": _limit, b"FINAL": None}
_SCAN: grammar.Options = {**RANGE, **_LIMIT, b"REVERSE": None, b"KEYS": None}


async def _scan(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    level, options = grammar.parse_level(arguments[0]), grammar.parse_options(arguments[1:], _SCAN)
    plan = ScanSpec(
        grammar.parse_range(options) or Range(),
        level,
        options.get(b"LIMIT"),
        keys_only=b"KEYS" in options,
        reverse=b"REVERSE" in options,
        is_final=b"FINAL" in options,
    )
    return await _read_page(node, session, plan)


async def _next(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    options = grammar.parse_options(arguments[1:], _LIMIT)
    cursor = arguments[0].decode("latin-1")
    return await _read_page(
        node, session, ScanSpec(limit=options.get(b"LIMIT"), cursor=cursor, is_final=b"FINAL" in options)
    )


async def _read_page(node: Node, session: RedisSession, plan: ScanSpec) -> Reply:
    null = null_reply(session.protocol)

    def encoded(rows: list[Row]) -> list[bytes]:
        return [
            b"$%d\r\n%b\r\n%b:%d\r\n"
            % (len(key), key, null if value is None else b"$%d\r\n%b\r\n" % (len(value), value), revision)
            for key, value, revision in rows
        ]

    state, cursor, rows = await node.scans.page(plan, encoded)
    end = null if cursor is None else b"$%d\r\n%b\r\n" % (len(cursor), cursor.encode())
    return EncodedReply(b"*%d\r\n:%d\r\n%b%b" % (2 + 3 * len(rows), state.revision, end, b"".join(rows)))


# The cluster.


async def _cluster(node: Node, _: RedisSession, __: Arguments) -> Reply:
    membership = await node.members(is_stale=True)
    return str(membership.get("cluster_id", "")).encode()


async def _leader(node: Node, _: RedisSession, __: Arguments) -> Reply:
    membership = await node.members(is_stale=True)
    for member in membership.get("members", ()):
        if member["id"] == membership["leader"] and member["name"] is not None:
            return [member["name"].encode(), member["host"].encode(), member["http_port"], member["native_port"]]
    return []


COMMANDS = (
    native_command("get level key+", "Get values and revisions at a read level",
        _get, plan=partial(_plan_single_read, _get_reply)),
    native_command("values level key+", "Get values at a read level",
        _values, plan=partial(_plan_single_read, _values_reply)),
    native_command(f"scan level [{RANGE_USAGE}] [LIMIT count] [REVERSE] [KEYS] [FINAL]",
        "Get the first page of a range, with values and revisions", _scan),
    native_command("next cursor [LIMIT count] [FINAL]", "Get the next page of a scan", _next),
    native_command("cluster", "Get the id of the node's cluster", _cluster),
    native_command("leader", "Get the current leader", _leader),
)  # fmt: skip
