"""The violations that checkers report: a message, and the spans to draw as a timeline."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, fields, is_dataclass

from bench.checkers.history import Changes, ModelLease, RecordedOp


@dataclass(frozen=True, slots=True)
class TimelineSpan:
    """An event with a start and an end, in one row of a timeline."""

    row: str
    request: str
    response: str
    start_ns: int
    end_ns: int | None
    """The end time, or None if the event never ended."""
    is_wrong: bool = False


@dataclass(frozen=True, slots=True)
class ConsistencyViolation:
    message: str
    spans: Sequence[TimelineSpan] = ()


def operation_span(operation: RecordedOp, is_wrong: bool = False) -> TimelineSpan:
    """Returns the span of an operation, labelled with its request and output."""
    output = "no answer" if operation.returned_ns is None else format_value(operation.output)
    revision = "" if operation.revision is None or operation.returned_ns is None else f", revision {operation.revision}"
    client, request = f"client {operation.client}", format_value(operation.command)
    return TimelineSpan(client, request, output + revision, operation.invoked_ns, operation.returned_ns, is_wrong)


def format_value(value: object) -> str:
    """Formats a value briefly. A dataclass without `__str__` is shown as its name, minus any suffix `Op`, and its
    fields.
    """
    if isinstance(value, str):
        return value or '""'
    if value is None:
        return "none"
    if isinstance(value, ModelLease):
        return value.name
    if isinstance(value, tuple | list | set | frozenset):
        return f"({', '.join(format_value(item) for item in value)})"
    if is_dataclass(value) and type(value).__str__ is object.__str__:
        parts = [getattr(value, field.name) for field in fields(value) if field.compare]
        return " ".join(
            [type(value).__name__.removesuffix("Op"), *(format_value(item) for item in parts if item is not None)]
        )
    return str(value)


def format_changes(changes: Changes) -> str:
    shown = [f"{key}={'deleted' if value is None else value[:20]}" for key, value in sorted(changes.items())[:4]]
    return "{" + ", ".join(shown) + ("…}" if len(changes) > 4 else "}")
