"""Contract tests of the membership API. They run against Flask, the node's own HTTP server, and a real process."""

from __future__ import annotations

import json
from contextlib import closing
from typing import Any

import pytest

from tests.api.frontends import Frontend, HttpFrontend
from tests.api.http.test_contract import problem
from tests.api.server import ApiServer
from vaultdb import limits
from vaultdb.api.http.blueprints import cluster
from vaultdb.errors import Busy, ChangeRefused, Unavailable, Unknown, VaultError

NEW = {"change": "add", "name": "node5", "host": "10.0.0.5", "http_port": 11005, "peer_port": 12005, "native_port": 1}


def body(value: Any) -> bytes:
    return json.dumps(value).encode()


@pytest.mark.parametrize(
    ("method", "target", "value", "operation"),
    [
        ("GET", "/cluster/members", None, ("members", None)),
        ("GET", "/cluster/members?consistency=linearizable", None, ("members", None)),
        ("GET", "/cluster/members?consistency=stale", None, ("members_here", None)),
        ("POST", "/cluster/members", NEW, ("change", [NEW])),
        ("POST", "/cluster/members", NEW | {"id": 7}, ("change", [NEW | {"id": 7}])),
        ("POST", "/cluster/members", {"change": "promote", "id": 5}, ("change", [{"change": "promote", "id": 5}])),
        ("POST", "/cluster/members", {"change": "demote", "id": 0}, ("change", [{"change": "demote", "id": 0}])),
        (
            "POST",
            "/cluster/members",
            {"changes": [{"change": "promote", "id": 5}, {"change": "remove", "id": 1}]},
            ("change", [{"change": "promote", "id": 5}, {"change": "remove", "id": 1}]),
        ),
        ("DELETE", "/cluster/members/3", None, ("change", [{"change": "remove", "id": 3}])),
        ("DELETE", "/cluster/members/10000", None, ("change", [{"change": "remove", "id": 10_000}])),
        ("POST", "/cluster/leader", {"id": 2}, ("transfer", 2)),
        ("POST", "/cluster/leader", {}, ("transfer", -1)),
        ("POST", "/cluster/leader", None, ("transfer", -1)),
        ("GET", "/cluster/version", None, ("versions", None)),
        ("POST", "/cluster/version", {}, ("upgrade", None)),
        ("POST", "/cluster/version", None, ("upgrade", None)),
    ],
)
def test_requests_become_operations(
    frontend: Frontend, method: str, target: str, value: Any, operation: tuple[str, Any]
) -> None:
    """Promise: each request becomes one admin operation, whose result is the response body."""
    reply = frontend.request(method, target, body=b"" if value is None else body(value))
    assert (reply.status, reply.json["asked"]) == (200, operation[0])
    assert reply.headers["content-type"] == "application/json"
    assert frontend.backends.admin_requests == [operation]


@pytest.mark.parametrize(
    ("sent", "phrase"),
    [
        (b"", "the body is not JSON"),
        (b"nonsense", "the body is not JSON"),
        (b"\xff", "the body is not UTF-8"),
        (b"[]", "the body is an array; it must be a JSON object"),
        (b"[" * 60_000, "too deep"),
        (
            b'{"change": "promote", "id": ' + b"9" * 5_000 + b"}",
            'the field "id" is a number; it must be a 64-bit integer',
        ),
        (b'{"change": "promote", "id": 1, "id": 2}', 'the field "id" is given twice'),
        (body({}), 'the field "change" must be "add", "promote", "demote", "spare" or "remove"'),
        (body({"change": "grow"}), 'the field "change" must be "add", "promote", "demote", "spare" or "remove"'),
        (body({"change": ["add"]}), 'the field "change" must be "add", "promote", "demote", "spare" or "remove"'),
        (body({"change": "promote"}), 'the field "id" is missing'),
        (body({"change": "promote", "id": -1}), 'the field "id" must be greater than or equal to 0; it is -1'),
        (body({"change": "promote", "id": 10_001}), 'the field "id" must be less than or equal to 10000'),
        (body({"change": "promote", "id": "5"}), 'the field "id" is a string; it must be a 64-bit integer'),
        (body({"change": "promote", "id": True}), 'the field "id" is true; it must be a 64-bit integer'),
        (body({"change": "promote", "id": 5, "now": 1}), 'the field "now" is unknown; valid fields: change, id'),
        (body(NEW | {"http_port": 0}), 'the field "http_port" must be greater than or equal to 1; it is 0'),
        (body(NEW | {"peer_port": 65_536}), 'the field "peer_port" must be less than or equal to 65535'),
        (body(NEW | {"native_port": None}), 'the field "native_port" is null; it must be a 64-bit integer'),
        (body(NEW | {"name": "Node5"}), 'the field "name" must be 1 to 32 lower-case letters, digits or hyphens'),
        (body(NEW | {"name": "n" * 33}), 'the field "name" must be 1 to 32 lower-case letters, digits or hyphens'),
        (body(NEW | {"name": "node5\n"}), 'the field "name" must be 1 to 32 lower-case letters, digits or hyphens'),
        (body(NEW | {"host": "10.0.0.5:1"}), 'the field "host" must be a host name or an IP address, without a port'),
        (body(NEW | {"host": "\ud800"}), 'the field "host" must'),
        (body({name: value for name, value in NEW.items() if name != "host"}), 'the field "host" is missing'),
        (body(NEW | {"port": 1}), 'the field "port" is unknown'),
        (body({"changes": []}), 'the field "changes" must be a non-empty array'),
        (body({"changes": {}}), 'the field "changes" is an object; it must be an array'),
        (body({"changes": [NEW], "id": 1}), 'the field "id" is unknown; valid fields: changes'),
        (body({"changes": [1]}), "changes[0] is a number; it must be a JSON object"),
        (body({"changes": [NEW, {"change": "remove"}]}), 'changes[1]: the field "id" is missing'),
    ],
)
def test_bad_changes_are_refused_by_field(frontend: Frontend, sent: bytes, phrase: str) -> None:
    """Promise: an invalid change never reaches the cluster, and the error message names the field."""
    assert phrase in problem(frontend.request("POST", "/cluster/members", body=sent), 400, "bad_request")
    assert frontend.backends.admin_requests == []


@pytest.mark.parametrize(
    ("method", "target", "sent", "phrase"),
    [
        ("POST", "/cluster/leader", body({"id": "node1"}), 'the field "id" is a string; it must be a 64-bit integer'),
        ("POST", "/cluster/leader", body({"name": "node1"}), 'the field "name" is unknown; valid fields: id'),
        ("POST", "/cluster/leader", body([]), "the body is an array; it must be a JSON object"),
        ("POST", "/cluster/version", body({"peers": 4}), 'the field "peers" is unknown'),
        ("PUT", "/log-level", body({"level": "loud"}), "the field \"level\" must be 'debug', 'info', 'warning' or"),
        ("PUT", "/log-level", body({}), 'the field "level" is missing'),
        (
            "GET",
            "/cluster/version?consistency=stale",
            b"",
            'the parameter "consistency" is unknown; this route takes no parameters',
        ),
        ("DELETE", "/cluster/members/node1", b"", 'the member id in the path is "node1"; it must be a number'),
        ("DELETE", "/cluster/members/-1", b"", 'the member id in the path is "-1"'),
        ("DELETE", "/cluster/members/10001", b"", "from 0 to 10000"),
        ("DELETE", "/cluster/members/%C2%B2", b"", "it must be a number"),
        ("DELETE", "/cluster/members/1", b"x", "no body"),
        ("GET", "/cluster/members", b"x", "no body"),
        ("GET", "/cluster/members?x=1", b"", 'the parameter "x" is unknown; the valid parameters are consistency'),
        ("GET", "/cluster/members?consistency=none", b"", "'linearizable' or 'stale'"),
        ("POST", "/cluster/members?consistency=stale", body(NEW), 'the parameter "consistency" is unknown'),
        ("DELETE", "/cluster/members/1?x", b"", 'the parameter "x" is unknown; this route takes no parameters'),
    ],
)
def test_bad_requests_are_refused(frontend: Frontend, method: str, target: str, sent: bytes, phrase: str) -> None:
    assert phrase in problem(frontend.request(method, target, body=sent), 400, "bad_request")
    assert frontend.backends.admin_requests == []


def test_limits_of_a_change(frontend: Frontend) -> None:
    """Promise: a request at the limit succeeds. One above it gets a 413 that names the limit, and never reaches the
    cluster.
    """
    one = body({"change": "promote", "id": 5})
    assert frontend.request("POST", "/cluster/members", body=one.ljust(limits.ADMIN_BODY_BYTES_MAX)).status == 200
    over = frontend.request("POST", "/cluster/members", body=one.ljust(limits.ADMIN_BODY_BYTES_MAX + 1))
    assert str(limits.ADMIN_BODY_BYTES_MAX) in problem(over, 413, "too_large")
    changes = [{"change": "remove", "id": i} for i in range(cluster.CHANGES_MAX)]
    assert frontend.request("POST", "/cluster/members", body=body({"changes": changes})).status == 200
    over = frontend.request("POST", "/cluster/members", body=body({"changes": [*changes, changes[0]]}))
    assert str(cluster.CHANGES_MAX) in problem(over, 413, "too_large")
    assert len(frontend.backends.admin_requests) == 2


@pytest.mark.parametrize(
    ("target", "allowed", "wrong"),
    [
        ("/cluster/members", "GET, HEAD, OPTIONS, POST", "DELETE"),
        ("/cluster/members/1", "DELETE, OPTIONS", "GET"),
        ("/cluster/leader", "OPTIONS, POST", "GET"),
        ("/cluster/version", "GET, HEAD, OPTIONS, POST", "DELETE"),
    ],
)
def test_methods(frontend: Frontend, target: str, allowed: str, wrong: str) -> None:
    """Promise: an unsupported method gets 405 with the allowed methods, which OPTIONS also lists."""
    for method in (wrong, "PUT", "PATCH"):
        reply = frontend.request(method, target)
        problem(reply, 405, "method_not_allowed")
        assert reply.headers["allow"] == allowed
    reply = frontend.request("OPTIONS", target)
    assert (reply.status, reply.body, reply.stable_headers) == (204, b"", {"allow": allowed, "vaultdb-api": "1"})


@pytest.mark.parametrize("method", ["GET", "POST", "DELETE"])
@pytest.mark.parametrize("target", ["/cluster", "/cluster/", "/cluster/members/", "/cluster/members/1/2", "/cluster/x"])
def test_other_paths_are_404(frontend: Frontend, method: str, target: str) -> None:
    problem(frontend.request(method, target), 404, "not_found")


@pytest.mark.parametrize(
    ("method", "target"),
    [
        ("POST", "/cluster/members"),
        ("DELETE", "/cluster/members/1"),
        ("POST", "/cluster/leader"),
        ("POST", "/cluster/version"),
    ],
)
@pytest.mark.parametrize("headers", [{"Origin": "http://elsewhere.example"}, {"Sec-Fetch-Site": "cross-site"}])
def test_cross_origin_requests_cannot_change_members(
    frontend: Frontend, method: str, target: str, headers: dict[str, str]
) -> None:
    """Promise: as with other writes, a cross-site request from a browser changes nothing."""
    sent = body(NEW) if target == "/cluster/members" else b""
    reply = frontend.request(method, target, {"Host": "localhost:11000", **headers}, sent)
    assert "another site" in problem(reply, 403, "forbidden")
    assert frontend.backends.admin_requests == []


@pytest.mark.parametrize(
    ("failure", "status", "code", "outcome"),
    [
        (ChangeRefused("node5 lacks 900 entries"), 409, "change_refused", "rejected"),
        (Unavailable("there is no leader"), 503, "unavailable", "rejected"),
        (Busy("too much"), 429, "busy", "rejected"),
    ],
)
def test_refusals_are_passed_through(
    frontend: Frontend, failure: VaultError, status: int, code: str, outcome: str
) -> None:
    """Promise: the leader's error message and status reach the client."""
    frontend.backends.failure = failure
    for method, target in (("GET", "/cluster/members"), ("DELETE", "/cluster/members/1"), ("POST", "/cluster/leader")):
        assert problem(frontend.request(method, target), status, code, outcome) == str(failure)


@pytest.mark.system
def test_on_timeout_a_change_is_unknown_but_a_query_is_not() -> None:
    """Promise: on a timeout, a change gets 504 because it may have taken effect, and a query gets 503."""
    with closing(ApiServer(request_timeout_ms=500)) as server:
        server.wait_until_up()
        server.backends.failure = Unknown("silence")
        problem(server.request("PUT", "/key/k", body=b"v"), 504, "unknown_outcome", "unknown")
        problem(server.request("DELETE", "/cluster/members/1"), 504, "unknown_outcome", "unknown")
        problem(server.request("GET", "/cluster/members"), 503, "unavailable")


@pytest.mark.system
def test_a_chunked_body_is_read_completely(server: ApiServer) -> None:
    """Promise: a membership change may use chunked encoding, and the bytes after it are parsed as the next request."""
    server.backends.reset()
    with server.connect() as client:
        client.sendall(b"POST /cluster/members HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n")
        client.sendall(b'1c\r\n{"change": "promote", "id": \r\n')
        client.sendall(b"2\r\n5}\r\n0\r\n\r\n")
        assert client.recv(65536).startswith(b"HTTP/1.1 200 ")
        client.sendall(b"GET /health/live HTTP/1.1\r\nHost: x\r\n\r\n")
        assert client.recv(65536).startswith(b"HTTP/1.1 200 ")
    assert server.backends.admin_requests == [("change", [{"change": "promote", "id": 5}])]


def test_a_truncated_body_changes_nothing() -> None:
    """Promise: if a client disconnects in the middle of the body, nothing is executed. No thread waits for the body."""
    frontend = HttpFrontend()
    head = b"POST /cluster/members HTTP/1.1\r\nHost: x\r\nContent-Length: 40\r\n\r\n"
    assert frontend.send_part(head + b'{"change": "promote", "id": 5}') == b""
    assert frontend.backends.admin_requests == []
