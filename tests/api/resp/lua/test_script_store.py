"""Stored scripts, with two nodes that share their keys."""

from __future__ import annotations

import asyncio

from tests.api.node import LoopNode
from vaultdb import limits
from vaultdb.api.resp.txn.scripts.store import ScriptStore, sha1_of

TEXT = b"return 1"


async def accept(_: bytes) -> None:
    """Accept every source as a valid script."""


def test_a_script_is_kept_again_after_another_node_forgot_it() -> None:
    """Otherwise, EVALSHA would fail on the other node, although SCRIPT LOAD has just succeeded on this one."""

    async def run() -> None:
        keys = LoopNode()
        here, there = ScriptStore(keys, accept), ScriptStore(keys, accept)
        name = await here.store(keys, TEXT)
        await there.flush()
        assert await there.get(name) is None
        assert await here.store(keys, TEXT) == name
        assert await there.get(name) == TEXT

    asyncio.run(run())


def test_a_node_remembers_no_more_than_the_cluster_keeps() -> None:
    async def run() -> None:
        keys = LoopNode()
        here = ScriptStore(keys, accept)
        texts = [b"%d" % number + b" " * (limits.VALUE_BYTES_MAX - 10) for number in range(20)]
        for text in texts:
            await here.store(keys, text)
        known = [text in here for text in texts]
        assert known == sorted(known)
        assert sum(map(len, texts)) > limits.SCRIPTS_BYTES_MAX >= sum(map(len, texts)) * sum(known) // len(texts)
        assert await here.get(sha1_of(texts[0])) is None

    asyncio.run(run())
