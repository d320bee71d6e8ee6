"""A join token lets one node join. It is consumed before the node is added, and allows nothing else."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from tests.api.auth.fixed_tokens import FixedTokens
from tests.api.served_node import ServedNode
from vaultdb.api.auth import token_admin
from vaultdb.api.auth.authorized_node import AuthorizedNode, Principal
from vaultdb.api.auth.rights import JOIN, MEMBERS, TOKENS, Rights
from vaultdb.api.auth.token_table import AccessToken, TokenTable
from vaultdb.api.model import node as nodes
from vaultdb.api.model.token_requests import TokenSpec
from vaultdb.errors import BadRequest, Forbidden, Unauthorized

ADD = [{"change": "add"}]
TOKEN = AccessToken("node5", "ab" * 32, Rights(may=frozenset({JOIN})), 1, 0)


class Node:
    """A fake node that records the changes of its members."""

    hash_bytes_max = 0

    def __init__(self) -> None:
        self.requests: list[object] = []

    def admin(self) -> Node:
        return self

    async def change_members(self, request: object) -> dict[str, Any]:
        self.requests.append(request)
        return {}


def test_it_adds_one_node_and_nothing_else(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the node is added before the token is consumed, so two concurrent requests both succeed."""
    valid, node = TokenTable([TOKEN]), Node()

    async def change(_: object, created: Any) -> int:
        nonlocal valid
        valid = created(valid)
        assert node.requests == [], "the token is void before the node is a member"
        return 1

    monkeypatch.setattr(token_admin, "_update_table", change)
    guard = AuthorizedNode(cast(nodes.Node, node), Principal(TOKEN), FixedTokens())
    for more in ([{"change": "add"}] * 2, [{"change": "remove"}], [{"change": "add"}, {"change": "promote"}]):
        with pytest.raises(Forbidden):
            asyncio.run(guard.admin().change_members(more))
    with pytest.raises(Forbidden):
        asyncio.run(guard.admin().upgrade())
    asyncio.run(guard.admin().change_members(ADD))
    assert (valid.tokens, node.requests) == ([], [ADD])
    with pytest.raises(Unauthorized, match="has already been used"):
        asyncio.run(guard.admin().change_members(ADD))
    assert node.requests == [ADD]


def test_it_expires_and_has_no_other_right() -> None:
    def lifetime_ms(**fields: Any) -> int:
        spec = TokenSpec.model_validate({"name": "node5", "may": ["join"], **fields})
        created = asyncio.run(ServedNode().root.create_token(spec))
        return int(created["expires_ms"] - created["created_ms"])

    assert lifetime_ms() == token_admin.JOIN_TTL_MS
    assert lifetime_ms(ttl_ms=5) == 5
    for more in ({"may": ["join", "metrics"]}, {"read": [""]}):
        with pytest.raises(BadRequest, match="cannot be combined"):
            lifetime_ms(**more)


def test_creating_a_join_token_requires_the_right_to_change_members() -> None:
    assert Rights(may=frozenset({MEMBERS, TOKENS})).covers(TOKEN.rights)
    assert not Rights(may=frozenset({TOKENS})).covers(TOKEN.rights)
