"""A node without processes for tests of the Redis port. It runs the real state machine in memory, and a test can delay
its replies.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from typing import Any, TypeVar, cast

from tests.api.conversation import MemoryTransport
from tests.api.keys import StoreKeys
from vaultdb import limits
from vaultdb.api.gateway.watches.stream import WatchStream
from vaultdb.api.model.admin import AdminRequest
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.results import ReadIndex
from vaultdb.api.model.scans import PageReply, RangePage, Row, ScanSpec, ScanState
from vaultdb.api.model.watches import ChangesReply, WatchEncoder, WatchSpec
from vaultdb.api.resp.connection import RedisConnection, RedisConnections
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.session import RedisServerIdentity
from vaultdb.errors import Unavailable

T = TypeVar("T")

IDENTITY = RedisServerIdentity("node0", "local", "1.2.3", "db0", 13000, 5)


class FakeNode(StoreKeys):
    """Extends StoreKeys with the scans, admin requests and log time that Redis commands need."""

    oldest = 1
    """The oldest revision in the node's history."""

    @property
    def scans(self) -> FakeNode:
        return self

    async def log_time_ms(self) -> int:
        return self.store.clock_ms

    async def keys(self, spec: ScanSpec) -> PageReply:
        found = self._keys(spec)
        limit = spec.limit or len(found)
        rows: list[Row] = [(key, None, 1) for key in found[:limit]]
        more = len(found) > limit
        return PageReply(1, 1, 0, rows, more, len(rows), found[limit] if more else b"")

    async def page(self, spec: ScanSpec, convert: Callable[[list[Row]], list[T]]) -> RangePage[T]:
        """Return one page. The cursor is the key with which the next page begins."""
        _, end = spec.range
        spec = spec if spec.cursor is None else spec._replace(range=Range(spec.cursor.encode(), end))
        found = self._keys(spec)
        some = found[: spec.limit]
        rows = [(key, None if spec.keys_only else self.store.data[key][0], self.store.data[key][1]) for key in some]
        cursor = found[len(some)].decode() if len(some) < len(found) else None
        return RangePage(
            ScanState(self.store.revision, self.store.applied, spec.level.name, None), cursor, convert(rows)
        )

    async def watch(self, spec: WatchSpec, encoder: WatchEncoder) -> WatchStream:
        raise Unavailable(f"no {spec} of {encoder} here: see tests/api/ranges.py for a node that has watches")

    async def admin(self, request: AdminRequest) -> dict[str, Any]:
        fields = {"name": "node1", "host": "db1", "http_port": 11001, "native_port": 13001}
        return {
            "cluster_id": "c0ffee",
            "leader": 1,
            "asked": request.operation,
            "members": [{"id": 0}, {"id": 1, **fields}],
        }

    async def rows(self, spec: ScanSpec) -> AsyncIterator[list[Row]]:
        for key in self._keys(spec):
            yield [(key, *self.store.data[key][:2])]

    async def count(self, spec: ScanSpec) -> tuple[PageReply, ReadIndex]:
        return PageReply(1, 1, 0, [], False, len(self._keys(spec)), b""), ReadIndex(1, 0)

    def _keys(self, spec: ScanSpec) -> list[bytes]:
        start, end = spec.range
        found = self.store.memory.keys_in(start, end or limits.KEYS_END, len(self.store.data))
        return found[::-1] if spec.reverse else found


def connections_of(node: FakeNode, connections_max: int = 10, name: str = IDENTITY.name) -> RedisConnections:
    async def revision() -> int:
        return node.store.revision

    async def ask(from_revision: int) -> ChangesReply:
        while not (events := [event for event in node.store.memory.events if event[0] >= from_revision]):
            await asyncio.sleep(0)
        return ChangesReply(node.store.revision, node.oldest, [(*event, None)[:4] for event in events])

    identity = IDENTITY._replace(name=name)
    return RedisConnections(cast(Node, node), PubSubBroker(revision, ask), identity, connections_max, 1_000)


class Connection:
    """A client's connection to a fake node, without a socket."""

    def __init__(self, node: FakeNode | None = None, connections: RedisConnections | None = None) -> None:
        """`connections` lets several clients share the state of one port."""
        self.node = node or FakeNode()
        self.connections = connections or connections_of(self.node)
        self.client = MemoryTransport()
        self.protocol: RedisConnection = self.connections()
        self.protocol.connection_made(self.client)
