"""Findings: problems, in words that every part of VaultDB shows unchanged."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, NamedTuple


class Severity(StrEnum):
    """Ordered from the worst."""

    CRITICAL = "critical"
    """Clients are refused, or soon will be."""
    WARNING = "warning"
    """Clients notice little or nothing yet, but somebody should act."""
    INFO = "info"
    """It ends by itself."""


SEVERITIES = tuple(Severity)


class Remedy(NamedTuple):
    """A command that finds the cause or mends it."""

    command: str = ""
    """Empty: there is nothing to type."""
    host: str = ""
    """The machine on which to type it; empty: the one where the finding is read."""


NO_REMEDY = Remedy()


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One thing that is wrong. Its `subject` identifies it; everything else may change while it lasts."""

    code: str
    severity: Severity
    what: str
    why: str = ""
    effect: str = ""
    """The effect on clients."""
    node: str = ""
    """The name of the node concerned; empty: it is the whole cluster."""
    part: str = ""
    """The part of the node that is concerned: a process, a token, or the node at the other end of a link."""
    since_ms: int | None = None
    """Wall clock of the observer; None: not known."""
    order: Remedy = NO_REMEDY
    has_duration: bool = True
    """False: `what` says a time itself, or that something will happen."""

    topic: str = ""
    """Codes of one topic take turns: a node that was down and is now silent has not recovered. Empty: the code."""
    witnesses: tuple[str, ...] = ()
    """The nodes besides `node` that have to answer before the finding is known to have ended."""

    @property
    def subject(self) -> tuple[str, str, str]:
        return self.topic or self.code, self.node, self.part

    def message(self, now_ms: int) -> str:
        """What, since when, why, and what clients notice."""
        lasted_s = 0 if self.since_ms is None or not self.has_duration else (now_ms - self.since_ms) // 1000
        lasted = f" (for {duration(lasted_s)})" if lasted_s > 0 else ""
        why = f": {self.why}" if self.why else ""
        effect = f"; {self.effect}" if self.effect else ""
        return f"{self.what}{lasted}{why}{effect}"

    @property
    def advice(self) -> str:
        """Where to type which command; empty: there is none."""
        place = f"On {self.order.host}, run" if self.order.host else "Run"
        return f"{place}: {self.order.command}" if self.order.command else ""

    def text(self, now_ms: int) -> str:
        """Everything, in one line."""
        return f"{self.message(now_ms)}. {self.advice}".rstrip()

    def to_json(self, now_ms: int) -> dict[str, Any]:
        """For JSON. A field that does not apply is null."""
        return {
            "code": self.code,
            "severity": self.severity,
            "node": self.node or None,
            "part": self.part or None,
            "since_ms": self.since_ms,
            "sentence": self.message(now_ms),
            "command": self.order.command or None,
            "host": self.order.host or None,
        }


def capitalize(text: str) -> str:
    """As the beginning of a sentence."""
    return text[:1].upper() + text[1:]


def minute_stamp(at_ms: int) -> str:
    """Return the minute in UTC, for a name that an advised command creates."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%d-%H%M")


def duration(seconds: float) -> str:
    """Short: 45s, 3m25s, 2h05m, 12d07h."""
    whole = int(seconds)
    if whole < 60:
        return f"{whole}s"
    if whole < 3600:
        return f"{whole // 60}m{whole % 60:02}s"
    if whole < 86_400:
        return f"{whole // 3600}h{whole % 3600 // 60:02}m"
    return f"{whole // 86_400}d{whole % 86_400 // 3600:02}h"
