"""The progress display for work whose total is unknown."""

from __future__ import annotations

import io

from rich.console import Console

from vaultdb.maintenance import progress


def test_without_a_total_a_line_is_printed_whenever_progress_doubles() -> None:
    output = io.StringIO()
    with progress.display("export", None, "keys", Console(file=output)) as advance:
        for _ in range(50):
            advance(10_000)
    assert output.getvalue().splitlines() == [f"export: {count} keys so far" for count in (100_000, 200_000, 400_000)]


def test_a_terminal_has_a_bar_without_a_total() -> None:
    output = io.StringIO()
    with progress.display("export", None, "keys", Console(file=output, force_terminal=True)) as advance:
        advance(5)
    assert "5/?" in output.getvalue()
