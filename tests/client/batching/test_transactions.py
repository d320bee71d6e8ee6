"""Queued writes of every kind share requests. Each keeps its place, has its own outcome, and happens once."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
import redis

from bench.harness.cluster import LocalCluster
from tests.client.test_order import BlockingNetwork, Network, in_batch, play, undecided, until
from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client, limits
from vaultdb.client import Key
from vaultdb.client._core.requests import Batch, Request, Txn
from vaultdb.errors import BadRequest, OutOfRange, Unavailable, Undecided, Unknown
from vaultdb.testing import MemoryNode

pytestmark = pytest.mark.system
on_both_ports = pytest.mark.parametrize("is_native", [False, True])


def book(client: Any, fill: int, position: str = "position", **bounds: int) -> Any:
    key = Key(f"fill/{fill}")
    return client.txn(key.missing, then=[key.put(b""), Key(position).increment(**bounds)], otherwise=key.get())


async def outcomes(*calls: Awaitable[Any]) -> list[Any]:
    return await asyncio.gather(*calls, return_exceptions=True)


def has_transactions(request: Request) -> bool:
    return isinstance(request, Batch) and Txn in map(type, request.operations)


def refuse_like_an_earlier_release(request: Request) -> None:
    if has_transactions(request):
        error = BadRequest('operations[0]: the field "txn" is unknown')
        error.is_answer = True
        raise error


@pytest.mark.repeats("is_native")
@on_both_ports
def test_a_burst_of_bookings_shares_requests_and_survives_lost_replies(address: str, is_native: bool) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        async def lose_every_first_reply(_: Request) -> None:
            if not network.delayed:
                raise Unknown("the reply is lost")
            await network.deliver_delayed()

        network.fault = lose_every_first_reply
        done = await outcomes(*(book(client, fill) for fill in range(1_000)))
        assert [one.results for one in done] == [[one.revision, total] for total, one in enumerate(done, 1)]
        assert len(network.sent) == 2 * 4

    play(address, scenario, is_native=is_native)


@on_both_ports
def test_writes_of_every_kind_share_one_request(address: str, is_native: bool) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        async def failing_batch() -> None:
            async with client.batch() as batch:
                batch.increment("position")
                batch.increment("position", max=0)

        first, duplicate, refused, many, total, in_explicit, _, both, number, deleted = await outcomes(
            book(client, 1),
            book(client, 1),
            book(client, 2, max=1),
            client.put_many({"position": b"10", "other": bytes(100_000)}, ttl_s=1_000),
            client.using(timeout_s=9 * PATIENCE_S).increment("position"),
            failing_batch(),
            in_batch(client, "other", b"5"),
            client.txn(then=[Key("position").increment(), Key("other").increment(), Key("tape/").append(b"")]),
            client.append("tape/", b""),
            client.delete("other"),
        )
        assert len(network.sent) == 2
        assert (bool(duplicate), duplicate.results[0].revision) == (False, first.revision)
        assert (type(refused), refused.about["operation"], refused.about["key"]) == (OutOfRange, "then[1]", "position")
        assert (type(in_explicit), in_explicit.about["operation"]) == (OutOfRange, "operations[1]")
        assert (many, total, both.results, deleted) == (first.revision + 1, 11, [13, 6, number - 1], True)

    async def after_the_trial(client: AsyncClient[bytes], network: Network) -> None:
        client._calls.executor.txn_support.accepted(Batch([Txn((), ())]))
        await scenario(client, network)

    play(address, after_the_trial, is_native=is_native)


@on_both_ports
def test_a_malformed_write_fails_alone(address: str, is_native: bool) -> None:
    async def scenario(client: AsyncClient[bytes], _: Network) -> None:
        calls = [book(client, fill) for fill in range(40)]
        calls[20:20] = [book(client, 99, min=2, max=1), client.put("position", b"", lease="no lease")]
        done = await outcomes(*calls)
        assert [(type(one), str(one)[:9]) for one in done[20:22]] == [
            (BadRequest, "then[1]: "),
            (BadRequest, "the lease"),
        ]
        assert [one.results[1] for one in done[:20] + done[22:]] == [*range(1, 41)]

    play(address, scenario, is_native=is_native)


@pytest.mark.long
def test_transactions_that_exceed_the_budget_of_an_entry_keep_their_order(memory_node: MemoryNode) -> None:
    """Planted bug: the whole batch is resent, and replaying its first results uses up the budget every time."""

    async def scenario(client: AsyncClient[bytes], _: Network) -> None:
        await client.put("large", b"x" * 60_000)
        calls = [[Key("n").increment(), *[Key("large").get()] * (number % 10 > 0)] for number in range(400)]
        done = await asyncio.gather(*(client.txn(then=operations) for operations in calls))
        assert [one.results[0] for one in done] == [*range(1, 401)]

    play(memory_node.address, scenario)


@on_both_ports
def test_a_node_of_an_earlier_release_reports_what_a_newer_one_has_done(address: str, is_native: bool) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        async def fault(request: Request) -> None:
            if len(network.sent) == 2:
                raise Unknown("the newer node has died")
            await network.deliver_delayed()
            refuse_like_an_earlier_release(request)

        network.fault = fault
        done = await outcomes(*(book(client, fill) for fill in range(20)))
        assert [one.results[-1] for one in done] == [*range(1, 21)]
        assert not any(map(has_transactions, network.sent[-15:]))

    play(address, scenario, is_native=is_native)


@pytest.mark.parametrize(("is_lost", "rest"), [(False, Unavailable), (True, Undecided)])
def test_nothing_is_sent_after_an_undecided_part(memory_node: MemoryNode, is_lost: bool, rest: type) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        async def fault(request: Request) -> None:
            if is_lost and len(network.sent) == 2:
                raise Unknown("the reply is lost")
            refuse_like_an_earlier_release(request)
            if isinstance(request, Txn) and request.then[0].key == "fill/2":
                raise undecided()

        network.fault = fault
        done = await outcomes(*(book(client, fill) for fill in range(5)))
        assert (done[1].results[1], *map(type, done[2:])) == (2, Undecided, rest, rest)
        await client.put("position", b"100")
        await network.deliver_delayed()
        assert await client.get("position") == b"100"

    play(memory_node.address, scenario)


def test_a_transaction_waits_for_the_earlier_writes_of_all_its_keys(memory_node: MemoryNode) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release = network.hold_next()
        slow = asyncio.create_task(client.put("b", b"old"))
        await until(lambda: network.sent)
        earlier = asyncio.gather(client.put("a", b"old"), client.put("a", b"old"))
        both = asyncio.create_task(client.put_many({"a": b"new", "b": b"new"}))
        await earlier
        for _ in range(3):
            assert await client.get("a") == b"old"
        release.set()
        assert await slow < await both

    play(memory_node.address, scenario)


def test_threads_share_requests_for_transactions(memory_node: MemoryNode) -> None:
    with Client(memory_node.address) as client, ThreadPoolExecutor(12) as threads:
        network, tickets = BlockingNetwork(client, Unknown("lost")), client._calls.executor.write_order()._tickets
        calls = []
        for fill in range(12):
            calls.append(threads.submit(book, client.using(timeout_s=10 * PATIENCE_S - fill), fill))
            wait_until(lambda: network.sent and len(tickets["position"]) == len(calls), "the call waits")
        network.release.set()
        assert [call.result().results[1] for call in calls] == [*range(1, 13)]
        assert (len(network.sent), tickets) == (4, {})


@pytest.mark.parametrize(
    ("operations", "status", "message"),
    [
        ([{"txn": []}], 400, "must be a JSON object"),
        ([{"txn": {}}], 400, "no operation"),
        ([{"txn": {"then": [{"get": "a"}]}, "if_revision": 1}], 400, "cannot have other fields"),
        ([{"txn": {"then": [{"txn": {}}]}}], 400, "operations[0]: then[0]: "),
        ([{"txn": {"then": [{"get": "a"}] * 11}}] * limits.BATCH_OPERATIONS_MAX, 413, "limit of 10000"),
    ],
)
def test_a_node_refuses_malformed_transactions(node: LocalCluster, operations: Any, status: int, message: str) -> None:
    reply = node.request(0, "POST", "/batch", json.dumps({"operations": operations}).encode())
    assert (reply.status, message in reply.json["detail"]) == (status, True), reply.json


@pytest.mark.parametrize("count", ["0", "-1", "4", "x"])
def test_a_node_refuses_a_wrong_argument_count(node: LocalCluster, count: str) -> None:
    with (
        redis.Redis(node.host, node.ports(0)["native"]) as connection,
        pytest.raises(redis.ResponseError, match="count of TXN"),
    ):
        connection.execute_command("VAULT.BATCH", "TXN", count, "THEN", "GET", "a")  # type: ignore[no-untyped-call]
