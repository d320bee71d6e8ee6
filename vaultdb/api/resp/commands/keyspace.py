"""Commands that work on all keys, or on those that match a pattern: SCAN, KEYS, DBSIZE, FLUSHDB and others."""

from __future__ import annotations

import random
import secrets
from collections import OrderedDict

from vaultdb import limits
from vaultdb.api.model.node import Node, write
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import PAGE_KEYS_MAX, ScanSpec
from vaultdb.api.resp.arguments import Arguments
from vaultdb.api.resp.command import NodeCommand
from vaultdb.api.resp.commands.hashes import type_of
from vaultdb.api.resp.datatypes.scanning import CURSORS_MAX, parse_cursor, scan_options
from vaultdb.api.resp.key_listing import JOB, matching_keys, select_keys
from vaultdb.api.resp.replies import OK, SYNTAX, CommandError, Reply
from vaultdb.api.resp.session import RedisSession
from vaultdb.api.resp.txn.optimistic import read_all
from vaultdb.errors import Rejected, Unknown
from vaultdb.kv import commands
from vaultdb.kv.store import VALUE_FIELD
from vaultdb.runtime import loop_slices

_TYPED_KEYS_MAX = limits.REDIS_ANSWER_BYTES_MAX // limits.VALUE_BYTES_MAX
"""The maximum number of keys in one page of SCAN with TYPE, which has to read their values."""
_RANDOM_CANDIDATES_MAX = 100
_BRANCHES_MAX = 16


class ScanCursors:
    """Maps the cursors of SCAN to the keys at which the scans continue.

    Cursors are below 2^53, because some clients keep them in a float. They are valid only in this process, not on
    another node or after a restart.
    """

    def __init__(self) -> None:
        self._next = 1 + secrets.randbits(52)
        self._next_keys: OrderedDict[int, bytes] = OrderedDict()

    def add(self, key: bytes) -> int:
        """Return a new cursor that continues at `key`. Beyond CURSORS_MAX cursors, the oldest one is dropped."""
        number = self._next
        self._next = number % (2**53 - 1) + 1
        self._next_keys[number] = key
        if len(self._next_keys) > CURSORS_MAX:
            self._next_keys.popitem(last=False)
        return number

    def find(self, number: int) -> bytes:
        """Return the key at which a cursor continues. Raises CommandError if the cursor is unknown."""
        if (key := self._next_keys.get(number)) is None:
            raise CommandError("ERR this cursor has expired or comes from another node; restart the scan with cursor 0")
        return key


_cursors = ScanCursors()


async def _scan(node: Node, session: RedisSession, arguments: Arguments) -> Reply:
    number = parse_cursor(arguments[0])
    pattern, count, kind = scan_options(arguments[1:], has_type=True)
    prefix = session.key_prefix
    range_ = Range.of_prefix(prefix + pattern.prefix)
    if number:
        range_ = range_._replace(start=max(range_.start, _cursors.find(number)))
    if range_.end and range_.start >= range_.end:
        return [b"0", []]
    limit = min(count, _TYPED_KEYS_MAX if kind else PAGE_KEYS_MAX)
    page = await node.scans.keys(ScanSpec(range_, session.level, limit))
    keys = await select_keys(pattern, [key for key, _, _ in page.rows], prefix)
    if kind:
        found = [one for part in await read_all(node, keys, session.level) for one in part.found]
        keys = [key for key, one in zip(keys, found, strict=True) if one and await _type(one[VALUE_FIELD]) == kind]
    cursor = _cursors.add(page.next) if page.more else 0
    return [b"%d" % cursor, [key.removeprefix(prefix) for key in keys]]


async def _type(value: bytes) -> bytes:
    if len(value) > limits.STEP_BYTES:  # It may have to be decoded as JSON.
        await loop_slices.checkpoint(JOB)
    return type_of(value)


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
        raise CommandError(
            "ERR flushing is not allowed in databases 1 and 2, because they share the keys of database 0"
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
        raise CommandError("ERR FLUSHALL is allowed only in database 0; use FLUSHDB to clear this database")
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
