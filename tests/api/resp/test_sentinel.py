"""The Redis Sentinel commands, on an in-memory node. tests/clients/test_sentinel.py uses real nodes and clients."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from tests.api.conversation import turns
from tests.api.node import LoopNode
from tests.api.resp.client import Client, connections_of, scenario
from tests.api.resp.wire import Request, replies_of
from vaultdb.api.auth.authenticator import Authenticator
from vaultdb.api.auth.authorized_node import Principal
from vaultdb.api.auth.rights import MESSAGE_PREFIX, Rights
from vaultdb.api.load.clients import ClientTable
from vaultdb.api.resp import sentinel
from vaultdb.api.resp.login import RedisLogin
from vaultdb.errors import Busy, Forbidden, Unavailable

ADDRESS: Request = ("SENTINEL", "get-master-addr-by-name", "local")
ME = [b"db0", b"13000"]


class MemberNode(LoopNode):
    """The first of three members. A test sets whether it is ready, and which members it is connected to."""

    def __init__(self) -> None:
        super().__init__()
        self.connected = {0: True, 1: True, 2: True}
        self.failing_checks = 0
        self.checks = 0
        self.full_disks: set[int] = set()
        self.is_admin_busy = False

    async def ready(self) -> None:
        self.checks += 1
        if self.failing_checks:
            self.failing_checks -= 1
            raise Unavailable("no quorum")

    async def members(self, *, is_stale: bool) -> dict[str, Any]:
        assert is_stale
        if self.is_admin_busy:
            raise Busy("too many requests")
        rows = [
            {"name": f"node{n}", "host": f"db{n}", "native_port": 13000 + n, "connected": is_connected}
            | {"id": n, "http_port": 11000 + n, "peer_port": 12000 + n, "disk_full": n in self.full_disks}
            for n, is_connected in self.connected.items()
        ]
        return {"members": [*rows, dict.fromkeys(rows[0])]}


@pytest.fixture(autouse=True)
def _no_timers(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sentinel, "CHECK_INTERVAL_S", 0)


@pytest.fixture(autouse=True)
def probes(monkeypatch: pytest.MonkeyPatch) -> dict[str, bool | None]:
    """The result of probing each other member, by host. They are ready unless a test says otherwise."""
    results: dict[str, bool | None] = {}

    async def probe(member, _timeout_ms, _trust):
        return results.get(member.host, True)

    monkeypatch.setattr(sentinel, "probe", probe)
    return results


def clients_of(node: MemberNode, count: int) -> list[Client]:
    connections = connections_of(node)
    return [Client(node, connections) for _ in range(count)]


def fields(reply: list[bytes], *names: str) -> list[str]:
    found = dict(zip(reply[::2], reply[1::2], strict=True))
    return [found[name.encode()].decode() for name in names]


async def received_messages(client: Client) -> list[bytes]:
    """Return the payloads of the messages that have arrived since the client's last request or this call."""
    await turns(100)
    received, client.client.received = client.client.received, b""
    return [reply[-1] for reply in replies_of(received) if reply[0].endswith(b"message")]


def test_a_sentinel_names_its_own_node_and_lists_the_others() -> None:
    async def run() -> None:
        node = MemberNode()
        node.connected[2] = False
        client = Client(node)
        assert await client.ask(ADDRESS, ("ROLE",)) == [ME, [b"master", 0, []]]
        master, masters = await client.ask(("SENTINEL", "MASTER", "local"), ("SENTINEL", "MASTERS"))
        assert masters == [master]
        assert fields(master, "name", "ip", "port", "flags") == ["local", "db0", "13000", "master"]
        assert fields(master, "num-other-sentinels", "num-slaves") == ["2", "2"]
        for subcommand, role in (("REPLICAS", "slave"), ("SLAVES", "slave"), ("SENTINELS", "sentinel")):
            (others,) = await client.ask(("SENTINEL", subcommand, "local"))
            assert [fields(one, "ip", "port", "flags") for one in others] == [
                ["db1", "13001", role],
                ["db2", "13002", f"s_down,{role},disconnected"],
            ]
        node.is_admin_busy = True
        assert await client.ask(("SENTINEL", "SENTINELS", "local")) == [others]
        assert (await client.ask(("HELLO", 3), ("SENTINEL", "MASTERS")))[1][0][b"ip"] == b"db0"

    scenario(run)


def test_bad_requests_name_the_cause_and_start_no_checks() -> None:
    async def run() -> None:
        node = MemberNode()
        client = Client(node)
        assert await client.ask(("SENTINEL", "get-master-addr-by-name", "mymaster")) == [None]
        for subcommand in ("MASTER", "REPLICAS", "SENTINELS"):
            (refusal,) = await client.ask(("SENTINEL", subcommand, "mymaster"))
            assert refusal == "-ERR No such master with that name; this cluster is named 'local'"
        assert "wrong number" in (await client.ask(("SENTINEL", "MASTER")))[0]
        assert "unknown subcommand" in (await client.ask(("SENTINEL", "FAILOVER", "local")))[0]
        assert node.checks == 0

    scenario(run)


def test_a_wildcard_host_is_replaced_by_the_address_that_the_client_reached() -> None:
    async def run() -> None:
        client = Client(MemberNode())
        client.connections.sentinel.me = sentinel.Member("node0", "0.0.0.0", 13000)
        client.protocol.dispatcher.session.local_host = "127.0.0.7"
        assert await client.ask(ADDRESS) == [[b"127.0.0.7", b"13000"]]

    scenario(run)


@pytest.mark.parametrize("reason", ["no quorum", "this node is stopping"])
def test_a_node_that_is_not_ready_is_not_named(reason: str, probes) -> None:
    probes |= {"db1": False, "db2": None}

    async def run() -> None:
        node = MemberNode()
        client = Client(node)
        node.failing_checks = 1_000 if reason == "no quorum" else 0
        client.connections.is_stopping = reason != "no quorum"
        for request in (ADDRESS, ("SENTINEL", "MASTER", "local"), ("SENTINEL", "REPLICAS", "local")):
            assert await client.ask(request) == [f"-CLUSTERDOWN {reason}; ask another sentinel"]
        ((master,),) = await client.ask(("SENTINEL", "MASTERS"))
        assert fields(master, "flags") == ["s_down,master"]
        assert (await client.ask(("SENTINEL", "CKQUORUM", "local")))[0].startswith(f"-NOQUORUM {reason}")
        assert not client.client.is_closed, "no client was directed to this node"

    scenario(run)


def test_a_node_that_stays_unready_disconnects_its_clients_once() -> None:
    """Promise: a node that is cut off closes its connections, because some clients ask a sentinel only when they
    connect. An election does not disconnect them. A command in flight gets its reply, and commands queued behind it are
    not executed.
    """

    async def run() -> None:
        node = MemberNode()
        idle, writer, stale = clients_of(node, 3)
        await idle.ask(ADDRESS)
        await stale.ask(("SELECT", 2))
        for _ in range(2):
            node.failing_checks = sentinel.FAILED_CHECKS_MAX - 1
            await turns(100)
            assert (node.failing_checks, idle.client.is_closed) == (0, False)
        node.is_paused = True
        await writer.ask(("SET", "a", 1), ("SELECT", 0), ("APPEND", "a", 2))
        node.failing_checks = 1_000
        await turns(100)
        assert [one.client.is_closed for one in (idle, writer, stale)] == [True, False, False]
        node.is_paused = False
        node.release()
        await turns(100)
        assert (replies_of(writer.client.received), writer.client.is_closed) == ([b"OK"], True)
        later = Client(node, idle.connections)
        assert (await later.ask(("GET", "a")), later.client.is_closed) == ([b"1"], False)
        node.failing_checks = 0
        await turns(100)
        assert await later.ask(ADDRESS) == [ME]

    scenario(run)


def test_the_loss_of_another_member_is_announced_once(probes) -> None:
    async def run() -> None:
        node = MemberNode()
        by_name, by_pattern = clients_of(node, 2)
        await by_name.ask(("SUBSCRIBE", "+switch-master"))
        assert not by_name.connections.broker.has_subscribers, "the history is not followed"
        await by_pattern.ask(("PSUBSCRIBE", "*"))
        node.connected[1] = False
        assert await received_messages(by_name) == await received_messages(by_pattern) == [b"local db1 13001 db0 13000"]
        node.connected |= {1: True, 3: True}
        assert await received_messages(by_name) == [], "members that return or join move no client"
        del node.connected[3]
        assert await received_messages(by_name) == [b"local db3 13003 db0 13000"]
        probes.update(db1=None, db2=None)
        node.connected, node.failing_checks = {0: True, 1: False, 2: False}, 1_000
        assert await received_messages(by_name) == [], "a node that is cut off invites no clients"

    scenario(run)


@pytest.mark.parametrize(
    ("is_ready", "full_disks", "unready", "named"),
    [
        (True, {0}, [], b"db1"),
        (True, {0, 1}, [], b"db2"),
        (True, {0, 1}, ["db2"], b"db0"),
        (True, {0, 1, 2}, [], b"db0"),
        (False, set(), ["db1"], b"db2"),
        (False, {1}, ["db2"], b"db1"),
    ],
)
def test_clients_move_to_a_node_that_writes_or_else_to_one_that_reads(is_ready, full_disks, unready, named, probes):
    async def run() -> None:
        node = MemberNode()
        client = Client(node)
        assert await client.ask(ADDRESS) == [ME]
        node.failing_checks, node.full_disks = 0 if is_ready else 1_000, full_disks
        probes.update(dict.fromkeys(unready, False))
        await turns(100)
        assert client.client.is_closed == (named != b"db0")
        later = Client(node, client.connections)
        assert (await later.ask(ADDRESS))[0][0] == named
        assert fields((await later.ask(("SENTINEL", "MASTER", "local")))[0], "ip") == [named.decode()]
        assert (await later.ask(("SENTINEL", "CKQUORUM", "local")))[0].startswith(b"OK 3 usable")

    scenario(run)


def test_a_node_that_is_cut_off_names_the_others_in_turn(probes) -> None:
    async def run() -> None:
        node = MemberNode()
        node.connected, node.failing_checks = {0: True, 1: False, 2: False}, 1_000
        probes.update(db1=None, db2=None)
        client = Client(node)
        assert (await client.ask(ADDRESS))[0].startswith("-CLUSTERDOWN"), "it may be only an election"
        await turns(100)
        assert {(await client.ask(ADDRESS))[0][0] for _ in range(2)} == {b"db1", b"db2"}

    scenario(run)


def test_members_that_are_connected_but_do_not_serve_are_announced(probes) -> None:
    async def run() -> None:
        node = MemberNode()
        node.connected[3] = True
        client = Client(node)
        await client.ask(("SUBSCRIBE", "+switch-master"))
        probes["db1"] = False
        assert await received_messages(client) == [b"local db1 13001 db0 13000"]
        node.full_disks = {2}
        assert await received_messages(client) == [b"local db2 13002 db0 13000"]
        node.full_disks = {0, 2}
        assert await received_messages(client) == [b"local db0 13000 db3 13003"]

    scenario(run)


def test_clients_cannot_publish_on_the_channels_of_sentinel() -> None:
    async def run() -> None:
        listener, client = clients_of(MemberNode(), 2)
        await listener.ask(("SUBSCRIBE", "+switch-master", "news"))
        publish: Request = ("PUBLISH", "+switch-master", "local db0 13000 db9 13000")
        refusal = "-ERR the channel '+switch-master' is reserved for Sentinel"
        assert await client.ask(publish) == [refusal]
        assert (await client.ask(("MULTI",), publish, ("EXEC",)))[-1] == [refusal]
        await client.ask(("SET", MESSAGE_PREFIX + b"+switch-master", "forged"), ("PUBLISH", "news", "real"))
        assert await received_messages(listener) == [b"real"]

    scenario(run)


def test_any_token_may_subscribe_until_it_is_revoked() -> None:
    async def is_valid(_: Principal) -> bool:
        return False

    class WithoutRights:
        rights = Rights()

    async def run() -> None:
        node = MemberNode()
        client = Client(node)
        subscriber = client.protocol.dispatcher.session.subscriber
        subscriber.login = RedisLogin(
            cast(Authenticator, SimpleNamespace(revalidate=is_valid)), ClientTable().connect("")
        )
        subscriber.login.principal = cast(Principal, WithoutRights())
        with pytest.raises(Forbidden):
            subscriber.login.check_channel(b"+*", is_pattern=True)
        assert await client.ask(("SUBSCRIBE", "+switch-master")) == [[b"subscribe", b"+switch-master", 1]]
        node.connected[1] = False
        assert (await received_messages(client), client.client.is_closed) == ([], True)

    scenario(run)
