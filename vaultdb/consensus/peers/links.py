"""Monitors the connections to the peers, using the kernel's round-trip times and retransmission counts.

A link is *lossy* if it currently loses so many packets that a leader should hand over (fitness.py). It is *bad* if it
loses clearly more than a healthy network, or is slow enough to endanger elections; this is reported by vaultdb/health.
A bad link recovers only after half a minute of clearly better values, so that the state does not flap.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Collection
from typing import Any

from vaultdb.consensus.conditions import LoggedCondition
from vaultdb.consensus.interfaces import Peers
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire.sockets import PacketCounts

KEPT_S = 30
LOSSY_PERCENT = 10
_LOSSY_S = 8
_LOST_MIN = 5
"""A link is lossy if it lost at least this many packets in the last _LOSSY_S seconds, and these are at least
LOSSY_PERCENT of the packets that it sent.
"""
_CLEAN_SENT_MIN = 10
"""A link counts as free of loss if it sent at least this many packets in KEPT_S seconds and lost none.

Even an idle node sends this many.
"""
BAD_PERCENT = 3.0
_RECOVERED_PERCENT = 1.0
_BAD_S = 5
"""The loss rate is measured over this many seconds, or further back until _LOST_MIN lost packets are included.

Fewer losses mean little, because single packets also get lost when a machine is busy.
"""
_LEARNER_FACTOR = 3
_RECOVERED_FRACTION = 0.7
"""A slow link recovers when its round trips stay below this fraction of the limit."""


class LinkStats:
    """The recent statistics of one connection, sampled once a second."""

    def __init__(self) -> None:
        self.samples: deque[PacketCounts] = deque([PacketCounts(0, 0)], maxlen=KEPT_S + 1)
        self.lost_percent = 0.0
        self.bad_since_ns: int | None = None

    def observe(self, found: PacketCounts, slow_ms: float, now_ns: int) -> None:
        if found.sent < self.samples[-1].sent:  # a new connection, whose counters start from zero
            self.samples.clear()
            self.samples.append(PacketCounts(0, 0))
        self.samples.append(found)
        first, earlier = self.samples[0], list(self.samples)[:-_BAD_S]
        enough = next((one for one in reversed(earlier) if found.resent - one.resent >= _LOST_MIN), None)
        self.lost_percent = _percent(enough or first, found)
        round_trip_ms = found.round_trip_us / 1000
        if (enough and self.lost_percent >= BAD_PERCENT) or round_trip_ms >= slow_ms:
            self.bad_since_ns = self.bad_since_ns or now_ns
        elif self.bad_since_ns is not None:
            slowest_ms = max(one.round_trip_us for one in self.samples) / 1000
            if _percent(first, found) <= _RECOVERED_PERCENT and slowest_ms <= _RECOVERED_FRACTION * slow_ms:
                self.bad_since_ns = None

    def within(self, seconds: int) -> tuple[int, int]:
        """Return the numbers of packets that were sent and retransmitted in the last `seconds`."""
        first, last = self.samples[-min(len(self.samples), seconds + 1)], self.samples[-1]
        return last.sent - first.sent, last.resent - first.resent

    @property
    def loss_percent(self) -> int:
        """The percentage of packets lost in the last _LOSSY_S seconds, or 0 if the losses are too few to be
        significant.
        """
        sent, resent = self.within(_LOSSY_S)
        return 100 * resent // sent if resent >= _LOST_MIN else 0

    @property
    def is_clean(self) -> bool:
        sent, resent = self.within(KEPT_S)
        return sent >= _CLEAN_SENT_MIN and not resent


class LinkMonitor:
    """Samples the connections to all peers. Call `update` once a second."""

    def __init__(self, node: str, peers: Peers, slow_ms: float) -> None:
        """`node` is the name of this node. A link with a round trip of `slow_ms` or more is reported as unhealthy."""
        self._node = node
        self._peers = peers
        self._slow_ms = slow_ms
        self._links: dict[NodeId, LinkStats] = {}
        """The statistics of each connected peer for which the system provides counters."""
        self._loss_condition = LoggedCondition(
            "packet loss detected on peer links", "packet loss on peer links has ended"
        )

    def update(self, now_ns: int, without_votes: Collection[NodeId] = ()) -> None:
        """No election depends on the links to the peers `without_votes`, so they may be slower."""
        found = {peer: packets for peer in self._peers.connected if (packets := self._peers.packets(peer)) is not None}
        self._links = {peer: self._links.get(peer) or LinkStats() for peer in found}
        for peer, link in self._links.items():
            link.observe(found[peer], self._slow_ms * (_LEARNER_FACTOR if peer in without_votes else 1), now_ns)
        lossy = self.lossy
        self._loss_condition.report(bool(lossy), now_ns, sentence=self.description, peers=sorted(lossy))

    @property
    def lossy(self) -> set[NodeId]:
        return {peer for peer, link in self._links.items() if link.loss_percent >= LOSSY_PERCENT}

    @property
    def clean(self) -> set[NodeId]:
        return {peer for peer, link in self._links.items() if link.is_clean}

    @property
    def description(self) -> str:
        """A sentence for logs and status output that says what share of packets this node's lossy links lose."""
        losses = [self._links[peer].loss_percent for peer in self.lossy]
        return f"the links of {self._node} lose {sum(losses) // max(1, len(losses))} % of their packets"

    def stats(self, peer: NodeId, now_ns: int) -> dict[str, Any]:
        """Return the statistics of the link to `peer` for /status. The values are None without a connection."""
        link = self._links.get(peer)
        if link is None:
            return {"round_trip_ms": None, "lost_percent": None, "bad_ms": None}
        return {
            "round_trip_ms": link.samples[-1].round_trip_us / 1000,
            "lost_percent": round(link.lost_percent, 1),
            "bad_ms": None if link.bad_since_ns is None else (now_ns - link.bad_since_ns) // NS_PER_MS,
        }


def _percent(before: PacketCounts, after: PacketCounts) -> float:
    return 100 * (after.resent - before.resent) / max(1, after.sent - before.sent)
