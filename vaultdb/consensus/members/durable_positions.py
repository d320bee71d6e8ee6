"""Tracks how far each member's log is known to be durable, to detect a node that runs on an old copy of its disk.

A node that acknowledges entries or grants a vote asserts that its disk holds a position (term, index). Terms never
decrease, and a log is shortened only in a later term, so the positions of a disk only grow. A process that starts below
a position which an earlier process asserted for the same log therefore runs on an old copy. It may have forgotten votes
and entries that others rely on.

    log_id → (instance_id, term, index)

`instance_id` identifies the process that asserted the position. That process itself started below it, which is normal.
Each node records the positions that it receives. The leader shares its table once a second, and the table is stored
with the hard state in the log (`notes`). So the positions of the last second before a leader dies can be missing.

An old copy that has received a notice still follows the leader, so its next process would start at the leader's term
and look sound. To prevent that, it immediately stores a position for itself that no log can ever reach.

While a cluster begins, the notes also hold the log ids of its founders (admission.py). Releases up to 0.8.0 treat such
notes as empty.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping

from vaultdb.consensus.peers.format import Sender
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import NodeId
from vaultdb.wire.codec import pack, unpack

_VERSION = 1
_ROW_TYPES = (int, int, int, int)
_FOUNDER_TYPES = (int, int)
_ROWS_MAX = 256

_BEYOND_ALL_TERMS = 1 << 62
_NO_INSTANCE = 0


class PositionTable:
    """Records the highest (term, index) that each member has reported as durable, by the id of its log.

    A node that later starts below that position must be running on an outdated copy of its data.
    """

    def __init__(self, notes: bytes = b"") -> None:
        """Restore the table from `notes`, the bytes that an earlier process stored in the log.

        The table starts empty if `notes` is empty or in an unknown format.
        """
        self._rows: dict[int, tuple[int, int, int]] = {}
        self.founders: dict[NodeId, int] = {}
        """The log id of each voter with which this node began the cluster, until a committed roster has log ids."""
        try:
            match unpack(notes) if notes else None:
                case [version, list(rows), *founders] if version == _VERSION and all(map(_is_row, rows)):
                    self.merge(rows)
                    self.founders = {row[0]: row[1] for row in founders if _is_row(row, _FOUNDER_TYPES)}
        except BadRequest:
            pass  # written by another release
        self.is_changed = False
        """Whether the table has changed since it was last encoded for storing in the log, by the method `notes`."""
        self.is_urgent = False
        """Whether the table should be written to the log immediately, instead of with the next entry or vote."""

    def record(self, log_id: int, instance_id: int, term: int, index: int) -> None:
        """Record that the process `instance_id` asserted that the log `log_id` is durable up to (term, index)."""
        position = self._rows.get(log_id)
        if len(self._rows) < _ROWS_MAX if position is None else (term, index) > position[1:]:
            self._rows[log_id] = instance_id, term, index
            self.is_changed = True

    def mark_old_copy(self, log_id: int) -> None:
        """Record permanently that the log `log_id` is an outdated copy, so that no process that uses it is trusted
        again.
        """
        self.record(log_id, _NO_INSTANCE, _BEYOND_ALL_TERMS, 0)
        self.is_urgent = self.is_urgent or self.is_changed

    def add_founder(self, node: NodeId, log_id: int) -> None:
        self.founders[node] = log_id
        self.is_changed = self.is_urgent = True

    def is_ahead_of(self, sender: Sender) -> bool:
        """Return whether `sender` runs on an outdated copy of its log.

        That is so if it started below a position that an earlier process with the same log had reported as durable.
        """
        position = self._rows.get(sender.log_id)
        if position is None or position[0] == sender.instance_id:
            return False
        return (sender.start_term, sender.start_index) < position[1:]

    def merge(self, rows: Iterable[Iterable[int]]) -> None:
        for log_id, instance_id, term, index in rows:
            self.record(log_id, instance_id, term, index)

    def retain(self, log_ids: Collection[int]) -> None:
        """Remove the positions of all logs other than `log_ids`."""
        for log_id in self._rows.keys() - log_ids:
            del self._rows[log_id]
            self.is_changed = True

    def rows(self) -> list[tuple[int, int, int, int]]:
        return [(log_id, *position) for log_id, position in sorted(self._rows.items())]

    def notes(self) -> bytes:
        self.is_changed = self.is_urgent = False
        return pack([_VERSION, self.rows(), *self.founders.items()])


def founders_notes(founders: Mapping[NodeId, int]) -> bytes:
    """Return the notes with which a new log begins."""
    return pack([_VERSION, [], *founders.items()])


def _is_row(value: object, types: tuple[type, ...] = _ROW_TYPES) -> bool:
    return isinstance(value, list) and tuple(map(type, value)) == types
