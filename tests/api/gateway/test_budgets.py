"""A write that finds the budget of its log entry used up by other clients is proposed again."""

from __future__ import annotations

import asyncio

from tests.api.links import ScriptedNode, scripted, turn
from tests.kv.node import Node
from vaultdb.api.model.node import write_all
from vaultdb.errors import TooMuchAtOnce
from vaultdb.kv import commands as c
from vaultdb.versions import NEWEST
from vaultdb.wire import ipc
from vaultdb.wire.codec import unpack

SCAN = c.txn([c.compare_range(b"a", b"b", 0, 0)] * c.RANGES_MAX, [c.op_put(b"checked", b"")])
COUNT = c.increment(b"visits", 1)


async def execute(node, *writes):
    """Apply each proposal as one entry, and send its results twice, as storage may after a restart."""
    replica, pending = Node(in_use=NEWEST), [write_all(node.gateway, commands) for commands in writes]
    await turn()
    while node.consensus.sent:
        *_, payload = node.consensus.take(ipc.Propose)
        results = replica.entry(*unpack(payload))
        node.storage.send(ipc.Results, results)
        node.storage.send(ipc.Results, results)
    return await asyncio.gather(*pending)


@scripted
async def test_expensive_commands_do_not_make_other_writes_fail(node: ScriptedNode) -> None:
    pipeline = [COUNT, c.put([(b"visits", b"10")]), SCAN, COUNT]
    outcomes = await execute(node, *[[SCAN]] * 8, pipeline, [COUNT])
    assert [one.revision for write in outcomes for one in write] == [*range(1, 14)]
    assert [outcomes[-2][0].body, outcomes[-2][3].body, outcomes[-1][0].body] == [1, 11, 12]


@scripted
async def test_a_batch_that_exceeds_the_budget_by_itself_is_not_repeated(node: ScriptedNode) -> None:
    batch, (neighbour,) = await execute(node, [COUNT, SCAN, SCAN, SCAN], [COUNT])
    assert [type(one) is TooMuchAtOnce for one in batch] == [False, False, False, True]
    assert neighbour.body == 2
