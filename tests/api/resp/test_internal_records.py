"""The records of subscriptions, scripts and stored replies take no history, and count towards a token's limits."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from tests.api.conversation import turns, until
from tests.api.node import LoopNode
from tests.api.resp.client import Client, PatientClient, connections_of
from tests.api.resp.lua import test_execution
from tests.api.served_node import ServedNode, with_ports
from tests.work import lines_executed
from vaultdb.api.resp.pubsub import subscriber_counts
from vaultdb.versions import NEWEST

run = test_execution.run
LONG = b"news/".ljust(2_000, b"x")


@pytest.fixture(autouse=True)
def _no_announcement(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(subscriber_counts, "_ANNOUNCEMENT_S", 0)


def test_subscriptions_take_no_revision_after_the_upgrade_and_stay_counted() -> None:
    async def scenario() -> None:
        node = LoopNode()
        node.backends.in_use = NEWEST._replace(commands=8)
        port = connections_of(node)
        first, second, asker = (PatientClient(node, one) for one in (port, port, connections_of(node, name="other")))
        await first.ask(("SUBSCRIBE", LONG))
        assert node.backends.revision == 1
        node.backends.in_use = NEWEST
        node.backends._open()[1].machine.activate_versions(NEWEST)
        for client, command, count in ((first, "PING", 1), (second, "SUBSCRIBE", 2), (first, "UNSUBSCRIBE", 1)):
            await client.ask((command, LONG))
            assert await asker.ask(("PUBSUB", "NUMSUB", LONG)) == [[LONG, count]]
        assert max(len(name) for group in port.subscriber_counts._groups.values() for name in group) == 16
        await first.ask(("PSUBSCRIBE", "__key*"))
        node.backends.clock_ms += 100_000
        assert await asker.ask(("DEL", "missing"), ("PUBSUB", "NUMSUB", LONG)) == [0, [LONG, 0]]
        assert node.backends.revision == 1

    asyncio.run(scenario())


def test_scripts_and_stored_replies_take_no_revision(run: test_execution.Run) -> None:
    async def scenario(client: test_execution.Client) -> None:
        names = await asyncio.gather(*[client.another().ask("SCRIPT", "LOAD", f"return {n}") for n in range(4)])
        assert await client.ask("SCRIPT", "EXISTS", *names) == [1] * 4
        assert await client.ask_all([("SCRIPT", "FLUSH"), ("VAULT.IDEMPOTENT", "once", "HDEL", "h", 1)]) == [b"OK", 0]
        assert client.node.backends.revision == 0

    run(scenario)


@pytest.mark.parametrize("refused", [("SUBSCRIBE", "news"), ("SCRIPT", "LOAD", "return 1"), ("EVAL", "return 1", 0)])
def test_they_count_as_reads(refused: Any) -> None:
    async def scenario(ports: ServedNode) -> None:
        await ports.create("viewer", read=[""])
        await ports.limit("viewer", reads=1, writes=0)
        first, second = [await ports.redis("viewer", PatientClient) for _ in range(2)]
        assert len(await first.ask(("SUBSCRIBE", *range(200)))) == 200
        assert "is limited to 1 reads" in (await second.ask(refused))[0]

    with_ports(scenario)


def test_subscribers_are_disconnected_while_a_renewal_is_unanswered(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario() -> None:
        client = PatientClient()
        await client.ask(("SUBSCRIBE", "news"))
        monkeypatch.setattr(client.node, "propose", lambda *_, **__: None)
        for name in ("_GIVE_UP_S", "_RETRY_S"):
            monkeypatch.setattr(subscriber_counts, name, 0)
        client.send(("SUBSCRIBE", "more"))
        await until(client.client.is_closing)

    asyncio.run(scenario())


@pytest.mark.long
@pytest.mark.parametrize("prefix", ["", "__keyspace@0__:"])
def test_the_subscribers_of_other_channels_cause_no_work(prefix: str) -> None:
    def lines(subscribers: int) -> int:
        async def subscribe() -> Client:
            port = connections_of(LoopNode(), 1_000)
            clients = [PatientClient(None, port) for _ in range(subscribers)]
            await asyncio.gather(*[one.ask(("SUBSCRIBE", f"{prefix}{at}")) for at, one in enumerate(clients)])
            await turns()
            return Client(None, port)

        async def publish() -> None:
            for number in range(10):
                await writer.ask(("SET" if prefix else "PUBLISH", number, "x"))

        with asyncio.Runner() as runner:
            writer = runner.run(subscribe())
            return lines_executed(lambda: runner.run(publish()))

    assert lines(500) < 1.2 * lines(10)
