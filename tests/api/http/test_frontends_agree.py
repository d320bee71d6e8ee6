"""A real node, Flask without the fast path, and `flask_app.create_app` answer the same requests with the same bytes."""

from __future__ import annotations

import pytest

from tests.api.frontends import FlaskFrontend, ServiceFrontend
from tests.api.http.test_cluster_contract import NEW, body
from tests.api.http.test_contract import RAW
from tests.api.server import ApiServer
from vaultdb import limits

Script = list[tuple[str, str, dict[str, str], bytes]]
"""A sequence of requests, each with its method, target, headers and body."""

KEYS: Script = [
    ("POST", "/key", {}, b'{"a": "1", "b": "2"}'),
    ("GET", "/key/a", {}, b""),
    ("GET", "/key/a?consistency=stale", RAW, b""),
    ("HEAD", "/key/a", {}, b""),
    ("HEAD", "/key/none", {}, b""),
    ("GET", "/key/a", {"If-None-Match": '"1"'}, b""),
    ("GET", "/key/none", RAW, b""),
    ("PUT", "/key/a", {}, b"\xff"),
    ("GET", "/key/a", {}, b""),
    ("PUT", "/key/a?ack=queued", {}, b"v"),
    ("DELETE", "/key/a", {}, b""),
    ("DELETE", "/key/a", {}, b""),
    ("PUT", "/key/", {}, b"v"),
    ("PUT", "/key/%FF", {}, b"v"),
    ("POST", "/key", {}, b"nonsense"),
    ("POST", "/key/k", {}, b"x"),
    ("PATCH", "/key/k", {}, b"x"),
    ("PUT", "/key", {}, b"x"),
    ("OPTIONS", "/key", {}, b""),
    ("OPTIONS", "/key/a//b", {}, b""),
    ("OPTIONS", "/status", {}, b""),
    ("OPTIONS", "/health/ready?x=y", {}, b""),
    ("HEAD", "/key/a", {"If-None-Match": "*"}, b""),
    ("HEAD", "/digest", {}, b""),
    ("HEAD", "/health/ready", {}, b""),
    ("HEAD", "/status?x=y", {}, b""),
    ("GET", "/status", {}, b"x"),
    ("POST", "/status", {}, b"x"),
    ("PURGE", "/key/a", {}, b""),
    ("PUT", "/key/a", {"Origin": "null"}, b"v"),
    ("POST", "/key", {"Sec-Fetch-Site": "cross-site"}, b'{"a": "1"}'),
    ("GET", "/nothing", {}, b""),
    ("POST", "/nothing", {}, b"x"),
    ("GET", "/", {}, b""),
    ("GET", "/digest", {}, b""),
    ("GET", "/health/live", {}, b""),
    ("GET", "/health/ready", {}, b""),
    ("GET", "/key/a?x=y", {}, b""),
    ("PUT", "/key/a", {"If-Match": '"1"'}, b"v"),
    ("GET", "/key/a", {"If-Match": '"1"'}, b""),
    ("PUT", "/key/a", {}, b"x" * (limits.VALUE_BYTES_MAX + 1)),
]

WRITES: Script = [
    ("PUT", "/key/k?ttl_ms=100000", {"If-None-Match": "*", "Idempotency-Key": "1"}, b"v"),
    ("PUT", "/key/k?ttl_ms=100000", {"If-None-Match": "*", "Idempotency-Key": "1"}, b"v"),
    ("PUT", "/key/k", {"If-None-Match": "*", "Idempotency-Key": "1"}, b"v"),
    ("PUT", "/key/k", {"If-Match": '"9"'}, b"v"),
    ("DELETE", "/key/k", {"If-Match": '"1"'}, b""),
    ("DELETE", "/key/k", {"If-Match": "nonsense"}, b""),
    (
        "POST",
        "/txn",
        {},
        b'{"compare": [{"key": "k", "exists": false}], "then": [{"put": "k", "value": "\xc3\xa9"}, {"get": "k"}]}',
    ),
    ("POST", "/txn", {}, b'{"then": [{"get": 1}]}'),
    (
        "POST",
        "/batch",
        {"Idempotency-Key": "b"},
        b'{"operations": [{"increment": "k"}, {"increment": "n"}, {"get": "k"}]}',
    ),
    (
        "POST",
        "/batch",
        {"Idempotency-Key": "b"},
        b'{"operations": [{"increment": "k"}, {"increment": "n"}, {"get": "k"}]}',
    ),
    ("POST", "/key/n/increment", {}, b'{"by": 5, "max": 3}'),
    ("POST", "/key/n/increment", {}, b""),
    ("POST", "/lease", {"Idempotency-Key": "l"}, b'{"ttl_ms": 5000}'),
    ("POST", "/lease", {"Idempotency-Key": "l"}, b'{"ttl_ms": 5000}'),
    ("DELETE", "/lease/1", {}, b""),
    ("POST", "/session", {"Idempotency-Key": "s"}, b'{"ttl_ms": 10000}'),
    ("PUT", "/key/k", {"Vaultdb-Session": "ab; seq=1; lowest=1"}, b"v"),
    ("DELETE", "/keys", {}, b""),
    ("DELETE", "/keys?prefix=", {}, b""),
    ("GET", "/", {}, b""),
    ("POST", "/key/k", {}, b""),
    ("PATCH", "/key/k/increment", {}, b""),
    ("PUT", "/txn", {}, b"x"),
    ("HEAD", "/batch", {}, b""),
]

CLUSTER: Script = [
    ("GET", "/cluster/members", {}, b""),
    ("HEAD", "/cluster/members", {}, b""),
    ("HEAD", "/cluster/members?x", {}, b""),
    ("POST", "/cluster/members", {}, body(NEW)),
    ("POST", "/cluster/members", {}, b"{"),
    ("POST", "/cluster/members", {"Content-Type": "application/x-www-form-urlencoded"}, body(NEW)),
    ("POST", "/cluster/members", {"Content-Encoding": "gzip"}, body(NEW)),
    ("POST", "/cluster/members", {"If-Match": '"1"'}, body(NEW)),
    ("POST", "/cluster/members", {"Origin": "null"}, b"x" * (limits.ADMIN_BODY_BYTES_MAX + 1)),
    ("POST", "/cluster/members", {}, b"x" * (limits.ADMIN_BODY_BYTES_MAX + 1)),
    ("DELETE", "/cluster/members/1", {}, b""),
    ("DELETE", "/cluster/members/x", {}, b""),
    ("DELETE", "/cluster/members/%FF", {}, b""),
    ("POST", "/cluster/leader", {}, b'{"id": 1}'),
    ("PUT", "/cluster/leader", {}, b""),
    ("OPTIONS", "/cluster/leader", {}, b""),
    ("GET", "/cluster/health?all=1", {}, b""),
    ("GET", "/cluster/version", {}, b""),
    ("HEAD", "/cluster/version", {}, b""),
    ("POST", "/cluster/version", {}, b"[1]"),
    ("POST", "/cluster/nothing", {}, b"x"),
]


@pytest.mark.system
@pytest.mark.parametrize("script", [KEYS, WRITES, CLUSTER], ids=["keys", "writes", "cluster"])
def test_the_frontends_give_byte_identical_responses(server: ApiServer, script: Script) -> None:
    """Promise: the status, headers and body are the same on every front end."""
    server.backends.reset()
    flask, service = FlaskFrontend(), ServiceFrontend()
    for method, target, headers, sent in script:
        replies = [way.request(method, target, headers, sent) for way in (flask, service, server)]
        results = [(reply.status, reply.stable_headers, reply.body) for reply in replies]
        assert results[0] == results[1] == results[2], f"{method} {target}"
