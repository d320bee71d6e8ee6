"""GET /key/<key>?revision=, /history and /diff, as a client sees them. The tests run against Flask and the node's own
HTTP server, over the real history of a storage process.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from typing import cast
from unittest.mock import AsyncMock
from urllib.parse import quote

import pytest

from tests.api.auth.fixed_tokens import FixedTokens
from tests.api.conversation import Reply
from tests.api.frontends import HttpFrontend, handler_of
from tests.api.ranges import RangeFrontend
from vaultdb import limits
from vaultdb.api.auth.authorized_node import AuthorizedNode, Principal
from vaultdb.api.auth.rights import Rights
from vaultdb.api.auth.token_table import AccessToken
from vaultdb.api.gateway.history import QUERIES_MAX
from vaultdb.api.gateway.scans.cursors import CursorCodec, ScanCursor
from vaultdb.api.model.history import HistorySpec
from vaultdb.api.model.node import Node
from vaultdb.api.model.ranges import Range
from vaultdb.errors import BadRequest, Compacted, Unauthorized
from vaultdb.kv.encoding.rows import TimeRow, time_from
from vaultdb.wire import ipc


class HistoryFrontend(RangeFrontend):
    def commit(self, *revisions: dict[bytes, bytes | None]) -> int:
        return self.call(self.storage.write, *revisions)

    def switch_times(self, behind_ms: int) -> None:
        """Record times of day from the next revision on, as kv/state/recorded_time.py does."""
        state = self.storage.state
        self.call(state.set_row, time_from(state.revision + 1), TimeRow(behind_ms, 0).packed())

    @property
    def waited_for(self) -> int:
        """The index that the last query had to wait for."""
        return self.storage.sent[-1].min_index

    def get(self, target: str, **headers: str) -> Reply:
        return self.request("GET", target, headers)


@pytest.fixture(params=["flask", "http"])
def frontend(request: pytest.FixtureRequest) -> Iterator[HistoryFrontend]:
    frontend = HistoryFrontend(request.param)
    frontend.call(frontend.storage.keep_history, 20)
    yield frontend
    frontend.close()


def test_a_key_is_read_at_a_past_revision(frontend: HistoryFrontend) -> None:
    frontend.commit({b"a": b"1"})
    frontend.commit({b"a": b"\xff"})
    frontend.commit({b"a": None})
    reply = frontend.get("/key/a?revision=1")
    assert (reply.status, reply.json, reply.headers["etag"]) == (200, {"a": "1"}, '"1"')
    assert reply.headers["vaultdb-revision"] == "3"
    assert reply.headers["vaultdb-consistency"] == "linearizable"
    assert frontend.get("/key/a?revision=1", Accept="application/octet-stream").body == b"1"
    assert frontend.get("/key/a?revision=2").body == b"\xff"
    assert frontend.get("/key/a?revision=1", **{"If-None-Match": '"1"'}).status == 304
    for revision in (0, 3):
        missing = frontend.get(f"/key/a?revision={revision}")
        assert (missing.status, missing.json["detail"]) == (404, f'there was no key "a" at revision {revision}')


def test_a_historical_read_waits_like_any_other_read(frontend: HistoryFrontend) -> None:
    """Planted bug: storage is queried without a read index, so a lagging node returns an incomplete history."""
    frontend.commit({b"a": b"1"})
    for _ in range(3):
        frontend.write((b"b", b"1"))
    for target in ("/key/a?revision=1", "/history?key=a", "/diff?from_revision=1"):
        assert frontend.get(target).status == 200
        assert frontend.waited_for == 5
        assert frontend.get(target + "&consistency=stale").status == 200
        assert frontend.waited_for == 0


def test_a_discarded_revision_is_refused_with_the_oldest_available(frontend: HistoryFrontend) -> None:
    for number in range(50):
        frontend.commit({b"loud": b"%d" % number})
    changed = frontend.commit({b"loud": b"x", b"quiet": b"1"})
    oldest = frontend.storage.real._engine.history.extent.oldest
    for target in ("/key/loud?revision=5", "/history?key=loud&revision=5", "/diff?from_revision=5"):
        reply = frontend.get(target)
        assert (reply.status, reply.json["code"], reply.json["oldest_revision"]) == (410, "compacted", oldest - 1)
    for target in (f"/key/quiet?revision={changed - 1}", f"/history?key=quiet&revision={changed - 1}"):
        reply = frontend.get(target)
        assert (reply.status, reply.json["oldest_revision"]) == (410, changed), "it may have been there before"
    assert frontend.get(f"/key/none?revision={oldest}").status == 404
    assert frontend.get(f"/history?key=none&revision={oldest}").json["changes"] == []


def test_the_history_of_a_key(frontend: HistoryFrontend) -> None:
    frontend.commit({b"a": b"1"})
    frontend.commit({b"b": b"1"})
    frontend.commit({b"a": None})
    frontend.commit({b"a": b"\xff"})
    assert frontend.get("/history?key=a&limit=2").json == {
        "key": "a",
        "changes": [
            {"revision": 4, "time_ms": 1004, "value_base64": "/w=="},
            {"revision": 3, "time_ms": 1003, "deleted": True},
        ],
        "revision": 4,
        "oldest_revision": 0,
        "more": True,
        "next_revision": 1,
        "purges": [],
    }
    rest = frontend.get("/history?key=a&revision=1").json
    assert rest["changes"] == [{"revision": 1, "time_ms": 1001, "value": "1"}]
    assert not rest["more"]


def test_a_timestamp_can_be_used_instead_of_a_revision(frontend: HistoryFrontend) -> None:
    """1767225600 is the start of 2026 in Unix time. In these tests, the log time is 1000 ms plus the revision."""
    frontend.commit({b"a": b"0"})
    assert "has not recorded the times" in frontend.get("/key/a?at=2026-01-01T00:00:02Z").json["detail"]
    frontend.switch_times(1_767_225_600_000)
    frontend.commit({b"a": b"1"})
    frontend.commit({b"a": b"2"})
    assert frontend.get("/key/a?at=2026-01-01T00:00:01.002Z").json == {"a": "1"}
    assert frontend.get("/key/a?at=2026-01-01T02:00:01.002%2B02:00").json == {"a": "1"}
    assert frontend.get("/key/a?at=2026-06-01T00:00:00Z").json == {"a": "2"}
    assert frontend.get("/key/a?at=0001-01-01T00:00:00%2B01:00").status == 410
    reply = frontend.get("/history?key=a&at=2026-01-01T00:00:00Z")
    assert (reply.status, reply.json["code"], reply.json["oldest_revision"]) == (410, "compacted", 2)
    assert reply.json["oldest_time"] == "2026-01-01T00:00:01.002Z"
    then = frontend.get("/keys?at=2026-01-01T00:00:01.002Z").json
    assert (then["revision"], then["keys"]) == (2, [{"key": "a", "value": "1", "revision": 2}])
    (change,) = frontend.get("/history?key=a&at=2026-01-01T00:00:01.002Z&limit=1").json["changes"]
    assert change == {"revision": 2, "time": "2026-01-01T00:00:01.002Z", "time_ms": 1002, "value": "1"}
    result = frontend.get("/diff?from=2026-01-01T00:00:01.002Z&to=2026-01-01T00:00:01.003Z").json
    assert (result["from_revision"], result["to_revision"], len(result["keys"])) == (2, 3, 1)


def test_the_differences_of_a_range_page_by_page(frontend: HistoryFrontend) -> None:
    frontend.commit({b"r/a": b"1", b"r/b": b"1", b"r/c": b"same", b"s": b"1"})
    frontend.commit({b"r/a": b"2", b"r/b": None, b"r/c": b"same", b"r/\xff": b"new", b"s": b"2"})
    query = "/diff?prefix=r/&from_revision=1&limit=1"
    found, reply = [], frontend.get(query).json
    frontend.commit({b"r/b": b"later"})
    while True:
        assert (reply["from_revision"], reply["to_revision"]) == (1, 2)
        found += reply["keys"]
        if not reply["more"]:
            break
        reply = frontend.get(f"{query}&to_revision=2&cursor={reply['cursor']}").json
    assert found == [
        {"key": "r/a", "before": {"value": "1", "revision": 1}, "after": {"value": "2", "revision": 2}},
        {"key": "r/b", "before": {"value": "1", "revision": 1}, "after": None},
        {"key_base64": "ci//", "before": None, "after": {"value": "new", "revision": 2}},
    ]


def test_a_historical_range_is_paged_and_any_node_can_continue_it(frontend: HistoryFrontend) -> None:
    """Planted bugs: rows that storage returned beyond the page limit are lost; the next page shows the current
    state.
    """
    frontend.commit({b"r/a": b"1", b"r/b": b"1", b"r/\xff": b"1", b"s": b"1"})
    frontend.commit({b"r/a": b"2", b"r/b": None, b"r/c": b"new"})
    found, page = [], frontend.get("/keys?prefix=r/&at_revision=1&limit=1").json
    while True:
        assert page["revision"] == 1
        found += page["keys"]
        if not page["more"]:
            break
        frontend.commit({b"r/b": b"later"})
        assert CursorCodec().decode(page["cursor"]).revision == 1, "another node does not know it"
        page = frontend.get(f"/keys?limit=1&cursor={page['cursor']}").json
    assert found == [
        {"key": "r/a", "value": "1", "revision": 1},
        {"key": "r/b", "value": "1", "revision": 1},
        {"key_base64": "ci//", "value": "1", "revision": 1},
    ]
    first, *rows, last = frontend.get(
        "/keys?at_revision=2&keys_only=true", Accept="application/x-ndjson"
    ).body.splitlines()
    assert json.loads(first) == {"revision": 2}
    assert [json.loads(row).get("key") for row in rows] == ["r/a", "r/c", None, "s"]
    assert json.loads(last) == {"count": 4, "more": False, "cursor": None}


def test_a_range_is_refused_if_one_key_is_not_known(frontend: HistoryFrontend) -> None:
    frontend.commit({b"a": b"1", b"b": b"1"})
    for _ in range(30):
        frontend.commit({b"other": b"x"})
    changed = frontend.commit({b"b": b"2"})
    assert len(frontend.get(f"/keys?prefix=a&at_revision={changed - 1}").json["keys"]) == 1
    refused = frontend.get(f"/keys?at_revision={changed - 1}")
    assert (refused.status, refused.json["code"], refused.json["oldest_revision"]) == (410, "compacted", changed)
    assert len(frontend.get(f"/keys?at_revision={changed}").json["keys"]) == 3


def test_a_cursor_with_invalid_fields_is_refused() -> None:
    """Any client can compute the checksum of a cursor without a view. Planted bug: its fields are not validated."""
    cursors, cursor = CursorCodec(), ScanCursor(0, 5, 7, b"a", b"b", ipc.KEYS_ONLY, 0, "linearizable")
    assert cursors.decode(CursorCodec().encode(cursor)) == cursor
    for forged in (
        {"revision": -1},
        {"start": 5},
        {"end": limits.TOKENS_KEY + b"\0"},
        {"flags": ipc.REVERSE},
        {"consistency": "none"},
        {"revision": None},
    ):
        with pytest.raises(BadRequest):
            cursors.decode(CursorCodec().encode(cursor._replace(**forged)))


@pytest.mark.parametrize(
    ("target", "named"),
    [
        ("/key/a?revision=-1", "revision"),
        ("/key/a?revision=9", "no revision 9 yet; the latest revision is 1"),
        ("/key/a?revision=1&x=1", "x"),
        ("/key/a?revision=1&consistency=bounded", "max_staleness_ms"),
        ("/key/a?at=yesterday", "it must be a time"),
        ("/key/a?at=2026-01-01T00:00:00", "it must be a time"),
        ("/key/a?at=2026-01-01T00:00:00Z&revision=1", "cannot be combined"),
        ("/keys?at_revision=9", "no revision 9 yet"),
        ("/keys?at_revision=1&at=2026-01-01T00:00:00Z", "cannot be combined"),
        ("/keys?at_revision=1&count=true", "count= cannot be combined with at_revision= or at="),
        ("/keys?at_revision=1&reverse=true", "reverse= cannot be combined with at_revision= or at="),
        ("/history", "no key or range was specified"),
        ("/history?key=", "key"),
        ("/history?key=a&limit=0", "limit"),
        ("/history?key=a&revision=2", "no revision 2 yet"),
        ("/history?key=a&prefix=a", "prefix= applies only to the history of a range"),
        ("/history?key=a&format=csv", "format= applies only to the history of a range"),
        ("/history?prefix=a&revision=1", "revision= applies only to the history of a single key"),
        ("/history?prefix=a&format=csv&limit=1", "limit= cannot be combined"),
        ("/history?prefix=a&from_revision=2&to_revision=1", "after its end"),
        ("/history?prefix=a&from=2026-01-02T00:00:00Z&to=2026-01-01T00:00:00Z", "after its end"),
        ("/history?prefix=a&from_revision=3", "no revision 2 yet"),
        ("/history?prefix=a&to_revision=2", "no revision 2 yet"),
        ("/diff?prefix=a", "the starting point of the comparison is missing"),
        ("/diff?from_revision=1&to_revision=0", "after to_revision"),
        ("/diff?from_revision=0&to_revision=2", "no revision 2 yet"),
        ("/diff?from_revision=0&cursor=%25", "cursor"),
        ("/diff?from_revision=0&prefix=b&cursor=YQ", "a different key range"),
    ],
)
def test_bad_queries_are_refused_with_the_parameter_name(frontend: HistoryFrontend, target: str, named: str) -> None:
    frontend.commit({b"a": b"1"})
    reply = frontend.get(target)
    assert reply.status == 400
    assert named in reply.json["detail"]


def test_if_match_cannot_be_combined_with_a_revision(frontend: HistoryFrontend) -> None:
    assert frontend.get("/key/a?revision=0", **{"If-Match": '"1"'}).status == 400


def test_history_queries_are_bounded(frontend: HistoryFrontend, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frontend.node.gateway._history._limit, "in_flight", QUERIES_MAX)
    monkeypatch.setattr(frontend.node.gateway._history._limit, "_timeout_ms", 1)
    assert frontend.get("/history?key=a").status == 429


@pytest.mark.parametrize(
    ("target", "may"),
    [
        ("/key/a/1?revision=0", True),
        ("/key/b?revision=0", False),
        ("/history?key=a/1", True),
        ("/history?key=b", False),
        ("/history?prefix=a/", True),
        ("/history?prefix=a", False),
        ("/history?start=a/1&format=csv", False),
        ("/diff?prefix=a/&from_revision=0", True),
        ("/diff?prefix=a&from_revision=0", False),
        ("/diff?from_revision=0", False),
        (f"/diff?start=a/1&end={quote('b')}&from_revision=0", False),
    ],
)
def test_historical_reads_use_the_current_rights(target: str, may: bool) -> None:
    """Planted bug: a history query is not checked against the token's rights."""
    specs = []

    class Inner:
        hash_bytes_max = 0

        async def history(self, spec: HistorySpec) -> None:
            specs.append(spec)
            raise Compacted("the history is empty")

    principal = Principal(AccessToken("desk", "", Rights((b"a/",), (b"",)), 0, 0))
    guard = AuthorizedNode(cast(Node, Inner()), principal, FixedTokens())
    frontend = HttpFrontend()
    frontend.handler = handler_of(guard)
    assert frontend.request("GET", target).status == (410 if may else 403)
    assert bool(specs) == may


def test_a_revoked_token_gets_no_further_page_of_changes() -> None:
    """A CSV export is a single request but needs many queries, so the token is checked for each one."""
    guard = AuthorizedNode(
        AsyncMock(), Principal(AccessToken("desk", "", Rights((b"",), ()), 0, 0)), FixedTokens(is_valid=False)
    )
    with pytest.raises(Unauthorized):
        asyncio.run(guard.history(HistorySpec(ipc.CHANGE_LIST, Range(), 0)))


def test_the_changes_of_a_range_come_in_pages_of_whole_revisions(frontend: HistoryFrontend) -> None:
    frontend.commit({b"r/b": b"1", b"r/a": b"\xff"}, {b"other": b"1"}, {b"r/a": None})
    assert frontend.get("/history?prefix=r/&limit=1").json == {
        "changes": [
            {"key": "r/a", "revision": 1, "time_ms": 1_001, "value_base64": "/w=="},
            {"key": "r/b", "revision": 1, "time_ms": 1_001, "value": "1"},
        ],
        "from_revision": 1, "to_revision": 3, "missing_before": None, "more": True, "next_revision": 2,
    }  # fmt: skip
    last = frontend.get("/history?prefix=r/&from_revision=2&to_revision=3").json
    assert (last["changes"], last["more"]) == (
        [{"key": "r/a", "revision": 3, "time_ms": 1_003, "deleted": True}],
        False,
    )
    assert frontend.get("/history?prefix=r/&from_revision=4").json["changes"] == []
    assert frontend.get("/history?prefix=r/&from_revision=3&format=csv").body.endswith(b"\r\n3,,r/a,deleted,,,,\r\n")


def test_a_time_may_be_in_lower_case_and_is_rounded_down(frontend: HistoryFrontend) -> None:
    frontend.switch_times(10_000)
    frontend.commit({b"a": b"1"}, {b"a": b"2"})
    assert frontend.get("/key/a?at=1970-01-01t00:00:11.0019z").json == {"a": "1"}
    assert frontend.get("/key/a?at=1970-01-01T00:00:60Z").json == {"a": "2"}
    future = frontend.get("/key/a?at=9999-12-31T23:59:59-23:00")
    assert (future.status, "in the future" in future.json["detail"]) == (400, True)
