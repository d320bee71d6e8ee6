"""The time in which each follower makes entries durable, as its leader sees it: from an append until the answer.

That includes the way there and back, so it is never less than a sync takes there. One append at a time is timed for
each follower.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from statistics import median

from vaultdb.raft.messages import Append, AppendResponse, Message, NodeId
from vaultdb.runtime.clock import NS_PER_MS

_SAMPLES = 5
"""The number of answers that count, the last ones."""


class AppendLatencies:
    def __init__(self) -> None:
        self._pending: dict[NodeId, tuple[int, int]] = {}
        """The last index of the append that is being timed, and when it left."""
        self._recent_ns: dict[NodeId, deque[int]] = {}

    def sent(self, messages: Iterable[Message], now_ns: int) -> None:
        for message in messages:
            if type(message) is Append and message.entries and message.dst not in self._pending:
                self._pending[message.dst] = message.entries[-1].index, now_ns

    def accepted(self, response: AppendResponse, now_ns: int) -> None:
        """The sender's log is durable up to the index of this answer."""
        index, sent_ns = self._pending.get(response.src, (0, 0))
        if 0 < index <= response.index:
            del self._pending[response.src]
            self._recent_ns.setdefault(response.src, deque(maxlen=_SAMPLES)).append(now_ns - sent_ns)

    def typical_ms(self, peer: NodeId, now_ns: int) -> float | None:
        """The median of the last answers, or the time for which one has been missing, if that is longer. None if there
        was no answer.
        """
        recent_ns = self._recent_ns.get(peer)
        if recent_ns is None:
            return None
        _, sent_ns = self._pending.get(peer, (0, now_ns))
        return max(median(recent_ns), now_ns - sent_ns) / NS_PER_MS

    def forget(self, peer: NodeId) -> None:
        """Messages between it and this node may have been lost."""
        self._pending.pop(peer, None)
        self._recent_ns.pop(peer, None)

    def reset(self) -> None:
        """The leader or the term is another one."""
        self._pending.clear()
        self._recent_ns.clear()
