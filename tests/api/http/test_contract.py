"""Contract tests of the basic HTTP API. They run against Flask, the node's own HTTP server, and a real process."""

from __future__ import annotations

import asyncio
import json
from typing import Any
from urllib.parse import quote

import pytest
from structlog.testing import capture_logs

from tests.api.conversation import Reply
from tests.api.frontends import BlockingService, Frontend, HttpFrontend, ServiceFrontend
from tests.api.node import LoopNode
from vaultdb import limits
from vaultdb.api.flask_app import create_app
from vaultdb.api.model.results import Digest
from vaultdb.errors import BadRequest, Busy, NotLeader, Unavailable, Unknown, VaultError
from vaultdb.kv import commands

RAW = {"Accept": "application/octet-stream"}


def problem(reply: Reply, status: int, code: str, outcome: str = "rejected") -> str:
    """Check that the reply is a problem document of the given kind, and return its error message."""
    assert reply.status == status, reply
    assert reply.headers["content-type"] == "application/problem+json"
    fields = reply.json
    assert (fields["status"], fields["code"], fields["outcome"]) == (status, code, outcome)
    assert fields["type"] == f"urn:vaultdb:problem:{code}"
    detail: str = fields["detail"]
    return detail


class TestWrites:
    def test_post_sets_all_keys_as_one_command(self, frontend: Frontend) -> None:
        """Promise: POST /key is atomic. All its keys get the same revision, which the response reports."""
        reply = frontend.request("POST", "/key", body=b'{"a": "1", "b": "2"}')
        assert (reply.status, reply.body) == (200, b'{"revision": 1}')
        assert reply.headers["etag"] == '"1"'
        assert reply.headers["content-type"] == "application/json"
        assert frontend.backends.data == {b"a": (b"1", 1), b"b": (b"2", 1)}

    def test_post_accepts_what_curl_sends(self, frontend: Frontend) -> None:
        """Promise: `curl -d` works without options, despite the Content-Type that it sets."""
        headers = {"Content-Type": "application/x-www-form-urlencoded"}
        assert frontend.request("POST", "/key", headers, b'{"price": "100.50"}').status == 200
        assert frontend.request("GET", "/key/price").body == b'{"price": "100.50"}'

    @pytest.mark.parametrize("value", [b"v", b"", b"\x00\xff\x80", b"x" * limits.VALUE_BYTES_MAX])
    def test_put_keeps_every_byte(self, frontend: Frontend, value: bytes) -> None:
        """Promise: a value may be any byte string up to the size limit, including an empty one."""
        reply = frontend.request("PUT", "/key/k", body=value)
        assert (reply.status, reply.body, reply.headers["etag"]) == (200, b'{"revision": 1}', '"1"')
        read = frontend.request("GET", "/key/k", RAW)
        assert read.body == value
        assert read.headers["content-type"] == "application/octet-stream"

    def test_delete_reports_whether_the_key_existed(self, frontend: Frontend) -> None:
        """Promise: DELETE returns 200 whether or not the key existed, and reports how many keys it deleted."""
        frontend.request("PUT", "/key/k", body=b"v")
        assert frontend.request("DELETE", "/key/k").body == b'{"revision": 2, "deleted": 1}'
        reply = frontend.request("DELETE", "/key/k")
        assert (reply.status, reply.body) == (200, b'{"revision": 2, "deleted": 0}')

    def test_queued_is_202_without_a_revision(self, frontend: Frontend) -> None:
        """Promise: a client can distinguish a queued write from a committed one."""
        for method, target in (("POST", "/key"), ("PUT", "/key/k"), ("DELETE", "/key/k")):
            reply = frontend.request(method, target + "?ack=queued", body=b'{"a": "1"}' if method != "DELETE" else b"")
            assert (reply.status, reply.body) == (202, b'{"ack": "queued"}')
            assert reply.headers["vaultdb-ack"] == "queued"

    def test_a_full_queue_falls_back_to_the_commit_and_says_so(self, frontend: Frontend) -> None:
        """Promise: if the queue is full, `ack=queued` waits for the commit, and both body and header say
        "committed".
        """
        frontend.backends.queue_is_full = True
        reply = frontend.request("POST", "/key?ack=queued", body=b'{"a": "1"}')
        assert (reply.status, reply.body) == (200, b'{"revision": 1, "ack": "committed"}')
        assert (reply.headers["vaultdb-ack"], reply.headers["etag"]) == ("committed", '"1"')

    @pytest.mark.parametrize(
        ("body", "phrase"),
        [
            (b'{"a": 1}', 'the value of "a" is a number; values must be JSON strings'),
            (b'{"a": null}', 'the value of "a" is null'),
            (b'{"a": true}', 'the value of "a" is true'),
            (b'{"a": {"b": "c"}}', 'the value of "a" is an object'),
            (b'{"a": ["b"]}', 'the value of "a" is an array'),
            (b'{"a": NaN}', 'the value of "a" is a number'),
            (b'["a"]', "the body is an array"),
            (b'"a"', "the body is a string"),
            (b"7", "the body is a number"),
            (b"{}", "the JSON object is empty"),
            (b"", "the body is not JSON"),
            (b'{"a": "1"', "the body is not JSON"),
            (b'{"a": "1"} x', "the body is not JSON"),
            (b"\xef\xbb\xbf{}", "the JSON object is empty"),
            (b'{"a": "\xff"}', "the body is not UTF-8"),
            ('{"a": "1"}'.encode("utf-16"), "the body appears to be encoded as UTF-16"),
            (b'{"a": "1", "a": "2"}', 'the key "a" is given twice'),
            (b'{"a": "\\ud800"}', "unpaired surrogate"),
            (b'{"\\udc00": "1"}', "unpaired surrogate"),
            (b'{"": "1"}', "the key is empty"),
            (b"[" * 100_000, "nested too deeply"),
            (b'{"a":' * 100_000, "nested too deeply"),
            (b'{"a": ' + b"9" * 10_000 + b"}", 'the value of "a" is a number'),
        ],
    )
    def test_a_bad_body_is_400_and_changes_nothing(self, frontend: Frontend, body: bytes, phrase: str) -> None:
        """Promise: a body that is not a JSON object of strings is rejected with a message that explains why."""
        assert phrase in problem(frontend.request("POST", "/key", body=body), 400, "bad_request")
        assert frontend.backends.data == {}

    def test_limits_of_a_write(self, frontend: Frontend) -> None:
        """Promise: the api rejects a write that exceeds a limit with a 413 that names the limit."""
        reply = frontend.request("PUT", "/key/k", body=b"x" * (limits.VALUE_BYTES_MAX + 1))
        assert str(limits.VALUE_BYTES_MAX) in problem(reply, 413, "too_large")
        at_limit = json.dumps({"k" * limits.KEY_BYTES_MAX: "x" * limits.VALUE_BYTES_MAX}).encode()
        assert frontend.request("POST", "/key", body=at_limit).status == 200
        over = json.dumps({"k" * (limits.KEY_BYTES_MAX + 1): "x"}).encode()
        assert str(limits.KEY_BYTES_MAX) in problem(frontend.request("POST", "/key", body=over), 413, "too_large")
        operations = {f"k{i}": "" for i in range(limits.COMMAND_OPERATIONS_MAX)}
        assert frontend.request("POST", "/key", body=json.dumps(operations).encode()).status == 200
        operations["more"] = ""
        detail = problem(frontend.request("POST", "/key", body=json.dumps(operations).encode()), 413, "too_large")
        assert str(limits.COMMAND_OPERATIONS_MAX) in detail
        large = json.dumps({f"k{i}": "x" * 1_000_000 for i in range(5)}).encode()
        assert str(limits.COMMAND_BYTES_MAX) in problem(frontend.request("POST", "/key", body=large), 413, "too_large")
        huge = b" " * (limits.HTTP_BODY_BYTES_MAX + 1)
        assert str(limits.HTTP_BODY_BYTES_MAX) in problem(frontend.request("POST", "/key", body=huge), 413, "too_large")

    @pytest.mark.parametrize(
        ("method", "target", "name"),
        [
            *(
                (method, target, name)
                for method, target in (("PUT", "/key/k"), ("DELETE", "/key/k"), ("POST", "/key"), ("POST", "/txn"))
                for name in ("Content-Range",)
            ),
            *((method, target, "If-Match") for method, target in (("POST", "/key"), ("DELETE", "/keys?prefix="))),
            *(("POST", target, "If-None-Match") for target in ("/key", "/txn", "/batch", "/key/k/increment", "/lease")),
            ("POST", "/cluster/leader", "Idempotency-Key"),
            ("POST", "/cluster/leader", "Vaultdb-Session"),
        ],
    )
    def test_unsupported_conditions_are_refused(self, frontend: Frontend, method: str, target: str, name: str) -> None:
        """Promise: a write with an unsupported condition is not executed."""
        body = b"" if method == "DELETE" else b'{"a": "1"}'
        assert name in problem(frontend.request(method, target, {name: '"1"'}, body), 501, "not_implemented")
        assert frontend.backends.data == {}

    @pytest.mark.parametrize(
        ("method", "target", "body"), [("PUT", "/key/k", b"v"), ("POST", "/key", b'{"k": "v"}'), ("GET", "/key/k", b"")]
    )
    @pytest.mark.parametrize("name", ["If-Unmodified-Since", "If-Modified-Since", "If-Range", "Range"])
    def test_date_conditions_and_range_headers_are_ignored(
        self, frontend: Frontend, method: str, target: str, body: bytes, name: str
    ) -> None:
        """Promise: RFC 9110 is followed. A server without modification dates must ignore date conditions (13.1.3,
        13.1.4), and may ignore ranges.
        """
        frontend.request("PUT", "/key/k", body=b"v")
        value = "bytes=0-0" if name == "Range" else "Thu, 01 Jan 2026 00:00:00 GMT"
        reply = frontend.request(method, target, {name: value}, body)
        assert (reply.status, frontend.backends.data[b"k"][0]) == (200, b"v")
        assert method != "GET" or reply.json == {"k": "v"}

    def test_an_encoded_body_is_refused(self, frontend: Frontend) -> None:
        """Promise: compressed bytes are not stored as if they were the value."""
        problem(frontend.request("PUT", "/key/k", {"Content-Encoding": "gzip"}, b"x"), 415, "unsupported_media")

    @pytest.mark.parametrize(("method", "target"), [("PUT", "/key/k"), ("DELETE", "/key/k"), ("POST", "/key")])
    @pytest.mark.parametrize(
        "headers",
        [
            {"Origin": "http://elsewhere.example"},
            {"Origin": "http://localhost:11100"},
            {"Origin": "http://localhost"},
            {"Origin": "null"},
            {"Origin": ""},
            {"Sec-Fetch-Site": "cross-site"},
            {"Sec-Fetch-Site": "same-site"},
            {"Sec-Fetch-Site": "cross-site", "Origin": "http://localhost:11000"},
        ],
    )
    def test_cross_origin_requests_cannot_write(
        self, frontend: Frontend, method: str, target: str, headers: dict[str, str]
    ) -> None:
        """Promise: a browser request from another site's page changes nothing. This prevents cross-site request
        forgery, since a text/plain POST needs no preflight.
        """
        body = b"" if method == "DELETE" else b'{"a": "1"}'
        headers = {"Host": "localhost:11000", "Content-Type": "text/plain", **headers}
        assert "another site" in problem(frontend.request(method, target, headers, body), 403, "forbidden")
        assert (frontend.backends.data, frontend.backends.proposals) == ({}, 0)

    @pytest.mark.parametrize(
        "headers",
        [
            {"Host": "localhost:11000", "Origin": "http://localhost:11000", "Sec-Fetch-Site": "same-origin"},
            {"Host": "LocalHost:11000", "Origin": "http://localhost:11000"},
            {"Host": "db.example", "Origin": "https://db.example"},
            {"Host": "localhost:80", "Origin": "http://localhost"},
            {"Host": "[::1]:11000", "Origin": "http://[::1]:11000"},
            {"Host": "localhost:11000", "Sec-Fetch-Site": "none"},
        ],
    )
    def test_same_origin_pages_and_programs_can_write(self, frontend: Frontend, headers: dict[str, str]) -> None:
        """Promise: a page from the same host and port may write, and so may any client that is not a browser."""
        assert frontend.request("PUT", "/key/k", headers, b"v").status == 200
        assert frontend.request("GET", "/key/k", {"Origin": "http://elsewhere.example"}).status == 200


class TestReads:
    def test_json_is_exact_and_keeps_unicode(self, frontend: Frontend) -> None:
        """Promise: the body is {"key": "value"} in unescaped UTF-8. The headers have the value's revision, the store's
        revision and the applied index.
        """
        frontend.request("PUT", "/key/%C3%A9", body='h\u00e9 "q"\n'.encode())
        frontend.request("PUT", "/key/other", body=b"")
        reply = frontend.request("GET", "/key/%C3%A9")
        assert reply.body == '{"\u00e9": "h\u00e9 \\"q\\"\\n"}'.encode()
        assert reply.headers["etag"] == '"1"'
        assert (reply.headers["vaultdb-revision"], reply.headers["vaultdb-applied-index"]) == ("2", "3")

    def test_missing_is_404(self, frontend: Frontend) -> None:
        """Promise: a missing key is not an empty value."""
        reply = frontend.request("GET", "/key/nothing")
        assert "nothing" in problem(reply, 404, "not_found")
        assert reply.headers["vaultdb-revision"] == "0"

    @pytest.mark.parametrize(
        ("query", "linearizable"), [("", 1), ("?consistency=linearizable", 1), ("?consistency=stale", 0)]
    )
    def test_consistency_is_linearizable_unless_stale_is_asked(
        self, frontend: Frontend, query: str, linearizable: int
    ) -> None:
        """Promise: a read is stale only if the client asks for that."""
        frontend.request("PUT", "/key/k", body=b"v")
        assert frontend.request("GET", "/key/k" + query).status == 200
        assert frontend.backends.linearizable_reads == linearizable

    @pytest.mark.parametrize("accept", ["application/json", "text/html, application/*;q=0", "*/*;q=0"])
    def test_a_binary_value_is_406_for_clients_that_accept_only_json(self, frontend: Frontend, accept: str) -> None:
        """Promise: a binary value is never altered to fit into JSON. The error message says which Accept header
        to use.
        """
        frontend.request("PUT", "/key/k", body=b"\xff")
        reply = frontend.request("GET", "/key/k", {"Accept": accept})
        assert "Accept: application/octet-stream" in problem(reply, 406, "not_acceptable")

    @pytest.mark.parametrize("accept", [None, "*/*", "text/html, */*;q=0.8", "application/json, application/*;q=0.1"])
    def test_a_binary_value_is_returned_raw(self, frontend: Frontend, accept: str | None) -> None:
        """Promise: `curl` shows any value."""
        frontend.request("PUT", "/key/k", body=b"\xff\x00")
        reply = frontend.request("GET", "/key/k", {} if accept is None else {"Accept": accept})
        assert (reply.status, reply.body) == (200, b"\xff\x00")
        assert (reply.headers["content-type"], reply.headers["etag"]) == ("application/octet-stream", '"1"')

    def test_no_representation_of_a_value_is_cacheable(self, frontend: Frontend) -> None:
        """Promise: responses are not cached. The JSON and raw forms have the same entity tag, so a browser could
        confuse them.
        """
        frontend.request("PUT", "/key/k", body=b"v")
        for headers in ({}, {"Accept": "application/octet-stream"}, {"If-None-Match": '"1"'}):
            assert frontend.request("GET", "/key/k", headers).headers["cache-control"] == "no-store"

    @pytest.mark.parametrize(
        ("tag", "status"), [('"1"', 200), ('"7", "1"', 200), ("*", 200), ('"2"', 412), ('"2", W/"1"', 412), ("1", 400)]
    )
    def test_if_match(self, frontend: Frontend, tag: str, status: int) -> None:
        """Promise: a read with If-Match returns a matching revision or fails."""
        frontend.request("PUT", "/key/k", body=b"v")
        reply = frontend.request("GET", "/key/k", {"If-Match": tag})
        assert reply.status == status
        assert status == 400 or reply.headers["etag"] == '"1"'
        assert frontend.request("GET", "/key/none", {"If-Match": tag}).status == (400 if status == 400 else 404)

    @pytest.mark.parametrize(
        ("method", "target", "headers"),
        [
            ("GET", "/key/k", {}),
            ("GET", "/key/k", {"If-None-Match": '"1"'}),
            ("GET", "/key/none", {}),
            ("PUT", "/key/k", {}),
            ("DELETE", "/key/k", {"If-Match": '"9"'}),
            ("OPTIONS", "/key/k", {}),
            ("PATCH", "/key/k", {}),
            ("GET", "/nothing", {}),
            ("GET", "/", {}),
            ("GET", "/health/live", {}),
            ("GET", "/key/k?x=1", {}),
        ],
    )
    def test_every_response_is_marked_as_coming_from_a_node(
        self, frontend: Frontend, method: str, target: str, headers: dict[str, str]
    ) -> None:
        """Promise: clients can tell a node's 404 from that of a proxy."""
        frontend.request("PUT", "/key/k", body=b"v")
        assert frontend.request(method, target, headers).headers["vaultdb-api"] == "1"

    @pytest.mark.parametrize(
        ("accept", "raw"),
        [
            ("*/*", False),
            ("application/json", False),
            ("application/octet-stream", True),
            ("application/octet-stream, */*;q=0.1", True),
            ("application/json;q=0.5, application/octet-stream", True),
            ("application/json, application/octet-stream;q=0.5", False),
            ("application/octet-stream;q=0", False),
            ("application/octet-stream;q=x", False),
            ("text/html,application/xhtml+xml,*/*;q=0.8", False),
        ],
    )
    def test_accept_chooses_the_form(self, frontend: Frontend, accept: str, raw: bool) -> None:
        frontend.request("PUT", "/key/k", body=b"v")
        reply = frontend.request("GET", "/key/k", {"Accept": accept})
        assert reply.body == (b"v" if raw else b'{"k": "v"}')
        assert reply.headers["vary"] == "accept", "or a cache would answer one form with the other"

    @pytest.mark.parametrize(
        ("tag", "status"), [('"1"', 304), ('W/"1"', 304), ('"7", "1"', 304), ("*", 304), ('"2"', 200), ("1", 200)]
    )
    def test_if_none_match(self, frontend: Frontend, tag: str, status: int) -> None:
        """Promise: a client that has the revision gets no body."""
        frontend.request("PUT", "/key/k", body=b"v")
        reply = frontend.request("GET", "/key/k", {"If-None-Match": tag})
        assert (reply.status, reply.headers["etag"]) == (status, '"1"')
        assert (reply.body == b"") == (status == 304)
        assert ("content-type" in reply.headers) == (status == 200)
        head = frontend.request("HEAD", "/key/k", {"If-None-Match": tag})
        assert (head.status, head.stable_headers) == (status, reply.stable_headers)

    def test_head_is_get_without_the_body(self, frontend: Frontend) -> None:
        frontend.request("PUT", "/key/k", body=b"v")
        head, get = frontend.request("HEAD", "/key/k"), frontend.request("GET", "/key/k")
        assert (head.status, head.body, head.stable_headers) == (200, b"", get.stable_headers)
        frontend.request("PUT", "/key/k", body=b"\xff")
        for target in ("/key/k", "/key/none", "/key/", "/key/k?x=1", "/nothing", "/", "/digest", "/health/ready"):
            head, get = frontend.request("HEAD", target), frontend.request("GET", target)
            assert (head.status, head.body, head.stable_headers) == (get.status, b"", get.stable_headers), target

    def test_a_read_has_no_body(self, frontend: Frontend) -> None:
        """Promise: an unexpected body is rejected, not silently ignored."""
        for method in ("GET", "DELETE"):
            assert "no body" in problem(frontend.request(method, "/key/k", body=b"x"), 400, "bad_request")
        for target in ("/status", "/health/live", "/health/ready", "/digest"):
            assert "no body" in problem(frontend.request("GET", target, body=b"x"), 400, "bad_request")


class TestKeys:
    @pytest.mark.parametrize(
        ("path", "key"),
        [
            ("a/b", b"a/b"),
            ("a//b", b"a//b"),
            ("/a", b"/a"),
            ("//", b"//"),
            ("a/", b"a/"),
            ("a%2Fb", b"a/b"),
            ("a+b", b"a+b"),
            ("a%20b", b"a b"),
            ("a%3Fb%23", b"a?b#"),
            ("a%0Ab", b"a\nb"),
            ("a%00b", b"a\x00b"),
            (".", b"."),
            ("..", b".."),
            ("a/../b/./c", b"a/../b/./c"),
            ("%F0%9F%92%B9", "\N{CHART WITH UPWARDS TREND AND YEN SIGN}".encode()),
            ("100%25", b"100%"),
            ("status", b"status"),
            ("k" * limits.KEY_BYTES_MAX, b"k" * limits.KEY_BYTES_MAX),
            (quote("\u00e9" * (limits.KEY_BYTES_MAX // 2)), "\u00e9".encode() * (limits.KEY_BYTES_MAX // 2)),
        ],
    )
    def test_a_key_is_the_decoded_rest_of_the_path(self, frontend: Frontend, path: str, key: bytes) -> None:
        """Promise: a key may be any UTF-8 string. Slashes are not merged, dots are not resolved, and there is no
        redirect.

        Catches: a route pattern that stops at a newline.
        """
        assert frontend.request("PUT", f"/key/{path}", body=b"v").status == 200
        assert frontend.backends.data == {key: (b"v", 1)}
        assert frontend.request("GET", f"/key/{path}").json == {key.decode(): "v"}
        assert frontend.request("DELETE", f"/key/{path}").json["deleted"] == 1

    def test_the_route_itself_may_be_encoded(self, frontend: Frontend) -> None:
        frontend.request("PUT", "/%6Bey/k", body=b"v")
        assert frontend.backends.data == {b"k": (b"v", 1)}

    @pytest.mark.parametrize(
        ("path", "status", "phrase"),
        [
            ("", 400, "the key is empty"),
            ("%FF", 400, "not UTF-8"),
            ("a%C3", 400, "not UTF-8"),
            ("%ED%A0%80", 400, "not UTF-8"),
            ("k" * (limits.KEY_BYTES_MAX + 1), 413, str(limits.KEY_BYTES_MAX)),
        ],
    )
    def test_bad_keys_are_refused(self, frontend: Frontend, path: str, status: int, phrase: str) -> None:
        for method in ("GET", "PUT", "DELETE"):
            code = "too_large" if status == 413 else "bad_request"
            assert phrase in problem(frontend.request(method, f"/key/{path}"), status, code)


class TestRoutes:
    @pytest.mark.parametrize(
        ("target", "allowed"),
        [
            ("/key", "OPTIONS, POST"),
            ("/key/k", "DELETE, GET, HEAD, OPTIONS, PUT"),
            ("/key/", "DELETE, GET, HEAD, OPTIONS, PUT"),
            ("/", "GET, HEAD, OPTIONS"),
            ("/status", "GET, HEAD, OPTIONS"),
            ("/digest", "GET, HEAD, OPTIONS"),
            ("/health/live", "GET, HEAD, OPTIONS"),
            ("/health/ready", "GET, HEAD, OPTIONS"),
        ],
    )
    def test_methods(self, frontend: Frontend, target: str, allowed: str) -> None:
        """Promise: an unsupported method gets 405 with the allowed methods, which OPTIONS also lists."""
        for method in ("PATCH", "POST" if target != "/key" else "GET"):
            reply = frontend.request(method, target)
            problem(reply, 405, "method_not_allowed")
            assert reply.headers["allow"] == allowed
        reply = frontend.request("OPTIONS", target)
        assert (reply.status, reply.body, reply.stable_headers) == (204, b"", {"allow": allowed, "vaultdb-api": "1"})

    @pytest.mark.parametrize("target", ["/nothing", "/keys/", "/status/", "//status", "//key/k", "/KEY/k", "/key%00"])
    def test_other_paths_are_404(self, frontend: Frontend, target: str) -> None:
        problem(frontend.request("GET", target), 404, "not_found")

    @pytest.mark.parametrize(
        ("method", "target", "phrase"),
        [
            ("GET", "/key/k?x=1", 'the parameter "x" is unknown; the valid parameters are consistency'),
            ("PUT", "/key/k?consistency=stale", 'the parameter "consistency" is unknown; the valid parameters are ack'),
            ("GET", "/key/k?consistency=eventual", "'linearizable', 'bounded', 'session' or 'stale'"),
            ("POST", "/key?ack=none", "'committed' or 'queued'"),
            ("GET", "/key/k?consistency=stale&consistency=stale", "given twice"),
            ("GET", "/status?x", 'the parameter "x" is unknown; this route takes no parameters'),
            ("GET", "/health/live?%FF=1", "is unknown"),
            ("GET", "/health/ready?x", 'the parameter "x" is unknown; this route takes no parameters'),
            ("GET", "/key/k?" + "&".join(f"p{i}=" for i in range(40)), "more than"),
        ],
    )
    def test_unknown_parameters_are_named(self, frontend: Frontend, method: str, target: str, phrase: str) -> None:
        """Promise: a misspelt parameter is rejected, instead of silently leaving the default in effect."""
        assert phrase in problem(frontend.request(method, target), 400, "bad_request")

    @pytest.mark.parametrize("host", ["vault_1:11000", "a..b", "x" * 70, "", "x:0", "[::1%eth0]"])
    def test_the_host_need_not_be_a_dns_name(self, frontend: Frontend, host: str) -> None:
        assert frontend.request("GET", "/health/live", {"Host": host}).status == 200

    def test_index_and_health(self, frontend: Frontend) -> None:
        assert frontend.request("GET", "/").json["name"] == "VaultDB"
        for path, body in (("/health/live", b'{"live": true}'), ("/health/ready", b'{"ready": true}')):
            reply = frontend.request("GET", path)
            assert (reply.status, reply.body) == (200, body)
            assert frontend.request("HEAD", path).stable_headers == reply.stable_headers

    def test_not_ready_is_503_with_the_reason(self, frontend: Frontend) -> None:
        frontend.backends.failure = Unavailable("there is no leader")
        assert "there is no leader" in problem(frontend.request("GET", "/health/ready"), 503, "unavailable")
        assert frontend.request("GET", "/health/live").status == 200

    def test_digest(self, frontend: Frontend) -> None:
        async def expected_digest() -> Digest:
            node = LoopNode()
            node.backends.write(commands.put([(b"k", b"v")]))
            return await node.digest()

        frontend.request("PUT", "/key/k", body=b"v")
        digest = frontend.request("GET", "/digest").json
        assert digest == asyncio.run(expected_digest())._asdict()


class TestOutcomes:
    @pytest.mark.parametrize(
        ("failure", "status", "code"),
        [
            (Busy("too many proposals"), 429, "busy"),
            (Unavailable("no quorum"), 503, "unavailable"),
            (NotLeader("no leader"), 503, "not_leader"),
            (BadRequest("no"), 400, "bad_request"),
        ],
    )
    def test_rejected_says_that_nothing_happened(
        self, frontend: Frontend, failure: VaultError, status: int, code: str
    ) -> None:
        """Promise: the code, message, Retry-After and outcome of a rejection reach the client unchanged."""
        frontend.backends.failure = failure
        for method, target in (("PUT", "/key/k"), ("GET", "/key/k")):
            reply = frontend.request(method, target)
            assert problem(reply, status, code) == str(failure)
            expected = None if failure.retry_after_s is None else str(failure.retry_after_s)
            assert reply.headers.get("retry-after") == expected

    def test_an_unknown_outcome_is_distinguishable(self, fake_frontend: Frontend) -> None:
        """Promise: a write that may have taken effect gets 504 with the outcome "unknown", never a rejection.
        test_cluster_contract.py checks this with a real process and its deadline.
        """
        fake_frontend.backends.failure = Unknown("no answer")
        problem(fake_frontend.request("PUT", "/key/k", body=b"v"), 504, "unknown_outcome", "unknown")

    def test_a_bug_is_500_without_a_traceback(self, fake_frontend: Frontend) -> None:
        """Promise: an unexpected exception leaks no details, and the outcome is reported as unknown."""
        fake_frontend.backends.failure = ZeroDivisionError("secret")  # type: ignore[assignment]
        with capture_logs() as logged:
            reply = fake_frontend.request("PUT", "/key/k", body=b"v")
        assert "secret" not in problem(reply, 500, "internal_error", "unknown")
        assert b"Traceback" not in reply.body
        assert [entry["event"] for entry in logged] == ["request failed"]


@pytest.mark.parametrize("target", ["/", "/docs", "/digest", "/key/k", "/txn"])
def test_options_takes_any_body(frontend: Frontend, target: str) -> None:
    assert frontend.request("OPTIONS", target, body=b"hello").status == 204


@pytest.mark.parametrize("target", ["/", "/docs", "/status"])
def test_a_get_may_have_a_type_but_no_body(frontend: Frontend, target: str) -> None:
    """Planted bug: the request for Flask is built with Werkzeug's test client, which drops the body and generates one
    for this content type.
    """
    assert frontend.request("GET", target, {"Content-Type": "multipart/form-data"}).status == 200
    assert "no body" in problem(frontend.request("GET", target, body=b"x"), 400, "bad_request")


def test_an_admin_request_that_hits_a_fault_is_logged_as_answered() -> None:
    """Catches: the audit log recorded that the client had not waited for the response."""
    frontend = HttpFrontend()
    frontend.backends.failure = ZeroDivisionError("secret")  # type: ignore[assignment]
    with capture_logs() as logged:
        assert frontend.request("POST", "/cluster/leader").status == 500
    assert [entry["status"] for entry in logged if "order" in entry] == [500]


def test_a_fault_in_the_authenticator_is_an_internal_error() -> None:
    """An exception in the authentication hook gives 500, even for a path that has no Flask route."""

    def enter(*_: object) -> Any:
        raise ZeroDivisionError("secret")

    client = create_app(BlockingService(LoopNode()), enter).test_client()
    for path in ("/status", "/nope"):
        answer = client.get(path)
        assert (answer.status_code, json.loads(answer.data)["code"]) == (500, "internal_error")


def test_flasks_own_client_works() -> None:
    """Promise: create_app is an ordinary Flask application."""
    client = ServiceFrontend().app.test_client()
    assert client.post("/key", data=b'{"k": "v"}').json == {"revision": 1}
    assert client.get("/key/k").json == {"k": "v"}
