"""The simulated network drops packets between hosts as configured, and delivers them again after `heal`."""

from __future__ import annotations

import contextlib
import socket
from collections.abc import Iterator

import pytest

from bench.harness import network
from bench.harness.network import Network

PACKETS = 2_000
PORT = 4000


@pytest.fixture
def hosts() -> Iterator[Network]:
    if reason := network.missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")
    hosts = Network(3)
    yield hosts
    hosts.close()


def arrived(hosts: Network, src: int, dst: int) -> int:
    """Send PACKETS datagrams and return how many arrive. They are sent one by one, so that no buffer overflows."""
    with hosts.inside(dst):
        receiver = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    with hosts.inside(src):
        sender = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    found = 0
    with receiver, sender:
        receiver.bind((hosts.address(dst), PORT))
        receiver.setblocking(False)
        sender.connect((hosts.address(dst), PORT))
        for _ in range(PACKETS):
            sender.send(b"packet")
            try:
                receiver.recv(16)
                found += 1
            except BlockingIOError:
                pass
        receiver.settimeout(0.2)
        with contextlib.suppress(TimeoutError):  # a busy machine delivers some late
            while receiver.recv(16):
                found += 1
    return found


@pytest.mark.long
def test_a_cut_link_loses_all_packets_of_one_direction(hosts: Network) -> None:
    assert arrived(hosts, 0, 1) == PACKETS
    hosts.cut((0, 1))
    assert arrived(hosts, 0, 1) == 0
    assert arrived(hosts, 1, 0) == PACKETS
    assert arrived(hosts, 2, 1) == PACKETS


@pytest.mark.long
def test_a_share_of_the_packets_is_lost(hosts: Network) -> None:
    hosts.cut((0, 1), percent=20)
    assert 0.7 * PACKETS < arrived(hosts, 0, 1) < 0.9 * PACKETS


@pytest.mark.long
def test_cuts_overlap_and_each_is_healed_by_itself(hosts: Network) -> None:
    hosts.cut((0, 1), (2, 1))
    hosts.cut((0, 1), (1, 0))
    hosts.heal((0, 1), (1, 0))
    assert [arrived(hosts, *link) for link in ((0, 1), (1, 0), (2, 1))] == [0, PACKETS, 0]
    hosts.heal((0, 1), (2, 1))
    assert [arrived(hosts, *link) for link in ((0, 1), (1, 0), (2, 1))] == [PACKETS] * 3


@pytest.mark.long
def test_without_links_everything_is_cut_and_healed(hosts: Network) -> None:
    hosts.cut((0, 1), percent=50)
    hosts.cut()
    assert [arrived(hosts, *link) for link in ((0, 1), (1, 2))] == [0, 0]
    hosts.heal()
    assert [arrived(hosts, *link) for link in ((0, 1), (1, 2))] == [PACKETS, PACKETS]
