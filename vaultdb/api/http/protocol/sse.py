"""The events of a watch, as Server-Sent Events (WHATWG HTML, 9.2). Pure.

    change      one revision: all its keys that match; `previous` is the revision of the change before in this watch, or
                the position at which the watch began
    progress    everything up to `revision` has been sent
    compacted   what follows is not kept any more; the watch ends
    dropped     the watch ends for the reason given; it may be resumed

change and progress carry their revision as id, so Last-Event-ID resumes after them. `dropped` does not change it.
`compacted` has an id of its own: an EventSource would ask for the same lost revision for ever, but comes back with that
id and is told that there is no more. JSON escapes every line end, so an event has one data line.
"""

from __future__ import annotations

import json

from vaultdb.api.http.protocol import json_rows
from vaultdb.kv.store import Author

CONTENT_TYPE = b"text/event-stream"
COMPACTED_ID = -1
"""A number, because readers expect every id to be one, but not a revision."""

ChangeEvent = tuple[int, int, list[bytes | None], Author | None]
"""Revision, log time in ms, [key, value or None when deleted, …] in the order of the keys, and who made it, if that is
known (kv/store.py).
"""


def change_head(revision: int, previous: int, from_revision: int | None = None, parts: int = 0) -> bytes:  # noqa: ARG001
    """The beginning of a change, to be followed by `change_body`. `from_revision` is for a conflated change. `parts` is
    the number of keys and values, which JSON does not need.
    """
    conflated = "" if from_revision is None else f',"conflated":true,"from_revision":{from_revision}'
    return f'id: {revision}\nevent: change\ndata: {{"revision":{revision},"previous":{previous}{conflated}'.encode()


def change_body(clock_ms: int, flat: list[bytes | None], keys_only: bool, by: Author | None = None) -> bytes:
    """The part of a change that is the same for all watches of a range."""
    return f',"time_ms":{clock_ms}{json_rows.author_members(by)},"changes":{json_rows.changes(flat, keys_only)}}}\n\n'.encode()


class ConflatedChange:
    """Joins several changes into one, with the latest state of every key."""

    def __init__(self) -> None:
        self._values: dict[bytes, bytes | None] = {}
        self.size_bytes = 0

    def add(self, flat: list[bytes | None]) -> None:
        for key, value in zip(flat[::2], flat[1::2], strict=True):
            assert key is not None
            if key in self._values:
                self.size_bytes -= len(key) + len(self._values.pop(key) or b"")
            self._values[key] = value
            self.size_bytes += len(key) + len(value or b"")

    @property
    def flat(self) -> list[bytes | None]:
        return [part for pair in self._values.items() for part in pair]


def progress(revision: int, previous: int) -> bytes:
    return f'id: {revision}\nevent: progress\ndata: {{"revision":{revision},"previous":{previous}}}\n\n'.encode()


def compacted(oldest_revision: int, reason: str) -> bytes:
    data = json.dumps({"oldest_revision": oldest_revision, "reason": reason}, ensure_ascii=False)
    return f"id: {COMPACTED_ID}\nevent: compacted\ndata: {data}\n\n".encode()


def dropped(reason: str) -> bytes:
    return f"event: dropped\ndata: {json.dumps({'reason': reason}, ensure_ascii=False)}\n\n".encode()
