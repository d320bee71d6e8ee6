"""Scans and watches over HTTP need the right to their range, and end when their token becomes invalid."""

from __future__ import annotations

import asyncio
import json
from typing import cast
from unittest import mock

from tests.api.auth.fixed_tokens import FixedTokens
from tests.api.conversation import MemoryConnection, turns
from tests.api.frontends import handler_of
from tests.api.ranges import RangeNode, events_of, with_range_node
from vaultdb.api.auth.authorized_node import AuthorizedNode, AuthorizedWatch, Principal
from vaultdb.api.auth.rights import Rights
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.http.protocol import ndjson, sse
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.responses import header_lines
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.api.model.scans import ScanSpec
from vaultdb.api.model.watches import WatchSpec

NDJSON = {b"accept": b"application/x-ndjson"}
AFTER_COMPACTED = {b"last-event-id": b"-1"}


class PrefixReader(FixedTokens):
    """A client whose token may read the keys under a/, until `is_valid` is cleared."""

    def __init__(self, node: RangeNode) -> None:
        self.is_valid = True
        principal = Principal(AccessToken("desk", "", Rights((b"a/",), ()), 0, 0))
        self.node = AuthorizedNode(cast(Node, node.gateway), principal, self)

    async def status_of(self, path: bytes, query: bytes, headers: Headers) -> int:
        with MemoryConnection(handler_of(self.node).handle) as conversation:
            conversation.send(b"GET %b?%b HTTP/1.0\r\n%b\r\n" % (path, query, header_lines([*headers.items()])))
            await turns()
            return conversation.client.statuses[0]


@with_range_node
async def test_other_ranges_are_forbidden(node: RangeNode) -> None:
    reader = PrefixReader(node)
    for path, query, headers in (
        (b"/keys", b"prefix=b/", {}),
        (b"/keys", b"prefix=b/", NDJSON),
        (b"/keys", b"prefix=b/&count=true", {}),
        (b"/watch", b"prefix=b/", {}),
        (b"/watch", b"prefix=b/", AFTER_COMPACTED),
    ):
        assert await reader.status_of(path, query, headers) == 403


@with_range_node
async def test_a_scan_ends_with_an_error_when_its_token_is_revoked(node: RangeNode) -> None:
    node.write((b"a/1", b"secret"))
    reader = PrefixReader(node)
    stream = await reader.node.stream(ScanSpec(Range.of_prefix(b"a/")), ndjson.Encoder())
    chunks = stream.chunks()
    assert json.loads(await anext(chunks)) == {"revision": 1}
    reader.is_valid = False
    assert [json.loads(chunk)["error"]["code"] async for chunk in chunks] == ["unauthorized"]
    stream.close()


@with_range_node
async def test_a_watch_is_dropped_when_its_token_is_revoked(node: RangeNode) -> None:
    node.write((b"a/1", b"old"))
    reader = PrefixReader(node)
    stream = await reader.node.watch(WatchSpec(Range.of_prefix(b"a/")), sse)
    chunks = stream.chunks()
    await anext(chunks)
    reader.is_valid = False
    node.write((b"a/1", b"secret"))
    assert [event.kind async for chunk in chunks for event in events_of(chunk)] == ["dropped"]
    stream.close()


def test_no_event_is_appended_to_a_change_that_was_sent_in_part() -> None:
    async def halves():
        for chunk in (b"first", b"second"):
            inner.is_mid_change = chunk == b"first"
            yield chunk

    async def received() -> list[bytes]:
        watch = AuthorizedWatch(inner, mock.AsyncMock(side_effect=[True, False]), sse)
        return [chunk async for chunk in watch.chunks()]

    inner = mock.Mock(chunks=halves)
    assert asyncio.run(received()) == [b"first"]
