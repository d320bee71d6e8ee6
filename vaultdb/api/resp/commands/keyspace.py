"""Commands that work on all keys, or on those that match a pattern: SCAN, KEYS, DBSIZE, FLUSHDB and others."""

from __future__ import annotations

import random

from vaultdb.api.model.node import Node, write
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import ScanSpec
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import NodeCommand
from vaultdb.api.resp.key_listing import matching_keys, scan_page
from vaultdb.api.resp.replies import OK, SYNTAX, CommandError, Reply, Unsupported
from vaultdb.api.resp.session import RedisSession
from vaultdb.errors import Rejected, Unknown
from vaultdb.kv import commands

_RANDOM_CANDIDATES_MAX = 100
_BRANCHES_MAX = 16


async def _scan(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    cursor, keys = await scan_page(node, session.key_prefix, arguments, session.level)
    return [cursor, [key.removeprefix(session.key_prefix) for key in keys]]


async def _keys(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    prefix = session.key_prefix
    return [key.removeprefix(prefix) for key in await matching_keys(node, prefix + arguments[0], session.level)]


async def _randomkey(node: Node, session: RedisSession, _: Arguments) -> Reply:
    """Return a random key. The key prefixes form a tree, so this descends along random branches until few keys are left
    to choose from.
    """
    range_ = Range.of_prefix(session.key_prefix)
    while True:
        page = await node.scans.keys(ScanSpec(range_, session.level, _RANDOM_CANDIDATES_MAX))
        if not page.more:
            return random.choice(page.rows)[0].removeprefix(session.key_prefix) if page.rows else None
        end = await node.scans.keys(ScanSpec(range_, session.level, 1, reverse=True))
        first, last = page.rows[0][0], max(key for key, _, _ in (*page.rows, *end.rows))
        length = next(
            position for position, byte in enumerate(last) if first[position : position + 1] != bytes((byte,))
        )
        branches = await _branches(node, session, range_, last[:length])
        if branches:
            branch = random.choice(branches)
            if len(branch) == length:
                return branch.removeprefix(session.key_prefix)
            range_ = Range.of_prefix(branch)


async def _branches(node: Node, session: RedisSession, range_: Range, common: bytes) -> list[bytes]:
    """Return some of the key prefixes that extend `common` by one byte. `common` itself is included if it is a key."""
    found: list[bytes] = []
    begin = random.randrange(256)
    for start, stop in ((common + bytes((begin,)), range_.end), (common, common + bytes((begin,)))):
        while len(found) < _BRANCHES_MAX and (not stop or start < stop):
            page = await node.scans.keys(ScanSpec(Range(start, stop), session.level, 1))
            if not page.rows:
                break
            branch = page.rows[0][0][: len(common) + 1]
            found.append(branch)
            start = commands.end_of_prefix(branch) if len(branch) > len(common) else branch + b"\0"
            if not start:
                break
    return found


async def _dbsize(node: Node, session: RedisSession, _: Arguments) -> Reply:
    page, _index = await node.scans.count(ScanSpec(Range.of_prefix(session.key_prefix), session.level))
    return page.keys


async def _flush(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    """Delete all keys, in several steps, because one state-machine command deletes only a limited number."""
    if len(arguments) > 1 or (arguments and arguments[0].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError(SYNTAX)
    prefix = session.key_prefix
    if session.database and not prefix:
        raise Unsupported(
            "ERR flushing is not allowed in databases 1 and 2, because they share the keys of database 0; use one of"
            " the databases 3 to 15"
        )
    has_more, has_begun = True, False
    while has_more:
        try:
            result = await write(node, commands.delete_range(prefix, commands.end_of_prefix(prefix)))
        except Rejected as refusal:
            if has_begun:
                raise Unknown(f"only some keys were deleted; flush again to finish. Cause: {refusal}") from refusal
            raise
        session.revision = max(session.revision, result.revision)
        has_more, has_begun = result.body, True
    return OK


async def _flushall(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    if session.key_prefix:
        raise Unsupported("ERR FLUSHALL is allowed only in database 0; use FLUSHDB to clear this database")
    return await _flush(node, session, arguments)


COMMANDS = (
    NodeCommand("scan cursor [MATCH pattern] [COUNT count] [TYPE type]", "Iterate over the keys",
        _scan, group="generic"),
    NodeCommand("keys pattern", "List all keys that match a pattern", _keys, group="generic"),
    NodeCommand("randomkey", "Get a random key", _randomkey, group="generic"),
    NodeCommand("dbsize", "Count all keys", _dbsize, group="server"),
    NodeCommand("flushdb [ASYNC | SYNC]", "Delete all keys", _flush, group="server", writes=True),
    NodeCommand("flushall [ASYNC | SYNC]", "Delete all keys", _flushall, group="server", writes=True),
)  # fmt: skip
