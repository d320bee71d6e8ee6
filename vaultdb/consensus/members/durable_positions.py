"""The positions up to which the cluster's logs are known to be durable, so that an old copy of a disk is recognised.

A node that acknowledges entries, or grants a vote, asserts that its disk holds a position (term, index). Terms never go
back, and a log is shortened only in a later term, so a disk's positions only grow. A process that starts below a
position that an earlier process asserted of the same log runs on an old copy of the disk. It may have forgotten votes
and entries that others rely on.

    log_id → (instance_id, term, index)

`instance_id` names the process that asserted the position: its own start lies below that, and means nothing. Each node
notes the positions that it hears. A leader shares its table once a second, and the table lies beside the hard state in
the log (`notes`). So positions of the last second before a leader's death can be missing.

An old copy that is told so follows the leader all the same, and its next process starts from the leader's term. That
would make it look sound, so it writes at once into its own table a position that its log can never reach.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import NamedTuple

from vaultdb.consensus.peers.format import Sender
from vaultdb.errors import BadRequest
from vaultdb.wire.codec import pack, unpack

_VERSION = 1
_ROW_TYPES = (int, int, int, int)
_ROWS_MAX = 256

_BEYOND_ALL_TERMS = 1 << 62
_NO_INSTANCE = 0


class DurablePosition(NamedTuple):
    instance_id: int
    term: int
    index: int  # type: ignore[assignment]  # shadows tuple.index, which nobody needs


class PositionTable:
    """Owns the table. Rows only grow."""

    def __init__(self, notes: bytes = b"") -> None:
        """`notes`: the result of `notes()` in an earlier process; those of another version are ignored."""
        self._rows: dict[int, DurablePosition] = {}
        try:
            match unpack(notes) if notes else None:
                case [version, list(rows)] if version == _VERSION and all(map(_is_row, rows)):
                    self.merge(rows)
        except BadRequest:
            pass  # written by another release
        self.is_changed = False
        """Since `notes` was last called."""
        self.is_urgent = False
        """`notes` should be written at once."""

    def record(self, log_id: int, instance_id: int, term: int, index: int) -> None:
        """The process `instance_id` asserted that the log `log_id` is durable up to (term, index)."""
        position = self._rows.get(log_id)
        if (position is None and len(self._rows) < _ROWS_MAX) or (
            position is not None and (term, index) > position[1:]
        ):
            self._rows[log_id] = DurablePosition(instance_id, term, index)
            self.is_changed = True

    def mark_old_copy(self, log_id: int) -> None:
        """That log is an old copy, whatever becomes of it."""
        self.record(log_id, _NO_INSTANCE, _BEYOND_ALL_TERMS, 0)
        self.is_urgent = self.is_urgent or self.is_changed

    def is_ahead_of(self, sender: Sender) -> bool:
        """Whether an earlier process of the sender's log asserted more than the sender started from."""
        position = self._rows.get(sender.log_id)
        if position is None or position.instance_id == sender.instance_id:
            return False
        return (sender.start_term, sender.start_index) < (position.term, position.index)

    def merge(self, rows: Iterable[Iterable[int]]) -> None:
        for log_id, instance_id, term, index in rows:
            self.record(log_id, instance_id, term, index)

    def retain(self, log_ids: Collection[int]) -> None:
        """Forget all but these."""
        for log_id in self._rows.keys() - log_ids:
            del self._rows[log_id]
            self.is_changed = True

    def rows(self) -> list[tuple[int, int, int, int]]:
        return [(log_id, *position) for log_id, position in sorted(self._rows.items())]

    def notes(self) -> bytes:
        self.is_changed = self.is_urgent = False
        return pack([_VERSION, self.rows()])


def _is_row(value: object) -> bool:
    return isinstance(value, list) and tuple(map(type, value)) == _ROW_TYPES
