"""Requests that arrive together on both ports wait for their places, and are checked again afterwards."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import flask
import pytest

from tests.api.conversation import encode_request, until
from tests.api.node import LoopNode
from tests.api.resp.client import PatientClient
from tests.api.served_node import ROOT, ServedNode, with_ports
from vaultdb import limits
from vaultdb.api.http.access import current_node
from vaultdb.api.http.app import create_app
from vaultdb.api.model import concurrency
from vaultdb.api.model.concurrency import ConcurrencyLimit
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.api.model.node import update_internal_key
from vaultdb.api.model.token_requests import RoleSpec
from vaultdb.api.resp.txn.scripts.store import ScriptStore
from vaultdb.kv import commands

ROUTES = {
    "GET /keys": "scan requests",
    "GET /keys?count=true": "key counts",
    "GET /history?key=a": "history queries",
    "GET /usage": "key usage queries",
    "GET /status": "requests for /status",
    "GET /cluster/members": "requests for the leader's member list",
    "POST /cluster/version": "membership requests",
    "DELETE /retention?prefix=a": "membership requests",
}
COMMANDS = {
    ("DBSIZE",): "key counts",
    ("SCAN", "0"): "scan requests",
    ("SCRIPT", "FLUSH"): "changes of the stored scripts",
}


@contextmanager
def full(node: LoopNode, description: str) -> Iterator[ConcurrencyLimit]:
    limit = node.concurrency_limit(1, description)
    with ExitStack() as places:
        while (place := limit.try_acquire()) is not None:
            places.push(place)
        yield limit


def test_redis_clients_list_keys_together() -> None:
    async def scenario(node: ServedNode) -> None:
        clients = [await node.redis("root", PatientClient) for _ in range(40)]
        await clients[0].ask(("SET", "a", "1"))
        replies = {
            ("KEYS", "*"): [b"a"],
            ("DBSIZE",): 1,
            ("SCAN", "0"): [b"0", [b"a"]],
            ("PUBSUB", "NUMSUB", "a"): [b"a", 0],
        }
        for command, reply in replies.items():
            assert await asyncio.gather(*[client.ask(command) for client in clients]) == [[reply]] * 40

    with_ports(scenario)


def test_tokens_and_scripts_are_created_together_with_one_write_each() -> None:
    """Planted bug: the updates of one node do not take turns, so that each conflicts with all others."""

    async def accept(_: bytes) -> None:
        pass

    async def scenario(node: ServedNode) -> None:
        await asyncio.gather(*[node.make(f"desk{number}") for number in range(30)])
        assert len((await node.root.list_tokens())["tokens"]) == 30
        await node.authenticator.refresh()
        assert node.authenticator.table_sizes == {"tokens": 30, "roles": 0}
        store = ScriptStore(node, accept)
        names = await asyncio.gather(*[store.store(node, b"return %d" % (number % 30)) for number in range(60)])
        assert all(await store.which_exist(names))
        assert len(node.authors) == 60

    with_ports(scenario)


def test_an_update_reads_afresh_however_often_other_nodes_win() -> None:
    async def scenario(node: ServedNode) -> None:
        key, propose = limits.TIMELINE_KEY, node.propose

        def after_a_rival(*arguments, **options) -> None:
            if (count := len(node.authors) // 2) < 40:
                propose([(commands.PUT, [key, b"%d" % count])], lambda _: None)
            propose(*arguments, **options)

        node.propose = after_a_rival
        await update_internal_key(node, key, lambda value: (value or b"") + b"!")
        assert (await node.read(key, level=LINEARIZABLE)).value == b"39!"

    with_ports(scenario)


@pytest.mark.parametrize("line", ROUTES)
@pytest.mark.parametrize("meanwhile", ["nothing", "revocation", "disconnection"])
def test_an_http_request_waits_and_is_checked_again(monkeypatch: pytest.MonkeyPatch, line: str, meanwhile: str) -> None:
    monkeypatch.setattr(concurrency, "LEFT_AFTER_MS", 0)

    async def scenario(node: ServedNode) -> None:
        await node.create("desk", read=[""], may=["members", "metrics"])
        client = node.http("desk")
        with full(node, ROUTES[line]) as limit:
            reply = asyncio.ensure_future(
                client.exchange(encode_request(line, {"Authorization": f"Bearer {node.secrets['desk']}"}))
            )
            await until(lambda: "desk" in limit.queues)
            if meanwhile == "revocation":
                await node.root.revoke_token("desk")
            elif meanwhile == "disconnection":
                client.connection.connection_lost(None)
                reply.cancel()
                monkeypatch.setattr(node, "ask_consensus", lambda *request: asked.append(request))
        if meanwhile != "disconnection":
            expected = 401 if meanwhile == "revocation" else (await node.ask(line, ROOT)).status
            assert (await reply).status == expected
        await until(lambda: not (limit.in_flight or limit.waiting or concurrency._requesters))

    asked: list[object] = []
    with_ports(scenario)
    assert not asked


@pytest.mark.parametrize(("left_after_ms", "status"), [(0, b"503"), (3_600_000, b"200")])
def test_the_end_of_a_clients_input_counts_only_after_a_long_wait(monkeypatch, left_after_ms, status) -> None:
    """A client that times out closes its socket, which looks like that. Its scan would keep a cursor for nobody."""
    monkeypatch.setattr(concurrency, "LEFT_AFTER_MS", left_after_ms)

    async def scenario(node: ServedNode) -> None:
        server_end, client_end = socket.socketpair()
        await asyncio.get_running_loop().connect_accepted_socket(node.http_port, server_end)
        reader, writer = await asyncio.open_connection(sock=client_end)
        with full(node, "scan requests") as limit:
            writer.write(encode_request("GET /keys"))
            writer.write_eof()
            await until(lambda: limit.waiting)
        assert (await reader.read()).split()[1] == status
        writer.close()

    with_ports(scenario, has_tokens=False)


@pytest.mark.parametrize("command", COMMANDS)
@pytest.mark.parametrize("meanwhile", ["revocation", "disconnection"])
def test_a_redis_command_that_has_waited_is_checked_again(monkeypatch: pytest.MonkeyPatch, command, meanwhile) -> None:
    monkeypatch.setattr(concurrency, "LEFT_AFTER_MS", 0)

    async def scenario(node: ServedNode) -> None:
        await node.create("desk")
        client = await node.redis("desk", PatientClient)
        with full(node, COMMANDS[command]) as limit:
            reply = asyncio.ensure_future(client.ask(command))
            await until(lambda: "desk" in limit.queues)
            if meanwhile == "revocation":
                await node.root.revoke_token("desk")
            else:
                client.protocol.eof_received()
        assert ("revoked" if meanwhile == "revocation" else "disconnected") in str(await reply)
        assert limit.in_flight == limit.waiting == 0

    with_ports(scenario)


def test_an_extension_administers_through_current_node_with_the_rights_that_remain_after_a_wait() -> None:
    def init_app(app: flask.Flask) -> None:
        @app.post("/desk/upgrade")
        async def upgrade() -> dict[str, object]:
            return await current_node.upgrade()

    async def main() -> None:
        node = ServedNode(create_app([init_app]))
        await node.root.set_role("operator", RoleSpec(may=["members"]))
        await node.create("desk", role="operator")
        assert (await node.ask("POST /desk/upgrade", node.secrets["desk"])).status == 200
        with full(node, "membership requests") as limit:
            reply = asyncio.ensure_future(node.ask("POST /desk/upgrade", node.secrets["desk"]))
            await until(lambda: limit.waiting)
            await node.root.set_role("operator", RoleSpec(may=["metrics"]))
        assert (await reply).status == 401
        assert (await node.ask("POST /desk/upgrade", node.secrets["desk"])).status == 403

    asyncio.run(main())
