"""The archiver's lease stays exclusive while nodes of release 0.3.0, which use a TTL instead, renew it too."""

from __future__ import annotations

import asyncio

import pytest

from tests.api.node import LoopNode
from vaultdb import limits
from vaultdb.api.gateway.archiving import _take_or_renew
from vaultdb.kv import commands
from vaultdb.kv.commands import Compare, Op

KEY, LEASE_MS = limits.ARCHIVER_KEY, limits.ARCHIVER_LEASE_MS


@pytest.mark.parametrize("renewal", [(commands.EXPIRE, KEY, LEASE_MS), (commands.PUT, KEY, b"a", LEASE_MS, 0)])
@pytest.mark.parametrize("is_old", [[True] * 5 + [False] * 5, [False, True] * 5])
def test_old_and_new_nodes_can_renew_it_in_any_order(renewal: Op, is_old: list[bool]) -> None:
    async def scenario() -> None:
        node = LoopNode()
        node.backends.in_use = node.backends.in_use._replace(commands=5)

        def advance(duration_ms: int) -> None:
            node.backends.clock_ms += duration_ms
            node.backends.write(commands.put([(b"k", b"")]))

        assert await _take_or_renew(node, b"a") == b"a"
        for by_old_node in is_old:
            if by_old_node:
                is_holder = Compare(KEY, commands.VALUE, commands.EQUAL, b"a")
                node.backends.write(commands.unchecked_txn([is_holder], [renewal], []))
            else:
                assert await _take_or_renew(node, b"a") == b"a"
            advance(LEASE_MS - 1)
            assert await _take_or_renew(node, b"b") == b"a"
        advance(2)
        assert await _take_or_renew(node, b"b") == b"b"

    asyncio.run(scenario())
