"""Restricts the node to what one token may do.

Every request passes through here, whether it came over HTTP or the Redis protocol. The checks apply to the planned
operations and every key in them, not to the names of routes and commands.

A request may keep this object while it waits. The token is therefore checked again whenever data has been read, and
whenever a write is about to be proposed.

Access is denied by default. Nothing is forwarded generically, so a client with a token cannot reach a new operation of
`Node` until it has a method here. tests/api/auth/test_authorized_node.py fails if that method checks no right.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Sequence
from functools import cached_property, partial
from itertools import takewhile
from typing import Protocol, TypeVar, cast

from vaultdb.api.auth.authorized_admin import AuthorizedAdministration
from vaultdb.api.auth.rate_limits import EXEMPT_COMMANDS, NO_LIMITS, Limits, RateLimiter
from vaultdb.api.auth.rights import ARCHIVE, BACKUP, METRICS, Rights
from vaultdb.api.auth.token_admin import TokenManager
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.load.large_hashes import without_key
from vaultdb.api.model import idempotency
from vaultdb.api.model.admin import Administration, UsageSpec
from vaultdb.api.model.awaitable_keys import AwaitableKeys
from vaultdb.api.model.callbacks import critical_task
from vaultdb.api.model.chunks import OpenBackup
from vaultdb.api.model.concurrency import ConcurrencyLimit
from vaultdb.api.model.history import HistoryResult, HistorySpec
from vaultdb.api.model.holds import HoldingTxn
from vaultdb.api.model.idempotency import IdempotencyKeys
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.node import Node, PageReader
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import Digest, Fields, OnOutcomes, OnValues, ReadIndex, ReadValues, Recheck, WriteOutcome
from vaultdb.api.model.scans import PAGE_KEYS_DEFAULT, OpenScan, RangePage, Row, ScanEncoder, ScanSpec
from vaultdb.api.model.watches import OpenWatch, WatchEncoder, WatchSpec
from vaultdb.errors import Busy, Forbidden, Rejected, Unauthorized
from vaultdb.kv.commands import KIND_FIELD, Command
from vaultdb.wire import ipc

T = TypeVar("T")

_TOKEN_INVALID = (
    "the token was revoked, has expired, has different rights now, or can no longer be checked by this node"
)


class Principal:
    """An authenticated user: a valid token, and the node restricted to its rights."""

    __slots__ = ("name", "node", "rights", "token")

    node: AuthorizedNode

    def __init__(self, token: AccessToken) -> None:
        self.token = token
        self.name = token.name
        self.rights = token.rights

    def is_expired(self, wall_ms: Callable[[], int]) -> bool:
        return self.token.expires_ms > 0 and self.token.expires_ms <= wall_ms()

    def scope_idempotency_key(self, key: bytes) -> bytes:
        """Return an idempotency key that is derived from `key` and private to this token.

        A client with another token then cannot get the write's stored result, use up the idempotency key, or guess the
        lease and session ids that are derived from it. An invalid key is returned unchanged.
        """
        if not idempotency.is_valid_key(key):
            return key
        secret = bytes.fromhex(self.token.sha256)
        return hashlib.blake2b(key, digest_size=32, key=secret).hexdigest().encode()


class TokenSource(Protocol):
    """The valid tokens. `Authenticator` implements it, and documents the methods."""

    def is_unchanged(self, principal: Principal) -> bool: ...

    async def refreshed_principal(self, principal: Principal) -> Principal | None: ...

    async def revalidate(self, principal: Principal) -> bool: ...


class AuthorizedNode(AwaitableKeys):
    """Implements the node's interface for one token. Operations that the token does not allow fail with Forbidden, and
    those beyond its limits with Busy. Requests about the cluster and its tokens are never limited.
    """

    def __init__(self, node: Node, principal: Principal, tokens: TokenSource) -> None:
        self._node = node
        self._principal = principal
        self._rights = principal.rights
        self._is_authorized = partial(tokens.revalidate, principal)
        self.hash_bytes_max = node.hash_bytes_max
        self.reveals_leases = b"" in principal.rights.write
        self.limits_reads = self.has_rates = False
        self._tokens = tokens
        self._limiter: RateLimiter | None = None
        self._page_keys_max: int | None = None

    def set_limits(self, limits: Limits, clock_ns: Callable[[], int] | None = None) -> None:
        """Enforce these rates from now on, starting with a full allowance."""
        self.has_rates = limits._replace(connections=None) != NO_LIMITS
        self._limiter = RateLimiter(self._principal.name, limits, clock_ns) if self.has_rates else None
        self._page_keys_max = limits.reads
        self.limits_reads = limits.reads is not None

    def _admit_reads(self, count: int = 1) -> None:
        """Charge reads to the token's limit. Raises Busy."""
        if self._limiter is not None:
            self._limiter.admit_reads(count)

    def _charge_rows(self, count: int) -> None:
        """Charge the keys that a scan has returned to the token's read limit. Their number is known only after they
        have been read.
        """
        if self._limiter is not None:
            self._limiter.charge_reads(count)

    # Checks after a wait.

    async def _recheck(self, check: Callable[[Rights, T], None], items: Iterable[T]) -> None:
        """Raise Unauthorized if the token is no longer valid, or if it has new rights and `check` refuses one of the
        items. Raise another Rejected if that cannot be known now.
        """
        if (current := await self._tokens.refreshed_principal(self._principal)) is None:
            raise Unauthorized("the token was revoked or expired while the request was waiting")
        try:
            for item in () if current is self._principal else items:
                check(current.rights, item)
        except Forbidden as refusal:
            raise Unauthorized(f"the token's rights changed while the request was waiting: {refusal}") from None

    async def recheck_token(self, keys: Sequence[bytes]) -> None:
        await self._recheck(Rights.check_read, keys)

    async def recheck_rights(self, check: Callable[[Rights], None]) -> None:
        await self._recheck(lambda rights, _: check(rights), [None])

    def concurrency_limit(self, places: int, description: str) -> ConcurrencyLimit:
        return self._node.concurrency_limit(places, description)

    async def _rechecked(self, keys: Range, result: T) -> T:
        """Return what has been read from a range, if the token may still read it."""
        await self._recheck(lambda rights, one: rights.check_range(*one), [keys])
        return result

    def _recheck_read(
        self, keys: Sequence[bytes], callback: OnValues, values: ReadValues | None, error: Exception | None
    ) -> None:
        if values is None or self._tokens.is_unchanged(self._principal):
            callback(values, error)
        else:
            critical_task(_after(self.recheck_token(keys), partial(callback, values, None), partial(callback, None)))

    def _recheck_write(
        self, commands: Sequence[Command], callback: OnOutcomes, recheck: Recheck | None, proceed: Callable[[], None]
    ) -> None:
        proceed = proceed if recheck is None else partial(recheck, proceed)
        if self._tokens.is_unchanged(self._principal):
            proceed()
        else:
            check = self._recheck(Rights.check_command, commands)
            critical_task(_after(check, proceed, lambda refusal: callback([refusal] * len(commands))))

    # Keys.

    @property
    def commands_in_use(self) -> int:
        return self._node.commands_in_use

    def read_cached(self, keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues | None:
        """Return cached values, or None on a cache miss or if the read is not allowed. The uncached read then reports
        the reason.
        """
        rights, limiter = self._rights, self._limiter
        if not (rights.reads_all or all(map(rights.may_read, keys))):
            return None
        values = self._node.read_cached(keys, level) if limiter is None or limiter.may_read() else None
        if values is None or not self._tokens.is_unchanged(self._principal):
            return None
        if limiter is not None:
            limiter.charge_reads(len(keys))
        return values

    def submit_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        allowed = keys if self._rights.reads_all else [*takewhile(self._rights.may_read, keys)]
        try:
            if not allowed:
                self._rights.check_read(keys[0])
            self._admit_reads(len(allowed))
        except (Forbidden, Busy) as refusal:
            asyncio.get_running_loop().call_soon(callback, None, refusal.with_traceback(None))
        else:
            self._node.submit_read(allowed, level, partial(self._recheck_read, allowed, callback))

    def reserve_reads(self, count: int) -> AuthorizedNode:
        if self._limiter is None or not count:
            return self
        self._limiter.admit_reads(count)
        return self._unlimited

    def reserve_writes(self, count: int, size_bytes: int) -> AuthorizedNode:
        if self._limiter is None:
            return self
        self._limiter.admit_writes(count, size_bytes)
        return self._unlimited

    def refund(self, reads: int, writes: int, size_bytes: int) -> None:
        if self._limiter is not None:
            self._limiter.refund(reads, writes, size_bytes)

    @cached_property
    def _unlimited(self) -> AuthorizedNode:
        """The node with the same rights and no limits. Redis transactions are merged only if they share this object."""
        return AuthorizedNode(self._node, self._principal, self._tokens)

    def propose(
        self,
        commands: Sequence[Command],
        callback: OnOutcomes,
        idempotency_keys: IdempotencyKeys = None,
        *,
        queued: bool = False,
        by: str = "",
        recheck: Recheck | None = None,
    ) -> None:
        """Propose the commands that the token allows, in order and under the token's name. Each command that it does
        not allow fails with Forbidden. If the allowed commands together exceed a rate limit, they all fail with Busy,
        except for those in EXEMPT_COMMANDS.
        """
        by = by or self._principal.name
        if type(first := commands[0]) is HoldingTxn:
            secret = bytes.fromhex(self._principal.token.sha256)
            commands = [first.restricted(secret, self._rights.may_write), *commands[1:]]
        refusals: dict[int, Rejected] = {}
        for position, command in enumerate(commands):
            try:
                self._rights.check_command(command)
            except Forbidden as refusal:
                refusals[position] = refusal
        if self._limiter is not None:
            charged = {
                position: command
                for position, command in enumerate(commands)
                if position not in refusals and command[KIND_FIELD] not in EXEMPT_COMMANDS
            }
            try:
                if charged:
                    self._limiter.admit_commands([*charged.values()])
            except Busy as refusal:
                refusals |= dict.fromkeys(charged, refusal.with_traceback(None))
        if refusals:
            callback = partial(_merge_refusals, refusals, callback)
            commands, recheck = _without_refused(commands, refusals, recheck)
            if idempotency_keys is not None:
                idempotency_keys = [one for position, one in enumerate(idempotency_keys) if position not in refusals]
            if not commands:
                asyncio.get_running_loop().call_soon(callback, [])
                return
        recheck = partial(self._recheck_write, commands, callback, recheck)
        if self._tokens.is_unchanged(self._principal):
            self._node.propose(commands, callback, idempotency_keys, queued=queued, by=by, recheck=recheck)
        else:
            propose = partial(self._node.propose, queued=queued, by=by, recheck=recheck)
            recheck(partial(propose, commands, callback, idempotency_keys))

    def page_reader(self, keys: Sequence[bytes]) -> PageReader:
        """The right to read a key covers its pages, which do not count towards the token's limits."""
        for key in keys:
            self._rights.check_read(key)
        return self._node.page_reader(keys)

    async def log_time_ms(self) -> int:
        return await self._node.log_time_ms()

    # Ranges.

    @property
    def scans(self) -> AuthorizedNode:
        """The interface for reading ranges of keys. It is this object itself, which checks the token's rights to each
        range.
        """
        return self

    def range_of(self, spec: ScanSpec) -> Range:
        return self._node.scans.range_of(spec)

    async def keys(self, spec: ScanSpec) -> ipc.Page:
        self._rights.check_range(*spec.range)
        self._admit_reads()
        return await self._rechecked(spec.range, await self._node.scans.keys(spec))

    async def rows(self, spec: ScanSpec) -> AsyncIterator[list[Row]]:
        self._rights.check_range(*spec.range)
        self._admit_reads()
        async for rows in self._node.scans.rows(spec):
            self._charge_rows(len(rows))
            yield await self._rechecked(spec.range, rows)

    async def count(self, spec: ScanSpec) -> tuple[ipc.Page, ReadIndex]:
        self._rights.check_range(*spec.range)
        self._admit_reads()
        return await self._rechecked(spec.range, await self._node.scans.count(spec))

    async def page(self, spec: ScanSpec, convert: Callable[[list[Row]], list[T]]) -> RangePage[T]:
        self._check_scan(spec)
        if self._page_keys_max and self._page_keys_max < (spec.limit or PAGE_KEYS_DEFAULT):
            # A larger page would block the token's other reads, and its cursor could expire before the next page.
            spec = spec._replace(limit=self._page_keys_max, is_final=False)

        def charged(rows: list[Row]) -> list[T]:
            self._charge_rows(len(rows))
            return convert(rows)

        return await self._rechecked(self.range_of(spec), await self._node.scans.page(spec, charged))

    async def stream(self, spec: ScanSpec, encoder: ScanEncoder) -> AuthorizedScan:
        """Stream a range of keys. The stream ends when the token becomes invalid."""
        self._check_scan(spec)
        scan = await self._node.scans.stream(spec, _ChargingEncoder(encoder, self._charge_rows))
        return AuthorizedScan(scan, self._is_authorized, encoder)

    def check_watch(self, spec: WatchSpec) -> None:
        self._rights.check_range(*spec.range)
        self._node.check_watch(spec)

    async def watch(self, spec: WatchSpec, encoder: WatchEncoder) -> AuthorizedWatch:
        """Watch a range of keys. The watch ends when the token becomes invalid: nothing that was written after the
        revocation is sent.
        """
        self._rights.check_range(*spec.range)
        self._admit_reads()
        return AuthorizedWatch(await self._node.watch(spec, encoder), self._is_authorized, encoder)

    def _check_scan(self, spec: ScanSpec) -> None:
        """Check that the token may read the whole range of a scan. For a scan that continues from a cursor, the range
        is taken from the cursor, which may have been issued to a client with another token. Also charge one read.
        """
        self._rights.check_range(*self._node.scans.range_of(spec))
        self._admit_reads()

    async def history(self, spec: HistorySpec) -> HistoryResult:
        _check_history(self._rights, spec)
        self._admit_reads()
        result = await self._node.history(spec)
        await self._recheck(_check_history, [spec])
        return result

    # The node and its cluster.

    async def ready(self) -> None:
        await self._node.ready()

    async def status(self) -> Fields:
        self._rights.check(METRICS)
        status = await self._node.status()
        return status if self._rights.reads_all else without_key(status)

    async def load(self, may_read: Callable[[bytes], bool] = lambda _: True) -> Fields:
        self._rights.check(METRICS)
        return await self._node.load(lambda key: self._rights.may_read(key) and may_read(key))

    async def health(self, token: str) -> Fields:
        self._rights.check(METRICS)
        return await self._node.health(token)

    async def digest(self) -> Digest:
        self._rights.check(METRICS, ARCHIVE)
        return await self._node.digest()

    async def members(self, *, is_stale: bool = False) -> Fields:
        """Any token may list the members, since clients need that to find the leader."""
        return await self._node.members(is_stale=is_stale)

    async def versions(self) -> Fields:
        return await self._node.versions()

    async def usage(self, spec: UsageSpec) -> Fields:
        self._rights.check_range(*Range.of_prefix(spec.prefix))
        self._admit_reads()
        return await self._rechecked(Range.of_prefix(spec.prefix), await self._node.usage(spec))

    async def backup(self, *, is_stale: bool) -> OpenBackup:
        self._rights.check(BACKUP, ARCHIVE)
        return await self._node.backup(is_stale=is_stale)

    def admin(self) -> Administration:
        return cast(Administration, AuthorizedAdministration(self._node, self._principal.token, self.recheck_rights))

    def token_admin(self) -> TokenManager:
        return TokenManager(self._node, self._principal.token)


def _check_history(rights: Rights, spec: HistorySpec) -> None:
    if spec.what in (ipc.DIFFERENCES, ipc.CHANGE_LIST):
        rights.check_range(*spec.range)
    else:
        rights.check_read(spec.range.start)


async def _after(check: Awaitable[None], proceed: Callable[[], None], refuse: Callable[[Rejected], None]) -> None:
    try:
        await check
    except Rejected as refusal:
        refuse(refusal)
    else:
        proceed()


def _without_refused(
    commands: Sequence[Command], refusals: dict[int, Rejected], recheck: Recheck | None
) -> tuple[list[Command], Recheck | None]:
    """Return the allowed commands, and a recheck that updates them when `recheck` has replaced some of `commands`."""
    allowed: list[Command] = []

    def update(proceed: Callable[[], None] = lambda: None) -> None:
        allowed[:] = [one for position, one in enumerate(commands) if position not in refusals]
        proceed()

    update()
    return allowed, None if recheck is None else lambda proceed: recheck(partial(update, proceed))


def _merge_refusals(refusals: dict[int, Rejected], callback: OnOutcomes, outcomes: list[WriteOutcome]) -> None:
    remaining = iter(outcomes)
    callback([refusals.get(position) or next(remaining) for position in range(len(refusals) + len(outcomes))])


class _ChargingEncoder:
    """A ScanEncoder that wraps another encoder and reports how many keys it encodes, so that they can be charged to a
    rate limit.
    """

    def __init__(self, encoder: ScanEncoder, charge: Callable[[int], None]) -> None:
        self._encoder = encoder
        self._charge = charge
        self.begin, self.end, self.error = encoder.begin, encoder.end, encoder.error

    def rows(self, rows: list[Row]) -> Iterable[bytes]:
        self._charge(len(rows))
        return self._encoder.rows(rows)


class AuthorizedScan:
    """A streamed scan that ends with an error, between two keys, when its reader's token becomes invalid."""

    def __init__(self, scan: OpenScan, is_authorized: Callable[[], Awaitable[bool]], encoder: ScanEncoder) -> None:
        self.state = scan.state
        self._scan = scan
        self._is_authorized = is_authorized
        self._encoder = encoder

    async def chunks(self) -> AsyncIterator[bytes]:
        async for chunk in self._scan.chunks():
            if not await self._is_authorized():
                yield self._encoder.error(Unauthorized(_TOKEN_INVALID))
                return
            yield chunk

    def close(self) -> None:
        self._scan.close()


class AuthorizedWatch:
    """A watch that ends when its client's token becomes invalid. A last event tells the client why, unless a change has
    been sent only in part.
    """

    def __init__(self, watch: OpenWatch, is_authorized: Callable[[], Awaitable[bool]], encoder: WatchEncoder) -> None:
        self._watch = watch
        self._is_authorized = is_authorized
        self._encoder = encoder

    @property
    def position(self) -> int:
        return self._watch.position

    @property
    def is_mid_change(self) -> bool:
        return self._watch.is_mid_change

    async def chunks(self) -> AsyncIterator[bytes]:
        was_mid_change = False
        async for chunk in self._watch.chunks():
            if not await self._is_authorized():
                if not was_mid_change:
                    yield self._encoder.dropped(_TOKEN_INVALID)
                return
            was_mid_change = self.is_mid_change
            yield chunk

    def close(self) -> None:
        self._watch.close()
