"""How good the connections to the other nodes are, as the kernel measures them: round trips, and packets sent again.

A *lossy* link loses so much at the moment that a leader had better leave (fitness.py). A *bad* one loses clearly more
than a sound network does, or is slow enough to endanger elections, and is reported (vaultdb/health). It is well again
only after half a minute that was clearly better, so that it does not come and go.
"""

from __future__ import annotations

from collections import deque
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
"""A link is lossy if it lost so many packets within _LOSSY_S, and LOSSY_PERCENT of them."""
_CLEAN_SENT_MIN = 10
"""A link is clean if it lost none of at least so many packets within KEPT_S: the least that two idle nodes send."""
BAD_PERCENT = 3.0
_RECOVERED_PERCENT = 1.0
_BAD_S = 5
"""The loss is that of the last _BAD_S, or of the longer time in which _LOST_MIN packets were lost. Fewer say little:
single ones also get lost where one of the two machines is busy.
"""
_RECOVERED_FRACTION = 0.7
"""Of the round trip from which on a link is slow."""


class LinkStats:
    """One connection, looked at once a second."""

    def __init__(self) -> None:
        self.samples: deque[PacketCounts] = deque([PacketCounts(0, 0)], maxlen=KEPT_S + 1)
        self.lost_percent = 0.0
        self.bad_since_ns: int | None = None

    def observe(self, found: PacketCounts, slow_ms: float, now_ns: int) -> None:
        if found.sent < self.samples[-1].sent:  # another connection, whose counters begin anew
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
        """The packets that were sent, and sent again."""
        first, last = self.samples[-min(len(self.samples), seconds + 1)], self.samples[-1]
        return last.sent - first.sent, last.resent - first.resent

    @property
    def loss_percent(self) -> int:
        """Of the packets of the last seconds; 0 if there were too few to tell."""
        sent, resent = self.within(_LOSSY_S)
        return 100 * resent // sent if resent >= _LOST_MIN else 0

    @property
    def is_clean(self) -> bool:
        sent, resent = self.within(KEPT_S)
        return sent >= _CLEAN_SENT_MIN and not resent


class LinkMonitor:
    """Looks at all links once a second."""

    def __init__(self, node: str, peers: Peers, slow_ms: float) -> None:
        """`node`: the name of this node. `slow_ms`: a link with a longer round trip is bad."""
        self._node = node
        self._peers = peers
        self._slow_ms = slow_ms
        self._links: dict[NodeId, LinkStats] = {}
        """Those that are connected, if the system tells of them."""
        self._loss_condition = LoggedCondition("links lose packets", "links lose no more packets")

    def update(self, now_ns: int) -> None:
        found = {peer: packets for peer in self._peers.connected if (packets := self._peers.packets(peer)) is not None}
        self._links = {peer: self._links.get(peer) or LinkStats() for peer in found}
        for peer, link in self._links.items():
            link.observe(found[peer], self._slow_ms, now_ns)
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
        """The words in which every part of VaultDB names lossy links."""
        losses = [self._links[peer].loss_percent for peer in self.lossy]
        return f"the links of {self._node} lose {sum(losses) // max(1, len(losses))} % of their packets"

    def stats(self, peer: NodeId, now_ns: int) -> dict[str, Any]:
        """For /status; null without a connection."""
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
