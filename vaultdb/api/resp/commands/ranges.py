"""Commands about all keys, or those that match a pattern."""

from __future__ import annotations

import random
import secrets
from collections import OrderedDict

from vaultdb import limits
from vaultdb.api.node.node import Node, write
from vaultdb.api.requests.range_requests import PAGE_KEYS_MAX, ScanPlan
from vaultdb.api.requests.ranges import Range
from vaultdb.api.resp.arguments import Arguments, integer
from vaultdb.api.resp.commands.hashes import scan_options, type_of
from vaultdb.api.resp.listing import keys_like
from vaultdb.api.resp.replies import OK, SYNTAX, Refusal, Reply
from vaultdb.api.resp.rounds import read_all
from vaultdb.api.resp.session import Session
from vaultdb.api.resp.table import command
from vaultdb.errors import Rejected, Unknown
from vaultdb.kv import commands

_TYPED_KEYS_MAX = limits.REDIS_ANSWER_BYTES_MAX // limits.VALUE_BYTES_MAX
"""Keys of one answer whose values must be looked at."""
_PLACES_MAX = 4_096
_FEW = 100
_BRANCHES_MAX = 16


class Places:
    """Where scans go on, by the numbers that clients know as cursors: below 2^53, as some keep them in a float.

    Those of one process: another node, or the next process, does not know them.
    """

    def __init__(self) -> None:
        self._next = 1 + secrets.randbits(52)
        self._places: OrderedDict[int, bytes] = OrderedDict()

    def keep(self, key: bytes) -> int:
        """The oldest one is forgotten when there are _PLACES_MAX."""
        number = self._next
        self._next = number % (1 << 53 - 1) + 1
        self._places[number] = key
        if len(self._places) > _PLACES_MAX:
            self._places.popitem(last=False)
        return number

    def find(self, number: int) -> bytes:
        """Raises Refusal."""
        if (key := self._places.get(number)) is None:
            raise Refusal("ERR this cursor is not known on this node, or not any more; begin again with 0")
        return key


_places = Places()


async def _scan(node: Node, session: Session, arguments: Arguments) -> Reply:
    number = integer(arguments[0], "ERR invalid cursor")
    pattern, count, kind = scan_options(arguments[1:])
    range_ = Range.of_prefix(pattern.prefix)
    if number:
        range_ = range_._replace(start=max(range_.start, _places.find(number)))
    if range_.end and range_.start >= range_.end:
        return [b"0", []]
    limit = min(count, _TYPED_KEYS_MAX if kind else PAGE_KEYS_MAX)
    page = await node.scans.keys(ScanPlan(range_, session.level, limit))
    keys = [key for key, _, _ in page.rows if pattern.matches(key)]
    if kind:
        found = [one for part in await read_all(node, keys, session.level) for one in part.found]
        keys = [key for key, one in zip(keys, found, strict=True) if type_of(None if one is None else one[0]) == kind]
    cursor = _places.keep(page.next) if page.more else 0
    return [b"%d" % cursor, keys]


async def _keys(node: Node, session: Session, arguments: Arguments) -> Reply:
    return await keys_like(node, arguments[0], session.level)


async def _random(node: Node, session: Session, _: Arguments) -> Reply:
    """The beginnings of keys are a tree: down by a random branch each time, until few are left to choose from."""
    range_ = Range()
    while True:
        page = await node.scans.keys(ScanPlan(range_, session.level, _FEW))
        if not page.more:
            return random.choice(page.rows)[0] if page.rows else None
        end = await node.scans.keys(ScanPlan(range_, session.level, 1, reverse=True))
        first, last = page.rows[0][0], max(key for key, _, _ in (*page.rows, *end.rows))
        length = next(place for place, byte in enumerate(last) if first[place : place + 1] != bytes((byte,)))
        branches = await _branches(node, session, range_, last[:length])
        if branches:
            branch = random.choice(branches)
            if len(branch) == length:
                return branch
            range_ = Range.of_prefix(branch)


async def _branches(node: Node, session: Session, range_: Range, common: bytes) -> list[bytes]:
    """Some of the ways in which keys go on behind `common`, by one byte; the key that ends there is a way, too."""
    found: list[bytes] = []
    begin = random.randrange(256)
    for start, stop in ((common + bytes((begin,)), range_.end), (common, common + bytes((begin,)))):
        while len(found) < _BRANCHES_MAX and (not stop or start < stop):
            page = await node.scans.keys(ScanPlan(Range(start, stop), session.level, 1))
            if not page.rows:
                break
            branch = page.rows[0][0][: len(common) + 1]
            found.append(branch)
            start = commands.end_of_prefix(branch) if len(branch) > len(common) else branch + b"\0"
            if not start:
                break
    return found


async def _size(node: Node, session: Session, _: Arguments) -> Reply:
    page, _index = await node.scans.count(ScanPlan(level=session.level))
    return page.keys


async def _flush(node: Node, session: Session, arguments: Arguments) -> Reply:
    """Step by step, since one command of the state machine removes so many keys at most."""
    if len(arguments) > 1 or (arguments and arguments[0].upper() not in (b"ASYNC", b"SYNC")):
        raise Refusal(SYNTAX)
    if session.database:
        raise Refusal("ERR every database has the same keys; only in database 0 may they all be deleted")
    is_more, has_begun = True, False
    while is_more:
        try:
            result = await write(node, commands.delete_range(b"", b""))
        except Rejected as refusal:
            if has_begun:
                raise Unknown(f"some keys are deleted, and others not: {refusal}") from refusal
            raise
        session.revision = max(session.revision, result.revision)
        is_more, has_begun = result.body, True
    return OK


COMMANDS = (
    command("scan cursor [MATCH pattern] [COUNT count] [TYPE type]", "Some of the keys, and where to go on",
        group="generic", ask=_scan),
    command("keys pattern", "All keys that match a pattern", group="generic", ask=_keys),
    command("randomkey", "One of the keys", group="generic", ask=_random),
    command("dbsize", "How many keys there are", group="server", ask=_size),
    command("flushdb [ASYNC | SYNC]", "Delete all keys", group="server", writes=True, ask=_flush),
    command("flushall [ASYNC | SYNC]", "Delete all keys", group="server", writes=True, ask=_flush),
)  # fmt: skip
