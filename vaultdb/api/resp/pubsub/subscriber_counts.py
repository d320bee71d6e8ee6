"""Counts the subscribers of a channel on all nodes, for PUBSUB NUMSUB.

Each node stores the counts of its own subscribers in the replicated state, under keys that no client can name. The
channels are hashed into groups with one key each, so that a change rewrites few counts. The keys expire if their node
dies.
"""

from __future__ import annotations

import asyncio
import contextlib
import zlib
from collections import Counter, defaultdict
from collections.abc import Iterable

from vaultdb import limits
from vaultdb.api.model.node import Node, write_all
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import WriteResult
from vaultdb.api.model.scans import ScanSpec
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.kv import commands
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.wire.codec import pack, unpack

_KEY = limits.KEYS_END + b"subscribers:"
_GROUPS = 64
_DEBOUNCE_S = 0.05
"""Subscription changes within this time are written together."""
_TTL_MS = 60_000
_RENEWAL_MS = 20_000
_RETRY_S = 1.0


class SubscriberCounts:
    """Publishes this node's subscriber counts to the cluster, in a task that runs while there are subscribers, and
    reads those of the other nodes.
    """

    def __init__(self, node: Node, name: str, broker: PubSubBroker) -> None:
        """`node` must not be restricted by a token. `name` is the name of this node."""
        self._node = node
        self._name = name.encode()
        self._broker = broker
        self._change = asyncio.Event()
        self._task: asyncio.Task[None] | None = None
        broker.on_change = self._on_change

    async def count(self, channels: Iterable[bytes]) -> Counter[bytes]:
        """Return the subscriber counts summed over all nodes. Those of other nodes may be slightly stale. Raises
        Rejected.
        """
        found = self._broker.channels()
        for group in {_group_of(channel) for channel in channels}:
            async for rows in self._node.scans.rows(ScanSpec(Range.of_prefix(_key(group, b"")))):
                for key, value, _ in rows:
                    if value is not None and key != _key(group, self._name):
                        found.update(unpack(value))
        return found

    def close(self) -> None:
        if self._task is not None:
            self._task.cancel()

    def _on_change(self) -> None:
        self._change.set()
        if self._task is None and self._broker.channels():
            self._task = asyncio.ensure_future(self._publish_counts())

    async def _publish_counts(self) -> None:
        """Keep the stored counts up to date and renew their ttl, until this node has no subscribers."""
        published: dict[int, bytes] = {}
        renewal_ns = monotonic_ns() + _RENEWAL_MS * NS_PER_MS
        while published or self._change.is_set():
            await asyncio.sleep(_DEBOUNCE_S)
            self._change.clear()
            if monotonic_ns() >= renewal_ns:
                published, renewal_ns = {}, monotonic_ns() + _RENEWAL_MS * NS_PER_MS
            current = self._local_counts()
            changed = [
                group for group in current.keys() | published.keys() if current.get(group) != published.get(group)
            ]
            written = [self._command(group, current.get(group)) for group in changed]
            outcomes = await write_all(self._node, written) if written else []
            done = [group for group, outcome in zip(changed, outcomes, strict=True) if isinstance(outcome, WriteResult)]
            for group in done:
                published[group] = current.get(group, b"")
            published = {group: counts for group, counts in published.items() if counts}
            if len(done) < len(changed):
                self._change.set()
                await asyncio.sleep(_RETRY_S)
            elif published:
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(_RENEWAL_MS / 1_000):
                        await self._change.wait()
        self._task = None

    def _local_counts(self) -> dict[int, bytes]:
        """Return this node's subscriber counts, encoded as msgpack, for each of the groups into which channel names are
        hashed.
        """
        groups: defaultdict[int, dict[bytes, int]] = defaultdict(dict)
        for channel, count in sorted(self._broker.channels().items()):
            groups[_group_of(channel)][channel] = count
        return {group: pack(counts) for group, counts in groups.items()}

    def _command(self, group: int, counts: bytes | None) -> commands.Command:
        """Return the command that stores the subscriber counts for one group of channels, or deletes them if `counts`
        is None. The command is built by hand, because the functions of `commands` refuse internal keys.
        """
        key = _key(group, self._name)
        return (commands.DELETE, [key]) if counts is None else (commands.PUT, [key, counts], _TTL_MS, 0)


def _group_of(channel: bytes) -> int:
    return zlib.crc32(channel) % _GROUPS


def _key(group: int, name: bytes) -> bytes:
    return b"%b%02d:%b" % (_KEY, group, name)
