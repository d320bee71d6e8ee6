"""Durations on the command line. Every duration that a command prints, such as 1825d or 3m25s, can be typed again."""

from __future__ import annotations

import math
import re

import click

_UNITS_MS = {"d": 86_400_000, "h": 3_600_000, "m": 60_000, "s": 1_000, "ms": 1}
_DURATION = re.compile("".join(rf"(?:(\d{{1,15}}(?:\.\d+)?) ?{unit} ?)?" for unit in _UNITS_MS), re.ASCII)


class Duration(click.ParamType[float]):
    """Converts a duration to seconds."""

    name = "duration"

    def __init__(self, unit: str | None = "s", *, minimum_s: float | None = None) -> None:
        """`unit` is the unit assumed for a bare number; if it is None, bare numbers are rejected. `minimum_s` is the
        shortest duration that is accepted; by default, any positive duration is.
        """
        self._unit = unit
        self._minimum_s = minimum_s

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Parse a duration, and return it in seconds. Raises UsageError."""
        text = str(value).strip()
        seconds = self._milliseconds(text) / 1000
        if not math.isfinite(seconds):
            self.fail(f"{text!r} is not a duration; use a value such as 45s, 30m, 1h30m or 7d", param, ctx)
        if self._minimum_s is None and seconds <= 0:
            self.fail(f"{text!r} is too short; it must be more than 0", param, ctx)
        if self._minimum_s is not None and seconds < self._minimum_s:
            self.fail(f"{text!r} is too short; the minimum is {format_duration(self._minimum_s)}", param, ctx)
        return seconds

    def _milliseconds(self, text: str) -> float:
        """Parse a duration into milliseconds. Returns NaN if the text is not a duration."""
        if text and (found := _DURATION.fullmatch(text)):
            return sum(float(count) * unit for count, unit in zip(found.groups("0"), _UNITS_MS.values(), strict=True))
        try:
            return math.nan if self._unit is None else float(text) * _UNITS_MS[self._unit]
        except ValueError:
            return math.nan


def format_duration(seconds: float) -> str:
    """Format a duration to the millisecond, such as 1d12h."""
    rest, text = round(1000 * seconds), ""
    for name, unit in _UNITS_MS.items():
        count, rest = divmod(rest, unit)
        text += f"{count}{name}" if count else ""
    return text or "0s"
