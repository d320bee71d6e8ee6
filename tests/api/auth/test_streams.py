"""Scans and watches over HTTP need the right to their range, and end when their token becomes invalid."""

from __future__ import annotations

import json
from typing import cast

import pytest

from tests.api.ranges import RangeNode, events_of, with_range_node
from vaultdb.api.auth.authorized_node import AuthorizedNode, Principal
from vaultdb.api.auth.rights import Rights
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.http.protocol.checks import Headers
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.http.routing import dispatch, routes
from vaultdb.api.model.node import Node
from vaultdb.errors import Forbidden

NDJSON = {b"accept": b"application/x-ndjson"}
AFTER_COMPACTED = {b"last-event-id": b"-1"}


class PrefixReader:
    """A client whose token may read the keys under a/, until `is_valid` is cleared."""

    def __init__(self, node: RangeNode) -> None:
        self.is_valid = True
        principal = Principal(AccessToken("desk", "", Rights((b"a/",), ()), 0, 0))
        self._node = AuthorizedNode(cast(Node, node.gateway), principal, self._revalidate)

    async def _revalidate(self, _: Principal) -> bool:
        return self.is_valid

    async def get(self, path: bytes, query: bytes, headers: Headers) -> HttpResponse | ResponseStream:
        return await dispatch.execute(self._node, routes.plan("GET", path, query, headers), b"")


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
        with pytest.raises(Forbidden):
            await reader.get(path, query, headers)


@with_range_node
async def test_a_scan_ends_with_an_error_when_its_token_is_revoked(node: RangeNode) -> None:
    node.write((b"a/1", b"secret"))
    reader = PrefixReader(node)
    stream = await reader.get(b"/keys", b"prefix=a/", NDJSON)
    assert isinstance(stream, ResponseStream)
    chunks = stream.chunks()
    assert json.loads(await anext(chunks)) == {"revision": 1}
    reader.is_valid = False
    assert [json.loads(chunk)["error"]["code"] async for chunk in chunks] == ["unauthorized"]
    stream.close()


@with_range_node
async def test_a_watch_is_dropped_when_its_token_is_revoked(node: RangeNode) -> None:
    node.write((b"a/1", b"old"))
    reader = PrefixReader(node)
    stream = await reader.get(b"/watch", b"prefix=a/", {})
    assert isinstance(stream, ResponseStream)
    chunks = stream.chunks()
    await anext(chunks)
    reader.is_valid = False
    node.write((b"a/1", b"secret"))
    assert [event.kind async for chunk in chunks for event in events_of(chunk)] == ["dropped"]
    stream.close()
