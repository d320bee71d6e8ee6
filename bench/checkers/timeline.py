"""Draws a violation as text: a row for each client, with time from left to right.

    ✗ it is at revision 7, but 8 had been seen before it began
              0.0 ms               4.0 ms             7.0 ms
    client 3  ├ Put a 2 ───────────┤
                → none, revision 8
    client 5                        ┡ Get a ━━━━━━━━━━┩
                                      ✗ 1, revision 7

Time is not to scale, but events are in order. If the labels do not fit, the spans are numbered and listed below.
"""

from __future__ import annotations

import textwrap
from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby

from bench.checkers.violations import ConsistencyViolation, TimelineSpan

_NS_PER_MS = 1_000_000
_GAP = 2


def render(violation: ConsistencyViolation, width: int = 120) -> str:
    """Returns the violation as text. No line is wider than `width`."""
    lines = textwrap.wrap(f"✗ {violation.message}", width, subsequent_indent="  ")
    spans = sorted(violation.spans, key=lambda span: span.start_ns)
    if not spans:
        return "\n".join(lines)
    rows = _rows(spans)
    if max(map(len, rows)) > width:
        numbered = [replace(span, request=str(number), response="") for number, span in enumerate(spans, start=1)]
        rows = [row[:width] for row in _rows(numbered)]
        for number, span in enumerate(spans, start=1):
            text = f"{number}  {span.row}: {span.request} {'✗' if span.is_wrong else '→'} {span.response}"
            rows += textwrap.wrap(text, width, subsequent_indent="   ")
    return "\n".join([*lines, *rows])


def _rows(spans: Sequence[TimelineSpan]) -> list[str]:
    columns = _columns(spans)
    left = max(len(span.row) for span in spans) + _GAP
    axis = _axis(spans, columns)
    rows = [" " * left + axis] if axis else []
    order = list(dict.fromkeys(span.row for span in spans))
    for name, row_spans in groupby(sorted(spans, key=lambda span: order.index(span.row)), key=lambda span: span.row):
        for number, lane in enumerate(_lanes(list(row_spans))):
            above = below = ""
            for span in lane:
                begin, end = columns[span.start_ns], columns[_end(spans, span)]
                bar = ("┡", "━", "┩") if span.is_wrong else ("├", "─", "┤")
                line = f"{bar[0]} {span.request} ".ljust(end - begin, bar[1])
                above = above.ljust(begin) + line + ("╌" if span.end_ns is None else bar[2])
                if span.response:
                    below = below.ljust(begin + 2) + f"{'✗' if span.is_wrong else '→'} {span.response}"
            rows.append(("" if number else name).ljust(left) + above)
            rows += [" " * left + below] if below else []
    return rows


def _end(spans: Sequence[TimelineSpan], span: TimelineSpan) -> int:
    """Returns the end of a span. A span that never ended lasts until the end of the timeline."""
    last = max(max(other.start_ns, other.end_ns or 0) for other in spans)
    return last + 1 if span.end_ns is None else span.end_ns


def _columns(spans: Sequence[TimelineSpan]) -> dict[int, int]:
    """Returns the column of each instant, in order of time and with room for every text."""
    extents = [(span.start_ns, _end(spans, span), max(len(span.request) + 3, len(span.response) + 5)) for span in spans]
    columns: dict[int, int] = {}
    column = 0
    for instant in sorted({at_ns for start_ns, end_ns, _ in extents for at_ns in (start_ns, end_ns)}):
        column = max(
            [column, *(columns[start] + width for start, end, width in extents if end == instant and start < end)]
        )
        columns[instant] = column
        column += 1
    return columns


def _lanes(spans: Sequence[TimelineSpan]) -> list[list[TimelineSpan]]:
    """Splits the spans of a client into lanes, so that overlapping spans are drawn below each other."""
    lanes: list[list[TimelineSpan]] = []
    for span in spans:
        free = next((lane for lane in lanes if (lane[-1].end_ns or span.start_ns + 1) <= span.start_ns), None)
        if free is None:
            lanes.append([span])
        else:
            free.append(span)
    return lanes


def _axis(spans: Sequence[TimelineSpan], columns: dict[int, int]) -> str:
    """Returns a time axis with as many labels as fit, or an empty string if the times are only line numbers."""
    first, line = min(columns), ""
    if max(columns) - first < _NS_PER_MS // 10:
        return line
    for instant in sorted({at_ns for span in spans for at_ns in (span.start_ns, span.end_ns) if at_ns is not None}):
        if not line or len(line) + _GAP <= columns[instant]:
            line = line.ljust(columns[instant]) + f"{(instant - first) / _NS_PER_MS:,.1f} ms"
    return line
