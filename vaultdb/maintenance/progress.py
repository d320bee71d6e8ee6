"""Shows the progress of a long operation on standard error: as a bar on a terminal, and as occasional lines
elsewhere.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from rich.console import Console
from rich.progress import (
    BarColumn,
    DownloadColumn,
    MofNCompleteColumn,
    Progress,
    ProgressColumn,
    TextColumn,
    TimeRemainingColumn,
    TransferSpeedColumn,
)

from vaultdb import limits

Advance = Callable[[int], None]
"""A callback that receives the amount of work done since its last call."""

LINES_MAX = 10
"""The number of progress lines for a whole operation when the output is not a terminal."""
FIRST_REPORT = 100_000
"""The amount of work at which the first progress line is printed if the total is unknown. Another line follows whenever
the amount has doubled.
"""


@contextmanager
def display(title: str, total: int | None, unit: str = "bytes", console: Console | None = None) -> Iterator[Advance]:
    """Show progress while the block runs, and yield the callback that advances it.

    `total` is measured in `unit`, or None if it is unknown. Only bytes are shown with a transfer rate.
    """
    console = console or Console(stderr=True)
    if not console.is_terminal:
        yield _LineProgress(title, total, unit, console).advance
        return
    amount: list[ProgressColumn] = [DownloadColumn(binary_units=True), TransferSpeedColumn()] if unit == "bytes" else []
    amount = amount or [MofNCompleteColumn(), TextColumn(unit)]
    with Progress(TextColumn(title), BarColumn(), *amount, TimeRemainingColumn(), console=console) as progress:
        task = progress.add_task(title, total=total)
        yield lambda more: progress.advance(task, more)


def size_text(size_bytes: int) -> str:
    """Format a size for people: 512 B, 1.5 KiB, 12.3 GiB."""
    size, units = float(size_bytes), iter(("KiB", "MiB", "GiB", "TiB"))
    unit = "B"
    while size >= limits.KIB and (larger := next(units, None)):
        size, unit = size / limits.KIB, larger
    return f"{size_bytes} B" if unit == "B" else f"{size:.1f} {unit}"


class _LineProgress:
    def __init__(self, title: str, total: int | None, unit: str, console: Console) -> None:
        self._title, self._total, self._unit, self._console = title, total, unit, console
        self._done = 0
        self._reported = 0

    def advance(self, more: int) -> None:
        self._done += more
        if self._total is None:
            if self._done >= max(FIRST_REPORT, 2 * self._reported):
                self._reported = self._done
                self._print(f"{self._amount(self._done)} so far")
            return
        tenth = min(LINES_MAX, LINES_MAX * self._done // self._total) if self._total else LINES_MAX
        if tenth > self._reported:
            self._reported = tenth
            self._print(f"{100 * tenth // LINES_MAX} % of {self._amount(self._total)}")

    def _amount(self, number: int) -> str:
        return size_text(number) if self._unit == "bytes" else f"{number} {self._unit}"

    def _print(self, text: str) -> None:
        self._console.print(f"{self._title}: {text}", soft_wrap=True, highlight=False)
