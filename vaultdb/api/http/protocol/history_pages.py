"""Encodes the results of GET /history and GET /diff.

If no changes of a key were kept, its history lists only the current value. If older changes were purged or pruned,
`oldest_revision` is the revision of the last entry. In a diff, `before` or `after` is null if the key did not exist.

Outside the shared history, consecutive purged values of a key are merged into one entry. This entry has the revision of
the first value, but no time or author. It is omitted if the requested period starts after that revision. The key's own
history always lists the purge.
"""

import json
from collections.abc import Iterator, Sequence
from typing import Any

from vaultdb import limits
from vaultdb.api.gateway.scans import cursors
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.json_rows import change_members, member
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.model.history import HistoryResult, HistorySpec, format_time
from vaultdb.api.model.watches import author_of
from vaultdb.files import change_csv
from vaultdb.kv.encoding.parts import MARK_FIELD
from vaultdb.kv.store import VALUE_FIELD, root_or_mark, split_changes
from vaultdb.wire.history import KeyState
from vaultdb.wire.ipc import HistoryReply

_PART_BYTES = 64 * limits.KIB


def is_large(page: HistoryResult) -> bool:
    """Return whether a page of changes ends with a revision that is too large to encode at once."""
    last = [part for _, _, flat, _, _ in page.reply.result.rows[-1:] for part in flat if part]
    return sum(map(len, last)) > limits.LARGE_REVISION_BYTES


def _row_groups(page: HistoryResult) -> Iterator[list[Any]]:
    """Yield all rows of a page together or, if it is large, a few changes at a time."""
    if not is_large(page):
        yield page.reply.result.rows
        return
    for revision, clock_ms, flat, by, time_ms in page.reply.result.rows:
        yield from ([(revision, clock_ms, part, by, time_ms)] for part in split_changes(flat, _PART_BYTES))


def changes_json(page: HistoryResult) -> Iterator[str]:
    """Yield the consecutive parts of a JSON document."""
    before = '{"changes":['
    for rows in _row_groups(page):
        yield before + ",".join([
            f"{{{member('key', key)},{change_members(revision, clock_ms, value, time_ms, by)}}}"
            for revision, clock_ms, flat, by, time_ms in rows
            for key, value in zip(flat[::2], flat[1::2], strict=True)
        ])  # fmt: skip
        before = ","
    fields = {
        "from_revision": page.spec.revision + 1,
        "to_revision": page.spec.until,
        "missing_before": page.missing_before,
        "more": page.reply.result.next_revision is not None,
        "next_revision": page.reply.result.next_revision,
    }
    yield f"],{json.dumps(fields)[1:]}"


def changes_csv(page: HistoryResult) -> Iterator[str]:
    return map(_csv_lines, _row_groups(page))


def _csv_lines(rows: list[Any]) -> str:
    lines = []
    for revision, _, flat, by, time_ms in rows:
        time, author = format_time(time_ms) if time_ms else None, author_of(by)
        for key, value in zip(flat[::2], flat[1::2], strict=True):
            lines.append(change_csv.line(revision, time, key.decode(errors="replace"), value, *author))
    return "".join(lines)


def versions_response(spec: HistorySpec, found: HistoryReply) -> HttpResponse:
    rows = [f"{{{change_members(*row)}}}" for row in found.result.rows]
    fields = {
        "revision": found.revision if spec.revision < 0 else spec.revision,
        "oldest_revision": found.oldest - 1,
        "more": found.result.next_revision is not None,
        "next_revision": found.result.next_revision,
        "purges": [_purge_fields(*purge) for purge in found.purges],
    }
    return _document(member("key", spec.range.start), "changes", rows, fields)


def _purge_fields(revision: int, time_ms: int, by: str | None) -> dict[str, Any]:
    fields = {"revision": revision, "time": time_ms and format_time(time_ms), "by": by}
    return {name: value for name, value in fields.items() if value}


def diff_response(spec: HistorySpec, found: HistoryReply) -> HttpResponse:
    until = found.revision if spec.until < 0 else spec.until
    rows = [
        f'{{{member("key", key)},"before":{_state_json(before)},"after":{_state_json(after)}}}'
        for key, before, after in found.result.rows
        if isinstance(before, int) or (before and before[VALUE_FIELD]) != (after and after[VALUE_FIELD])
    ]
    next_key = found.result.next_key
    fields = {"more": next_key is not None, "cursor": None if next_key is None else cursors.to_base64(next_key)}
    return _document(f'"from_revision":{spec.revision},"to_revision":{until}', "keys", rows, fields)


def _state_json(state: KeyState) -> str:
    if state is None:
        return "null"
    if isinstance(state, int):
        return f'{{"oldest_revision":{state}}}'
    value, revision = state[:2]
    bound = ',"bound":true' if any(state[2:4]) else ""
    mark = f',"{MARK_FIELD}":true' if root_or_mark(state) else ""
    return f'{{{member("value", value)},"revision":{revision}{bound}{mark}}}'


def _document(first: str, name: str, rows: Sequence[str], fields: dict[str, Any]) -> HttpResponse:
    return responses.json_text(f'{{{first},"{name}":[{",".join(rows)}],{json.dumps(fields)[1:-1]}}}')
