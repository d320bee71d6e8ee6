"""Tests of monitoring the links to other nodes with the kernel's TCP statistics."""

from __future__ import annotations

import socket
import sys
from typing import cast

import pytest

from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.peers.links import LinkMonitor
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.wire.sockets import PacketCounts, packet_counts, parse_tcp_info


@pytest.mark.parametrize(("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")])
def test_the_kernel_reports_connection_statistics(family: socket.AddressFamily, host: str) -> None:
    with (
        socket.create_server((host, 0), family=family) as server,
        socket.create_connection(server.getsockname()[:2]) as connection,
    ):
        before = packet_counts(connection.fileno())
        connection.sendall(b"hello")
        after = packet_counts(connection.fileno())
        assert before is not None
        assert after is not None
        assert (after.sent - before.sent, after.resent) == (1, 0)
        assert 0 < after.round_trip_us < 10 * 1_000_000


def test_late_packets_do_not_count_as_lost() -> None:
    """Promise: a busy machine is not reported as a bad link. Planted bug: counting every retransmission as a loss."""
    info = bytearray(240)
    for at, count in ((68, 500), (100, 9), (156, 300), (216, 7)):
        info[at : at + 4] = count.to_bytes(4, sys.byteorder)
    assert parse_tcp_info(bytes(info)) == (300, 2, 500)
    assert parse_tcp_info(bytes(info[:160])) == (300, 9, 500), "an old kernel does not tell"
    assert parse_tcp_info(b"") is None


@pytest.mark.parametrize(("smoothed_us", "expected_us"), [(20_000, 30), (120_000, 120_000)])
def test_delayed_acknowledgements_are_not_part_of_a_round_trip(smoothed_us: int, expected_us: int) -> None:
    """A link that has become slow is still noticed at once, although the kernel remembers a short round trip."""
    info = bytearray(240)
    for at, time_us in ((68, smoothed_us), (148, 30)):
        info[at : at + 4] = time_us.to_bytes(4, sys.byteorder)
    assert parse_tcp_info(bytes(info)) == (0, 0, expected_us)


class LinkScenario:
    """Simulates traffic on the link to node 3, in periods of five seconds."""

    def __init__(self) -> None:
        self.connected = {3}
        self.seen = PacketCounts(0, 0, 500)
        self.links = LinkMonitor("node1", cast(Peers, self), slow_ms=100)
        self.now_s = 0

    def packets(self, peer: int) -> PacketCounts:
        assert peer == 3
        return self.seen

    def simulate(self, times: int, *, lost: int = 0, sent: int = 50, round_trip_ms: float = 0.5) -> int | None:
        """Simulate `times` periods. Return the second at which the link became bad, or None if it is good."""
        for _ in range(times):
            for second in range(5):
                self.now_s += 1
                before, lost_now = self.seen, 0 if second else lost
                self.seen = PacketCounts(before.sent + sent // 5, before.resent + lost_now, int(1000 * round_trip_ms))
                self.links.update(self.now_s * NS_PER_S)
        bad_ms = self.links.stats(3, self.now_s * NS_PER_S)["bad_ms"]
        return None if bad_ms is None else self.now_s - bad_ms // 1000


def test_a_lossy_link_stays_bad_until_it_has_long_been_healthy() -> None:
    scenario = LinkScenario()
    assert scenario.simulate(10) is None
    assert scenario.simulate(1, lost=10) == 51
    assert scenario.links.stats(3, 0)["lost_percent"] == 20
    assert scenario.links.lossy == {3}
    assert scenario.simulate(4) == 51
    assert scenario.simulate(3) is None
    assert scenario.links.clean == {3}


def test_a_slow_link_and_one_that_is_only_a_little_better() -> None:
    scenario = LinkScenario()
    assert scenario.simulate(2, round_trip_ms=99) is None
    assert scenario.simulate(2, round_trip_ms=101) == 11
    assert scenario.simulate(9, round_trip_ms=90) == 11
    assert scenario.simulate(1, round_trip_ms=60) == 11
    assert scenario.simulate(6, round_trip_ms=60) is None


def test_a_link_whose_round_trip_swings_stays_bad() -> None:
    """Planted bug: the link alternates between bad and good, with an alert each time."""
    scenario = LinkScenario()
    assert scenario.simulate(1, round_trip_ms=105) == 1
    for _ in range(10):
        assert scenario.simulate(1, round_trip_ms=65) == 1
        assert scenario.simulate(1, round_trip_ms=105) == 1


def test_isolated_losses_on_a_quiet_link_are_ignored() -> None:
    """Planted bug: reporting 20% loss because one of five packets was retransmitted."""
    scenario = LinkScenario()
    assert scenario.simulate(1, sent=5, lost=1) is None
    assert scenario.simulate(20, sent=30) is None
    assert scenario.simulate(1, sent=30, lost=4) is None
    assert scenario.simulate(6, sent=30) is None


def test_a_link_that_loses_a_few_packets_again_and_again_is_bad() -> None:
    scenario = LinkScenario()
    assert scenario.simulate(2, lost=2) is None
    assert scenario.simulate(1, lost=2) == 11


def test_a_new_connection_counts_from_its_beginning() -> None:
    scenario = LinkScenario()
    scenario.simulate(5)
    scenario.seen = PacketCounts(0, 0, 500)
    scenario.simulate(1, lost=10)
    assert scenario.links.lossy == {3}
    scenario.connected = set()
    scenario.links.update(scenario.now_s * NS_PER_S)
    assert scenario.links.stats(3, 0) == {"round_trip_ms": None, "lost_percent": None, "bad_ms": None}


def test_the_link_to_a_learner_may_be_slower() -> None:
    scenario = LinkScenario()
    scenario.seen = PacketCounts(10, 0, 250_000)
    scenario.links.update(NS_PER_S, without_votes=[3])
    assert scenario.links.stats(3, NS_PER_S)["bad_ms"] is None
    scenario.links.update(2 * NS_PER_S)
    assert scenario.links.stats(3, 2 * NS_PER_S)["bad_ms"] == 0
