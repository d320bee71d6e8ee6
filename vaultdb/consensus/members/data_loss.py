"""Ends a node that lacks the data that it once had, if it may be rebuilt without an operator.

Without that, such a node goes on beside the cluster, and waits for `vaultdb rebuild`.
"""

from __future__ import annotations

from vaultdb.consensus.members.admission import ExclusionReason
from vaultdb.consensus.peers.format import Notice
from vaultdb.errors import CorruptData
from vaultdb.runtime.clock import NS_PER_S

_CONFIRM_AFTER_NS = 5 * NS_PER_S
"""A leader that has just been told of a new disk may object to it for a moment."""
_SILENCE_NS = 3 * NS_PER_S
"""A leader objects every second."""


class DataLossDetector:
    def __init__(self, *, auto_rebuild: bool) -> None:
        """`auto_rebuild`: the node is rebuilt when it ends."""
        self._auto_rebuild = auto_rebuild
        self._since_ns = self._last_notice_ns = -_SILENCE_NS
        self._message = ""

    def on_notice(self, notice: Notice, now_ns: int) -> None:
        """The leader objects to this node."""
        if notice.reason not in (ExclusionReason.WIPED, ExclusionReason.OLD_COPY):
            return
        if now_ns - self._last_notice_ns >= _SILENCE_NS:
            self._since_ns = now_ns
        self._last_notice_ns, self._message = now_ns, notice.message.partition(";")[0]

    def check(self) -> None:
        """Raises CorruptData once the leader has objected for long enough."""
        if self._auto_rebuild and self._last_notice_ns - self._since_ns >= _CONFIRM_AFTER_NS:
            raise CorruptData(f"this node has lost data: {self._message}")
