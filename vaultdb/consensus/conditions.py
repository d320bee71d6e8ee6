"""Logging of lasting conditions: one line when a condition begins, and one with its duration when it ends."""

from __future__ import annotations

from collections.abc import Hashable
from dataclasses import dataclass, field
from typing import Any, Literal

from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.runtime.logs import logger

SUBJECTS_MAX = 256
"""The most subjects, such as peers or host names, that one LoggedCondition tracks at a time. Others are not logged."""


@dataclass(slots=True)
class _Occurrence:
    """One period in which a condition, such as being unreachable, holds for one subject, such as a peer."""

    since_ns: int
    reported_ns: int
    is_logged: bool = False
    fields: dict[str, Any] = field(default_factory=dict)


class LoggedCondition:
    """Logs when a condition begins and ends. The owner calls `report` repeatedly with its current state.

    A condition can hold for several subjects (peers, host names) at once. Each is tracked separately.
    """

    def __init__(
        self, begin_message: str, end_message: str, *, grace_ms: int = 0, level: Literal["warning", "error"] = "warning"
    ) -> None:
        """The two messages are the log lines. A condition that ends within `grace_ms` is not logged."""
        self._begin_message = begin_message
        self._end_message = end_message
        self._grace_ns = grace_ms * NS_PER_MS
        self._level = level
        self._logger = logger("consensus")
        self._occurrences: dict[Hashable, _Occurrence] = {}

    def report(self, holds: bool, now_ns: int, subject: Hashable = None, **fields: Any) -> None:
        """Record whether the condition holds for `subject`, such as a peer, and log it if it has begun or ended.

        `fields` are added to the log line. The fields logged at the beginning are logged again at the end.
        """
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

    def is_logged(self, subject: Hashable) -> bool:
        """Return whether the condition holds for `subject`, and has outlasted the grace period."""
        return subject in self._occurrences and self._occurrences[subject].is_logged

    def expire(self, now_ns: int, after_ns: int) -> None:
        """End the condition for subjects that have not been reported for `after_ns`.

        The logged duration runs up to the subject's last report.
        """
        for subject, occurrence in list(self._occurrences.items()):
            if now_ns - occurrence.reported_ns >= after_ns:
                self._end(subject, occurrence.reported_ns, {})

    def retain(self, subjects: set[Any], now_ns: int) -> None:
        """End the condition for all subjects other than `subjects`."""
        for subject in self._occurrences.keys() - subjects:
            self._end(subject, now_ns, {})

    def _end(self, subject: Hashable, now_ns: int, fields: dict[str, Any]) -> None:
        occurrence = self._occurrences.pop(subject, None)
        if occurrence is not None and occurrence.is_logged:
            lasted_s = round((now_ns - occurrence.since_ns) / NS_PER_S, 1)
            self._logger.info(self._end_message, lasted_s=lasted_s, **occurrence.fields | fields)
