"""Every operation of a node is refused unless the token has a right that allows it."""

from __future__ import annotations

import asyncio
import inspect
from typing import Any
from unittest import mock

import pytest

from tests.api.auth.fixed_tokens import FixedTokens
from vaultdb.api.auth.authorized_node import AuthorizedNode, Principal
from vaultdb.api.auth.rights import CLUSTER_RIGHTS, Rights
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.model.admin import Administration
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.errors import Forbidden
from vaultdb.kv import commands

ALLOWED_BY = {
    "members": "change_members transfer_leadership upgrade set_log_level retention_rules set_retention "
    "delete_retention purge compact compaction",
    "metrics": "status load health digest disk",
    "backup": "backup",
    "archive": "backup digest read_log claim_archiver release_archiver report_archiver",
}
ALLOWED_TO_ALL = {"members", "versions", "ready", "log_time_ms"}
ARGUMENTS: dict[str, Any] = {
    "key": b"a",
    "command": commands.put([(b"a", b"")]),
    "changes": [{"change": "remove", "id": 1}],
    "spec": mock.Mock(range=Range(b"a", b"b"), prefix=b"a"),
}


@pytest.mark.parametrize("right", ["", *CLUSTER_RIGHTS])
def test_a_right_allows_its_operations_and_no_others(right: str) -> None:
    """The operations are taken from the interfaces, so a new one fails this test until it checks a right."""

    inner = mock.AsyncMock()
    inner.status.return_value = {}
    inner.admin = lambda: inner

    async def reaches_the_node(interface: type, name: str) -> bool:
        inner.reset_mock()
        principal = Principal(AccessToken("desk", "", Rights(may=frozenset({right})), 0, 0))
        node = AuthorizedNode(inner, principal, FixedTokens())
        method = getattr(node if interface is Node else node.admin(), name)
        _, *parameters = inspect.signature(getattr(interface, name)).parameters
        try:
            await method(**{parameter: ARGUMENTS.get(parameter) for parameter in parameters})
        except Forbidden:
            assert inner.mock_calls == []
            return False
        getattr(inner, name).assert_awaited_once()
        return True

    allowed = {
        name
        for interface in (Node, Administration)
        for name, _ in inspect.getmembers(interface, inspect.iscoroutinefunction)
        if name != "recheck_token" and asyncio.run(reaches_the_node(interface, name))
    }
    assert allowed == {*ALLOWED_TO_ALL, *ALLOWED_BY.get(right, "").split()}


def test_an_operation_without_a_listed_right_cannot_be_reached() -> None:
    principal = Principal(AccessToken("root", "", Rights(may=frozenset(CLUSTER_RIGHTS)), 0, 0))
    assert not hasattr(AuthorizedNode(mock.Mock(), principal, FixedTokens()).admin(), "on_log_level")
