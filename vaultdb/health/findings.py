"""Defines `Finding`, a problem with the cluster, and its text, which every part of VaultDB shows unchanged."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime
from enum import StrEnum
from typing import Any, NamedTuple


class Severity(StrEnum):
    """How serious a health problem is, from the most to the least severe."""

    CRITICAL = "critical"
    """Clients are refused, or soon will be."""
    WARNING = "warning"
    """Clients notice little or nothing yet, but an operator should act."""
    INFO = "info"
    """The condition will pass without intervention."""


SEVERITIES = tuple(Severity)


class Remedy(NamedTuple):
    """A shell command that diagnoses or fixes a problem."""

    command: str = ""
    """The command line, or empty if no command is recommended."""
    host: str = ""
    """The host on which to run the command, or empty for the machine of the person who reads the advice."""


NO_REMEDY = Remedy()


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One problem with a node or the cluster. `subject` identifies it; all other fields may change while it lasts.

    The monitor stores findings as JSON, so the field names are part of its file format.
    """

    code: str
    severity: Severity
    what: str
    why: str = ""
    effect: str = ""
    """The effect on clients."""
    node: str = ""
    """The name of the affected node, or empty if the whole cluster is affected."""
    part: str = ""
    """The affected process, token or table, or the node at the other end of the affected link."""
    since_ms: int | None = None
    """When the problem started, by the wall clock of the program that checks the cluster, or None if that is
    unknown.
    """
    remedy: Remedy = NO_REMEDY
    has_duration: bool = True
    """Whether to show how long the problem has lasted. False if `what` contains a time itself, or is a prediction."""

    topic: str = ""
    """An identifier that problems with different codes share if they are forms of the same problem, such as "down" and
    "not answering". A change from one form to another then does not count as a recovery. If this field is empty, `code`
    identifies the problem.
    """
    witnesses: tuple[str, ...] = ()
    """The names of the nodes, besides `node`, that must answer before the problem can count as resolved."""

    @property
    def subject(self) -> tuple[str, str, str]:
        """The key by which the same problem is recognized from one health check to the next: its kind, node and
        part.
        """
        return self.topic or self.code, self.node, self.part

    def message(self, now_ms: int) -> str:
        """Return a message with the problem, its duration, its cause and its effect on clients."""
        lasted_s = 0 if self.since_ms is None or not self.has_duration else (now_ms - self.since_ms) // 1000
        lasted = f" (for {duration(lasted_s)})" if lasted_s > 0 else ""
        why = f": {self.why}" if self.why else ""
        effect = f"; {self.effect}" if self.effect else ""
        return f"{self.what}{lasted}{why}{effect}"

    @property
    def advice(self) -> str:
        """The suggested command as text, such as "On db1, run: ...", or empty if no command is suggested."""
        place = f"On {self.remedy.host}, run" if self.remedy.host else "Run"
        return f"{place}: {self.remedy.command}" if self.remedy.command else ""

    def text(self, now_ms: int) -> str:
        """Return the message and the advice as one line."""
        return f"{self.message(now_ms)}. {self.advice}".rstrip()

    def to_json(self, now_ms: int) -> dict[str, Any]:
        """Return the finding as a JSON object, with null for fields that do not apply."""
        return {
            "code": self.code,
            "severity": self.severity,
            "node": self.node or None,
            "part": self.part or None,
            "since_ms": self.since_ms,
            "sentence": self.message(now_ms),
            "command": self.remedy.command or None,
            "host": self.remedy.host or None,
        }


def capitalize(text: str) -> str:
    """Return `text` with its first letter in upper case and the rest unchanged."""
    return text[:1].upper() + text[1:]


def minute_stamp(at_ms: int) -> str:
    """Format a time in UTC to the minute, for the name of a token or backup in a suggested command."""
    return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%d-%H%M")


def duration(seconds: float) -> str:
    """Format a duration compactly: 45s, 3m25s, 2h05m, 12d07h."""
    whole = int(seconds)
    if whole < 60:
        return f"{whole}s"
    if whole < 3600:
        return f"{whole // 60}m{whole % 60:02}s"
    if whole < 86_400:
        return f"{whole // 3600}h{whole % 3600 // 60:02}m"
    return f"{whole // 86_400}d{whole % 86_400 // 3600:02}h"
