"""Client certificates, expiry, and the cached copy of the tokens."""

from __future__ import annotations

import asyncio
from unittest import mock

import pytest

from tests.api.auth.test_cut_off import OUTAGE_NS
from tests.api.served_node import ServedNode, with_ports
from vaultdb import limits
from vaultdb.api.auth import authenticator
from vaultdb.api.auth.authorized_node import Principal
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.node import read
from vaultdb.errors import Unauthorized, Unavailable
from vaultdb.runtime.clock import wall_ms

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


async def log_in(node: ServedNode, header: bytes, path: bytes = b"/key/a") -> Principal:
    return await node.authenticator.refresh_and_authenticate({b"authorization": header}, "1.2.3.4", path)


@pytest.mark.parametrize("name", ["root", "unknown", "revoked", "expired"])
def test_a_certificate_stands_only_for_a_valid_token_other_than_root(monkeypatch, name: str) -> None:
    async def scenario(node: ServedNode) -> None:
        header_of = node.authenticator.certificate_header
        await node.create("expired", read=[""], ttl_ms=HOUR_MS)
        await node.create("revoked")
        await node.create("desk")
        await log_in(node, header_of("revoked"))
        await node.root.revoke_token("revoked")
        monkeypatch.setattr(authenticator, "wall_ms", lambda: wall_ms() + 2 * HOUR_MS)
        assert (await log_in(node, header_of("desk"))).name == "desk"
        with pytest.raises(Unauthorized, match="no valid token has that name"):
            await log_in(node, header_of(name))

    with_ports(scenario)


@pytest.mark.parametrize(("silent_ns", "error"), [(0, Unauthorized), (OUTAGE_NS, Unavailable)])
def test_a_certificate_header_needs_this_nodes_signature_of_the_name(silent_ns: int, error: type[Exception]) -> None:
    async def scenario(node: ServedNode) -> None:
        await node.create("ops", may=["metrics"])
        node.silent_ns = silent_ns
        assert (await log_in(node, node.authenticator.certificate_header("ops"), b"/status")).name == "ops"
        renamed = node.authenticator.certificate_header("desk").replace(b"desk", b"ops")
        for header in (
            b"Certificate  ops",
            b"Certificate 0 \xff",
            renamed,
            ServedNode().authenticator.certificate_header("ops"),
        ):
            with pytest.raises(error):
                await log_in(node, header, b"/status")

    with_ports(scenario)


def test_a_token_that_expired_before_its_first_use_is_refused(monkeypatch) -> None:
    async def scenario(node: ServedNode) -> None:
        await node.create("desk", read=[""], ttl_ms=HOUR_MS)
        monkeypatch.setattr(authenticator, "wall_ms", lambda: wall_ms() + 2 * HOUR_MS)
        with pytest.raises(Unauthorized, match="has expired"):
            await node.enter(node.secrets["desk"])

    with_ports(scenario)


@pytest.mark.parametrize(
    ("lifetime_days", "age_days", "is_listed"),
    [
        (100, 69, False),
        (100, 71, True),
        (10, 4, False),
        (10, 6, True),
        (10, 10.5, True),
        (10, 12, False),
        (0.5, 0.4, False),
    ],
)
def test_which_tokens_are_reported_as_expiring(monkeypatch, lifetime_days, age_days, is_listed: bool) -> None:
    async def scenario(node: ServedNode) -> None:
        await node.create("desk", read=[""], ttl_ms=int(lifetime_days * DAY_MS))
        await node.authenticator.refresh()
        monkeypatch.setattr(authenticator, "wall_ms", lambda: wall_ms() + int(age_days * DAY_MS))
        assert [one["name"] for one in node.authenticator.expiring_tokens()] == ["desk"] * is_listed

    with_ports(scenario)


def test_many_spellings_of_one_header_do_not_fill_the_memory(monkeypatch) -> None:
    async def scenario(node: ServedNode) -> None:
        token = await node.make()
        for spaces in range(5):
            assert await node.enter(" " * spaces + token) == "desk"
            assert len(node.authenticator._by_header) <= 2

    monkeypatch.setattr(authenticator, "_CACHED_HEADERS_MAX", 2)
    with_ports(scenario)


def test_a_late_read_of_the_tokens_does_not_undo_a_revocation() -> None:
    async def scenario(node: ServedNode) -> None:
        principal = await log_in(node, b"Bearer " + (await node.make()).encode())
        late = await read(node, (limits.TOKENS_KEY,), STALE)
        await node.root.revoke_token("desk")
        await node.authenticator.refresh()
        with mock.patch.object(authenticator, "read", mock.AsyncMock(return_value=late)):
            await node.authenticator.refresh()
        assert not node.authenticator.is_current(principal)

    with_ports(scenario)


def test_after_the_cut_off_a_token_is_valid_only_if_a_probe_finds_a_leader(monkeypatch) -> None:
    async def scenario(node: ServedNode) -> None:
        async def find_leader() -> None:
            node.silent_ns = 0

        principal = await log_in(node, b"Bearer " + (await node.make()).encode())
        node.silent_ns = OUTAGE_NS
        assert not await node.authenticator.revalidate(principal)
        monkeypatch.setattr(node, "probe", lambda: asyncio.ensure_future(find_leader()))
        assert await node.authenticator.revalidate(principal)

    with_ports(scenario)


def test_a_refused_status_request_says_that_the_node_has_lost_data(monkeypatch) -> None:
    async def scenario(node: ServedNode) -> None:
        node.silent_ns = OUTAGE_NS
        monkeypatch.setattr(node, "not_ready", lambda: None)
        monkeypatch.setattr(node, "status", mock.AsyncMock(return_value={"consensus": {"lost_data": True}}))
        with pytest.raises(Unavailable, match="no contact with a leader") as refused:
            await node.enter("", b"/status")
        assert refused.value.about == {"lost_data": True}

    with_ports(scenario)
