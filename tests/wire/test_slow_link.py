"""Messages arrive over a slow link, and a connection is closed only if nothing arrives."""

from __future__ import annotations

import os
import threading
from collections.abc import Iterator

import pytest
import zmq
from crc32c import crc32c

from bench.harness.partition import Partitions
from bench.harness.ports import free_ports
from tests.wire.slow_link import SlowLink
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.format import Fetch, Sender, decode
from vaultdb.consensus.snapshots.bulk import BulkConnection, SnapshotSource
from vaultdb.consensus.snapshots.format import bulk_route, piece_header
from vaultdb.limits import KIB
from vaultdb.runtime.checkpoint import Manifest, ManifestFile
from vaultdb.wire import sockets
from vaultdb.wire.sockets import Socket

PATIENCE_MS = 50_000
"""This is as long as possible, but shorter than the ROUTER's heartbeat timeout."""
HOST = "127.0.0.1"


@pytest.fixture
def context() -> Iterator[zmq.Context[Socket]]:
    context: zmq.Context[Socket] = zmq.Context()
    yield context
    context.destroy(linger=0)


@pytest.fixture
def port() -> int:
    return free_ports(1)


def test_a_message_slower_than_the_heartbeat_timeout_arrives(context: zmq.Context[Socket], port: int) -> None:
    """Planted bug: the ROUTER has the DEALER's short heartbeat timeout, so it disconnects in the middle of the message
    on every attempt.
    """
    router = sockets.bind_router(context, f"tcp://{HOST}:{port}")
    link = SlowLink(port, 64 * KIB, slow_down=False)
    dealer = sockets.connect_dealer(context, f"tcp://{HOST}:{link.port}")
    assert dealer.poll(PATIENCE_MS, zmq.POLLOUT)
    assert sockets.try_send(dealer, b"x" * 256 * KIB)
    assert router.poll(PATIENCE_MS), f"nothing came over {link.connections_total} connections"
    assert link.connections_total == 1
    link.close()


@pytest.mark.long
def test_pieces_of_a_snapshot_arrive_at_32_kb_per_s(context: zmq.Context[Socket], port: int) -> None:
    """Planted bug: the pieces are 256 KiB, so none arrives completely before the heartbeat timeout."""
    content = os.urandom(150 * KIB)
    router = sockets.bind_router(context, f"tcp://{HOST}:{port}")
    is_done = threading.Event()

    def serve() -> None:
        while not is_done.is_set():
            if router.poll(100):
                frame = decode(router.recv_multipart()[-1])
                for item in frame.items:
                    assert isinstance(item, Fetch)
                    data = content[item.offset : item.offset + item.length]
                    header = piece_header(item.snapshot, item.file, item.offset, crc32c(data))
                    sockets.try_send(router, bulk_route(frame.sender), header, data)

    server = threading.Thread(target=serve)
    server.start()
    link = SlowLink(port, 32_000, slow_down=True)
    stop_fd = os.eventfd(0, os.EFD_NONBLOCK)
    out_of_patience = threading.Timer(PATIENCE_MS / 1000, os.eventfd_write, (stop_fd, 1))
    out_of_patience.start()
    me = Sender("local", "", 0, 1, 7, 0, 0)
    manifest = Manifest(
        cluster="local", node=1, index=1, revision=1, clock_ms=1, files=(ManifestFile("a.sst", len(content), "0" * 64),)
    )
    source = SnapshotSource(1, PeerAddress(HOST, link.port), me, "a-1", manifest)
    try:
        with BulkConnection(context, source, stop_fd) as bulk:
            assert b"".join(piece.data for piece in bulk.pieces(0, 0, len(content))) == content
        assert link.connections_total <= 2  # On a busy machine, one piece may exceed the DEALER's heartbeat timeout.
    finally:
        out_of_patience.cancel()
        is_done.set()
        server.join()
        link.close()
        os.close(stop_fd)


def test_a_silent_peer_is_detected_quickly(context: zmq.Context[Socket], port: int) -> None:
    """The sender's DEALER must detect the silent peer, because the connection state is taken from the DEALERs. Planted
    bug: DEALERs have the ROUTER's long heartbeat timeout.
    """
    router = sockets.bind_router(context, f"tcp://{HOST}:{port}")
    with Partitions({0: port, 1: port}) as partitions:
        events = zmq.EVENT_HANDSHAKE_SUCCEEDED | zmq.EVENT_DISCONNECTED
        dealer = sockets.connect_dealer(context, f"tcp://{HOST}:{partitions.ports[0, 1]}", monitor_events=events)
        monitor = dealer.get_monitor_socket(events)
        assert monitor.poll(PATIENCE_MS)
        assert sockets.drain_monitor(monitor)
        partitions.cut((0, 1))
        assert monitor.poll(PATIENCE_MS), "the connection counts as a good one though nothing comes"
        dealer.disable_monitor()
    router.close()
