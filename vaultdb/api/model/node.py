"""The interface through which the HTTP and Redis front ends use a node. The gateway implements it, and `AuthorizedNode`
restricts it to the rights of a token.

Keys are read and written with callbacks, so that most requests need no asyncio task. The functions `read`, `write` and
`write_all` wrap the callbacks in futures.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence, Sized
from functools import partial
from typing import TYPE_CHECKING, Protocol, TypeVar

from vaultdb import limits
from vaultdb.api.model.admin import Administration, UsageSpec
from vaultdb.api.model.callbacks import resolve
from vaultdb.api.model.chunks import OpenBackup
from vaultdb.api.model.concurrency import ConcurrencyLimit
from vaultdb.api.model.history import HistoryResult, HistorySpec
from vaultdb.api.model.idempotency import IdempotencyKey, IdempotencyKeys
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import (
    Digest,
    Fields,
    OnOutcomes,
    OnValues,
    ReadIndex,
    ReadResult,
    ReadValues,
    Recheck,
    Versioned,
    WriteOutcome,
    WriteResult,
)
from vaultdb.api.model.scans import OpenScan, RangePage, Row, ScanEncoder, ScanSpec
from vaultdb.api.model.watches import ChangesReply, OpenWatch, WatchEncoder, WatchSpec
from vaultdb.errors import VaultError
from vaultdb.kv import commands
from vaultdb.kv.commands import Command
from vaultdb.kv.store import stored_bytes
from vaultdb.wire import ipc

if TYPE_CHECKING:  # The script process imports this module, and has no use for pydantic.
    from vaultdb.api.model.token_requests import TokenAdmin

T = TypeVar("T")

PART_KEYS_MAX = limits.BATCH_OPERATIONS_MAX
"""The maximum number of keys in one query to storage, which can do nothing else while it reads them."""


class KeyAccess(Protocol):
    """Reads and writes keys. The methods with a callback never raise, but pass errors to it."""

    hash_bytes_max: int
    """The size beyond which a Redis hash is stored as a collection instead of JSON."""
    limits_reads: bool
    """Whether reads are charged to a rate limit."""
    reveals_leases: bool
    """Whether clients may see which lease a key is bound to. A client that knows a lease's id can revoke it, and so
    delete other clients' keys. `ReadValues` always include the lease.
    """

    @property
    def commands_in_use(self) -> int:
        """The version of the command format that the cluster uses (versions.py). It may lag briefly after an
        upgrade.
        """
        ...

    def concurrency_limit(self, places: int, description: str) -> ConcurrencyLimit:
        """Return the node's limit on the requests with this description. The first call creates it."""
        ...

    def read_cached(self, keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues | None:
        """Return the values of all keys if this process can serve them from the cache at the consistency `level`.
        Otherwise return None; the caller must then use `submit_read`.
        """
        ...

    def submit_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        """Read keys from one consistent state. `callback` is called once, after this method has returned, with the
        values or a Rejected error.

        The result may cover only the first keys: it ends where a message from storage is full, or before a key that the
        client may not read. The read fails with Forbidden only if the client may not read the first key.
        """
        ...

    def reserve_reads(self, count: int) -> KeyAccess:
        """Charge `count` reads to the client's rate limit in advance, and return a `KeyAccess` whose reads are not
        checked against that limit again. A request that needs several reads is thus either refused as a whole or not
        refused at all. Raises Busy if the limit is exceeded.
        """
        ...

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
        """Execute commands in order, each atomically. `callback` is called once, after this method has returned, with
        the result or error of each.

        Commands of at most BATCH_BYTES_MAX in total (see `message_bytes`) share a proposal, so they are all committed
        or none is. With `queued`, they complete as soon as the leader has them. `by` is the name of the client's token.
        `recheck` is called after each wait that precedes the proposal.
        """
        ...


class RangeReader(Protocol):
    """Reads ranges of keys, as pages, streams or counts. `Scanner` implements it, and documents the methods."""

    def range_of(self, spec: ScanSpec) -> Range: ...

    async def keys(self, spec: ScanSpec) -> ipc.Page: ...

    def rows(self, spec: ScanSpec) -> AsyncIterator[list[Row]]: ...

    async def count(self, spec: ScanSpec) -> tuple[ipc.Page, ReadIndex]: ...

    async def page(self, spec: ScanSpec, convert: Callable[[list[Row]], list[T]]) -> RangePage[T]: ...

    async def stream(self, spec: ScanSpec, encoder: ScanEncoder) -> OpenScan: ...


class PageReader(Protocol):
    """Reads the pages of the collections (kv/encoding/pages.py) under some keys. Its coroutines raise Rejected."""

    @property
    def has_view(self) -> bool: ...

    def cached(self, addresses: Sequence[bytes]) -> list[bytes | None]:
        """Return each page that is in the node's cache, and None for the others."""
        ...

    async def fetch(self, addresses: Sequence[bytes]) -> list[bytes | None]:
        """Return the leading pages that fit into one message from storage, with None for one that does not exist."""
        ...

    async def open_view(self, level: ConsistencyLevel) -> list[Versioned | None]:
        """Return the current values of the keys, and keep their pages readable until `close`."""
        ...

    def close(self) -> None: ...


class Node(KeyAccess, Protocol):
    """All operations of a node. The methods that are not in `KeyAccess` may raise Rejected, or Unknown for a change
    that may have taken effect.
    """

    async def read(self, key: bytes, *, level: ConsistencyLevel) -> ReadResult: ...

    async def write(
        self, command: Command, *, queued: bool, idempotency_key: IdempotencyKey | None = None
    ) -> WriteResult: ...

    @property
    def scans(self) -> RangeReader: ...

    def page_reader(self, keys: Sequence[bytes]) -> PageReader: ...

    async def history(self, spec: HistorySpec) -> HistoryResult:
        """Read an earlier value of a key, its versions, or the differences or changes between two revisions."""
        ...

    def check_watch(self, spec: WatchSpec) -> None:
        """Raise Rejected if the caller may not watch this range, or if the node has stopped."""
        ...

    async def watch(self, spec: WatchSpec, encoder: WatchEncoder) -> OpenWatch:
        """Open a watch whose events are encoded by `encoder`."""
        ...

    async def usage(self, spec: UsageSpec) -> Fields: ...

    async def members(self, *, is_stale: bool = False) -> Fields:
        """Return the members as the leader sees them or, with `is_stale`, as this node does."""
        ...

    async def versions(self) -> Fields:
        """Return the format versions that are in use and those that are supported."""
        ...

    def admin(self) -> Administration: ...

    def token_admin(self) -> TokenAdmin:
        """Return the operations on tokens and roles. Raises Unavailable if this node requires no tokens."""
        ...

    async def recheck_token(self, keys: Sequence[bytes]) -> None:
        """Raise Rejected if the client's token has become invalid, or has lost the right to read one of `keys`."""
        ...

    async def status(self) -> Fields: ...

    async def load(self, may_read: Callable[[bytes], bool] = ...) -> Fields:
        """Return the busiest clients and keys, and the slow requests. Only keys that `may_read` allows are named."""
        ...

    async def health(self, token: str) -> Fields:
        """Check the health of the whole cluster, and return the problems found. `token`, which may be empty, is
        forwarded to the other members.
        """
        ...

    async def ready(self) -> None:
        """Check that a linearizable read succeeds within a second. Raises Unavailable, with the reason, if not."""
        ...

    async def digest(self) -> Digest: ...

    async def log_time_ms(self) -> int:
        """Return the time of the replicated clock by which keys expire. The result may be slightly behind that
        clock.
        """
        ...

    async def backup(self, *, is_stale: bool) -> OpenBackup: ...

    def reserve_writes(self, count: int, size_bytes: int) -> Node:
        """Like `reserve_reads`, for writes of `count` keys and `size_bytes` in total."""
        ...

    def refund(self, reads: int, writes: int, size_bytes: int) -> None:
        """Give back what was reserved for a request that did nothing, and that will be charged again."""
        ...


class Gate(Protocol):
    """The turns, holds and blocked pops of the cluster. `WriteGate` implements it, and documents the members."""

    turn_listeners: dict[int, Callable[[list[int]], None]]
    acquiring: dict[bytes, asyncio.Event]
    awaited_keys: frozenset[bytes]

    @property
    def holds(self) -> Sized: ...

    def held(self, command: Command, age_s: float = 0) -> list[bytes]: ...

    def when_free(self, keys: list[bytes], callback: Callable[[], object]) -> None: ...

    def when_in_force(self, hold_id: tuple[int, int], callback: Callable[[], None]) -> None: ...


class UnrestrictedNode(Node, Protocol):
    """The operations that a front end uses for all its clients together. The gateway documents them."""

    instance_id: int

    @property
    def gate(self) -> Gate: ...

    @property
    def is_saturated(self) -> bool: ...

    async def revision(self) -> int: ...

    async def changes(self, from_revision: int) -> ChangesReply | None: ...


def read(node: KeyAccess, keys: Sequence[bytes], level: ConsistencyLevel) -> asyncio.Future[ReadValues]:
    """Read keys from the cache if possible, and otherwise with `submit_read`."""
    future: asyncio.Future[ReadValues] = asyncio.get_running_loop().create_future()
    if (values := node.read_cached(keys, level)) is not None:
        future.set_result(values)
    else:
        node.submit_read(keys, level, partial(resolve, future))
    return future


def write(
    node: KeyAccess,
    command: Command,
    idempotency_key: IdempotencyKey | None = None,
    *,
    queued: bool = False,
    by: str = "",
) -> asyncio.Future[WriteResult]:
    """Propose one command, and return a future for its result."""
    future: asyncio.Future[WriteResult] = asyncio.get_running_loop().create_future()

    def callback(outcomes: list[WriteOutcome]) -> None:
        (outcome,) = outcomes
        if isinstance(outcome, VaultError):
            resolve(future, None, outcome)
        else:
            resolve(future, outcome, None)

    node.propose((command,), callback, None if idempotency_key is None else (idempotency_key,), queued=queued, by=by)
    return future


async def update_internal_key(node: KeyAccess, key: bytes, update: Callable[[bytes | None], bytes]) -> int:
    """Read, modify and write an internal key, retrying on conflicts, and return the new revision.

    `update` maps the old value to the new one. A node makes one update of a key at a time, so only other nodes cause
    conflicts. Raises Busy at the request timeout, and whatever `update` or the node raises.
    """

    async def attempt() -> int | None:
        found = (await read(node, (key,), LINEARIZABLE)).result()
        # Built by hand, because commands.txn refuses internal keys.
        unchanged = commands.Compare(key, commands.REVISION, commands.EQUAL, found.value_revision)
        result = await write(node, commands.unchecked_txn([unchanged], [(commands.PUT, key, update(found.value))], []))
        return result.revision if result.succeeded else None

    return await node.concurrency_limit(1, f"changes of {key.removeprefix(limits.KEYS_END).decode()}").retry(attempt)


def write_all(
    node: KeyAccess,
    commands: Sequence[Command],
    idempotency_keys: IdempotencyKeys = None,
    *,
    recheck: Recheck | None = None,
) -> asyncio.Future[list[WriteOutcome]]:
    """Propose several commands, and return a future for the list of their results and errors."""
    future: asyncio.Future[list[WriteOutcome]] = asyncio.get_running_loop().create_future()
    node.propose(commands, lambda outcomes: resolve(future, outcomes, None), idempotency_keys, recheck=recheck)
    return future


async def read_parts(
    node: KeyAccess, keys: Sequence[bytes], level: ConsistencyLevel, bytes_max: int
) -> list[ReadValues]:
    """Read any number of keys in several queries, and stop once the values exceed `bytes_max` in total. Each part is a
    consistent state, and later parts are at least as fresh as the first. Raises Rejected.
    """
    parts: list[ReadValues] = []
    count = size_bytes = 0
    node = node.reserve_reads(len(keys))
    if len(keys) > PART_KEYS_MAX:
        level = level._replace(covers_all_keys=True)
    next_level = level
    while count < len(keys) and size_bytes <= bytes_max:
        part = keys[count : count + PART_KEYS_MAX]
        values = await read(node, part, next_level)
        if parts and level.needs_consensus and values.applied_index < parts[0].applied_index:
            # Storage has restarted. Despite its revision, it may lack a change of a TTL, which creates no revision.
            values = await read(node, part, level._replace(min_revision=values.revision))
        if level.name != "stale":
            next_level = ConsistencyLevel("session", min_revision=values.revision)
        parts.append(values)
        count += len(values.found)
        size_bytes += sum([stored_bytes(found) for found in values.found if found is not None])
    return parts
