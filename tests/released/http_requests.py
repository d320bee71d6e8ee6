"""The HTTP requests that are sent to record a release. They cover each route's writes, reads, conditions and errors.

Each recording stores its own requests, so this list may grow and change with the API.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from tests.released.documents import Document

RAW = {"Accept": "application/octet-stream"}
LINES = {"Accept": "application/x-ndjson"}
OTHER_SITE = {"Origin": "http://elsewhere.example"}


def ask(
    method: str,
    target: str,
    json: Any = None,
    *,
    headers: Mapping[str, str] | None = None,
    keep: Mapping[str, str] | None = None,
    by_shape: bool = False,
    **content: Any,
) -> Document:
    """Build an exchange. Set `by_shape` if the whole response differs from run to run. `content` holds further request
    fields, which are described in http_exchanges.py.
    """
    request: Document = {"method": method, "target": target}
    request |= {} if headers is None else {"headers": dict(headers)}
    request |= ({} if json is None else {"json": json}) | content
    return {"request": request} | ({"keep": dict(keep)} if keep else {}) | ({"by_shape": True} if by_shape else {})


def once(name: str) -> dict[str, str]:
    return {"Idempotency-Key": name}


def numbered(sequence: int, lowest: int = 1) -> dict[str, str]:
    return {"Vaultdb-Session": f"{{session}}; seq={sequence}; lowest={lowest}"}


VIEWS = [
    ask("GET", "/", by_shape=True),
    ask("HEAD", "/"),
    ask("OPTIONS", "/"),
    ask("GET", "/health/live"),
    ask("GET", "/health/ready"),
    ask("GET", "/status", by_shape=True),
    ask("GET", "/digest"),
    ask("GET", "/nothing"),
    ask("GET", "/status?verbose=1"),
    ask("POST", "/status"),
    ask("DELETE", "/txn"),
]

KEYS = [
    ask("POST", "/key", {"price": "100.50"}),
    ask("POST", "/key", {"a/1": "one", "a/2": "two", "a/3": "three", "b/1": "Börse"}),
    ask("GET", "/key/price"),
    ask("HEAD", "/key/price"),
    ask("GET", "/key/price", headers=RAW),
    ask("GET", "/key/price", headers={"If-None-Match": '"1"'}),
    ask("GET", "/key/price", headers={"If-Match": '"1"'}),
    ask("GET", "/key/price?consistency=stale"),
    ask("GET", "/key/price?consistency=session&min_revision=2"),
    ask("GET", "/key/price?consistency=bounded&max_staleness_ms=60000"),
    ask("GET", "/key/price?consistency=linearizable&min_revision=1"),
    ask("GET", "/key/price?consistency=strong"),
    ask("GET", "/key/price?consistency=bounded"),
    ask("GET", "/key/price?min_revision=x"),
    ask("GET", "/key/missing"),
    ask("GET", "/key/"),
    ask("PUT", "/key/limit", body="250"),
    ask("PUT", "/key/limit", body="251", headers={"Content-Type": "text/plain"}),
    ask("PUT", "/key/empty", body=""),
    ask("GET", "/key/empty"),
    ask("PUT", "/key/bytes", base64="/wD+AQ=="),
    ask("GET", "/key/bytes"),
    ask("GET", "/key/bytes", headers=RAW),
    ask("PUT", "/key/chunks", pieces=["one ", "two"]),
    ask("GET", "/key/chunks"),
    ask("PUT", "/key/dir//x%20y/%C3%A9%25", body="percent"),
    ask("GET", "/key/dir//x%20y/%C3%A9%25"),
    ask("GET", "/key/%FF"),
    ask("PUT", "/key/large", repeated={"text": "x", "times": 1_048_577}),
    ask("PUT", f"/key/{'k' * 4_097}", body="1"),
    ask("DELETE", "/key/empty"),
    ask("DELETE", "/key/empty"),
    ask("DELETE", "/key/price", body="a body"),
    ask("PUT", "/key/quick?ack=queued", body="1"),
    ask("PUT", "/key/sure?ack=committed", body="1"),
    ask("PUT", "/key/sure?ack=never", body="1"),
    ask("PUT", "/key/sure?unknown=1", body="1"),
    ask("OPTIONS", "/key/price"),
    ask("PATCH", "/key/price", body="1"),
    ask("GET", "/key"),
    ask("POST", "/key", body="{"),
    ask("POST", "/key", {}),
    ask("POST", "/key", {"a": 1}),
    ask("POST", "/key", body='{"a": "1", "a": "2"}'),
    ask("POST", "/key", ["a"]),
    ask("PUT", "/key/price", body="1", headers=OTHER_SITE),
    ask("PUT", "/key/price", body="1", headers={"Sec-Fetch-Site": "cross-site"}),
]

CONDITIONS = [
    ask("PUT", "/key/cas", body="100", headers={"If-None-Match": "*"}, keep={"cas": "revision"}),
    ask("PUT", "/key/cas", body="200", headers={"If-None-Match": "*"}),
    ask("PUT", "/key/cas", body="200", headers={"If-Match": '"{cas}"'}, keep={"next": "revision"}),
    ask("PUT", "/key/cas", body="300", headers={"If-Match": '"{cas}"'}),
    ask("PUT", "/key/cas", body="300", headers={"If-None-Match": '"{cas}", "9999"'}),
    ask("PUT", "/key/cas", body="400", headers={"If-Match": "*"}),
    ask("PUT", "/key/none", body="1", headers={"If-Match": "*"}),
    ask("PUT", "/key/cas", body="1", headers={"If-Match": 'W/"1"'}),
    ask("PUT", "/key/cas", body="1", headers={"If-Match": '"tag"'}),
    ask("DELETE", "/key/cas", headers={"If-Match": '"{next}"'}),
    ask("DELETE", "/key/cas", headers={"If-Match": "*"}),
    ask("POST", "/key", {"cas": "1"}, headers={"If-Match": "*"}),
    ask("PUT", "/key/cas", body="1", headers={"If-Unmodified-Since": "Thu, 01 Jan 2026 00:00:00 GMT"}),
]

COUNTERS = [
    ask("POST", "/key/position/increment"),
    ask("POST", "/key/position/increment", {"by": 41}),
    ask("POST", "/key/position/increment", {"by": -2, "min": 0, "max": 100}),
    ask("POST", "/key/position/increment", {"by": -50, "min": 0}),
    ask("POST", "/key/a/1/increment", {"by": 1}),
    ask("POST", "/key/position/increment", {"by": "1"}),
    ask("POST", "/key/position/increment", {"step": 1}),
    ask("GET", "/key/position"),
]

BOUND = [
    ask("PUT", "/key/quote?ttl_ms=86400000", body="100.5"),
    ask("GET", "/key/quote"),
    ask("PUT", "/key/quote?ttl_ms=0", body="100.5"),
    ask("POST", "/key?ttl_ms=86400000", {"quote/2": "1"}),
    ask("POST", "/lease", {"ttl_ms": 86_400_000}, keep={"lease": "lease"}),
    ask("PUT", "/key/worker?lease={lease}", body="alive"),
    ask("GET", "/key/worker"),
    ask("POST", "/lease/{lease}/keepalive"),
    ask("PUT", "/key/worker?lease={lease}&ttl_ms=1000", body="alive"),
    ask("DELETE", "/lease/{lease}"),
    ask("GET", "/key/worker"),
    ask("DELETE", "/lease/{lease}"),
    ask("POST", "/lease/{lease}/keepalive"),
    ask("PUT", "/key/worker?lease={lease}", body="alive"),
    ask("PUT", "/key/worker?lease=nonsense", body="alive"),
    ask("POST", "/lease", {"ttl_ms": 0}),
    ask("POST", "/lease", {}),
    ask("GET", "/lease"),
]

TRANSACTIONS = [
    ask(
        "POST",
        "/txn",
        {
            "compare": [{"key": "order/7", "exists": False}, {"key": "cash", "revision": 0}],
            "then": [{"put": "order/7", "value": "open"}, {"increment": "cash", "by": 100, "min": 0}],
            "else": [{"get": "order/7"}],
        },
        keep={"order": "revision"},
    ),
    ask(
        "POST",
        "/txn",
        {
            "compare": [{"key": "order/7", "exists": False}],
            "then": [{"put": "order/7", "value": "open"}],
            "else": [{"get": "order/7"}, {"get": "order/8"}],
        },
    ),
    ask(
        "POST",
        "/txn",
        {
            "compare": [
                {"key": "cash", "value": "100"},
                {"key": "cash", "value_base64": "OTk=", "relation": "<"},
                {"key": "order/7", "revision": 1, "relation": ">"},
                {"key": "order/7", "value": "closed", "relation": "!="},
            ],
            "then": [{"get": "cash"}],
        },
    ),
    ask(
        "POST",
        "/txn",
        {
            "then": [
                {"put": "order/8", "value_base64": "/w==", "ttl_ms": 86_400_000},
                {"get": "order/8"},
                {"delete": "order/7"},
                {"delete": "order/9"},
                {"increment": "cash", "by": -1, "min": 0, "max": 1000},
            ]
        },
    ),
    ask("POST", "/txn", {"then": [{"put": "x", "value": "1"}, {"increment": "cash", "by": -1000, "min": 0}]}),
    ask("GET", "/key/x"),
    ask("POST", "/txn", {"then": [{"put": "x", "value": "1", "lease": "1"}]}),
    ask("POST", "/txn", {"then": []}),
    ask("POST", "/txn", {"then": [{"put": "x"}]}),
    ask("POST", "/txn", {"then": [{"get": "x"}], "otherwise": []}),
    ask("POST", "/txn", {"compare": [{"key": "x", "exists": True, "relation": "<"}], "then": [{"get": "x"}]}),
    ask("POST", "/txn", body="nonsense"),
]

BATCHES = [
    ask(
        "POST",
        "/batch",
        {
            "operations": [
                {"put": "batch", "value": "1"},
                {"increment": "batch", "by": 4},
                {"put": "batch", "value": "x", "if_revision": 1},
                {"put": "batch/new", "value": "1", "if_revision": 0},
                {"increment": "a/1", "by": 1},
                {"delete": "batch/none"},
            ]
        },
    ),
    ask("POST", "/batch", {"operations": [{"get": "cash"}, {"get": "bytes"}, {"get": "none"}]}),
    ask("POST", "/batch", {"operations": [{"put": "batch", "value": "9"}]}, headers=once("batch-1")),
    ask("POST", "/batch", {"operations": [{"put": "batch", "value": "9"}]}, headers=once("batch-1")),
    ask("POST", "/batch", {"operations": []}),
    ask("POST", "/batch", {"operations": [{"put": "batch"}]}),
    ask("POST", "/batch", {}),
]

ONCE = [
    ask("POST", "/key/fills/increment", {"by": 100}, headers=once("fill-8412")),
    ask("POST", "/key/fills/increment", {"by": 100}, headers=once("fill-8412")),
    ask("POST", "/key/fills/increment", {"by": 200}, headers=once("fill-8412")),
    ask("PUT", "/key/once", body="1", headers=once("put-1")),
    ask("PUT", "/key/once", body="1", headers=once("put-1")),
    ask("PUT", "/key/once", body="2", headers=once("put-2") | {"If-None-Match": "*"}),
    ask("PUT", "/key/once", body="2", headers=once("put-2") | {"If-None-Match": "*"}),
    ask("POST", "/txn", {"then": [{"get": "once"}]}, headers=once("txn-1")),
    ask("POST", "/txn", {"then": [{"get": "once"}]}, headers=once("txn-1")),
    ask("POST", "/lease", {"ttl_ms": 86_400_000}, headers=once("lease-1"), keep={"once_lease": "lease"}),
    ask("POST", "/lease", {"ttl_ms": 86_400_000}, headers=once("lease-1")),
    ask("PUT", "/key/once?ack=queued", body="1", headers=once("put-3")),
    ask("PUT", "/key/once", body="1", headers=once("")),
    ask("POST", "/session", {"ttl_ms": 86_400_000}, keep={"session": "session"}),
    ask("POST", "/key/fills/increment", {"by": 1}, headers=numbered(1)),
    ask("POST", "/key/fills/increment", {"by": 1}, headers=numbered(1)),
    ask("POST", "/key/fills/increment", {"by": 2}, headers=numbered(1)),
    ask("PUT", "/key/once", body="2", headers=numbered(2, 2)),
    ask("PUT", "/key/once", body="1", headers=numbered(1)),
    ask("PUT", "/key/once", body="1", headers=numbered(1_002, 2)),
    ask("PUT", "/key/once", body="1", headers=numbered(3, 2) | once("put-4")),
    ask("PUT", "/key/once", body="1", headers={"Vaultdb-Session": "{session}"}),
    ask("POST", "/session/{session}/keepalive"),
    ask("DELETE", "/session/{session}"),
    ask("PUT", "/key/once", body="1", headers=numbered(3, 2)),
    ask("POST", "/session/{session}/keepalive"),
    ask("POST", "/session", {"ttl_ms": 1}),
]

RANGES = [
    ask("POST", "/key", {f"r/{number}": str(number) for number in range(1, 8)}, keep={"scanned": "revision"}),
    ask("GET", "/keys?prefix=r/"),
    ask("GET", "/keys?prefix=r/&limit=4", keep={"cursor": "cursor"}),
    ask("GET", "/keys?cursor={cursor}&limit=2", keep={"cursor_2": "cursor"}),
    ask("GET", "/keys?cursor={cursor_2}"),
    ask("GET", "/keys?cursor={cursor_2}"),
    ask("GET", "/keys?cursor=nonsense"),
    ask("GET", "/keys?start=r/3&end=r/6&reverse=true"),
    ask("GET", "/keys?prefix=r/&keys_only=true&limit=2"),
    ask("GET", "/keys?prefix=r/&count=true"),
    ask("GET", "/keys?prefix=r/&revision_at_least={scanned}&limit=10000"),
    ask("GET", "/keys?prefix=bytes&consistency=stale"),
    ask("GET", "/keys?prefix=r/", headers=LINES),
    ask("HEAD", "/keys?prefix=r/"),
    ask("GET", "/keys?prefix=r/&limit=0"),
    ask("GET", "/keys?prefix=r/&start=r/"),
    ask("GET", "/keys?prefix=r/&count=true&limit=1"),
    ask("DELETE", "/keys?prefix=r/&limit=3"),
    ask("DELETE", "/keys?start=r/&end=r/6"),
    ask("DELETE", "/keys"),
    ask("DELETE", "/keys?prefix=nothing/"),
    ask("PUT", "/keys"),
]

PAST = [
    ask("POST", "/key", {"h/1": "one", "h/2": "one"}, keep={"begun": "revision"}),
    ask("PUT", "/key/h/1", body="two", keep={"changed": "revision"}),
    ask("DELETE", "/key/h/2"),
    ask("GET", "/key/h/1?revision={begun}"),
    ask("GET", "/key/h/1?revision={begun}", headers=RAW),
    ask("GET", "/key/h/3?revision={begun}"),
    ask("GET", "/key/h/1?revision=99999999"),
    ask("GET", "/history?key=h/1"),
    ask("GET", "/history?key=h/1&limit=1"),
    ask("GET", "/history?key=h/2&revision={changed}&consistency=stale"),
    ask("GET", "/history"),
    ask("GET", "/diff?prefix=h/&from_revision={begun}"),
    ask("GET", "/diff?prefix=h/&from_revision={begun}&to_revision={changed}"),
    ask("GET", "/diff?prefix=h/"),
]

WATCHES = [
    ask("PUT", "/key/w/1", body="one", keep={"first": "revision"}),
    ask("POST", "/key", {"w/1": "two", "w/2": "Börse"}, keep={"second": "revision"}),
    ask("PUT", "/key/w/3", base64="/w==", keep={"third": "revision"}),
    ask("DELETE", "/key/w/1"),
    ask("GET", "/watch?prefix=w/&from_revision={first}", events=5),
    ask("GET", "/watch?key=w/1&from_revision={first}&keys_only=true", events=4),
    ask("GET", "/watch?start=w/2&end=w/4", headers={"Last-Event-ID": "{first}"}, events=3),
    ask("GET", "/watch?prefix=w/&from_revision={second}&conflate=true", events=2),
    ask("GET", "/watch", events=1),
    ask("GET", "/watch?from_revision=1", events=2),
    ask("HEAD", "/watch"),
    ask("GET", "/watch?from_revision=99999999"),
    ask("GET", "/watch?from_revision=0"),
    ask("GET", "/watch?key=w/1&prefix=w/"),
    ask("GET", "/watch", headers={"Last-Event-ID": "x"}),
    ask("POST", "/watch"),
]

LEARNER = {"name": "node9", "host": "127.0.0.1", "http_port": 19009, "peer_port": 19109, "native_port": 19209}

MEMBERS = [
    ask("GET", "/cluster/members", by_shape=True),
    ask("GET", "/cluster/members?consistency=stale", by_shape=True),
    ask("GET", "/cluster/members?consistency=bounded"),
    ask("POST", "/cluster/members", {"change": "add", **LEARNER}, by_shape=True),
    ask("POST", "/cluster/members", {"change": "add", **LEARNER}),
    ask("POST", "/cluster/members", {"change": "demote", "id": 0}),
    ask("POST", "/cluster/members", {"change": "promote", "id": 77}),
    ask("POST", "/cluster/members", {"change": "rename", "id": 1}),
    ask("POST", "/cluster/members", {"changes": [{"change": "remove", "id": 1}]}, by_shape=True),
    ask("POST", "/cluster/members", {"changes": []}),
    ask("DELETE", "/cluster/members/1"),
    ask("DELETE", "/cluster/members/node1"),
    ask("POST", "/cluster/leader", {"id": 0}),
    ask("POST", "/cluster/leader", {"id": 5}),
    ask("POST", "/cluster/leader", {"node": 5}),
    ask("POST", "/cluster/backup"),
    ask("POST", "/cluster/backup?node=1"),
    ask("GET", "/cluster/backup"),
]

A_NODE = [
    *VIEWS, *KEYS, *CONDITIONS, *COUNTERS, *BOUND, *TRANSACTIONS, *BATCHES, *ONCE, *RANGES, *PAST, *WATCHES, *MEMBERS
]  # fmt: skip

A_FULL_DISK = [
    ask("PUT", "/key/a", body="1"),
    ask("POST", "/key", {"a": "1"}),
    ask("POST", "/batch", {"operations": [{"put": "a", "value": "1"}, {"get": "a"}]}),
    ask("GET", "/key/a"),
    ask("GET", "/health/ready"),
]

NO_LEADER = [
    ask("GET", "/health/live"),
    ask("GET", "/health/ready"),
    ask("PUT", "/key/a", body="1"),
    ask("GET", "/key/a"),
    ask("GET", "/key/a?consistency=stale"),
    ask("GET", "/key/a?consistency=bounded&max_staleness_ms=1000"),
    ask("GET", "/keys"),
    ask("GET", "/cluster/members"),
    ask("POST", "/cluster/leader", {}),
    ask("POST", "/cluster/backup"),
]

STORAGE_HANGS = [
    ask("PUT", "/key/a", body="1"),
    ask("POST", "/key/a/increment"),
    ask("GET", "/key/a"),
    ask("GET", "/status", by_shape=True),
]

REQUESTS = {
    "one node": A_NODE,
    "full disk": A_FULL_DISK,
    "no leader": NO_LEADER,
    "storage hangs": STORAGE_HANGS,
}
"""The requests for each cluster state in worlds.py."""
