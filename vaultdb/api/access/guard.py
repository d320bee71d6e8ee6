"""Restricts the node to what one token may do. Every request passes through here, whether it came over HTTP or Redis'
protocol. The planned operations are checked, with every key that they name, not the names of routes and commands.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from functools import partial
from itertools import takewhile
from typing import Any, TypeVar

from vaultdb.api import retention
from vaultdb.api.access import keeper
from vaultdb.api.access.rights import BACKUP, JOIN, MEMBERS, METRICS
from vaultdb.api.access.table import Token
from vaultdb.api.awaitable_keys import AwaitableKeys
from vaultdb.api.backup import Backup
from vaultdb.api.node.node import Node
from vaultdb.api.node.reads import OnValues
from vaultdb.api.node.writes import Names, OnOutcomes, Outcome
from vaultdb.api.requests import once as once_names
from vaultdb.api.requests.cluster_requests import PURGE, AdminRequest
from vaultdb.api.requests.json_rows import Row
from vaultdb.api.requests.levels import Level
from vaultdb.api.requests.range_requests import PastPlan, RangePlan, ScanPlan, WatchPlan
from vaultdb.api.requests.ranges import Range
from vaultdb.api.requests.responses import HeaderList, Response
from vaultdb.api.requests.results import Digest, Fields, ReadIndex, Values
from vaultdb.api.requests.token_requests import TokenPlan
from vaultdb.api.scans import Sheet, error_line
from vaultdb.api.streams import Stream
from vaultdb.api.views import Page
from vaultdb.api.watches import sse
from vaultdb.api.watches.stream import Form
from vaultdb.errors import Forbidden, Unauthorized
from vaultdb.kv.commands import Command
from vaultdb.wire import ipc

T = TypeVar("T")


class Visitor:
    """The user of a token, for as long as the token is valid."""

    __slots__ = ("name", "node", "rights", "token")

    node: Guard

    def __init__(self, token: Token) -> None:
        self.token = token
        self.name = token.name
        self.rights = token.rights

    def is_over(self, wall_ms: Callable[[], int]) -> bool:
        return self.token.expires_ms > 0 and self.token.expires_ms <= wall_ms()

    def own(self, headers: Mapping[bytes, bytes]) -> Mapping[bytes, bytes]:
        """The headers, with the Idempotency-Key replaced by one that only this visitor can have."""
        key = headers.get(once_names.KEY_HEADER)
        return headers if key is None else {**headers, once_names.KEY_HEADER: self.own_name(key)}

    def own_name(self, key: bytes) -> bytes:
        """Replace an idempotency key by one that only this token can have. Nobody else can then get its answer, block
        it, or guess the names that are derived from it. An invalid key is returned unchanged.
        """
        if not once_names.is_key(key):
            return key
        secret = bytes.fromhex(self.token.sha256)
        return hashlib.blake2b(key, digest_size=32, key=secret).hexdigest().encode()


class Guard(AwaitableKeys):
    """Implements `Node` for one token. Operations that the token does not allow end with Forbidden."""

    def __init__(self, node: Node, visitor: Visitor, still_admits: Callable[[Visitor], Awaitable[bool]]) -> None:
        self._node = node
        self._visitor = visitor
        self._rights = visitor.rights
        self._is_admitted = partial(still_admits, visitor)
        self.tells_leases = b"" in visitor.rights.write

    # Keys.

    @property
    def commands_in_use(self) -> int:
        return self._node.commands_in_use

    def look(self, keys: Sequence[bytes], level: Level) -> Values | None:
        """Also None if one of the keys may not be read; `ask` then says so."""
        rights = self._rights
        if rights.reads_all or all(map(rights.may_read, keys)):
            return self._node.look(keys, level)
        return None

    def ask(self, keys: Sequence[bytes], level: Level, then: OnValues) -> None:
        allowed = keys if self._rights.reads_all else [*takewhile(self._rights.may_read, keys)]
        if allowed:
            self._node.ask(allowed, level, then)
            return
        try:
            self._rights.check_read(keys[0])
        except Forbidden as refusal:
            asyncio.get_running_loop().call_soon(then, None, refusal)

    def propose(
        self, commands: Sequence[Command], then: OnOutcomes, names: Names = None, *, queued: bool = False, by: str = ""
    ) -> None:
        """Forbidden commands end with Forbidden; the others are carried out in their order.
        They have the name of the token.
        """
        by = by or self._visitor.name
        refusals: dict[int, Forbidden] = {}
        for place, command in enumerate(commands):
            try:
                self._rights.check_command(command)
            except Forbidden as refusal:
                refusals[place] = refusal
        if not refusals:
            self._node.propose(commands, then, names, queued=queued, by=by)
            return
        allowed = [place for place in range(len(commands)) if place not in refusals]

        def tell(outcomes: list[Outcome]) -> None:
            told = iter(outcomes)
            then([refusals[place] if place in refusals else next(told) for place in range(len(commands))])

        if allowed:
            some_names = None if names is None else [names[place] for place in allowed]
            some = [commands[place] for place in allowed]
            self._node.propose(some, tell, some_names, queued=queued, by=by)
        else:
            asyncio.get_running_loop().call_soon(tell, [])

    async def log_time_ms(self) -> int:
        return await self._node.log_time_ms()

    # Ranges.

    @property
    def scans(self) -> Guard:
        """The guard itself, which has the methods of api/scans.py."""
        return self

    def range_of(self, plan: ScanPlan) -> Range:
        return self._node.scans.range_of(plan)

    async def keys(self, plan: ScanPlan) -> Page:
        self._rights.check_range(*plan.range)
        return await self._node.scans.keys(plan)

    async def rows(self, plan: ScanPlan) -> AsyncIterator[list[Row]]:
        self._rights.check_range(*plan.range)
        async for rows in self._node.scans.rows(plan):
            yield rows

    async def count(self, plan: ScanPlan) -> tuple[Page, ReadIndex]:
        self._rights.check_range(*plan.range)
        return await self._node.scans.count(plan)

    async def sheet(self, plan: ScanPlan, shape: Callable[[list[Row]], list[T]]) -> Sheet[T]:
        self._check_scan(plan)
        return await self._node.scans.sheet(plan, shape)

    async def watch(self, plan: WatchPlan, form: Form) -> GuardedStream:
        """Watch a range of keys, told in this form. The stream ends with the token, as with `open`."""
        self._rights.check_range(*plan.range)
        return GuardedStream(await self._node.watch(plan, form), self._is_admitted, form)

    def _check_scan(self, plan: ScanPlan) -> None:
        """Check the right to the whole range of a scan. With a cursor, that is the range of the first page, which
        another token may have read.
        """
        self._rights.check_range(*self._node.scans.range_of(plan))

    async def open(self, plan: RangePlan) -> Response | Stream:
        """Open a scan or a watch, or look into the past. A stream ends with the token: nothing that was written after
        the revocation is sent.
        """
        if isinstance(plan, ScanPlan):
            self._check_scan(plan)
        elif isinstance(plan, PastPlan) and plan.what != ipc.DIFFERENCES:
            self._rights.check_read(plan.range.start)
        else:
            self._rights.check_range(*plan.range)
        opened = await self._node.open(plan)
        if isinstance(opened, Response):
            return opened
        form = None if isinstance(plan, ScanPlan) else sse
        return GuardedStream(opened, self._is_admitted, form)

    # The node and its cluster.

    async def ready(self) -> None:
        await self._node.ready()

    async def status(self) -> Fields:
        self._rights.check(METRICS)
        return await self._node.status()

    async def health(self, token: str) -> Fields:
        self._rights.check(METRICS)
        return await self._node.health(token)

    async def digest(self) -> Digest:
        self._rights.check(METRICS)
        return await self._node.digest()

    async def admin(self, request: AdminRequest) -> Fields:
        """Any token may ask who the members are, since clients look for the leader. A token for joining is used up
        before its node is added, even if adding the node then fails.
        """
        if request.operation == PURGE:
            self._rights.check_purge(request.argument)
            return await retention.answer(self._node, request, by=self._visitor.name)
        if request.adds_one_member and JOIN in self._rights.may and MEMBERS not in self._rights.may:
            await keeper.spend(self._node, self._visitor.token)
        elif not request.is_for_anybody:
            self._rights.check(MEMBERS)
        return await self._node.admin(request)

    async def backup(self, *, is_stale: bool) -> Backup:
        self._rights.check(BACKUP)
        return await self._node.backup(is_stale=is_stale)

    async def tokens(self, plan: TokenPlan, body: bytes) -> tuple[int, Fields]:
        return await keeper.answer(self._node, self._visitor.token, plan, body)


class GuardedStream:
    """A stream that ends when its reader's token does, between two changes or rows."""

    def __init__(self, stream: Any, is_admitted: Callable[[], Awaitable[bool]], form: Form | None) -> None:
        """`form` is the form of a watch, or None for a scan."""
        self._stream = stream
        self._is_admitted = is_admitted
        self._form = form

    @property
    def headers(self) -> HeaderList:
        headers: HeaderList = self._stream.headers
        return headers

    @property
    def position(self) -> int:
        position: int = self._stream.position
        return position

    @property
    def is_within(self) -> bool:
        """Whether more of the same change follows."""
        return self._form is not None and bool(self._stream.is_within)

    async def chunks(self) -> AsyncIterator[bytes]:
        was_within = False
        async for chunk in self._stream.chunks():
            if not await self._is_admitted():
                why = "the token was revoked, has expired or has other rights now, or this node cannot know"
                if not was_within:
                    yield error_line(Unauthorized(why)) if self._form is None else self._form.dropped(why)
                return
            was_within = self.is_within
            yield chunk

    def close(self) -> None:
        self._stream.close()
