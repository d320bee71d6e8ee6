"""Encodes the results of GET /history and GET /diff.

If no changes of a key were kept, its history lists only the current value. If older changes were purged or pruned,
`oldest_revision` is the revision of the last entry. In a diff, `before` or `after` is null if the key did not exist.

Outside the shared history, consecutive purged values of a key are merged into one entry. This entry has the revision of
the first value, but no time or author. It is omitted if the requested period starts after that revision. The key's own
history always lists the purge.
"""

import json
from collections.abc import Sequence
from typing import Any

from vaultdb.api.gateway.scans import cursors
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.json_rows import change_members, member
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.model.history import HistoryResult, HistorySpec, format_time
from vaultdb.api.model.watches import author_of
from vaultdb.files import change_csv
from vaultdb.kv.store import VALUE_FIELD
from vaultdb.wire.history import KeyState
from vaultdb.wire.ipc import HistoryReply


def changes_response(page: HistoryResult) -> HttpResponse:
    rows = [
        f"{{{member('key', key)},{change_members(revision, clock_ms, value, time_ms, by)}}}"
        for revision, clock_ms, flat, by, time_ms in page.reply.result.rows
        for key, value in zip(flat[::2], flat[1::2], strict=True)
    ]
    fields = {
        "from_revision": page.spec.revision + 1,
        "to_revision": page.spec.until,
        "missing_before": page.missing_before,
        "more": page.reply.result.next_revision is not None,
        "next_revision": page.reply.result.next_revision,
    }
    return responses.json_text(f'{{"changes":[{",".join(rows)}],{json.dumps(fields)[1:]}')


def csv_lines(page: HistoryResult) -> str:
    lines = []
    for revision, _, flat, by, time_ms in page.reply.result.rows:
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
    value, revision, *bounds = state
    bound = ',"bound":true' if bounds else ""
    return f'{{{member("value", value)},"revision":{revision}{bound}}}'


def _document(first: str, name: str, rows: Sequence[str], fields: dict[str, Any]) -> HttpResponse:
    return responses.json_text(f'{{{first},"{name}":[{",".join(rows)}],{json.dumps(fields)[1:-1]}}}')
