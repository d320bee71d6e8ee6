"""The interface of a node for HTTP, for Redis' protocol, and for the users of tokens (api/auth/authorized_node.py).

Keys are read and written with callbacks, since most requests are answered without a task of their own; `read`, `write`
and `write_all` are the same for coroutines.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Any, Protocol, TypeVar

from vaultdb import limits
from vaultdb.api.gateway.backup import Backup
from vaultdb.api.gateway.reads import OnValues
from vaultdb.api.gateway.scans.scanner import RangePage
from vaultdb.api.gateway.scans.views import PageReply
from vaultdb.api.gateway.watches.stream import WatchEncoder
from vaultdb.api.gateway.writes import IdempotencyKeys, OnOutcomes, WriteOutcome
from vaultdb.api.http.endpoints.auth import TokenRequest
from vaultdb.api.http.endpoints.cluster import AdminRequest
from vaultdb.api.http.endpoints.scans import RangePlan, ScanSpec, WatchSpec
from vaultdb.api.http.protocol.json_rows import Row
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.model.callbacks import resolve
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.levels import LINEARIZABLE, ConsistencyLevel
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import Digest, Fields, ReadIndex, ReadResult, ReadValues, WriteResult
from vaultdb.errors import Busy, VaultError
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

T = TypeVar("T")

_ATTEMPTS_MAX = 16

PART_KEYS_MAX = limits.BATCH_OPERATIONS_MAX
"""The number of keys that storage reads for one question. It does nothing else meanwhile."""


class KeyAccess(Protocol):
    """The part of a node that most callers need. No method raises: a refusal is passed to the callback, like any other
    outcome.
    """

    reveals_leases: bool
    """Whether clients may see which lease a key is bound to. With the name of a lease they can end it, and delete keys
    of others with it. `ReadValues` always include the lease.
    """

    @property
    def commands_in_use(self) -> int:
        """The version of the commands that the cluster uses (versions.py), or an earlier one shortly after a change."""
        ...

    def read_cached(self, keys: Sequence[bytes], level: ConsistencyLevel) -> ReadValues | None:
        """The values of all keys if they are known without asking another process. Otherwise None: use
        `submit_read`.
        """
        ...

    def submit_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        """Read keys as they are at one moment. `callback` is called once, after this has returned. It gets the values
        of all keys, or only those of the first ones if a message has no room for more or the next key may not be read;
        or it gets a Rejected. Forbidden refers to the first key only.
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
    ) -> None:
        """Carry out commands in order, each atomically by itself. `callback` is called once, after this has returned,
        with the result or error of each. They share their fate if they have at most BATCH_BYTES_MAX together, which
        `writes.message_bytes` tells. With `queued` they end as soon as the leader has them. `by` is the name of the
        token that they came with.
        """
        ...


class RangeReader(Protocol):
    """Reads ranges of keys. See api/gateway/scans/scanner.py."""

    def range_of(self, plan: ScanSpec) -> Range: ...

    async def keys(self, plan: ScanSpec) -> PageReply: ...

    def rows(self, plan: ScanSpec) -> AsyncIterator[list[Row]]: ...

    async def count(self, plan: ScanSpec) -> tuple[PageReply, ReadIndex]: ...

    async def page(self, plan: ScanSpec, convert: Callable[[list[Row]], list[T]]) -> RangePage[T]: ...


class Node(KeyAccess, Protocol):
    """The whole node. The methods that are not in `KeyAccess` may raise Rejected, or Unknown for an order that may have
    been carried out.
    """

    async def read(self, key: bytes, *, level: ConsistencyLevel) -> ReadResult: ...

    async def write(self, command: Command, *, queued: bool, once: IdempotencyKey | None = None) -> WriteResult: ...

    async def batch(self, items: list[Any], idempotency_key: IdempotencyKey | None) -> list[str]:
        """Carry out a batch. See api/http/endpoints/batches.py."""
        ...

    @property
    def scans(self) -> RangeReader: ...

    async def open(self, plan: RangePlan) -> HttpResponse | ResponseStream:
        """Scan or watch a range of keys, with the answer in the form for HTTP."""
        ...

    async def watch(self, plan: WatchSpec, encoder: WatchEncoder) -> OpenWatch:
        """Watch a range of keys, told in this form."""
        ...

    async def admin(self, request: AdminRequest) -> Fields:
        """Send a question or an order about the members."""
        ...

    async def tokens(self, plan: TokenRequest, body: bytes) -> tuple[int, Fields]:
        """Carry out a request about tokens or roles. Returns the HTTP status and the document to answer with."""
        ...

    async def status(self) -> Fields: ...

    async def health(self, token: str) -> Fields:
        """The findings of the whole cluster. The other members are asked with this token; empty: with none."""
        ...

    async def ready(self) -> None:
        """Raises Unavailable, with the reason, if a linearizable read cannot be served within a second."""
        ...

    async def digest(self) -> Digest: ...

    async def log_time_ms(self) -> int:
        """The log time or slightly less, never more."""
        ...

    async def backup(self, *, is_stale: bool) -> Backup: ...


class OpenWatch(ResponseStream, Protocol):
    """A watch that is being sent."""

    @property
    def position(self) -> int:
        """The revision up to which everything has been sent."""
        ...

    @property
    def is_mid_change(self) -> bool:
        """Whether more of the same change follows."""
        ...


def read(node: KeyAccess, keys: Sequence[bytes], level: ConsistencyLevel) -> asyncio.Future[ReadValues]:
    """Read keys by `read_cached` or, if that is not enough, by `submit_read`."""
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
    """Propose one command. The future ends with its result or error."""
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
    """Change the value of one of the cluster's own keys, and return the revision. Raises Busy if others do the same all
    the time, and what `update` and the node raise.
    """
    for _ in range(_ATTEMPTS_MAX):
        found = (await read(node, (key,), LINEARIZABLE)).result()
        # Made by hand, since commands.txn refuses keys that no client can name.
        unchanged = [key, commands.REVISION, commands.EQUAL, found.value_revision]
        result = await write(node, [commands.TXN, [unchanged], [[commands.PUT, key, update(found.value)]], []])
        if result.body[0]:
            return result.revision
    raise Busy("others change the same at the same time; try again")


def write_all(
    node: KeyAccess, commands: Sequence[Command], idempotency_keys: IdempotencyKeys = None
) -> asyncio.Future[list[WriteOutcome]]:
    """Propose several commands. The future ends with the result or error of each."""
    future: asyncio.Future[list[WriteOutcome]] = asyncio.get_running_loop().create_future()
    node.propose(commands, lambda outcomes: resolve(future, outcomes, None), idempotency_keys)
    return future


async def read_parts(
    node: KeyAccess, keys: Sequence[bytes], level: ConsistencyLevel, bytes_max: int
) -> list[ReadValues]:
    """Read any number of keys, but stop once the values exceed `bytes_max` together. Each part shows one moment, and
    later parts are at least as fresh as the first. Raises Rejected.
    """
    parts: list[ReadValues] = []
    count = size_bytes = 0
    while count < len(keys) and size_bytes <= bytes_max:
        values = await read(node, keys[count : count + PART_KEYS_MAX], level)
        if level.name != "stale":
            level = ConsistencyLevel("session", min_revision=values.revision)
        parts.append(values)
        count += len(values.found)
        size_bytes += sum([len(found[0]) for found in values.found if found is not None])
    return parts
