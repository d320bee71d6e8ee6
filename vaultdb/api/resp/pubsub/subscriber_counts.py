"""Counts the subscribers of a channel on all nodes, for PUBSUB NUMSUB.

Each node stores the counts of its own subscribers in the replicated state, under keys that no client can name. The
channels are hashed into groups with one key each, so that a change rewrites few counts. The keys expire if their node
dies. SUBSCRIBE and UNSUBSCRIBE reply only once the counts are stored, and NUMSUB reads only those, so it is
linearizable.
"""

from __future__ import annotations

import asyncio
import contextlib
import zlib
from collections import Counter, defaultdict
from collections.abc import Sequence
from hashlib import blake2b

from vaultdb import limits
from vaultdb.api.model.callbacks import critical_task
from vaultdb.api.model.node import Node, write_all
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import ScanSpec
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.pubsub.notifier import Notifier
from vaultdb.api.resp.replies import LimitExceeded
from vaultdb.errors import Rejected, Unavailable, VaultError
from vaultdb.kv import commands
from vaultdb.versions import COMMANDS_WITH_UNRECORDED_KEYS
from vaultdb.wire.codec import pack, unpack

_DIGEST_BYTES = 16
_GROUPS = 64
_LISTENERS = -1
"""Stands for LISTENERS_KEY among the groups."""
_TTL_MS = 60_000
_RENEWAL_S = 20
_GIVE_UP_S = 45
"""Subscribers are disconnected if their counts have not been renewed for this long, because those will soon expire."""
_RETRY_S = 1.0
_ENTRY_BYTES = 8
"""The most that the count of a channel takes besides its name."""
_ANNOUNCEMENT_S = 0.3
"""The time within which every node notices LISTENERS_KEY. It exceeds the longest interval between two sweeps."""


class SubscriberCounts:
    """Stores this node's subscriber counts in the cluster, in a task that runs while there are subscribers, and reads
    those of all nodes.
    """

    def __init__(self, node: Node, name: str, broker: PubSubBroker, notifier: Notifier) -> None:
        """`node` must not be restricted by a token. `name` is the name of this node."""
        self._node = node
        self._name = name.encode()
        self._broker = broker
        self._notifier = notifier
        self._groups: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
        self._sizes_bytes: Counter[int] = Counter()
        self._unstored: set[int] = set()
        self._announced_s: float | None = None
        """The time by which all nodes know that this one has listeners, or None if it has not said so."""
        self._waiters: list[asyncio.Future[VaultError | None]] = []
        self._change = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        broker.on_change = self._on_change

    async def count(self, channels: Sequence[bytes]) -> Counter[bytes]:
        """Return the subscriber counts summed over all nodes. Raises Rejected."""
        await self._broker.wait_for_subscriptions()
        await self.flush()  # A client that has closed a subscriber's connection expects to see that.
        found: Counter[bytes] = Counter()
        for group in {_group_of(channel) for channel in channels}:
            async for rows in self._node.scans.rows(ScanSpec(Range.of_prefix(_key(group, b"")))):
                for _, value, _ in rows:
                    if value is not None:
                        found.update(unpack(value))
        return Counter({name: sum([found[one] for one in {name, _short_name(name)}]) for name in channels})

    async def flush(self) -> VaultError | None:
        """Wait until the current counts are stored. Return the error if that has failed; it is then retried later."""
        if self._task is None:
            return None
        waiter: asyncio.Future[VaultError | None] = asyncio.get_running_loop().create_future()
        self._waiters.append(waiter)
        self._change.set()
        return await waiter

    async def announce(self, *, is_listener: bool) -> None:
        """Wait until all nodes count a new subscriber and, if it `is_listener`, send it events. Raises Rejected or
        LimitExceeded, after which the caller must remove the new subscriptions at once.
        """
        if max(self._sizes_bytes.values(), default=0) > limits.VALUE_BYTES_MAX:
            raise LimitExceeded("ERR the channels at this node have exceeded their size limit; use shorter names")
        if (error := await self.flush()) is not None:
            raise error if isinstance(error, Rejected) else Unavailable(f"the subscription was not stored: {error}")
        if is_listener and self._announced_s is not None:
            await asyncio.sleep(self._announced_s - asyncio.get_running_loop().time())

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _on_change(self) -> None:
        while self._broker.count_changes:
            channel, change = self._broker.count_changes.popitem()
            group = _group_of(channel)
            counts, short = self._groups[group], _short_name(channel)
            before = counts.pop(channel, 0) + counts.pop(short, 0)
            if count := before + change:
                counts[short if self._node.commands_in_use >= COMMANDS_WITH_UNRECORDED_KEYS else channel] = count
            self._sizes_bytes[group] += (bool(count) - bool(before)) * (len(channel) + _ENTRY_BYTES)
            self._unstored.add(group)
        if not self._broker.listeners:
            self._announced_s = None
        elif self._announced_s is None:
            self._notifier.turn_on()
            self._unstored.add(_LISTENERS)
        if self._unstored:
            self._change.set()
            self._task = self._task or critical_task(self._store())

    async def _store(self) -> None:
        """Keep the stored counts up to date and renew their ttl, until this node has no subscribers."""
        loop = asyncio.get_running_loop()
        renewal_s = loop.time() + _RENEWAL_S
        renewed_s = loop.time()
        while True:
            self._change.clear()
            if loop.time() >= renewal_s:
                renewal_s = loop.time() + _RENEWAL_S
                self._unstored.update(self._in_use())
            groups, waiters, self._unstored, self._waiters = [*self._unstored], self._waiters, set(), []
            writes = [write_all(self._node, [self._command(group)]) for group in groups]
            timer = loop.call_at(max(renewed_s + _GIVE_UP_S, loop.time() + _RETRY_S), self._broker.disconnect_counted)
            outcomes = [(await write)[0] for write in writes]
            timer.cancel()
            error = next((outcome for outcome in outcomes if isinstance(outcome, VaultError)), None)
            if error is not None:
                self._unstored.update(groups)
                if loop.time() > renewed_s + _GIVE_UP_S:
                    self._broker.disconnect_counted()
            else:
                renewed_s = renewal_s - _RENEWAL_S
                if _LISTENERS in groups and self._announced_s is None and self._broker.listeners:
                    self._announced_s = loop.time() + _ANNOUNCEMENT_S
            for waiter in waiters:
                if not waiter.done():
                    waiter.set_result(error)
            if not (self._unstored or self._waiters or self._in_use()):
                break
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(renewal_s - loop.time() if error is None else _RETRY_S):
                    await self._change.wait()
        self._task = None

    def _in_use(self) -> list[int]:
        return [group for group, counts in self._groups.items() if counts] + [_LISTENERS] * bool(self._broker.listeners)

    def _command(self, group: int) -> commands.Command:
        """Return the command that stores the counts of one group of channels. It is built by hand, because the
        functions of `commands` refuse internal keys. All nodes share LISTENERS_KEY, so it is never deleted.
        """
        if group == _LISTENERS:
            return commands.PUT, [limits.LISTENERS_KEY, b""], _TTL_MS, 0
        key, counts = _key(group, self._name), self._groups[group]
        return (commands.PUT, [key, pack(counts)], _TTL_MS, 0) if counts else (commands.DELETE, [key])


def _short_name(channel: bytes) -> bytes:
    """Return the name under which a channel is counted. Nodes of earlier releases look only for its full name."""
    return channel if len(channel) < _DIGEST_BYTES else blake2b(channel, digest_size=_DIGEST_BYTES).digest()


def _group_of(channel: bytes) -> int:
    return zlib.crc32(channel) % _GROUPS


def _key(group: int, name: bytes) -> bytes:
    return b"%b%02d:%b" % (limits.SUBSCRIBERS_PREFIX, group, name)
