"""Rights, authentication, and how a node learns which tokens are valid."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from tests.api.conversation import MemoryConnection, turns
from tests.api.served_node import ROOT, ServedNode, with_ports
from vaultdb import limits
from vaultdb.api.auth import authenticator as authenticator_module
from vaultdb.api.auth.login_throttle import BURST, INTERVAL_NS, LoginThrottle
from vaultdb.api.auth.rights import ALL_RIGHTS, Rights
from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.api.gateway.readiness import NotReady
from vaultdb.api.http.app import default_app
from vaultdb.api.http.fast_path import FastPathHandler
from vaultdb.api.load.clients import ClientTable
from vaultdb.api.model.idempotency import IdempotencyKey
from vaultdb.api.model.node import Node, write, write_all
from vaultdb.api.model.token_requests import RoleSpec, TokenSpec, parse
from vaultdb.api.resp.login import RedisLogin
from vaultdb.errors import (
    BadRequest,
    Busy,
    ChangeRefused,
    Conflict,
    Forbidden,
    NotFound,
    TooLarge,
    TooMany,
    Unauthorized,
    Unavailable,
)
from vaultdb.kv import commands
from vaultdb.kv.commands import Command

DESK = Rights((b"a/", b"b/"), (b"a/",))

ALLOWED = [
    commands.put([(b"a/1", b"")]),
    commands.delete([b"a/1", b"a/2"]),
    commands.increment(b"a/1", 1),
    commands.delete_range(b"a/", b"a0"),
    commands.delete_range(b"a/1", b"a/2"),
    commands.txn([commands.compare_exists(b"b/1")], [commands.op_put(b"a/1", b"")], [commands.op_get(b"b/1")]),
    commands.lease_grant(1, 1),
    commands.session_open(b"s", 60_000),
    commands.unchecked_txn([], [(commands.PUT, limits.ANSWER_KEY, b"1"), (commands.GET, limits.ANSWER_KEY)], []),
]
FORBIDDEN = [
    commands.put([(b"a/1", b""), (b"b/1", b"")]),
    commands.delete([b"a/1", b"c"]),
    commands.increment(b"b/1", 1),
    commands.delete_range(b"", b""),
    commands.delete_range(b"a/", b""),
    commands.delete_range(b"a/", b"a1"),
    commands.delete_range(b"a", b"a0"),
    commands.delete_range(b"b/", b"b0"),
    commands.txn([commands.compare_exists(b"c")], [commands.op_put(b"a/1", b"")]),
    commands.txn([], [commands.op_put(b"a/1", b"")], [commands.op_get_revision(b"c")]),
    commands.txn([], [commands.op_put(b"a/1", b""), commands.op_delete(b"b/1")]),
    [99, b"a/1"],
    commands.unchecked_txn([], [(commands.GET, limits.TOKENS_KEY)], []),
]


@pytest.mark.parametrize("command", ALLOWED, ids=str)
def test_commands_within_the_rules(command: Command) -> None:
    DESK.check_command(command)
    ALL_RIGHTS.check_command(command)


@pytest.mark.parametrize("command", FORBIDDEN, ids=str)
def test_every_key_that_a_command_names_is_checked(command: Command) -> None:
    with pytest.raises(Forbidden):
        DESK.check_command(command)


def test_a_write_only_token_cannot_run_commands_that_reveal_keys() -> None:
    """Promise: any command whose result reveals whether a key existed requires the right to read that key."""
    writer = Rights(write=(b"",))
    writer.check_command(commands.put([(b"a", b"")]))
    for command in (commands.delete([b"a"]), commands.increment(b"a", 1), commands.delete_range(b"a", b"b")):
        with pytest.raises(Forbidden):
            writer.check_command(command)


def test_an_append_needs_only_the_right_to_write_the_whole_prefix() -> None:
    writer, append = Rights(write=(b"t/",)), commands.append(b"t/", b"")
    writer.check_command(append)
    writer.check_command(commands.txn([], [append]))
    shorter = commands.append(b"t", b"")
    for command in (shorter, commands.txn([], [], [shorter]), commands.txn([], [commands.op_last(b"t/")])):
        with pytest.raises(Forbidden):
            writer.check_command(command)


def test_which_rights_can_be_granted() -> None:
    assert ALL_RIGHTS.covers(DESK)
    assert DESK.covers(Rights((b"a/x",), (b"a/x/",)))
    assert not DESK.covers(Rights((b"a",)))
    assert not DESK.covers(Rights(write=(b"b/",)))
    assert not DESK.covers(Rights(may=frozenset(("tokens",))))


def test_the_right_to_purge_is_for_chosen_prefixes() -> None:
    purger, operator = Rights(purge=(b"a/",)), Rights(may=frozenset(("members",)))
    for rights in (purger, operator):
        rights.check_purge(b"a/1")
        assert rights.covers(Rights(purge=(b"a/x",)))
    for rights in (purger, DESK):
        with pytest.raises(Forbidden, match="is not allowed to purge"):
            rights.check_purge(b"b/1")
        assert not rights.covers(Rights(purge=(b"a",)))
    assert not DESK.covers(purger)


def test_the_right_to_purge_needs_the_upgrade(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(node: ServedNode) -> None:
        token, role = TokenSpec(name="dpo", purge=["a/"]), RoleSpec(purge=["a/"])
        with monkeypatch.context() as before:
            before.setattr(ServedNode, "commands_in_use", 4)
            await node.make()
            for request in (node.root.create_token(token), node.root.set_role("dpo", role)):
                with pytest.raises(ChangeRefused, match="vaultdb cluster upgrade"):
                    await request
        await node.root.create_token(token)
        assert [one["purge"] for one in (await node.root.list_tokens())["tokens"]] == [[], ["a/"]]

    with_ports(scenario)


@pytest.mark.parametrize("has_marks", [True, False])
def test_a_revoked_token_is_refused_at_once(has_marks: bool) -> None:
    """Promise: once a node has applied a revocation, it rejects the token, with or without shared memory."""

    async def scenario(node: ServedNode) -> None:
        token = await node.make()
        assert await node.enter(token) == "desk"
        assert await node.enter(ROOT) == "root"
        await node.root.revoke_token("desk")
        with pytest.raises(Unauthorized, match="revoked"):
            await node.enter(token)
        assert await node.enter(ROOT) == "root"

    with_ports(scenario, has_marks=has_marks)


def test_writes_record_the_name_of_their_token() -> None:
    async def scenario(node: ServedNode) -> None:
        principal = await node.authenticator.refresh_and_authenticate(
            {b"authorization": f"Bearer {ROOT}".encode()}, "1.2.3.4"
        )
        allowed = commands.put([(b"a", b"")])
        forbidden: Any = [99]
        await write_all(principal.node, [allowed])
        await write_all(principal.node, [forbidden, allowed])
        assert node.authors[-2:] == ["root", "root"]

    with_ports(scenario)


def test_authentication_needs_no_reads_while_tokens_are_unchanged() -> None:
    async def scenario(node: ServedNode) -> None:
        token = await node.make()
        await node.enter(token)
        before = node.reads
        for _ in range(10):
            assert node.authenticator.is_fresh
            await node.enter(token)
        with pytest.raises(Unauthorized):
            await node.enter("vault_guessed")
        assert node.reads == before

    with_ports(scenario)


def test_a_partitioned_node_eventually_rejects_tokens(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: a partitioned node accepts a token that was revoked elsewhere for at most `cut_off_ms`."""

    async def scenario(node: ServedNode) -> None:
        assert await node.enter(ROOT) == "root"
        now_ns = node.confirmed_ns
        monkeypatch.setattr(authenticator_module, "monotonic_ns", lambda: now_ns)
        node.silent_ns += 59_000 * 1_000_000
        assert await node.enter(ROOT) == "root"
        node.silent_ns += 2_000 * 1_000_000
        assert not node.authenticator.is_fresh
        with pytest.raises(Unavailable, match="takes 1200 ms per sync; without a leader, this node cannot know"):
            await node.enter(ROOT)

    with_ports(scenario)


@pytest.mark.parametrize("awaited", [None, "ab" * 16])
def test_without_a_leader_the_root_token_may_inspect_a_node_but_a_reader_may_not(awaited: str | None) -> None:
    async def scenario(node: ServedNode) -> None:
        desk = await node.make()
        node.silent_ns += 61_000 * 1_000_000
        node.awaited_cluster_id = awaited
        assert await node.enter(ROOT, b"/status") == await node.enter(ROOT, b"/cluster/backup") == "root"
        for token in (desk, "vault_guessed", ""):
            with pytest.raises(Unavailable, match="cannot know") as refused:
                await node.enter(token, b"/status")
            assert refused.value.about == ({"awaits_cluster": True} if awaited else {})

    with_ports(scenario)


@pytest.mark.parametrize("rebuild", ["", "node3 must be up"])
def test_a_node_that_has_lost_data_refuses_without_waiting_for_a_probe(
    monkeypatch: pytest.MonkeyPatch, rebuild: str
) -> None:
    async def scenario(node: ServedNode) -> None:
        desk = await node.make()
        node.silent_ns += 61_000 * 1_000_000
        monkeypatch.setattr(node, "not_ready", lambda: NotReady("this node has lost data", 0, rebuild))
        monkeypatch.setattr(node, "probe", lambda: pytest.fail("the request waits for a probe"))
        with pytest.raises(Unavailable, match="has lost data") as refused:
            await node.enter(desk, b"/status")
        assert refused.value.about == {"rebuild": rebuild}

    with_ports(scenario)


def test_a_token_expires_by_the_wall_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(node: ServedNode) -> None:
        created = await node.root.create_token(TokenSpec(name="day", read=["a/"], ttl_ms=86400000))
        assert await node.enter(created["token"]) == "day"
        monkeypatch.setattr(authenticator_module, "wall_ms", lambda: created["expires_ms"])
        with pytest.raises(Unauthorized, match="expired"):
            await node.enter(created["token"])

    with_ports(scenario)


def test_an_address_that_is_refused_often_must_wait() -> None:
    """Promise: repeated guesses get 429, while valid tokens from the same address are still accepted."""

    async def scenario(node: ServedNode) -> None:
        for _ in range(BURST):
            with pytest.raises(Unauthorized):
                await node.enter("vault_guessed")
        with pytest.raises(Busy, match="the token is not valid") as refused:
            await node.enter("vault_guessed")
        assert refused.value.about == {"token_refused": True}
        assert await node.enter(ROOT) == "root"

    with_ports(scenario)


def test_refusals_are_counted_by_address_and_forgotten() -> None:
    refusals = LoginThrottle()
    assert [refusals.record_failure("10.0.0.1", 0) for _ in range(BURST + 1)] == [True] * BURST + [False]
    assert refusals.record_failure("10.0.0.2", 0)
    assert refusals.record_failure("10.0.0.1", INTERVAL_NS)
    assert not refusals.record_failure("10.0.0.1", INTERVAL_NS)
    for last in range(BURST):
        refusals.record_failure(f"2001:db8::{last + 1:x}", 0)
    assert not refusals.record_failure("2001:db8::ffff", 0), "whoever has one IPv6 address has all of its network"


@pytest.mark.parametrize(
    ("body", "message"),
    [
        (b"", "not JSON"),
        (b"[]", "the body"),
        (b'{"read": ["a"]}', "name"),
        (b'{"name": "a"}', "with no rights"),
        (b'{"name": "a", "role": "b", "read": ["c"]}', "cannot be combined with"),
        (b'{"name": "A b", "read": [""]}', "lower-case letters"),
        (b'{"name": "a", "read": "b"}', "read"),
        (b'{"name": "a", "may": ["all"]}', "may"),
        (b'{"name": "a", "read": ["\\ud800"]}', "not JSON"),
        (b'{"name": "a", "read": ["a"], "ttl_ms": 0}', "ttl_ms"),
        (b'{"name": "a", "rights": []}', "rights"),
    ],
)
def test_invalid_requests_to_create_a_token_are_rejected(body: bytes, message: str) -> None:
    with pytest.raises(BadRequest, match=message):
        asyncio.run(ServedNode().root.create_token(parse(TokenSpec, body)))


def test_a_token_has_the_rights_that_its_role_has_now() -> None:
    """Promise: a change to a role applies to all its tokens immediately. Planted bug: tokens keep the rights that they
    were created with.
    """

    async def scenario(node: ServedNode) -> None:
        async def read(key: bytes) -> bool:
            headers = {b"authorization": b"Bearer " + created["token"].encode()}
            return (await node.authenticator.refresh_and_authenticate(headers, "1.2.3.4")).rights.may_read(key)

        with pytest.raises(NotFound, match="no role named"):
            await node.root.create_token(TokenSpec(name="ann", role="trader"))
        await node.root.set_role("trader", RoleSpec(read=["a/"]))
        created = await node.root.create_token(TokenSpec(name="ann", role="trader"))
        assert (created["role"], created["read"]) == ("trader", ["a/"])
        assert (await read(b"a/1"), await read(b"b/1")) == (True, False)
        await node.root.set_role("trader", RoleSpec(read=["b/"]))
        assert (await read(b"a/1"), await read(b"b/1")) == (False, True)
        with pytest.raises(Conflict, match="ann"):
            await node.root.delete_role("trader")
        await node.root.revoke_token("ann")
        await node.root.delete_role("trader")
        assert await node.root.list_roles() == {"roles": []}

    with_ports(scenario)


def test_a_connection_stays_when_the_role_of_its_token_changes() -> None:
    """Promise: Redis clients need not log in again. Catches: clients with a valid token got NOAUTH."""

    async def scenario(node: ServedNode) -> None:
        await node.root.set_role("trader", RoleSpec(read=["a/"]))
        created = await node.root.create_token(TokenSpec(name="ann", role="trader"))
        login = RedisLogin(node.authenticator, ClientTable().connect("1.2.3.4"))
        await node.authenticator.refresh()
        login.authenticate(created["token"].encode())
        await node.root.set_role("trader", RoleSpec(read=["b/"]))
        await node.authenticator.refresh()
        assert login.authorized_node() is not None
        assert login.principal is not None
        assert login.principal.rights.read == (b"b/",)
        await node.root.revoke_token("ann")
        await node.authenticator.refresh()
        assert login.authorized_node() is None

    with_ports(scenario)


def test_only_a_token_that_may_write_everything_learns_the_lease_of_a_key() -> None:
    """Promise: other tokens cannot revoke a lease, and so delete its keys, just because they have read one of them."""

    async def scenario(node: ServedNode) -> None:
        granted = [commands.lease_grant(7, 60_000), commands.put([(b"a/1", b"v")], lease=7)]
        for command in granted:
            await write(node, command)
        handler = FastPathHandler(cast(Node, node), default_app(), ApiCounters(), node.authenticator)
        for token, learns in ((await node.make(), False), (ROOT, True)):
            await node.enter(token)
            request = f"GET /key/a/1 HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\n\r\n"
            with MemoryConnection(handler.handle) as conversation:
                conversation.send(request.encode())
                await turns()
                assert conversation.client.statuses == [200]
                assert (b"\r\nvaultdb-lease: 7\r\n" in conversation.client.received) == learns

    with_ports(scenario)


@pytest.mark.parametrize(
    ("name", "body", "message"),
    [("A b", b"{}", "the role's name"), ("a", b"", "not JSON"), ("a", b'{"may": ["join"]}', "may")],
)
def test_invalid_roles_are_rejected(name: str, body: bytes, message: str) -> None:
    with pytest.raises(BadRequest, match=message):
        asyncio.run(ServedNode().root.set_role(name, parse(RoleSpec, body)))


def test_token_names_are_unique_and_tokens_are_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(node: ServedNode) -> None:
        await node.make()
        with pytest.raises(Conflict):
            await node.make()
        with pytest.raises(Conflict):
            await node.make("root")
        with pytest.raises(NotFound):
            await node.root.revoke_token("nobody")
        assert [token["name"] for token in (await node.root.list_tokens())["tokens"]] == ["desk"]
        monkeypatch.setattr(limits, "TOKENS_MAX", 1)
        with pytest.raises(TooMany):
            await node.make("second")

    with_ports(scenario)


def test_comparing_a_range_needs_the_right_to_read_all_of_it() -> None:
    def comparison(start: bytes, end: bytes) -> Any:
        return [commands.TXN, [[start, commands.RANGE, commands.EQUAL, [end, 0, 0]]], [], []]

    reader = Rights(read=(b"a/",))
    reader.check_command(comparison(b"a/", b"a0"))
    for rights, start, end in ((reader, b"a/", b"b"), (reader, b"a/", b""), (Rights(write=(b"",)), b"a/", b"a0")):
        with pytest.raises(Forbidden, match="no read access to part of the requested range"):
            rights.check_command(comparison(start, end))


def test_a_full_token_table_refuses_additions_but_can_be_changed(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(node: ServedNode) -> None:
        await node.root.set_role("first", RoleSpec(read=["a/"]))
        with pytest.raises(TooMany, match="remove an unused role"):
            await node.root.set_role("second", RoleSpec(read=["a/"]))
        await node.root.set_role("first", RoleSpec(read=["b/"]))
        with pytest.raises(TooLarge, match="revoke unused tokens"):
            await node.create("desk", read=[letter * 200 for letter in "abcde"])
        assert await node.enter(await node.make()) == "desk"

    monkeypatch.setattr(limits, "ROLES_MAX", 1)
    monkeypatch.setattr(limits, "VALUE_BYTES_MAX", 1_000)
    with_ports(scenario)


def test_a_command_keeps_its_idempotency_key_when_an_earlier_one_is_forbidden() -> None:
    async def scenario(node: ServedNode) -> None:
        await node.create("desk", read=["a/"], write=["a/"])
        await node.authenticator.refresh()
        desk = node.authenticator.authenticate_token(node.secrets["desk"].encode(), "").node
        batch = [commands.increment(b"b/n", 1), commands.increment(b"a/n", 1)]
        keys = [IdempotencyKey(b"first"), IdempotencyKey(b"second")]
        assert isinstance((await write_all(desk, batch, keys))[0], Forbidden)
        await write_all(desk, batch[1:], keys[1:])
        assert await (await node.redis("desk")).ask(("GET", "a/n")) == [b"1"]

    with_ports(scenario)
