"""Detects the peers from which a large frame is arriving.

On a slow link, one frame can take longer than an election timeout, and the heartbeats or their responses wait behind
it. ZeroMQ delivers only whole frames, so the kernel is asked whether bytes keep arriving. That needs no second
connection, and so no message can overtake another.
"""

from __future__ import annotations

import os
from typing import Any, NamedTuple

from vaultdb.consensus.peers.format import Sender
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.wire.sockets import PACKET_BYTES, received_bytes, source_of


class _Sample(NamedTuple):
    sender: Sender
    fd: int
    inode: int
    """Identifies the connection, because libzmq may close it at any time and reuse the descriptor."""
    size_bytes: int


class Arrivals:
    """Samples the connection on which each peer's latest frame has arrived."""

    def __init__(self) -> None:
        self.frames: dict[NodeId, tuple[Sender, Any]] = {}
        """Each peer's latest zmq.Frame since the previous sample, with its sender."""
        self._samples: dict[NodeId, _Sample] = {}
        self.busy_until_ns = 0
        """Until this time, a large frame may be arriving, so the process should wake up to sample."""

    def sample(self, connected: set[NodeId], now_ns: int) -> list[Sender]:
        """Return the `connected` peers from which data, but no whole frame, has arrived since the previous call."""
        frames, earlier, arriving = self.frames, self._samples, []
        self.frames, self._samples = {}, {}
        for peer in connected:
            before, frame = earlier.get(peer), frames.get(peer)
            if frame is not None:
                sender, fd = frame[0], source_of(frame[1])
            elif before is not None:
                sender, fd = before.sender, before.fd
            else:
                continue
            try:
                now = _Sample(sender, fd, os.fstat(fd).st_ino, received_bytes(fd))
            except OSError:
                continue
            is_same = before is not None and before.inode == now.inode
            if is_same or frame is not None:
                self._samples[peer] = now
            if is_same and before is not None and now.size_bytes - before.size_bytes >= PACKET_BYTES:
                self.busy_until_ns = now_ns + NS_PER_S
                if frame is None:
                    arriving.append(sender)
        return arriving
