"""BatchQueue: how calls are combined and their results split, without threads or tasks."""

from __future__ import annotations

from typing import Any

import pytest

from tests.client.scripted import Cluster, led_by
from vaultdb.client._batching.batch_queue import execute_batch
from vaultdb.client._core.requests import (
    Batch,
    GetMany,
    KeyState,
    ListMembers,
    NodeReply,
    OpenSession,
    Put,
    PutMany,
    Request,
    TxnReply,
    WriteId,
)
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.errors import Forbidden, VaultError

SECRET = "k13"


def guarded(_cluster: Cluster, _node: NodeEndpoint, request: Request, _name: WriteId | None) -> NodeReply | VaultError:
    """Reply as a node would to a token that has no access to the key SECRET."""
    if isinstance(request, ListMembers):
        return led_by("node0")
    if isinstance(request, OpenSession):
        return NodeReply("s", 0)
    if isinstance(request, Batch):
        return NodeReply([Forbidden(one.key) if one.key == SECRET else 7 for one in request.operations], 7)
    assert isinstance(request, GetMany | PutMany)
    if SECRET in request.keys:
        return Forbidden(SECRET)
    if isinstance(request, PutMany):
        return NodeReply(TxnReply(True, ()), 7)
    values = [key.encode() for key in request.keys]
    return NodeReply([KeyState(value, 7) for value in values] if request.with_revisions else values, 7)


@pytest.mark.parametrize(
    ("call", "result_for"),
    [
        (lambda key: GetMany((key,)), lambda key: [key.encode()]),
        (lambda key: GetMany((key,), with_revisions=True), lambda key: [KeyState(key.encode(), 7)]),
        (lambda key: Put(key, b""), lambda _: 7),
    ],
)
def test_a_key_that_is_forbidden_to_one_call_harms_no_other(call: Any, result_for: Any) -> None:
    """Planted bug: when one call is forbidden, every call in its batch fails."""
    keys = [f"k{number}" for number in range(100)]
    cluster = Cluster(guarded)
    results = cluster.run(execute_batch(cluster.executor, [*map(call, keys)], 30.0, joint_puts=True))
    assert isinstance(results[13], Forbidden)
    results[13] = result_for(SECRET)
    assert results == [*map(result_for, keys)]
    assert len(cluster.requests) < 20
