"""GET /history for a range of keys: their changes in order, as pages of JSON or as one CSV file.

The token must have read access to the whole range.

Outside the shared history, consecutive purged values of a key are merged into one entry. This entry has the revision of
the first value, but no time or author. It is omitted if the requested period starts after that revision. The key's own
history always lists the purge.
"""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Mapping

from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.json_rows import change_members, member
from vaultdb.api.http.protocol.params import parse_level, parse_revision_or_time
from vaultdb.api.http.protocol.responses import API_HEADER, HeaderList, HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.model.history import HistoryResult, HistorySpec, format_time
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.watches import author_of
from vaultdb.errors import BadRequest, Compacted
from vaultdb.files import change_csv
from vaultdb.wire import ipc

_CSV_HEADERS: HeaderList = [API_HEADER, (b"content-type", b"text/csv; charset=utf-8"), (b"cache-control", b"no-store")]


def parse_spec(given: Mapping[str, str], listed: Range, limit: int) -> HistorySpec:
    """Return the history query for the changes to the keys in `listed`, during the period that the query parameters
    `given` specify. The period includes both its start and its end. Raises BadRequest.
    """
    (first, first_ms), (last, last_ms) = (
        parse_revision_or_time(given, f"{name}_revision", name) for name in ("from", "to")
    )
    if first > last != ipc.NOW or (first_ms is not None and last_ms is not None and first_ms > last_ms):
        raise BadRequest("the start of the period is after its end")
    after, after_ms = max(0, first - 1), None if first_ms is None else first_ms - 1
    return HistorySpec(ipc.CHANGE_LIST, listed, after, last, parse_level(given), limit, None, after_ms, last_ms)


def page_response(page: HistoryResult) -> HttpResponse:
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


def csv_response(node: Node, first: HistoryResult) -> ResponseStream:
    """Return a response that streams all requested changes as CSV, beginning with the page `first`.

    The stream is aborted if changes are removed from the history before they have been sent, unless the response's
    Vaultdb-Missing-Before header already covers those changes.
    """

    async def chunks() -> AsyncIterator[bytes]:
        yield change_csv.HEADER.encode()
        page = first
        while True:
            yield _csv_lines(page).encode()
            if page.reply.result.next_revision is None:
                return
            page = await node.history(page.spec._replace(revision=page.reply.result.next_revision - 1))
            if (page.missing_before or 0) > (first.missing_before or 0):
                raise Compacted("changes were removed during the export")

    headers = [*_CSV_HEADERS, (b"vaultdb-revision", b"%d" % first.spec.until)]
    if first.missing_before is not None:
        headers.append((b"vaultdb-missing-before", b"%d" % first.missing_before))
    return ResponseStream(headers, chunks, lambda: None)


def _csv_lines(page: HistoryResult) -> str:
    lines = []
    for revision, _, flat, by, time_ms in page.reply.result.rows:
        time, author = format_time(time_ms) if time_ms else None, author_of(by)
        for key, value in zip(flat[::2], flat[1::2], strict=True):
            lines.append(change_csv.line(revision, time, key.decode(errors="replace"), value, *author))
    return "".join(lines)
