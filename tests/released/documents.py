"""The format of recordings: plain JSON, with placeholders for the values that differ from run to run.

    "<integer>" "<number>" "<text>" "<boolean>"    any value of that type
    "<anything>"                                   any value, but the field must exist
    {"<each>": D}                                  a list of any length whose elements all match D
    "{name}"                                       the value saved under that name from an earlier response

Everything else must match the recording exactly, except for human-readable messages, which only have to be present.
Objects may gain new fields, because programs ignore fields that they do not know.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from vaultdb.runtime import clock

Document = dict[str, Any]

PROSE = frozenset(("detail", "title", "reason", "what"))
EACH = "<each>"
ANYTHING = "<anything>"
_ROLE = "role"
"""A field that is recorded by value rather than by type, because programs compare its text."""
_SOMETIMES_NULL = frozenset(("elected_after_ms", "last_stall", "lease_ms"))
"""The fields of a status report that are null or not, depending on timing."""
_TYPES: dict[str, tuple[type, ...]] = {
    "<integer>": (int,),
    "<number>": (int, float),
    "<text>": (str,),
    "<boolean>": (bool,),
}
_DIFFERENT_FIELDS = frozenset(
    ("applied_index", "created_ms", "cursor", "digest", "oldest_revision", "oldest_time", "term", "time", "time_ms")
)
"""The fields that differ from run to run. All others must be deterministic for sequential requests to a new node."""
_WIDTH = 118
_PATIENCE_MS = 120_000
_PAUSE_MS = 100


def shape_of(value: Any) -> Any:
    """Return `value` with type placeholders in place of all values except roles."""
    if isinstance(value, dict):
        shape = {name: field if name == _ROLE and field else shape_of(field) for name, field in value.items()}
        return shape | dict.fromkeys(_SOMETIMES_NULL & shape.keys(), ANYTHING)
    if isinstance(value, list):
        shapes = [shape_of(element) for element in value]
        while len(shapes) > 1:
            shapes[:2] = [_common(*shapes[:2])]
        return {EACH: shapes[0] if shapes else ANYTHING}
    return next((mark for mark, types in _TYPES.items() if type(value) in types), ANYTHING)


def without_differences(content: Any) -> Any:
    if isinstance(content, dict):
        return {
            name: shape_of(value) if name in _DIFFERENT_FIELDS and value is not None else without_differences(value)
            for name, value in content.items()
        }
    return [without_differences(element) for element in content] if isinstance(content, list) else content


def _common(one: Any, other: Any) -> Any:
    """Return a shape that matches both shapes."""
    if isinstance(one, dict) and isinstance(other, dict):
        return {name: _common(one[name], other[name]) for name in one if name in other}
    return one if one == other else ANYTHING


def differences(recorded: Any, found: Any, where: str = "") -> Iterator[str]:
    """Yield a message for each difference in `found` that would break a program written for `recorded`."""
    if recorded == ANYTHING:
        return
    if isinstance(recorded, dict) and recorded.keys() == {EACH}:
        if not isinstance(found, list):
            yield f"{where} is {_shown(found)}, and was a list"
            return
        for place, element in enumerate(found):
            yield from differences(recorded[EACH], element, f"{where}[{place}]")
    elif isinstance(recorded, dict) and isinstance(found, dict):
        for name, value in recorded.items():
            at = f"{where}.{name}" if where else name
            if name not in found:
                yield f"{at} is gone; it was {_shown(value)}"
            else:
                yield from differences("<text>" if name in PROSE else value, found[name], at)
    elif isinstance(recorded, list) and isinstance(found, list) and len(recorded) == len(found):
        for place, (value, element) in enumerate(zip(recorded, found, strict=True)):
            yield from differences(value, element, f"{where}[{place}]")
    elif isinstance(recorded, str) and recorded in _TYPES:
        if type(found) not in _TYPES[recorded]:
            yield f"{where} is {_shown(found)}, and was {recorded}"
    elif type(recorded) is not type(found) or recorded != found:
        yield f"{where} is {_shown(found)}, and was {_shown(recorded)}"


def in_the_end(faults: Callable[[], list[str]]) -> list[str]:
    """Call `faults` until it returns an empty list or the timeout expires, and return its last result.

    This is meant for status reports, from which a node omits any process that was too busy to reply in time.
    """
    deadline_ns = clock.deadline_after_ms(_PATIENCE_MS)
    while (found := faults()) and clock.ms_until(deadline_ns) > 0:
        clock.sleep_ms(_PAUSE_MS)
    return found


def filled(document: Any, kept: Mapping[str, Any]) -> Any:
    """Return `document` with each {name} placeholder replaced by its value in `kept`."""
    if isinstance(document, dict):
        return {name: filled(value, kept) for name, value in document.items()}
    if isinstance(document, list):
        return [filled(element, kept) for element in document]
    if isinstance(document, str):
        for name, value in kept.items():
            document = document.replace(f"{{{name}}}", str(value))
    return document


def named(document: Any, kept: Mapping[str, Any]) -> Any:
    """Replace the randomly generated strings in `kept` with their placeholders. This is the inverse of `filled`."""
    if isinstance(document, dict):
        return {name: named(value, kept) for name, value in document.items()}
    if isinstance(document, list):
        return [named(element, kept) for element in document]
    if isinstance(document, str):
        for name, value in kept.items():
            document = document.replace(value, f"{{{name}}}") if isinstance(value, str) else document
    return document


def text_of(document: Any, indent: int = 0, before: int = 0) -> str:
    """Format readable JSON. A value stays on one line if it fits after the indentation and `before` more characters."""
    line = json.dumps(document, ensure_ascii=False)
    if indent + before + len(line) <= _WIDTH or not isinstance(document, dict | list) or not document:
        return line
    inner = indent + 1
    if isinstance(document, dict):
        parts = []
        for name, value in document.items():
            head = json.dumps(name, ensure_ascii=False) + ": "
            parts.append(head + text_of(value, inner, len(head)))
        opening, closing = "{}"
    else:
        parts = [text_of(element, inner) for element in document]
        opening, closing = "[]"
    separator = ",\n" + " " * inner
    return f"{opening}\n{' ' * inner}{separator.join(parts)}\n{' ' * indent}{closing}"


def _shown(value: Any) -> str:
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= 200 else text[:197] + "..."
