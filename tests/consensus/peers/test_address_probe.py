"""Tests of probing a peer's addresses, with real sockets and a fake clock."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import zmq

from bench.harness.ports import free_ports
from tests.processes import PATIENCE_S, wait_until
from vaultdb.consensus.peers import address_probe as inquiries
from vaultdb.consensus.peers.address_probe import AddressProbe
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.format import Sender
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.wire import sockets

ME = Sender("test", "", 0, 1, 1, 1, 0)


@pytest.fixture
def context() -> Iterator[sockets.Context]:
    context: sockets.Context = zmq.Context()
    yield context
    context.destroy(linger=0)


class Clock:
    now_ns = 0

    def __call__(self) -> int:
        return self.now_ns


@pytest.fixture
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(inquiries, "monotonic_ns", clock)
    return clock


def test_a_paused_process_gives_the_peer_time_to_answer(context: sockets.Context, clock: Clock) -> None:
    """Planted bug: the timeout starts at the connect, so the probe is sent and times out in the same iteration."""
    place = PeerAddress("127.0.0.1", free_ports(1))
    listener = sockets.bind_router(context, place.endpoint)
    probe = AddressProbe(context, ME, 1, [place])
    assert probe._dealer.poll(int(PATIENCE_S * 1000), zmq.POLLOUT), "there is no connection"
    clock.now_ns = 100 * NS_PER_S
    assert not probe.poll()
    wait_until(lambda: sockets.has_message(listener), "the question has arrived")
    route, _ = listener.recv_multipart()
    listener.send_multipart([route, b"answer"])
    wait_until(probe.poll, "the answer has arrived")
    assert probe.answered == {place}


def test_an_unresponsive_address_is_abandoned_for_the_next(context: sockets.Context, clock: Clock) -> None:
    silent, good = (PeerAddress("127.0.0.1", free_ports(1)) for _ in range(2))
    listener = sockets.bind_router(context, good.endpoint)
    probe = AddressProbe(context, ME, 1, [silent, good])
    assert not probe.poll()
    clock.now_ns = 3 * NS_PER_S
    assert not probe.poll()
    wait_until(lambda: not probe.poll() and sockets.has_message(listener), "the question has arrived")
    route, _ = listener.recv_multipart()
    listener.send_multipart([route, b"answer"])
    wait_until(probe.poll, "the answer has arrived")
    assert probe.answered == {good}


def test_a_probe_lost_during_peer_startup_is_resent_to_the_same_address(context: sockets.Context, clock: Clock) -> None:
    """A node that is still founding its cluster receives frames but does not reply. That must not make the probe
    permanently abandon the address that the operator has configured.

    Planted bug: each address is probed only once.
    """
    first, second = (PeerAddress("127.0.0.1", free_ports(1)) for _ in range(2))
    listeners = {place: sockets.bind_router(context, place.endpoint) for place in (first, second)}
    probe = AddressProbe(context, ME, 1, [first, second])

    def wait_for_probe(place: PeerAddress) -> bytes:
        """Wait for a probe at `place`, and return the routing id for the reply."""
        frames: list[list[bytes]] = []

        def has_arrived() -> bool:
            assert not probe.poll()
            frames.extend(sockets.drain(listeners[place]))
            return len(frames) == 2  # a version announcement precedes the probe

        wait_until(has_arrived, f"the question has arrived at {place}")
        return frames[0][0]

    wait_for_probe(first)
    clock.now_ns = 3 * NS_PER_S
    assert not probe.poll()
    listeners[second].send_multipart([wait_for_probe(second), b"answer"])
    listeners[first].send_multipart([wait_for_probe(first), b"answer"])
    wait_until(probe.poll, "the answer has arrived")
    assert probe.answered == {first, second}
