"""Tests of polling one node over a real connection."""

from __future__ import annotations

import asyncio
import json
import socket
from collections.abc import Awaitable, Callable, Iterator
from dataclasses import replace

import pytest

from tests.monitor.fakes import FakeNode, configuration, status
from vaultdb import Client
from vaultdb.errors import ConfigInvalid
from vaultdb.health.evaluation import evaluate
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.observations import ClusterObservation
from vaultdb.health.status_client import STATUS_BYTES_MAX, StatusClient, get_once
from vaultdb.runtime.clock import sleep_ms


@pytest.fixture
def node() -> Iterator[FakeNode]:
    fake = FakeNode(status(0))
    yield fake
    fake.stop()


def run_scenario(
    node: FakeNode, scenario: Callable[[StatusClient], Awaitable[None]], *, timeout_ms: int = 60_000
) -> None:
    async def run() -> None:
        client = StatusClient(configuration([node.port]).nodes[0], timeout_ms)
        try:
            await scenario(client)
        finally:
            client.close()

    asyncio.run(run())


def test_one_connection_serves_many_polls(node: FakeNode) -> None:
    """Guards: polling does not open a new connection each time."""

    async def scenario(client: StatusClient) -> None:
        for _ in range(5):
            assert (await client.fetch()).node == "node0"
        assert node.requests == 5
        assert len(node.connections) == 1

    run_scenario(node, scenario)


def test_a_closed_connection_is_opened_again_within_the_same_poll(node: FakeNode) -> None:
    """Guards: a restarted api process is not reported as a lost node. Planted bug: no retry."""

    async def scenario(client: StatusClient) -> None:
        await client.fetch()
        node.stop()
        node.start()
        assert (await client.fetch()).term == 3

    run_scenario(node, scenario)


def test_a_refused_connection(node: FakeNode) -> None:
    """Guards: a killed node is distinguished from a slow one."""

    async def scenario(client: StatusClient) -> None:
        await client.fetch()
        node.stop()
        with pytest.raises(NoAnswer, match="connection refused") as failure:
            await client.fetch()
        assert failure.value.refused

    run_scenario(node, scenario)


def test_a_command_outlasts_a_slow_name_server_and_tries_each_address(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bugs: the timeout includes the lookup; a node is not down if several of its addresses refuse."""
    address, look_up = configuration([node.port]).nodes[0], socket.getaddrinfo

    def look_up_slowly(_host: str, *rest: int) -> list[object]:
        sleep_ms(delay_ms)
        return [*look_up("127.0.0.2", *rest), *look_up("127.0.0.1", *rest)]

    monkeypatch.setattr(socket, "getaddrinfo", look_up_slowly)
    delay_ms = 2_100
    assert get_once(address, "/status", 2_000, None, "")["node"] == "node0"
    delay_ms = 0
    node.stop()
    with pytest.raises(NoAnswer, match="connection refused") as failure:
        get_once(address, "/status", 60_000, None, "")
    assert failure.value.refused


@pytest.mark.parametrize("other", ["127.0.0.2", "::1"])
def test_a_stopped_node_with_two_addresses_is_down(node: FakeNode, monkeypatch: pytest.MonkeyPatch, other: str) -> None:
    address, look_up = replace(configuration([node.port]).nodes[0], host="localhost"), socket.getaddrinfo
    monkeypatch.setattr(socket, "getaddrinfo", lambda _, *rest: [*look_up(other, *rest), *look_up("127.0.0.1", *rest)])

    async def scenario() -> None:
        client = StatusClient(address, 60_000)
        assert (await client.observe()).status is not None
        client.close()
        node.stop()
        assert (await client.observe()).is_down

    asyncio.run(scenario())


def test_a_malformed_host_name_is_explained() -> None:
    address = replace(configuration([21001]).nodes[0], host="vault..example")
    with pytest.raises(NoAnswer, match="invalid host name"):
        get_once(address, "/status", 60_000, None, "")
    with pytest.raises(NoAnswer, match="invalid host name"):
        asyncio.run(StatusClient(address, 60_000).fetch())
    with pytest.raises(ConfigInvalid, match="invalid host name"):
        Client(address.host)


def test_a_hanging_node_times_out_and_is_polled_again(node: FakeNode) -> None:
    """Guards: a stopped process does not block polling, and its late response is not mistaken for the next one."""

    async def scenario(client: StatusClient) -> None:
        node.hang(True)
        with pytest.raises(NoAnswer, match="within 2000 ms") as failure:
            await client.fetch()
        assert not failure.value.refused
        node.hang(False)
        node.update(term=9)
        assert (await client.fetch()).term == 9

    run_scenario(node, scenario, timeout_ms=2000)


def test_an_observer_pause_is_not_counted_as_a_node_timeout(node: FakeNode) -> None:
    """Planted bug: an observer that was paused on a busy machine reports that the nodes do not respond."""

    async def scenario(client: StatusClient) -> None:
        asyncio.get_running_loop().call_soon(sleep_ms, 2_500)
        assert (await client.observe()).status is not None

    run_scenario(node, scenario, timeout_ms=2000)


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        ((500, b"{}"), "HTTP status 500"),
        ((503, b'{"detail": "this node is stopping"}'), "^this node is stopping$"),
        ((401, b"<html>"), "belongs to a VaultDB node .HTTP status 401"),
        ((200, b"{"), "not a valid node status"),
        ((200, b"\xff\xfe"), "not a valid node status"),
        ((200, b"[" * 200_000), "not a valid node status"),
        ((200, b"[1]"), "not a valid node status"),
        ((200, b" " * (STATUS_BYTES_MAX + 1)), "limit of 1048576 bytes"),
    ],
)
def test_replies_that_are_not_a_status(node: FakeNode, answer: tuple[int, bytes], reason: str) -> None:
    """Guards: a failed, malformed, deeply nested or oversized response raises NoAnswer, and the next poll works."""

    async def scenario(client: StatusClient) -> None:
        node.raw = answer
        with pytest.raises(NoAnswer, match=reason):
            await client.fetch()
        node.raw = None
        assert (await client.fetch()).node == "node0"

    run_scenario(node, scenario)


@pytest.mark.parametrize("why", ["node3 must be up first", ""])
def test_a_node_without_data_says_so_although_it_cannot_check_tokens(node: FakeNode, why: str) -> None:
    """Planted bug: a node that is waiting for a rebuild is reported only as not providing its status."""

    async def scenario(client: StatusClient) -> None:
        node.raw = (503, json.dumps({"detail": "it cannot know which tokens are valid", "rebuild": why}).encode())
        [finding] = [one for one in evaluate(ClusterObservation((await client.observe(),), 0)) if one.node]
        assert (finding.code, finding.why) == ("rebuild", why)

    run_scenario(node, scenario)


def test_the_status_of_another_node_is_not_used_and_its_connection_not_kept() -> None:
    """Two nodes have exchanged their addresses. Planted bug: the monitor polls the wrong node for good."""
    other = FakeNode(status(1))

    async def scenario(client: StatusClient) -> None:
        for _ in range(2):
            observation = await client.observe()
            assert (observation.status, observation.error) == (None, "its address is in use by node1")
            assert not client._http.is_connected

    try:
        run_scenario(other, scenario)
    finally:
        other.stop()
