"""Makes a node that has lost its data exit, so that the supervisor rebuilds it, if `cluster.auto_rebuild` is on.

Otherwise such a node keeps running without a vote, and waits for `vaultdb rebuild`.
"""

from __future__ import annotations

from vaultdb.consensus.members.admission import ExclusionReason
from vaultdb.consensus.peers.format import Notice
from vaultdb.errors import CorruptData
from vaultdb.runtime.clock import NS_PER_S

_CONFIRM_AFTER_NS = 5 * NS_PER_S
"""The leader must keep reporting the loss of this node's data for this long before the node believes it.

A leader may briefly report a loss by mistake, just after the node was readmitted with a new data directory.
"""
_SILENCE_NS = 3 * NS_PER_S
"""If the leader reports no data loss for this long, its earlier reports are forgotten. It sends one every second."""


class DataLossDetector:
    """Raises CorruptData once the leader has repeatedly reported that this node's data is lost."""

    def __init__(self, *, auto_rebuild: bool) -> None:
        self._auto_rebuild = auto_rebuild
        self._since_ns = self._last_notice_ns = -_SILENCE_NS
        self._message = ""

    def on_notice(self, notice: Notice, now_ns: int) -> None:
        """Record a notice from the leader, if it says that this node has lost data."""
        if notice.reason not in (ExclusionReason.WIPED, ExclusionReason.OLD_COPY):
            return
        if now_ns - self._last_notice_ns >= _SILENCE_NS:
            self._since_ns = now_ns
        self._last_notice_ns, self._message = now_ns, notice.message.partition(";")[0]

    def check(self) -> None:
        """Raise CorruptData if `auto_rebuild` is on and the leader has reported this node's data as lost for long
        enough.
        """
        if self._auto_rebuild and self._last_notice_ns - self._since_ns >= _CONFIRM_AFTER_NS:
            raise CorruptData(f"this node has lost data: {self._message}")
