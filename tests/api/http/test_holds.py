"""The field "hold" of a transaction, from its JSON to the gate, with and without tokens."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest

from tests.api.auth.fixed_tokens import FixedTokens
from tests.api.node import LoopNode
from tests.processes import PATIENCE_S
from vaultdb import limits
from vaultdb.api.auth.authorized_node import AuthorizedNode, Principal
from vaultdb.api.auth.rights import Rights
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.http.operations import batches, transactions
from vaultdb.api.model.idempotency import from_key
from vaultdb.api.model.node import write
from vaultdb.errors import BadRequest, Forbidden
from vaultdb.kv import commands


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> LoopNode:
    """A node whose holds do not expire during a test."""
    monkeypatch.setattr(limits, "READ_HOLD_MS", limits.HOLD_MS_MAX)
    monkeypatch.setattr("vaultdb.api.gateway.gate._WINDOW_S", PATIENCE_S)
    return LoopNode()


def token(node: LoopNode, sha256: str, writes: bytes = b"") -> AuthorizedNode:
    principal = Principal(AccessToken("desk", sha256, Rights((b"price", b"order"), (writes,)), 0, 0))
    return AuthorizedNode(node, principal, FixedTokens())


def txn(*, exists: bool, key: str = "price", put: str = "order", **fields: Any) -> commands.Txn:
    document = {"compare": [{"key": key, "exists": exists}], "then": [{"put": put, "value": ""}], "hold": 1}
    return transactions.parse_transaction(json.dumps(document | fields).encode())


async def is_waiting(future: asyncio.Future[Any]) -> bool:
    for _ in range(10):
        await asyncio.sleep(0)
    return not future.done()


def test_a_failure_begins_the_hold_and_a_success_with_the_same_token_ends_it(node: LoopNode) -> None:
    async def main() -> None:
        assert not (await write(token(node, "01"), txn(exists=True))).succeeded
        tick = write(node, commands.put([(b"price", b"1")]))
        assert (await write(token(node, "02"), txn(exists=False))).succeeded
        assert await is_waiting(tick)
        assert (await write(token(node, "01"), txn(exists=False, put="price"))).succeeded
        assert not await is_waiting(tick)

    asyncio.run(main())


def test_a_failure_is_reported_once_the_older_holder_has_committed(node: LoopNode) -> None:
    async def main() -> None:
        await write(node, txn(exists=True, put="price"))
        second = write(node, txn(exists=True, hold=2))
        assert await is_waiting(second)
        assert len(node.gate.holds) == 2
        await write(node, txn(exists=False, put="price"))
        assert not (await second).succeeded

    asyncio.run(main())


@pytest.mark.parametrize(("writes", "is_in_window"), [(b"", False), (b"order", True)])
def test_a_key_that_the_token_may_only_read_needs_a_window(node: LoopNode, writes: bytes, is_in_window: bool) -> None:
    async def main() -> None:
        with pytest.raises(Forbidden):
            await write(token(node, "01", writes), txn(exists=True, key="secret"))
        await write(token(node, "01", writes), txn(exists=True))
        (hold,) = node.gate.holds.values()
        assert (hold in node.gate._in_window, bool(hold.keys)) == (is_in_window, not is_in_window)
        assert await is_waiting(write(node, commands.put([(b"price", b"1")])))

    asyncio.run(main())


def test_a_retry_is_recognized_whatever_its_hold_and_token(node: LoopNode) -> None:
    async def main() -> None:
        first = await write(token(node, "01"), txn(exists=False), from_key(b"once"))
        for through in (node, token(node, "02", b"order")):
            assert await write(through, txn(exists=False, hold=2), from_key(b"once")) == first._replace(replayed=True)

    asyncio.run(main())


def test_misuse_is_refused() -> None:
    for fields, problem in (({"hold": -1}, "negative"), ({"hold": "a"}, "hold"), ({"compare": []}, "one comparison")):
        with pytest.raises(BadRequest, match=problem):
            txn(exists=True, **fields)
    with pytest.raises(BadRequest, match="cannot be used in a batch"):
        batches.parse_items(b'{"operations": [{"txn": {"hold": 1, "then": [{"get": "a"}]}}]}')
