"""Scans, watches and deletions of ranges of keys."""

from functools import partial
from typing import Annotated, Literal

import msgspec
from flask import Blueprint, g
from pydantic import Field

from vaultdb import limits
from vaultdb.api.http.access import KEYS, commit, current_node, requires
from vaultdb.api.http.models import replies
from vaultdb.api.http.models.headers import STATE, WatchHeaders, WriteHeaders
from vaultdb.api.http.models.queries import Flag, Key, LevelQuery, RangeQuery, Revision, Time, between
from vaultdb.api.http.operations import backlog, exports
from vaultdb.api.http.operations.searches import Search
from vaultdb.api.http.protocol import json_rows, ndjson, responses, sse
from vaultdb.api.http.protocol.checks import JSON_TYPE, weights
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.server.loop_flask import StreamResponse, cancel_on_disconnect
from vaultdb.api.http.signature import Reply
from vaultdb.api.model.levels import REVISION_MAX
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import PAGE_KEYS_MAX, STREAM_KEYS_MAX, ScanSpec
from vaultdb.api.model.watches import WatchSpec
from vaultdb.errors import BadRequest
from vaultdb.kv import commands
from vaultdb.wire import ipc

blueprint = Blueprint("ranges", __name__)

_WATCH_HEADERS = {"X-Accel-Buffering": "no"}


class ScanQuery(LevelQuery, RangeQuery):
    limit: Annotated[int, between(1, STREAM_KEYS_MAX)] | None = Field(
        None, description=f"The maximum number of keys to return. A page can have up to {PAGE_KEYS_MAX}."
    )
    cursor: str | None = Field(None, description="The cursor from the previous page.")
    final: Flag = Field(False, description="End the scan after `limit` keys, without keeping a cursor.")
    keys_only: Flag = Field(False, description="Omit the values.")
    reverse: Flag = Field(False, description="Return the keys in descending order.")
    count: Flag = Field(False, description="Return only the number of keys.")
    match: Key | None = Field(
        None, description="Return only the keys that match this glob pattern. `limit` then counts the keys examined."
    )
    type: Literal["string", "hash", "list", "set", "zset", "stream"] | None = Field(
        None, description="Return only the keys of this Redis type. `limit` then counts the keys examined."
    )
    backlog: Flag = Field(False, description="Return only the longest lists, and the groups with the most lag.")
    revision_at_least: Revision = Field(0, description="Skip keys that were last written before this revision.")
    at_revision: Revision | None = Field(None, description="Read the range as it was at this revision.")
    at: Time | None = Field(None, description="Read the range as it was at this time, such as `2026-12-20T10:32:00Z`.")
    elements: Flag = Field(
        False,
        description="In a stream, send the parts of each collection, and of each Redis string that looks like a hash,"
        " before its row. At an earlier revision, only those strings have parts.",
    )
    ttls: Flag = Field(False, description="With `elements`, also send a part for each other key that has a TTL.")
    leases: Flag = Field(
        False, description="With `elements`, also send the current keys that have a lease as parts, marked `leased`."
    )

    def spec(self) -> ScanSpec:
        if self.cursor is not None:
            others = self.model_fields_set - {"cursor", "limit", "final"}
            self.refuse(*others, because="cannot be combined with cursor=, which keeps the options of the first page")
            return ScanSpec(limit=self.limit, cursor=self.cursor, is_final=self.final)
        if self.backlog:
            others = self.model_fields_set - {"backlog", *LevelQuery.model_fields, *RangeQuery.model_fields}
            self.refuse(*others, because="cannot be combined with backlog=true")
        if self.elements:
            self.refuse("limit", "count", "keys_only", because="cannot be combined with elements=")
        elif self.ttls or self.leases:
            raise BadRequest(f"{'ttls' if self.ttls else 'leases'}=true requires elements=true")
        if self.count:
            self.refuse("limit", "keys_only", "reverse", "final", because="cannot be combined with count=true")
            self.refuse("match", "type", because="cannot be combined with count=true")
        revision, time_ms = self.moment("at_revision", "at")
        if (revision, time_ms) != (ipc.NOW, None):
            current_only = ("count", "reverse", "revision_at_least", "leases")
            self.refuse(*current_only, because="cannot be combined with at_revision= or at=")
            if self.ttls:
                raise BadRequest("ttls=true cannot be combined with at_revision= or at=, because TTLs have no history")
        return ScanSpec(
            self.range or Range(),
            self.level,
            self.limit,
            keys_only=self.keys_only,
            reverse=self.reverse,
            revision_at_least=self.revision_at_least,
            revision=revision,
            time_ms=time_ms,
            is_final=self.final,
        )

    def search(self) -> Search | None:
        if self.cursor is not None:
            return Search.of_cursor(self.cursor)
        return Search(self.match or b"", self.type or "", self.keys_only) if self.match or self.type else None


@blueprint.get("/keys")
@requires(KEYS)
async def scan(
    query: ScanQuery,
) -> Annotated[
    HttpResponse | StreamResponse,
    Reply(
        replies.Page | replies.KeyCount | replies.Backlog,
        headers=STATE,
        media_type=ndjson.MEDIA_TYPE,
        item=replies.ScanLine,
    ),
]:
    """Scan a range, in pages or as a stream."""
    cancel_on_disconnect()
    spec, search = query.spec(), query.search()
    if query.backlog:
        return responses.page(JSON_TYPE, msgspec.json.encode(await backlog.report(current_node, spec)))
    if query.count:
        reply, index = await current_node.scans.count(spec)
        headers = responses.state_headers(reply.revision, reply.applied_index, spec.level.name, index.age_ms)
        return responses.page(JSON_TYPE, b'{"revision": %d, "count": %d}' % (reply.revision, reply.keys), headers)
    stream_weight, page_weight = weights(g.caller.headers.get(b"accept", b""), ndjson.MEDIA_TYPE.encode(), JSON_TYPE)
    if 0 < stream_weight >= page_weight:
        if search is not None:
            raise BadRequest(f'match= and type= work only with pages; remove the header "Accept: {ndjson.MEDIA_TYPE}"')
        if query.elements and (spec.revision, spec.time_ms) != (ipc.NOW, None):
            marked: set[bytes] = set()
            spec = spec._replace(marked=marked, expand=partial(exports.with_earlier_parts, marked))
        elif query.elements:
            log_ms = await current_node.log_time_ms()
            spec = spec._replace(expand=partial(exports.with_parts, log_ms, query.ttls, query.leases))
        stream = await current_node.scans.stream(spec, ndjson.Encoder())
        fields = responses.text_headers(responses.state_headers(*stream.state))
        return StreamResponse(stream.chunks(), stream.close, headers=fields, content_type=ndjson.MEDIA_TYPE)
    if query.elements:
        raise BadRequest(f'elements=true requires the header "Accept: {ndjson.MEDIA_TYPE}"')
    if (query.limit or 0) > PAGE_KEYS_MAX:
        raise BadRequest(
            f'the parameter "limit" must be a number from 1 to {PAGE_KEYS_MAX};'
            f' to stream more keys, send the header "Accept: {ndjson.MEDIA_TYPE}"'
        )
    if search is None:
        state, cursor, rows = await current_node.scans.page(spec, json_rows.rows)
        end = ndjson.continuation(cursor)
    else:
        state, cursor, examined = await current_node.scans.page(search.scan(spec), search.encode)
        rows = await search.matching(current_node, examined, state.revision)
        end = search.progress(len(examined)) + ndjson.continuation(search.cursor(cursor))
    page = f'{{"revision":{state.revision},"keys":[{",".join(rows)}],{end}}}\n'
    return responses.page(JSON_TYPE, page.encode(), responses.state_headers(*state))


class DeleteRangeQuery(RangeQuery):
    limit: Annotated[int, between(1, limits.COMMAND_OPERATIONS_MAX)] = Field(
        limits.COMMAND_OPERATIONS_MAX, description="The maximum number of keys to delete."
    )


@blueprint.delete("/keys")
@requires(KEYS)
async def delete_range(query: DeleteRangeQuery, headers: WriteHeaders) -> Annotated[HttpResponse, replies.RangeDeleted]:
    """Delete a range of keys."""
    if query.range is None:
        raise BadRequest("no range was specified; use prefix=, or start= and end= (an empty prefix selects all keys)")
    result = await commit(commands.delete_range(*query.range, query.limit), headers.idempotency_key)
    return responses.write_document({"revision": result.revision, "deleted": result.keys, "more": result.body}, result)


class WatchQuery(RangeQuery):
    key: Key | None = Field(None, description="Watch only this key.")
    from_revision: Annotated[int, between(1, REVISION_MAX)] | None = Field(
        None, description="The first revision to report. By default, only new changes are reported."
    )
    conflate: Flag = Field(False, description="If the client falls behind, send only the latest value of each key.")
    keys_only: Flag = Field(False, description="Omit the values.")
    progress_ms: Annotated[int, between(limits.WATCH_PROGRESS_MS_MIN, limits.WATCH_PROGRESS_MS_MAX)] | None = Field(
        None, description="The interval between progress events."
    )


@blueprint.get("/watch")
@requires(KEYS)
async def watch(
    query: WatchQuery, headers: WatchHeaders
) -> Annotated[
    HttpResponse | StreamResponse,
    Reply(headers=("Vaultdb-Revision", *_WATCH_HEADERS), media_type=sse.MEDIA_TYPE, item=replies.WatchEvent),
]:
    """Stream changes as Server-Sent Events."""
    cancel_on_disconnect()
    if query.key is not None:
        query.refuse("prefix", "start", "end", because="cannot be combined with key=")
    watched = (query.range or Range()) if query.key is None else Range.of_key(query.key)
    if headers.is_compacted:
        current_node.check_watch(WatchSpec(watched))
        return responses.empty(204)  # This stops a browser from reconnecting.
    position = headers.position  # A browser reconnects with the original URL, so its header takes precedence.
    if position is None and query.from_revision is not None:
        position = query.from_revision - 1
    spec = WatchSpec(watched, position, query.keys_only, query.conflate, query.progress_ms)
    stream = await current_node.watch(spec, sse)
    fields = {**_WATCH_HEADERS, "Vaultdb-Revision": str(stream.position)}
    return StreamResponse(stream.chunks(), stream.close, headers=fields, mimetype=sse.MEDIA_TYPE)
