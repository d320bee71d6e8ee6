"""Encodes the events of a watch as Server-Sent Events (WHATWG HTML, 9.2). This module implements `WatchEncoder`.

    change      all matching keys of one revision; `previous` is the revision of this watch's previous change, or
                the position at which the watch began
    progress    everything up to `revision` has been sent
    compacted   the next changes have been discarded; the watch ends
    dropped     the watch ends for the given reason, and may be resumed

The id of `change` and `progress` is their revision, so Last-Event-ID resumes after them. `dropped` has no id.
`compacted` has a special id, because an EventSource would otherwise request the discarded revision for ever; when it
reconnects with that id, it gets status 204. JSON escapes line breaks, so every event has one data line.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator

from vaultdb.api.http.protocol import json_rows
from vaultdb.kv.store import Author

MEDIA_TYPE = "text/event-stream"
COMPACTED_ID = -1
"""The id of the `compacted` event. It is a number, because clients expect that of every id, but not a valid
revision.
"""


def change_head(revision: int, previous: int, from_revision: int | None = None, parts: int = 0) -> bytes:  # noqa: ARG001
    """Encode the start of a change event, which `change_body` completes. `from_revision` is set for a conflated change.
    `parts`, the number of keys and values, is only needed by other encoders.
    """
    conflated = "" if from_revision is None else f',"conflated":true,"from_revision":{from_revision}'
    return f'id: {revision}\nevent: change\ndata: {{"revision":{revision},"previous":{previous}{conflated}'.encode()


def change_body(clock_ms: int, flat: list[bytes | None], keys_only: bool, by: Author | None = None) -> bytes:
    """Encode the part of a change event that is the same for all watches of a range."""
    author, changes = json_rows.author_members(by), json_rows.changes(flat, keys_only)
    return json_rows.encode_lines(f',"time_ms":{clock_ms}{author},"changes":{changes}}}\n\n')


def change_body_parts(
    clock_ms: int, parts: Iterable[list[bytes | None]], keys_only: bool, by: Author | None
) -> Iterator[bytes]:
    """Encode the same bytes as `change_body` gradually. There must be at least one part."""
    before = f',"time_ms":{clock_ms}{json_rows.author_members(by)},"changes":['
    for part in parts:
        yield json_rows.encode_lines(before + json_rows.changes(part, keys_only)[1:-1])
        before = ","
    yield b"]}\n\n"


def progress(revision: int, previous: int) -> bytes:
    return f'id: {revision}\nevent: progress\ndata: {{"revision":{revision},"previous":{previous}}}\n\n'.encode()


def compacted(oldest_revision: int, reason: str) -> bytes:
    data = json.dumps({"oldest_revision": oldest_revision, "reason": reason}, ensure_ascii=False)
    return f"id: {COMPACTED_ID}\nevent: compacted\ndata: {data}\n\n".encode()


def dropped(reason: str) -> bytes:
    return f"event: dropped\ndata: {json.dumps({'reason': reason}, ensure_ascii=False)}\n\n".encode()
