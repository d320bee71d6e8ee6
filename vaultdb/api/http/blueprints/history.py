"""The history of keys, and the retention rules that decide how long it is kept."""

from collections.abc import AsyncIterator, Iterable
from typing import Annotated, Literal

from flask import Blueprint, g
from pydantic import Field

from vaultdb import limits
from vaultdb.api.auth.rights import MEMBERS
from vaultdb.api.gateway.scans import cursors
from vaultdb.api.http.access import KEYS, PURGE, audited, current_node, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.queries import (
    FromText,
    Key,
    LevelQuery,
    Prefix,
    Query,
    RangeQuery,
    ReadQuery,
    Revision,
    Time,
    between,
)
from vaultdb.api.http.protocol import history_pages
from vaultdb.api.http.protocol.responses import HttpResponse, json_text
from vaultdb.api.http.server.loop_flask import StreamResponse, cancel_on_disconnect
from vaultdb.api.http.signature import Reply
from vaultdb.api.model import admin_replies
from vaultdb.api.model.history import HistoryResult, HistorySpec
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.errors import BadRequest, Compacted
from vaultdb.files import change_csv
from vaultdb.kv.encoding.retention import PrefixRule
from vaultdb.runtime import loop_slices
from vaultdb.wire import ipc

blueprint = Blueprint("history", __name__)

ROWS_MAX = 1_000
"""The maximum number of changes or keys in one page."""
_CSV_HEADERS = ("Vaultdb-Revision", "Vaultdb-Missing-Before", "Cache-Control")


class PeriodQuery(LevelQuery, RangeQuery):
    from_revision: Revision | None = Field(None, description="The revision at which the period starts.", examples=[1])
    from_: Time | None = Field(None, alias="from", description="The time at which the period starts.")
    to_revision: Revision | None = Field(None, description="The revision at which it ends, by default the current one.")
    to: Time | None = Field(None, description="The time at which it ends, such as `2026-12-20T10:32:00Z`.")
    limit: Annotated[int, between(1, ROWS_MAX)] = Field(
        100, description="The size of a page, 100 by default. The history of a range never splits a revision."
    )


class HistoryQuery(ReadQuery, PeriodQuery):
    key: Key | None = Field(None, description="List the changes to this key, newest first, instead of a range.")
    format: Literal["json", "csv"] = Field("json", description="With `csv`, return all changes to a range as one file.")

    def spec(self) -> HistorySpec:
        if self.key is not None:
            of_range = ("prefix", "start", "end", "from_revision", "from_", "to_revision", "to", "format")
            self.refuse(*of_range, because="applies only to the history of a range, and cannot be combined with key=")
            revision, time_ms = self.moment("revision", "at")
            key = Range.of_key(self.key)
            return HistorySpec(ipc.VERSIONS, key, revision, level=self.level, limit=self.limit, time_ms=time_ms)
        if self.range is None:
            raise BadRequest('no key or range was specified; set the parameter "key" or "prefix"')
        self.refuse(
            "revision",
            "at",
            because="applies only to the history of a single key; for a range, use to_revision= or to=",
        )
        if self.format == "csv":
            self.refuse("limit", because="cannot be combined with format=csv, which returns all changes at once")
        (first, first_ms), (last, last_ms) = self.moment("from_revision", "from_"), self.moment("to_revision", "to")
        if first > last != ipc.NOW or (first_ms is not None and last_ms is not None and first_ms > last_ms):
            raise BadRequest("the start of the requested period is after its end")
        after, after_ms = max(0, first - 1), None if first_ms is None else first_ms - 1
        limit = ROWS_MAX if self.format == "csv" else self.limit
        return HistorySpec(ipc.CHANGE_LIST, self.range, after, last, self.level, limit, None, after_ms, last_ms)


@blueprint.get("/history")
@requires(KEYS)
async def history(
    query: HistoryQuery,
) -> Annotated[
    HttpResponse | StreamResponse,
    Reply(replies.RangeHistory | replies.History, headers=_CSV_HEADERS, media_type="text/csv"),
]:
    """List the changes to a key or a range of keys."""
    cancel_on_disconnect()
    page = await current_node.history(query.spec())
    if query.key is not None:
        return history_pages.versions_response(page.spec, page.reply)
    if query.format == "json":
        texts = history_pages.changes_json(page)
        if history_pages.is_large(page):
            return StreamResponse(_in_slices(texts), mimetype="application/json")
        return json_text("".join(texts))
    headers = {"Cache-Control": "no-store", "Vaultdb-Revision": str(page.spec.until)}
    if page.missing_before is not None:
        headers["Vaultdb-Missing-Before"] = str(page.missing_before)
    return StreamResponse(_csv_chunks(g.caller.node, page), headers=headers, mimetype="text/csv")


async def _in_slices(texts: Iterable[str]) -> AsyncIterator[bytes]:
    for text in texts:
        yield text.encode()
        await loop_slices.checkpoint("history export")


async def _csv_chunks(node: Node, first: HistoryResult) -> AsyncIterator[bytes]:
    """Yield all pages as CSV. Raises Compacted if changes are discarded before they are sent, unless the header
    Vaultdb-Missing-Before already covers them.
    """
    yield change_csv.HEADER.encode()
    page = first
    while True:
        async for chunk in _in_slices(history_pages.changes_csv(page)):
            yield chunk
        if page.reply.result.next_revision is None:
            return
        page = await node.history(page.spec._replace(revision=page.reply.result.next_revision - 1))
        if (page.missing_before or 0) > (first.missing_before or 0):
            raise Compacted("part of the requested history was discarded during the export; try again")


class PurgeQuery(Query):
    key: Key = Field(description="The key whose history is erased.", examples=["price"])


@blueprint.delete("/history")
@requires(MEMBERS, PURGE)
@audited("past of a key purged")
async def purge(query: PurgeQuery) -> admin_replies.Purged:
    """Erase a key's earlier values."""
    return await current_node.admin().purge(query.key)


class DiffQuery(PeriodQuery):
    cursor: Annotated[bytes, FromText(cursors.from_base64)] | None = Field(
        None, description="The cursor from the previous page. It is valid on every node."
    )


@blueprint.get("/diff")
@requires(KEYS)
async def diff(query: DiffQuery) -> Annotated[HttpResponse, replies.Diff]:
    """Compare a range at two revisions."""
    cancel_on_disconnect()
    if query.from_revision is None and query.from_ is None:
        raise BadRequest(
            "the starting point of the comparison is missing; specify a revision with from_revision=, or a time with"
            " from="
        )
    (begin, begin_ms), (until, until_ms) = query.moment("from_revision", "from_"), query.moment("to_revision", "to")
    if begin > until != ipc.NOW:
        raise BadRequest(f"from_revision ({begin}) must not be after to_revision ({until})")
    compared, start = query.range or Range(), query.cursor
    if start is not None and (start < compared.start or (compared.end and start >= compared.end)):
        raise BadRequest("the cursor belongs to a different key range; use the same range as in the previous request")
    spec = HistorySpec(ipc.DIFFERENCES, compared, begin, until, query.level, query.limit, start, begin_ms, until_ms)
    page = await current_node.history(spec)
    return history_pages.diff_response(page.spec, page.reply)


class PrefixQuery(Query):
    prefix: Prefix = Field(description="The rule's prefix. An empty prefix matches all keys.", examples=["risk/"])


class RuleQuery(PrefixQuery):
    age_ms: Annotated[int, between(60_000, limits.TTL_MS_MAX)] = Field(0, description="Keep changes for this long.")
    count: Annotated[int, between(1, 1_000_000_000)] = Field(0, description="Keep this many changes of each key.")


@blueprint.get("/retention")
@requires(MEMBERS)
async def list_retention() -> admin_replies.Rules:
    """List the retention rules."""
    return await current_node.admin().retention_rules()


@blueprint.put("/retention")
@requires(MEMBERS)
@audited("retention set")
async def set_retention(query: RuleQuery) -> admin_replies.RuleSet:
    """Set the retention rule for a prefix."""
    return await current_node.admin().set_retention(PrefixRule(query.prefix, query.age_ms, query.count))


@blueprint.delete("/retention")
@requires(MEMBERS)
@audited("retention removed")
async def delete_retention(query: PrefixQuery) -> admin_replies.RuleRemoved:
    """Remove a rule, and discard the history that is no longer retained."""
    return await current_node.admin().delete_retention(query.prefix)
