"""A write may be retried on the node's other port. The node must recognize it as the same write."""

from __future__ import annotations

import uuid
from collections.abc import Callable
from typing import Any

import pytest

from tests.client.transports import NativeOnlyPool, know_ports
from tests.processes import PATIENCE_S
from vaultdb import Client
from vaultdb.client._core.requests import (
    Batch,
    Comparison,
    Delete,
    DeleteRange,
    Get,
    GrantLease,
    Increment,
    KeyRange,
    OpenSession,
    Put,
    PutMany,
    Txn,
    WriteId,
    WriteRequest,
)
from vaultdb.client._transport.blocking_connections import BlockingConnectionPool
from vaultdb.errors import PreconditionFailed

pytestmark = pytest.mark.system

COMPARISONS = [
    Comparison("old", "exists", "=", True),
    Comparison("new", "exists", "=", False),
    Comparison("new", "revision", "=", 0),
    Comparison("old", "value", "<", b"2"),
    Comparison("old", "number", "<", "1e1"),
]
WRITES: dict[str, Callable[[int, str], WriteRequest]] = {
    "put": lambda *_: Put("new", b"\xff"),
    "put for a while": lambda *_: Put("new", b"1", ttl_ms=600_000),
    "put under a lease": lambda _, lease: Put("new", b"1", lease=lease),
    "put if missing": lambda *_: Put("new", b"1", if_revision=0),
    "put if missing, in vain": lambda *_: Put("old", b"1", if_revision=0),
    "put if missing, for a while": lambda *_: Put("new", b"1", ttl_ms=600_000, if_revision=0),
    "put if unchanged": lambda revision, _: Put("old", b"2", if_revision=revision),
    "delete": lambda *_: Delete("old"),
    "delete if missing": lambda *_: Delete("new", if_revision=0),
    "delete if unchanged": lambda revision, _: Delete("old", if_revision=revision),
    "increment": lambda *_: Increment("old"),
    "increment within bounds": lambda *_: Increment("old", -1, 0, 5),
    "delete a prefix": lambda *_: DeleteRange(KeyRange("o")),
    "delete everything": lambda *_: DeleteRange(KeyRange("")),
    "delete from a key on": lambda *_: DeleteRange(KeyRange(None, "n", ""), 5),
    "transaction": lambda *_: Txn(COMPARISONS, [Put("new", b"1"), Increment("old"), Get("old")], [Delete("old")]),
    "put many": lambda *_: PutMany(["new", "old"], [b"1", b"2"]),
    "put many under a lease": lambda _, lease: PutMany(["new", "old"], [b"1", b"2"], lease=lease),
    "batch of puts": lambda *_: Batch([Put("new", b"1"), Put("old", b"2")]),
    "batch": lambda *_: Batch([Put("new", b"1", if_revision=0), Increment("old"), Delete("old")]),
    "grant": lambda *_: GrantLease(600_000),
}
"""Each function builds a request from the revision of the key "old" and a lease id."""


@pytest.mark.repeats("is_http_first")
@pytest.mark.parametrize("is_http_first", [True, False])
@pytest.mark.parametrize("name", WRITES)
def test_both_ports_give_the_first_answer(address: str, name: str, is_http_first: bool) -> None:
    """Promise: a write is executed exactly once. If the two ports translated the request into different commands, the
    retry would fail with IdempotencyMismatch.
    """
    with Client(address) as client:
        know_ports(client)
        (node,) = client._calls.executor.nodes.all
        ways: list[Any] = [(BlockingConnectionPool(), node.http), (NativeOnlyPool(), node.native)]

        def send(way: int, request: WriteRequest, write_id: WriteId | None = None) -> Any:
            transport, port = ways[way]
            try:
                return transport.send(port, request, write_id, PATIENCE_S).result
            except PreconditionFailed as error:
                return str(error), error.key_revision, error.about

        request = WRITES[name](client.put("old", b"1"), send(0, GrantLease(600_000)))
        write_id = WriteId(send(0, OpenSession(uuid.uuid4().hex, 600_000)), 1, 1)
        first = send(not is_http_first, request, write_id)
        after = client.snapshot().values
        assert send(is_http_first, request, write_id) == first
        assert client.snapshot().values == after
        for transport, _ in ways:
            transport.close()
