"""GET /keys and GET /watch, as a client sees them. Each test runs against Flask and the node's own HTTP server."""

from __future__ import annotations

import json
from collections.abc import Iterator
from urllib.parse import quote

import pytest

from tests.api.conversation import turns
from tests.api.http.test_contract import problem
from tests.api.ranges import RangeFrontend, SseEvent, events_of
from vaultdb import limits
from vaultdb.api.model.scans import PAGE_KEYS_MAX

NDJSON = {"Accept": "application/x-ndjson"}


@pytest.fixture(params=["flask", "http"])
def frontend(request: pytest.FixtureRequest) -> Iterator[RangeFrontend]:
    frontend = RangeFrontend(request.param)
    yield frontend
    frontend.close()


def fill(frontend: RangeFrontend, count: int, prefix: bytes = b"k") -> None:
    frontend.call(frontend.storage.write, *({b"%s%04d" % (prefix, n): b"v%d" % n} for n in range(count)))


def views(frontend: RangeFrontend) -> int:
    return frontend.call(lambda: frontend.storage.views)


def forget_views(frontend: RangeFrontend) -> None:
    frontend.call(frontend.storage.real._reads.close)


def keys_of(body: bytes) -> list[str]:
    return [row["key"] for row in json.loads(body)["keys"]]


class TestPages:
    def test_a_page_reports_its_state_its_rows_and_the_end_of_the_range(self, frontend: RangeFrontend) -> None:
        frontend.write((b"a", b"1"), (b"b", b'"q"\n'))
        frontend.write((b"c", b"3"))
        reply = frontend.request("GET", "/keys")
        assert reply.json == {
            "revision": 2,
            "keys": [
                {"key": "a", "value": "1", "revision": 1},
                {"key": "b", "value": '"q"\n', "revision": 1},
                {"key": "c", "value": "3", "revision": 2},
            ],
            "more": False,
            "cursor": None,
        }
        assert reply.headers["content-type"] == "application/json"
        assert (reply.headers["vaultdb-revision"], reply.headers["vaultdb-applied-index"]) == ("2", "3")
        assert reply.headers["vaultdb-consistency"] == "linearizable"
        assert reply.headers["vaultdb-staleness-ms"] == "0"

    @pytest.mark.repeats("limit", "reverse")
    @pytest.mark.parametrize("query", ["prefix=k", "start=k&end=l", "start=k", "", "prefix="])
    @pytest.mark.parametrize("limit", [pytest.param(1, marks=pytest.mark.long), 7, 150, 10_000])
    @pytest.mark.parametrize("reverse", [False, True])
    def test_pages_follow_one_another_without_gap_or_overlap(
        self, frontend: RangeFrontend, query: str, limit: int, reverse: bool
    ) -> None:
        """Promise: all pages show the state of the first one, whatever is written meanwhile."""
        fill(frontend, 220)
        if query in ("prefix=k", "start=k&end=l"):
            frontend.write((b"j", b""), (b"l", b""))
        whole = [f"k{number:04}" for number in range(220)]
        parameters = f"{query}&limit={limit}&reverse={'true' if reverse else 'false'}"
        found: list[str] = []
        revision = None
        while True:
            page = frontend.request("GET", f"/keys?{parameters}").json
            assert len(page["keys"]) <= limit
            revision = revision or page["revision"]
            assert page["revision"] == revision
            found += [row["key"] for row in page["keys"]]
            frontend.write((b"k9999", b"new"), (b"k0001", None))
            assert page["more"] == (page["cursor"] is not None)
            if not page["more"]:
                break
            assert limit < 10_000 or len(page["keys"]) < limit
            parameters = f"cursor={page['cursor']}&limit={limit}"
        assert found == (whole[::-1] if reverse else whole)
        assert not views(frontend)

    def test_a_page_can_be_larger_than_one_storage_reply(self, frontend: RangeFrontend) -> None:
        fill(frontend, 450)
        page = frontend.request("GET", "/keys?limit=420").json
        assert (len(page["keys"]), page["more"]) == (420, True)

    def test_a_page_has_fewer_keys_rather_than_more_bytes(self, frontend: RangeFrontend) -> None:
        """Promise: the size of a response is limited, however large the values are."""
        frontend.write(*((b"k%03d" % number, b"x" * 20_000) for number in range(300)))
        page = frontend.request("GET", "/keys?limit=300").json
        assert page["more"]
        assert len(page["keys"]) < 300

    def test_query_parameters_select_keys_and_fields(self, frontend: RangeFrontend) -> None:
        fill(frontend, 5)
        only = frontend.request("GET", "/keys?keys_only=true&limit=2").json
        assert only["keys"] == [{"key": "k0000", "revision": 1}, {"key": "k0001", "revision": 2}]
        again = frontend.request("GET", f"/keys?cursor={only['cursor']}").json
        assert again["keys"][0] == {"key": "k0002", "revision": 3}
        assert keys_of(frontend.request("GET", "/keys?revision_at_least=4").body) == ["k0003", "k0004"]
        assert keys_of(frontend.request("GET", "/keys?start=k0001&end=k0003").body) == ["k0001", "k0002"]
        assert frontend.request("GET", "/keys?count=true&prefix=k").json == {"revision": 5, "count": 5}
        assert frontend.request("GET", "/keys?count=true&revision_at_least=3").json == {"revision": 5, "count": 3}
        assert frontend.request("GET", "/keys?prefix=none").json["keys"] == []

    def test_non_text_bytes_are_returned_as_base64(self, frontend: RangeFrontend) -> None:
        frontend.write(("é/ü".encode(), b"\xff\x00"))
        row = frontend.request("GET", "/keys?prefix=" + quote("é")).json["keys"][0]
        assert row == {"key": "é/ü", "value_base64": "/wA=", "revision": 1}

    @pytest.mark.parametrize(
        ("query", "phrase"),
        [
            ("limit=0", '"limit" must be a number from 1'),
            (f"limit={PAGE_KEYS_MAX + 1}", '"limit" must be a number from 1 to 10000'),
            ("limit=x", "limit"),
            ("limit=-1", "limit"),
            ("prefix=a&start=b", "prefix"),
            ("start=b&end=a", "empty"),
            ("reverse=yes", "reverse"),
            ("nothing=1", "unknown"),
            ("revision_at_least=-1", "revision_at_least"),
            ("prefix=%ff", "UTF-8"),
            ("cursor=", "cursor"),
            ("cursor=abc", "cursor"),
            ("cursor=" + "A" * 40, "cursor"),
            ("cursor=" + "é", "cursor"),
            ("count=true&limit=3", "limit"),
            ("count=true&reverse=true", "reverse"),
            ("consistency=bounded", "max_staleness_ms"),
            ("consistency=session", "min_revision"),
            ("max_staleness_ms=5", "bounded"),
            ("consistency=bounded&max_staleness_ms=x", "max_staleness_ms"),
        ],
    )
    def test_invalid_range_parameters_are_400(self, frontend: RangeFrontend, query: str, phrase: str) -> None:
        assert phrase in problem(frontend.request("GET", "/keys?" + quote(query, safe="=&%")), 400, "bad_request")

    def test_limits_of_the_range(self, frontend: RangeFrontend) -> None:
        key = "k" * limits.KEY_BYTES_MAX
        assert frontend.request("GET", f"/keys?prefix={key}").status == 200
        problem(frontend.request("GET", f"/keys?prefix={key}k"), 413, "too_large")

    def test_a_cursor_that_was_changed_is_400(self, frontend: RangeFrontend) -> None:
        fill(frontend, 3)
        cursor: str = frontend.request("GET", "/keys?limit=1").json["cursor"]
        for place in range(0, len(cursor), 7):
            changed = cursor[:place] + ("A" if cursor[place] != "A" else "B") + cursor[place + 1 :]
            problem(frontend.request("GET", f"/keys?cursor={changed}"), 400, "bad_request")
        problem(frontend.request("GET", f"/keys?cursor={cursor}&prefix=k"), 400, "bad_request")
        assert frontend.request("GET", f"/keys?cursor={cursor}").status == 200

    def test_a_cursor_whose_view_is_gone_is_410(self, frontend: RangeFrontend) -> None:
        fill(frontend, 3)
        cursor = frontend.request("GET", "/keys?limit=1").json["cursor"]
        forget_views(frontend)
        detail = problem(frontend.request("GET", f"/keys?cursor={cursor}"), 410, "cursor_expired")
        assert "start the scan again" in detail

    def test_a_cursor_of_another_node_is_410(self, frontend: RangeFrontend) -> None:
        other = RangeFrontend("http")
        try:
            fill(other, 3, b"other")
            cursor = other.request("GET", "/keys?limit=1").json["cursor"]
        finally:
            other.close()
        fill(frontend, 3)
        assert frontend.request("GET", "/keys?limit=1").json["cursor"], (
            "a view with the same number, revision and index"
        )
        problem(frontend.request("GET", f"/keys?cursor={cursor}"), 410, "cursor_expired")

    def test_later_pages_report_the_consistency_level_of_the_first(self, frontend: RangeFrontend) -> None:
        """Promise: every page reports its consistency level. Later pages omit the staleness, which is unknown by
        then.
        """
        fill(frontend, 3)
        for query, level in (("", "linearizable"), ("&consistency=stale", "stale")):
            cursor = frontend.request("GET", f"/keys?limit=1{query}").json["cursor"]
            for headers in ({}, NDJSON):
                reply = frontend.request("GET", f"/keys?limit=1&cursor={cursor}", headers)
                assert reply.headers["vaultdb-consistency"] == level
                assert "vaultdb-staleness-ms" not in reply.headers

    @pytest.mark.parametrize("reverse", [False, True])
    @pytest.mark.parametrize("headers", [{}, NDJSON])
    def test_sparse_matches_are_found_however_far_apart(
        self, frontend: RangeFrontend, headers: dict[str, str], reverse: bool
    ) -> None:
        """Promise: no match is missed, however few each storage request finds. Planted bug: an empty page ends the
        scan.
        """
        fill(frontend, 950)
        frontend.write((b"k0350", b"new"), (b"k0949", b"new"))
        query = f"revision_at_least=951&reverse={str(reverse).lower()}"
        body = frontend.request("GET", f"/keys?{query}", headers).body
        rows = json.loads(body)["keys"] if not headers else [json.loads(line) for line in body.splitlines()[1:-1]]
        expected = ["k0350", "k0949"]
        assert [row["key"] for row in rows] == (expected[::-1] if reverse else expected)
        assert not views(frontend)

    def test_methods(self, frontend: RangeFrontend) -> None:
        fill(frontend, 2)
        head, get = frontend.request("HEAD", "/keys"), frontend.request("GET", "/keys")
        assert (head.status, head.body, head.stable_headers) == (200, b"", get.stable_headers)
        assert frontend.request("HEAD", "/keys", NDJSON).body == b""
        assert not views(frontend)


class TestStreams:
    def lines(self, body: bytes) -> list[dict[str, object]]:
        assert body.endswith(b"\n")
        return [json.loads(line) for line in body.splitlines()]

    @pytest.mark.parametrize("reverse", [False, True])
    def test_a_stream_is_the_whole_range_of_one_state(self, frontend: RangeFrontend, reverse: bool) -> None:
        fill(frontend, 1_234)
        with frontend.open("GET", f"/keys?reverse={'true' if reverse else 'false'}", NDJSON) as (
            status,
            headers,
            chunks,
        ):
            assert (status, headers["content-type"]) == (200, "application/x-ndjson")
            assert headers["vaultdb-revision"] == "1234"
            body = b""
            for chunk in chunks:
                body += chunk
                frontend.write((b"k0005", b"changed"), (b"zzz", b"new"))
        first, *rows, last = self.lines(body)
        assert first == {"revision": 1234}
        assert last == {"count": 1234, "more": False, "cursor": None}
        expected = [{"key": f"k{n:04}", "value": f"v{n}", "revision": n + 1} for n in range(1234)]
        assert rows == (expected[::-1] if reverse else expected)

    def test_a_stream_with_a_limit_ends_with_a_cursor(self, frontend: RangeFrontend) -> None:
        fill(frontend, 300)
        *_, last = self.lines(frontend.request("GET", "/keys?limit=250", NDJSON).body)
        assert (last["count"], last["more"]) == (250, True)
        assert len(frontend.request("GET", f"/keys?cursor={last['cursor']}").json["keys"]) == 50
        assert not views(frontend)

    def test_an_empty_range(self, frontend: RangeFrontend) -> None:
        assert self.lines(frontend.request("GET", "/keys?prefix=none", NDJSON).body) == [
            {"revision": 0},
            {"count": 0, "more": False, "cursor": None},
        ]

    def test_a_view_that_is_lost_ends_the_stream_with_an_error(self, frontend: RangeFrontend) -> None:
        """Promise: an incomplete stream ends with an error instead of its summary line. Planted bug: the stream
        continues in a new view.
        """
        fill(frontend, 1_000)
        with frontend.open("GET", "/keys", NDJSON) as (_, _, chunks):
            body = next(chunks) + next(chunks)
            forget_views(frontend)
            body += b"".join(chunks)
        last = self.lines(body)[-1]
        assert last["error"]["code"] == "cursor_expired"  # type: ignore[index]

    def test_a_client_that_goes_away_frees_the_view(self, frontend: RangeFrontend) -> None:
        fill(frontend, 1_000)
        with frontend.open("GET", "/keys", NDJSON) as (_, _, chunks):
            next(chunks)
            next(chunks)
        assert frontend.call(lambda: frontend.node.gateway.scans.streams) == 0
        frontend.run(turns())
        assert not views(frontend)

    @pytest.mark.parametrize(
        ("accept", "is_streamed"),
        [
            ("application/x-ndjson", True),
            ("application/x-ndjson, */*;q=0.1", True),
            ("application/json, application/x-ndjson;q=0.5", False),
            ("*/*", False),
            ("application/x-ndjson;q=0", False),
        ],
    )
    def test_accept_selects_the_format(self, frontend: RangeFrontend, accept: str, is_streamed: bool) -> None:
        reply = frontend.request("GET", "/keys", {"Accept": accept})
        assert (reply.headers["content-type"] == "application/x-ndjson") == is_streamed


class TestLevels:
    @pytest.mark.parametrize(
        ("query", "level", "staleness", "index_requests"),
        [
            ("", "linearizable", "0", [-1]),
            ("consistency=linearizable&min_revision=2", "linearizable", "0", [-1]),
            ("consistency=bounded&max_staleness_ms=250", "bounded", "40", [250]),
            ("consistency=session&min_revision=2", "session", None, []),
            ("consistency=stale", "stale", None, []),
        ],
    )
    @pytest.mark.parametrize("path", ["/key/k0000", "/keys"])
    def test_each_level_sends_the_required_requests_and_is_reported(
        self,
        frontend: RangeFrontend,
        path: str,
        query: str,
        level: str,
        staleness: str | None,
        index_requests: list[int],
    ) -> None:
        fill(frontend, 3)
        frontend.node.consensus.age_ms = int(staleness or 0)
        reply = frontend.request("GET", f"{path}?{query}")
        assert reply.status == 200
        assert reply.headers["vaultdb-consistency"] == level
        assert reply.headers.get("vaultdb-staleness-ms") == staleness
        assert [message.max_staleness_ms for message in frontend.node.consensus.sent] == index_requests
        (question,) = frontend.node.storage.sent
        assert question.min_revision == (2 if "min_revision" in query else 0)

    def test_too_stale_is_503(self, frontend: RangeFrontend) -> None:
        frontend.node.consensus.refusal = ("too_stale", "no leader was heard for 900 ms")
        for path in ("/key/k", "/keys"):
            reply = frontend.request("GET", f"{path}?consistency=bounded&max_staleness_ms=250")
            assert "900 ms" in problem(reply, 503, "too_stale")
            assert reply.headers["retry-after"] == "1"


class TestWatches:
    def read(self, chunks: Iterator[bytes], count: int) -> list[SseEvent]:
        found: list[SseEvent] = []
        while len(found) < count:
            found += events_of(next(chunks))
        return found

    def test_a_watch_from_a_revision_replays_later_changes_and_continues(self, frontend: RangeFrontend) -> None:
        """Promise: each revision is one event with all its matching keys. Events are in order, and each refers to the
        previous one.
        """
        frontend.write((b"a", b"1"))
        frontend.write((b"a", b"2"), (b"b", b"2"), (b"z", b"2"))
        frontend.write((b"z", b"3"))
        frontend.write((b"b", None))
        with frontend.open("GET", "/watch?start=a&end=c&from_revision=2") as (status, headers, chunks):
            assert (status, headers["content-type"]) == (200, "text/event-stream; charset=utf-8")
            assert headers["cache-control"] == "no-store"
            begin, two, four = self.read(chunks, 3)
            frontend.write((b"a", b"\xff"))
            (five,) = self.read(chunks, 1)
        assert begin == SseEvent("progress", 1, {"revision": 1, "previous": 1})
        changes = [{"key": "a", "value": "2"}, {"key": "b", "value": "2"}]
        assert two == SseEvent("change", 2, {"revision": 2, "previous": 1, "time_ms": 1_002, "changes": changes})
        deleted = [{"key": "b", "deleted": True}]
        assert four == SseEvent("change", 4, {"revision": 4, "previous": 2, "time_ms": 1_004, "changes": deleted})
        assert five.data["changes"] == [{"key": "a", "value_base64": "/w=="}]
        assert (five.id, five.data["previous"]) == (5, 4)

    def test_without_a_position_it_begins_now(self, frontend: RangeFrontend) -> None:
        frontend.write((b"a", b"1"))
        with frontend.open("GET", "/watch") as (_, headers, chunks):
            assert headers["vaultdb-revision"] == "1"
            assert self.read(chunks, 1) == [SseEvent("progress", 1, {"revision": 1, "previous": 1})]
            frontend.write((b"b", b"2"))
            assert self.read(chunks, 1)[0].data["changes"] == [{"key": "b", "value": "2"}]

    def test_last_event_id_takes_precedence_and_resumes_after_it(self, frontend: RangeFrontend) -> None:
        """Planted bug: the watch resumes at the id instead of after it."""
        for number in range(5):
            frontend.write((b"a", b"%d" % number))
        with frontend.open("GET", "/watch?from_revision=1", {"Last-Event-ID": "3"}) as (_, _, chunks):
            begin, first, second = self.read(chunks, 3)
        assert (begin.id, first.id, second.id) == (3, 4, 5)
        assert (first.data["previous"], second.data["previous"]) == (3, 4)

    def test_one_key_and_keys_only(self, frontend: RangeFrontend) -> None:
        frontend.write((b"a", b"1"), (b"aa", b"1"))
        frontend.write((b"a", None))
        with frontend.open("GET", "/watch?key=a&keys_only=true&from_revision=1") as (_, _, chunks):
            _, one, two = self.read(chunks, 3)
        assert one.data["changes"] == [{"key": "a"}]
        assert two.data["changes"] == [{"key": "a", "deleted": True}]

    def test_compacted_revisions_are_reported(self, frontend: RangeFrontend) -> None:
        frontend.call(frontend.storage.keep_history, 5)
        for number in range(9):
            frontend.write((b"a", b"%d" % number))
        with frontend.open("GET", "/watch?from_revision=3") as (status, _, chunks):
            events = events_of(b"".join(chunks))
        assert status == 200
        assert [event.kind for event in events] == ["progress", "compacted"]
        assert (events[1].id, events[1].data["oldest_revision"]) == (-1, 5)
        with frontend.open("GET", "/watch?from_revision=5") as (_, _, chunks):
            assert [event.id for event in self.read(chunks, 6)] == [4, 5, 6, 7, 8, 9]

    def test_only_a_reconnect_with_the_id_of_compacted_gets_204(self, frontend: RangeFrontend) -> None:
        """Promise: 204 stops an EventSource, which would otherwise request the compacted revisions forever. A program
        that resumes after a revision gets `compacted` every time.
        """
        frontend.write((b"a", b"1"))
        frontend.call(frontend.storage.keep_history, 1)
        frontend.write((b"a", b"2"))
        for query in ("", "?from_revision=1&conflate=true"):
            reply = frontend.request("GET", "/watch" + query, {"Last-Event-ID": "-1"})
            assert (reply.status, reply.body) == (204, b"")
        with frontend.open("GET", "/watch", {"Last-Event-ID": "0"}) as (status, _, chunks):
            assert [event.kind for event in events_of(b"".join(chunks))] == ["progress", "compacted"]
        assert status == 200

    @pytest.mark.parametrize(
        ("query", "headers", "phrase"),
        [
            ("", {"Last-Event-ID": "-2"}, "Last-Event-ID"),
            ("from_revision=-1", {}, "from_revision"),
            ("from_revision=3", {}, "latest revision is 1"),
            ("", {"Last-Event-ID": "2"}, "latest revision is 1"),
            ("", {"Last-Event-ID": "x"}, "Last-Event-ID"),
            ("from_revision=0", {}, "from_revision"),
            ("from_revision=x", {}, "from_revision"),
            ("key=a&prefix=b", {}, "key="),
            ("key=", {}, "empty"),
            ("conflate=1", {}, "conflate"),
            ("progress_ms=4", {}, "from 5 to 5000"),
            ("limit=1", {}, "unknown"),
        ],
    )
    def test_invalid_range_parameters_are_400(
        self, frontend: RangeFrontend, query: str, headers: dict[str, str], phrase: str
    ) -> None:
        frontend.write((b"a", b"1"))
        assert phrase in problem(frontend.request("GET", "/watch?" + query, headers), 400, "bad_request")

    def test_from_the_next_revision_on_is_allowed(self, frontend: RangeFrontend) -> None:
        frontend.write((b"a", b"1"))
        with frontend.open("GET", "/watch?from_revision=2") as (_, _, chunks):
            assert self.read(chunks, 1)[0].id == 1

    def test_head_returns_the_headers_and_ends(self, frontend: RangeFrontend) -> None:
        reply = frontend.request("HEAD", "/watch")
        assert (reply.status, reply.body) == (200, b"")
        assert reply.headers["content-type"] == "text/event-stream; charset=utf-8"

    def test_a_disconnected_client_leaks_nothing(self, frontend: RangeFrontend) -> None:
        with frontend.open("GET", "/watch") as (_, _, chunks):
            next(chunks)
        assert frontend.call(len, frontend.node.gateway.watches) == 0

    def test_without_a_leader_it_is_refused(self, frontend: RangeFrontend) -> None:
        frontend.node.consensus.refusal = ("unavailable", "there is no leader")
        problem(frontend.request("GET", "/watch"), 503, "unavailable")


@pytest.mark.parametrize(("path", "headers"), [("/watch?from_revision=1", {}), ("/keys", NDJSON)])
def test_a_stream_has_no_unicode_line_breaks(frontend: RangeFrontend, path: str, headers: dict[str, str]) -> None:
    text = "Société\x85\u2028\u2029Å"
    frontend.write((text.encode(), text.encode()))
    with frontend.open("GET", path, headers=headers) as (_, _, chunks):
        chunk = next(chunk for chunk in chunks if b'"value"' in chunk)
    (line,) = [line for line in chunk.decode().splitlines() if '"key"' in line]
    document = json.loads(line.removeprefix("data:"))
    (row,) = document.get("changes", [document])
    assert row["key"] == row["value"] == text


def test_no_read_of_data_may_be_cached(frontend: RangeFrontend) -> None:
    fill(frontend, 3)
    frontend.call(frontend.storage.write, *({b"large%d" % n: b"v" * 200_000} for n in range(8)))
    scans = ["/keys", "/keys?limit=1", "/keys?count=true"]
    for path in (*scans, "/history?key=k0000", "/history?key=large0", "/history?prefix=", "/diff?from_revision=1"):
        reply = frontend.request("GET", path)
        assert (path, reply.status, reply.headers.get("cache-control")) == (path, 200, "no-store")
    assert frontend.request("GET", "/missing").headers["cache-control"] == "no-store"
