"""Conditions that last: the log has one line when one begins, and one with its duration when it ends."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Any, Literal

from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.runtime.logs import logger

SUBJECTS_MAX = 256
"""So many subjects of one condition are told apart at a time; others are not logged."""


@dataclass(slots=True)
class _Occurrence:
    since_ns: int
    reported_ns: int
    is_logged: bool = False
    fields: dict[str, Any] = field(default_factory=dict)


class LoggedCondition:
    """Its owner tells it again and again whether it holds. `subject` (a peer, a name) tells apart the cases in which it
    holds at the same time.
    """

    def __init__(
        self, begin_message: str, end_message: str, *, grace_ms: int = 0, level: Literal["warning", "error"] = "warning"
    ) -> None:
        """`begin_message` and `end_message` are the two lines. A condition that ends within `grace_ms` gets none."""
        self._begin_message = begin_message
        self._end_message = end_message
        self._grace_ns = grace_ms * NS_PER_MS
        self._level = level
        self._logger = logger("consensus")
        self._occurrences: dict[Hashable, _Occurrence] = {}

    def report(self, holds: bool, now_ns: int, subject: Hashable = None, **fields: Any) -> None:
        """`fields` are for the line that is due; those of the first stand on the second, too."""
        if not holds:
            self._end(subject, now_ns, fields)
            return
        occurrence = self._occurrences.get(subject)
        if occurrence is None:
            if len(self._occurrences) >= SUBJECTS_MAX:
                return
            occurrence = self._occurrences[subject] = _Occurrence(now_ns, now_ns)
        occurrence.reported_ns = now_ns
        if not occurrence.is_logged and now_ns - occurrence.since_ns >= self._grace_ns:
            occurrence.is_logged, occurrence.fields = True, fields
            getattr(self._logger, self._level)(self._begin_message, **fields)

    def expire(self, now_ns: int, after_ns: int) -> None:
        """End every condition that was last told `after_ns` ago or earlier, as of that time."""
        for subject, occurrence in list(self._occurrences.items()):
            if now_ns - occurrence.reported_ns >= after_ns:
                self._end(subject, occurrence.reported_ns, {})

    def retain(self, subjects: set[Any], now_ns: int) -> None:
        """It is over for all others."""
        for subject in self._occurrences.keys() - subjects:
            self._end(subject, now_ns, {})

    def _end(self, subject: Hashable, now_ns: int, fields: dict[str, Any]) -> None:
        occurrence = self._occurrences.pop(subject, None)
        if occurrence is not None and occurrence.is_logged:
            lasted_s = round((now_ns - occurrence.since_ns) / NS_PER_S, 1)
            self._logger.info(self._end_message, lasted_s=lasted_s, **occurrence.fields | fields)
