"""The interface of a node for HTTP, for Redis' protocol, and for the users of tokens (api/access/guard.py).

Keys are read and written with callbacks, since most requests are answered without a task of their own; `read`, `write`
and `write_all` are the same for coroutines.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from functools import partial
from typing import Any, Protocol, TypeVar

from vaultdb import limits
from vaultdb.api.backup import Backup
from vaultdb.api.node.reads import OnValues
from vaultdb.api.node.telling import settle
from vaultdb.api.node.writes import Names, OnOutcomes, Outcome
from vaultdb.api.requests.cluster_requests import AdminRequest
from vaultdb.api.requests.json_rows import Row
from vaultdb.api.requests.levels import LINEARIZABLE, Level
from vaultdb.api.requests.once import Once
from vaultdb.api.requests.range_requests import RangePlan, ScanPlan, WatchPlan
from vaultdb.api.requests.ranges import Range
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.results import Digest, Fields, ReadIndex, ReadResult, Values, WriteResult
from vaultdb.api.requests.token_requests import TokenPlan
from vaultdb.api.scans import Sheet
from vaultdb.api.streams import Stream
from vaultdb.api.views import Page
from vaultdb.api.watches.stream import Form
from vaultdb.errors import Busy, VaultError
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

T = TypeVar("T")

_ATTEMPTS_MAX = 16

PART_KEYS_MAX = limits.BATCH_OPERATIONS_MAX
"""The number of keys that storage reads for one question. It does nothing else meanwhile."""


class Keys(Protocol):
    """The part of a node that most callers need. No method raises: a refusal is passed to the callback, like any other
    outcome.
    """

    tells_leases: bool
    """Whether clients may see which lease a key is bound to. With the name of a lease they can end it, and delete keys
    of others with it. `Values` always include the lease.
    """

    @property
    def commands_in_use(self) -> int:
        """The version of the commands that the cluster uses (versions.py), or an earlier one shortly after a change."""
        ...

    def look(self, keys: Sequence[bytes], level: Level) -> Values | None:
        """The values of all keys if they are known without asking another process. Otherwise None: use `ask`."""
        ...

    def ask(self, keys: Sequence[bytes], level: Level, then: OnValues) -> None:
        """Read keys as they are at one moment. `then` is called once, after this has returned. It gets the values of
        all keys, or only those of the first ones if a message has no room for more or the next key may not be read; or
        it gets a Rejected. Forbidden refers to the first key only.
        """
        ...

    def propose(
        self, commands: Sequence[Command], then: OnOutcomes, names: Names = None, *, queued: bool = False, by: str = ""
    ) -> None:
        """Carry out commands in order, each atomically by itself. `then` is called once, after this has returned, with
        the result or error of each. They share their fate if they have at most BATCH_BYTES_MAX together, which
        `writes.message_bytes` tells. With `queued` they end as soon as the leader has them. `by` is the name of the
        token that they came with.
        """
        ...


class Ranges(Protocol):
    """Reads ranges of keys. See api/scans.py."""

    def range_of(self, plan: ScanPlan) -> Range: ...

    async def keys(self, plan: ScanPlan) -> Page: ...

    def rows(self, plan: ScanPlan) -> AsyncIterator[list[Row]]: ...

    async def count(self, plan: ScanPlan) -> tuple[Page, ReadIndex]: ...

    async def sheet(self, plan: ScanPlan, shape: Callable[[list[Row]], list[T]]) -> Sheet[T]: ...


class Node(Keys, Protocol):
    """The whole node. The methods that are not in `Keys` may raise Rejected, or Unknown for an order that may have been
    carried out.
    """

    async def read(self, key: bytes, *, level: Level) -> ReadResult: ...

    async def write(self, command: Command, *, queued: bool, once: Once | None = None) -> WriteResult: ...

    async def batch(self, items: list[Any], once: Once | None) -> list[str]:
        """Carry out a batch. See api/requests/batches.py."""
        ...

    @property
    def scans(self) -> Ranges: ...

    async def open(self, plan: RangePlan) -> Response | Stream:
        """Scan or watch a range of keys, with the answer in the form for HTTP."""
        ...

    async def watch(self, plan: WatchPlan, form: Form) -> WatchingStream:
        """Watch a range of keys, told in this form."""
        ...

    async def admin(self, request: AdminRequest) -> Fields:
        """Send a question or an order about the members."""
        ...

    async def tokens(self, plan: TokenPlan, body: bytes) -> tuple[int, Fields]:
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


class WatchingStream(Stream, Protocol):
    """A watch that is being sent."""

    @property
    def position(self) -> int:
        """The revision up to which everything has been sent."""
        ...

    @property
    def is_within(self) -> bool:
        """Whether more of the same change follows."""
        ...


def read(node: Keys, keys: Sequence[bytes], level: Level) -> asyncio.Future[Values]:
    """Read keys by `look` or, if that is not enough, by `ask`."""
    future: asyncio.Future[Values] = asyncio.get_running_loop().create_future()
    if (values := node.look(keys, level)) is not None:
        future.set_result(values)
    else:
        node.ask(keys, level, partial(settle, future))
    return future


def write(
    node: Keys, command: Command, once: Once | None = None, *, queued: bool = False, by: str = ""
) -> asyncio.Future[WriteResult]:
    """Propose one command. The future ends with its result or error."""
    future: asyncio.Future[WriteResult] = asyncio.get_running_loop().create_future()

    def then(outcomes: list[Outcome]) -> None:
        (outcome,) = outcomes
        if isinstance(outcome, VaultError):
            settle(future, None, outcome)
        else:
            settle(future, outcome, None)

    node.propose((command,), then, None if once is None else (once,), queued=queued, by=by)
    return future


async def change(node: Keys, key: bytes, changed: Callable[[bytes | None], bytes]) -> int:
    """Change the value of one of the cluster's own keys, and return the revision. Raises Busy if others do the same all
    the time, and what `changed` and the node raise.
    """
    for _ in range(_ATTEMPTS_MAX):
        found = (await read(node, (key,), LINEARIZABLE)).result()
        # Made by hand, since commands.txn refuses keys that no client can name.
        same = [key, commands.REVISION, commands.EQUAL, found.value_revision]
        result = await write(node, [commands.TXN, [same], [[commands.PUT, key, changed(found.value)]], []])
        if result.body[0]:
            return result.revision
    raise Busy("others change the same at the same time; try again")


def write_all(node: Keys, commands: Sequence[Command], names: Names = None) -> asyncio.Future[list[Outcome]]:
    """Propose several commands. The future ends with the result or error of each."""
    future: asyncio.Future[list[Outcome]] = asyncio.get_running_loop().create_future()
    node.propose(commands, lambda outcomes: settle(future, outcomes, None), names)
    return future


async def read_parts(node: Keys, keys: Sequence[bytes], level: Level, bytes_max: int) -> list[Values]:
    """Read any number of keys, but stop once the values exceed `bytes_max` together. Each part shows one moment, and
    later parts are at least as fresh as the first. Raises Rejected.
    """
    parts: list[Values] = []
    count = size_bytes = 0
    while count < len(keys) and size_bytes <= bytes_max:
        values = await read(node, keys[count : count + PART_KEYS_MAX], level)
        if level.name != "stale":
            level = Level("session", min_revision=values.revision)
        parts.append(values)
        count += len(values.found)
        size_bytes += sum([len(found[0]) for found in values.found if found is not None])
    return parts
