"""Measures on the leader how long each follower takes to make entries durable, from an append to its acknowledgement.

This includes the round trip, so it is never less than the follower's sync latency. One append at a time is measured for
each follower.
"""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterable
from statistics import median

from vaultdb.raft.messages import Append, AppendResponse, Message, NodeId
from vaultdb.runtime.clock import NS_PER_MS

_SAMPLES = 5
"""The number of recent measurements from which the median is taken."""


class AppendLatencies:
    """The recent append latencies of each follower."""

    def __init__(self) -> None:
        self._pending: dict[NodeId, tuple[int, int]] = {}
        """For each follower, the last index and the send time of the append that is being measured."""
        self._recent_ns: defaultdict[NodeId, deque[int]] = defaultdict(lambda: deque(maxlen=_SAMPLES))

    def sent(self, messages: Iterable[Message], now_ns: int) -> None:
        for message in messages:
            if type(message) is Append and message.entries and message.dst not in self._pending:
                self._pending[message.dst] = message.entries[-1].index, now_ns

    def accepted(self, response: AppendResponse, now_ns: int) -> None:
        """Finish the measurement for the sender of `response`, if that acknowledges the measured append."""
        index, sent_ns = self._pending.get(response.src, (0, 0))
        if 0 < index <= response.index:
            del self._pending[response.src]
            self._recent_ns[response.src].append(now_ns - sent_ns)

    def typical_ms(self, peer: NodeId, now_ns: int) -> float | None:
        """Return the peer's median latency, or the age of the pending append if that is longer.

        Return None if there is no measurement yet.
        """
        recent_ns = self._recent_ns.get(peer)
        if recent_ns is None:
            return None
        _, sent_ns = self._pending.get(peer, (0, now_ns))
        return max(median(recent_ns), now_ns - sent_ns) / NS_PER_MS

    def forget(self, peer: NodeId) -> None:
        """Discard the measurements for `peer`, because messages to or from it may have been lost."""
        self._pending.pop(peer, None)
        self._recent_ns.pop(peer, None)

    def reset(self) -> None:
        """Discard all measurements, after a change of leader or term."""
        self._pending.clear()
        self._recent_ns.clear()
