"""A token with the "tokens" right cannot act on stronger tokens or roles, nor escape its own limits or expiry."""

from __future__ import annotations

from typing import Any

import pytest

from tests.api.served_node import ServedNode, with_ports
from vaultdb.api.model.token_requests import LimitsSpec, RoleSpec, TokenAdmin, TokenSpec
from vaultdb.errors import Forbidden, Unauthorized

HOUR_MS = 3_600_000


async def delegate(node: ServedNode, **fields: Any) -> TokenAdmin:
    """Create the token "lead" with a role of that name, and return its operations on tokens."""
    await node.root.set_role("lead", RoleSpec(read=["desk/"], may=["tokens"]))
    created = await node.root.create_token(TokenSpec(name="lead", role="lead", **fields))
    await node.authenticator.refresh()
    return node.authenticator.authenticate_token(created["token"].encode(), "").node.token_admin()


def changes_to(admin: TokenAdmin, name: str) -> list[Any]:
    return [
        admin.limit_token(name, LimitsSpec(writes=0)),
        admin.revoke_token(name),
        admin.limit_role(name, LimitsSpec(connections=0)),
        admin.set_role(name, RoleSpec(read=["desk/1"])),
        admin.delete_role(name),
    ]


@pytest.mark.parametrize("wider", [{"read": ["d"]}, {"write": ["desk/"]}, {"purge": ["desk/"]}, {"may": ["backup"]}])
def test_it_acts_only_on_the_same_or_fewer_rights(wider: dict[str, Any]) -> None:
    async def scenario(node: ServedNode) -> None:
        lead = await delegate(node)
        same: dict[str, Any] = {"read": ["desk/"], "may": ["tokens"]}
        for name, rights in (("wide", wider), ("same", same)):
            await node.root.set_role(name, RoleSpec(**rights))
            await node.root.create_token(TokenSpec(name=name, **rights))
        revision = node.backends.revision
        for request in (
            *changes_to(lead, "wide"),
            lead.set_role("same", RoleSpec(**wider)),
            lead.create_token(TokenSpec(name="new", role="wide")),
            lead.create_token(TokenSpec(name="new", **wider)),
        ):
            with pytest.raises(Forbidden):
                await request
        assert node.backends.revision == revision
        for request in changes_to(lead, "same"):
            await request
        assert [token["name"] for token in (await lead.list_tokens())["tokens"]] == ["lead", "wide"]

    with_ports(scenario)


def test_without_the_right_a_token_sees_only_itself() -> None:
    async def scenario(node: ServedNode) -> None:
        secret = await node.make()
        await node.authenticator.refresh()
        desk = node.authenticator.authenticate_token(secret.encode(), "").node.token_admin()
        assert (await desk.own_token())["name"] == "desk"
        new = TokenSpec(name="new", read=["a/"])
        for request in (*changes_to(desk, "desk"), desk.list_tokens(), desk.list_roles(), desk.create_token(new)):
            with pytest.raises(Forbidden, match='lacks the "tokens" right'):
                await request

    with_ports(scenario)


def test_it_cannot_raise_a_limit_above_its_own() -> None:
    async def scenario(node: ServedNode) -> None:
        lead = await delegate(node)
        await node.root.limit_role("lead", LimitsSpec(reads=10))
        await node.root.limit_token("lead", LimitsSpec(writes=10))
        await lead.create_token(TokenSpec(name="child", read=["desk/"]))
        for request in (
            lead.limit_token("lead", LimitsSpec(writes=None)),
            lead.limit_token("lead", LimitsSpec(reads=11)),
            lead.limit_role("lead", LimitsSpec(reads=None)),
            lead.limit_token("child", LimitsSpec(writes=11)),
        ):
            with pytest.raises(Forbidden, match="above 10, which is the limit of your own token"):
                await request
        await node.root.create_token(TokenSpec(name="free", read=["desk/"]))
        for writes in (500, 0, 10):
            result = await lead.limit_token("free", LimitsSpec(writes=writes))
            assert [*result["limits"].values()] == [None, writes, None, None]

    with_ports(scenario)


def test_what_it_creates_has_at_most_its_limits() -> None:
    async def scenario(node: ServedNode) -> None:
        lead = await delegate(node)
        await node.root.limit_token("lead", LimitsSpec(reads=10, writes=10, written_bytes=0))
        await node.root.set_role("old", RoleSpec(read=["desk/"]))
        await node.root.limit_role("old", LimitsSpec(reads=5, writes=50))
        for request, expected in (
            (lead.create_token(TokenSpec(name="a", read=["desk/"])), [10, 10, 0, None]),
            (lead.create_token(TokenSpec(name="b", role="old")), [5, 10, 0, None]),
            (lead.set_role("new", RoleSpec(read=["desk/"])), [10, 10, 0, None]),
            (lead.set_role("old", RoleSpec(read=["desk/"])), [5, 50, None, None]),
        ):
            assert [*(await request)["limits"].values()] == expected
        await node.authenticator.refresh()
        assert [row["writes"] for row in node.authenticator.token_limits()] == [10, 10, 10]

    with_ports(scenario)


def test_what_it_creates_expires_no_later() -> None:
    async def scenario(node: ServedNode) -> None:
        lead = await delegate(node, ttl_ms=2 * HOUR_MS)
        for name, ttl_ms in (("unending", None), ("longer", 3 * HOUR_MS)):
            created = await lead.create_token(TokenSpec(name=name, role="lead", ttl_ms=ttl_ms))
            assert created["expires_ms"] == (await lead.own_token())["expires_ms"]
        created = await lead.create_token(TokenSpec(name="shorter", role="lead", ttl_ms=HOUR_MS))
        assert created["expires_ms"] == created["created_ms"] + HOUR_MS

    with_ports(scenario)


def test_a_request_in_flight_does_not_outlast_the_rights_of_its_token() -> None:
    async def scenario(node: ServedNode) -> None:
        lead, new = await delegate(node), TokenSpec(name="new", read=["desk/"])
        await node.root.set_role("lead", RoleSpec(read=["desk/"]))
        with pytest.raises(Forbidden):
            await lead.create_token(new)
        await node.root.revoke_token("lead")
        with pytest.raises(Unauthorized):
            await lead.create_token(new)

    with_ports(scenario)


@pytest.mark.parametrize(
    ("ttl_ms", "reads", "reason"),
    [(None, 10, "expires later"), (3 * HOUR_MS, 10, "expires later"), (HOUR_MS, 11, "higher limits")],
)
def test_it_cannot_pass_its_rights_to_a_less_restricted_token(ttl_ms: int | None, reads: int, reason: str) -> None:
    async def scenario(node: ServedNode) -> None:
        lead, wider = await delegate(node, ttl_ms=2 * HOUR_MS), RoleSpec(read=["desk/"], may=["tokens"])
        await node.root.limit_token("lead", LimitsSpec(reads=10))
        await node.root.set_role("weak", RoleSpec(read=["desk/1"]))
        await node.root.create_token(TokenSpec(name="old", role="weak", ttl_ms=ttl_ms))
        await node.root.limit_token("old", LimitsSpec(reads=reads))
        await lead.create_token(TokenSpec(name="child", role="weak"))
        with pytest.raises(Forbidden, match=reason):
            await lead.set_role("weak", wider)
        await lead.set_role("weak", RoleSpec(read=["desk/12"]))
        await lead.revoke_token("old")
        assert (await lead.set_role("weak", wider))["may"] == ["tokens"]

    with_ports(scenario)
