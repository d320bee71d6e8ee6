"""The HTTP requests that are sent to record a release. They cover each route's writes, reads, conditions and errors.

Each recording stores its own requests, so this list may grow and change with the API.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from tests.released.documents import Document
from tests.released.worlds import ROOT_TOKEN

RAW = {"Accept": "application/octet-stream"}
LINES = {"Accept": "application/x-ndjson"}
OTHER_SITE = {"Origin": "http://elsewhere.example"}


def exchange(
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
    exchange("GET", "/", by_shape=True),
    exchange("HEAD", "/"),
    exchange("OPTIONS", "/"),
    exchange("GET", "/health/live"),
    exchange("GET", "/health/ready"),
    exchange("GET", "/status", by_shape=True),
    exchange("GET", "/digest"),
    exchange("GET", "/nothing"),
    exchange("GET", "/status?verbose=1"),
    exchange("POST", "/status"),
    exchange("DELETE", "/txn"),
]

KEYS = [
    exchange("POST", "/key", {"price": "100.50"}),
    exchange("POST", "/key", {"a/1": "one", "a/2": "two", "a/3": "three", "b/1": "Börse"}),
    exchange("GET", "/key/price"),
    exchange("HEAD", "/key/price"),
    exchange("GET", "/key/price", headers=RAW),
    exchange("GET", "/key/price", headers={"If-None-Match": '"1"'}),
    exchange("GET", "/key/price", headers={"If-Match": '"1"'}),
    exchange("GET", "/key/price?consistency=stale"),
    exchange("GET", "/key/price?consistency=session&min_revision=2"),
    exchange("GET", "/key/price?consistency=bounded&max_staleness_ms=60000"),
    exchange("GET", "/key/price?consistency=linearizable&min_revision=1"),
    exchange("GET", "/key/price?consistency=strong"),
    exchange("GET", "/key/price?consistency=bounded"),
    exchange("GET", "/key/price?min_revision=x"),
    exchange("GET", "/key/missing"),
    exchange("GET", "/key/"),
    exchange("PUT", "/key/limit", body="250"),
    exchange("PUT", "/key/limit", body="251", headers={"Content-Type": "text/plain"}),
    exchange("PUT", "/key/empty", body=""),
    exchange("GET", "/key/empty"),
    exchange("PUT", "/key/bytes", base64="/wD+AQ=="),
    exchange("GET", "/key/bytes"),
    exchange("GET", "/key/bytes", headers=RAW),
    exchange("PUT", "/key/chunks", pieces=["one ", "two"]),
    exchange("GET", "/key/chunks"),
    exchange("PUT", "/key/dir//x%20y/%C3%A9%25", body="percent"),
    exchange("GET", "/key/dir//x%20y/%C3%A9%25"),
    exchange("GET", "/key/%FF"),
    exchange("PUT", "/key/large", repeated={"text": "x", "times": 1_048_577}),
    exchange("PUT", f"/key/{'k' * 4_097}", body="1"),
    exchange("DELETE", "/key/empty"),
    exchange("DELETE", "/key/empty"),
    exchange("DELETE", "/key/price", body="a body"),
    exchange("PUT", "/key/quick?ack=queued", body="1"),
    exchange("PUT", "/key/sure?ack=committed", body="1"),
    exchange("PUT", "/key/sure?ack=never", body="1"),
    exchange("PUT", "/key/sure?unknown=1", body="1"),
    exchange("OPTIONS", "/key/price"),
    exchange("PATCH", "/key/price", body="1"),
    exchange("GET", "/key"),
    exchange("POST", "/key", body="{"),
    exchange("POST", "/key", {}),
    exchange("POST", "/key", {"a": 1}),
    exchange("POST", "/key", body='{"a": "1", "a": "2"}'),
    exchange("POST", "/key", ["a"]),
    exchange("PUT", "/key/price", body="1", headers=OTHER_SITE),
    exchange("PUT", "/key/price", body="1", headers={"Sec-Fetch-Site": "cross-site"}),
]

CONDITIONS = [
    exchange("PUT", "/key/cas", body="100", headers={"If-None-Match": "*"}, keep={"cas": "revision"}),
    exchange("PUT", "/key/cas", body="200", headers={"If-None-Match": "*"}),
    exchange("PUT", "/key/cas", body="200", headers={"If-Match": '"{cas}"'}, keep={"next": "revision"}),
    exchange("PUT", "/key/cas", body="300", headers={"If-Match": '"{cas}"'}),
    exchange("PUT", "/key/cas", body="300", headers={"If-None-Match": '"{cas}", "9999"'}),
    exchange("PUT", "/key/cas", body="400", headers={"If-Match": "*"}),
    exchange("PUT", "/key/none", body="1", headers={"If-Match": "*"}),
    exchange("PUT", "/key/cas", body="1", headers={"If-Match": 'W/"1"'}),
    exchange("PUT", "/key/cas", body="1", headers={"If-Match": '"tag"'}),
    exchange("DELETE", "/key/cas", headers={"If-Match": '"{next}"'}),
    exchange("DELETE", "/key/cas", headers={"If-Match": "*"}),
    exchange("POST", "/key", {"cas": "1"}, headers={"If-Match": "*"}),
    exchange("PUT", "/key/cas", body="1", headers={"If-Unmodified-Since": "Thu, 01 Jan 2026 00:00:00 GMT"}),
]

COUNTERS = [
    exchange("POST", "/key/position/increment"),
    exchange("POST", "/key/position/increment", {"by": 41}),
    exchange("POST", "/key/position/increment", {"by": -2, "min": 0, "max": 100}),
    exchange("POST", "/key/position/increment", {"by": -50, "min": 0}),
    exchange("POST", "/key/a/1/increment", {"by": 1}),
    exchange("POST", "/key/position/increment", {"by": "1"}),
    exchange("POST", "/key/position/increment", {"step": 1}),
    exchange("GET", "/key/position"),
]

BOUND = [
    exchange("PUT", "/key/quote?ttl_ms=86400000", body="100.5"),
    exchange("GET", "/key/quote"),
    exchange("PUT", "/key/quote?ttl_ms=0", body="100.5"),
    exchange("POST", "/key?ttl_ms=86400000", {"quote/2": "1"}),
    exchange("POST", "/lease", {"ttl_ms": 86_400_000}, keep={"lease": "lease"}),
    exchange("PUT", "/key/worker?lease={lease}", body="alive"),
    exchange("GET", "/key/worker"),
    exchange("POST", "/lease/{lease}/keepalive"),
    exchange("PUT", "/key/worker?lease={lease}&ttl_ms=1000", body="alive"),
    exchange("DELETE", "/lease/{lease}"),
    exchange("GET", "/key/worker"),
    exchange("DELETE", "/lease/{lease}"),
    exchange("POST", "/lease/{lease}/keepalive"),
    exchange("PUT", "/key/worker?lease={lease}", body="alive"),
    exchange("PUT", "/key/worker?lease=nonsense", body="alive"),
    exchange("POST", "/lease", {"ttl_ms": 0}),
    exchange("POST", "/lease", {}),
    exchange("GET", "/lease"),
]

TRANSACTIONS = [
    exchange(
        "POST",
        "/txn",
        {
            "compare": [{"key": "order/7", "exists": False}, {"key": "cash", "revision": 0}],
            "then": [{"put": "order/7", "value": "open"}, {"increment": "cash", "by": 100, "min": 0}],
            "else": [{"get": "order/7"}],
        },
        keep={"order": "revision"},
    ),
    exchange(
        "POST",
        "/txn",
        {
            "compare": [{"key": "order/7", "exists": False}],
            "then": [{"put": "order/7", "value": "open"}],
            "else": [{"get": "order/7"}, {"get": "order/8"}],
        },
    ),
    exchange(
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
    exchange(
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
    exchange("POST", "/txn", {"then": [{"put": "x", "value": "1"}, {"increment": "cash", "by": -1000, "min": 0}]}),
    exchange("GET", "/key/x"),
    exchange("POST", "/txn", {"then": [{"put": "x", "value": "1", "lease": "1"}]}),
    exchange("POST", "/txn", {"then": []}),
    exchange("POST", "/txn", {"then": [{"put": "x"}]}),
    exchange("POST", "/txn", {"then": [{"get": "x"}], "otherwise": []}),
    exchange("POST", "/txn", {"compare": [{"key": "x", "exists": True, "relation": "<"}], "then": [{"get": "x"}]}),
    exchange("POST", "/txn", body="nonsense"),
]

BATCHES = [
    exchange(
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
    exchange("POST", "/batch", {"operations": [{"get": "cash"}, {"get": "bytes"}, {"get": "none"}]}),
    exchange("POST", "/batch", {"operations": [{"put": "batch", "value": "9"}]}, headers=once("batch-1")),
    exchange("POST", "/batch", {"operations": [{"put": "batch", "value": "9"}]}, headers=once("batch-1")),
    exchange("POST", "/batch", {"operations": []}),
    exchange("POST", "/batch", {"operations": [{"put": "batch"}]}),
    exchange("POST", "/batch", {}),
]

IDEMPOTENT = [
    exchange("POST", "/key/fills/increment", {"by": 100}, headers=once("fill-8412")),
    exchange("POST", "/key/fills/increment", {"by": 100}, headers=once("fill-8412")),
    exchange("POST", "/key/fills/increment", {"by": 200}, headers=once("fill-8412")),
    exchange("PUT", "/key/once", body="1", headers=once("put-1")),
    exchange("PUT", "/key/once", body="1", headers=once("put-1")),
    exchange("PUT", "/key/once", body="2", headers=once("put-2") | {"If-None-Match": "*"}),
    exchange("PUT", "/key/once", body="2", headers=once("put-2") | {"If-None-Match": "*"}),
    exchange("POST", "/txn", {"then": [{"get": "once"}]}, headers=once("txn-1")),
    exchange("POST", "/txn", {"then": [{"get": "once"}]}, headers=once("txn-1")),
    exchange("POST", "/lease", {"ttl_ms": 86_400_000}, headers=once("lease-1"), keep={"once_lease": "lease"}),
    exchange("POST", "/lease", {"ttl_ms": 86_400_000}, headers=once("lease-1")),
    exchange("PUT", "/key/once?ack=queued", body="1", headers=once("put-3")),
    exchange("PUT", "/key/once", body="1", headers=once("")),
    exchange("POST", "/session", {"ttl_ms": 86_400_000}, keep={"session": "session"}),
    exchange("POST", "/key/fills/increment", {"by": 1}, headers=numbered(1)),
    exchange("POST", "/key/fills/increment", {"by": 1}, headers=numbered(1)),
    exchange("POST", "/key/fills/increment", {"by": 2}, headers=numbered(1)),
    exchange("PUT", "/key/once", body="2", headers=numbered(2, 2)),
    exchange("PUT", "/key/once", body="1", headers=numbered(1)),
    exchange("PUT", "/key/once", body="1", headers=numbered(1_002, 2)),
    exchange("PUT", "/key/once", body="1", headers=numbered(3, 2) | once("put-4")),
    exchange("PUT", "/key/once", body="1", headers={"Vaultdb-Session": "{session}"}),
    exchange("POST", "/session/{session}/keepalive"),
    exchange("DELETE", "/session/{session}"),
    exchange("PUT", "/key/once", body="1", headers=numbered(3, 2)),
    exchange("POST", "/session/{session}/keepalive"),
    exchange("POST", "/session", {"ttl_ms": 1}),
]

RANGES = [
    exchange("POST", "/key", {f"r/{number}": str(number) for number in range(1, 8)}, keep={"scanned": "revision"}),
    exchange("GET", "/keys?prefix=r/"),
    exchange("GET", "/keys?prefix=r/&limit=4", keep={"cursor": "cursor"}),
    exchange("GET", "/keys?cursor={cursor}&limit=2", keep={"cursor_2": "cursor"}),
    exchange("GET", "/keys?cursor={cursor_2}"),
    exchange("GET", "/keys?cursor={cursor_2}"),
    exchange("GET", "/keys?cursor=nonsense"),
    exchange("GET", "/keys?start=r/3&end=r/6&reverse=true"),
    exchange("GET", "/keys?prefix=r/&keys_only=true&limit=2"),
    exchange("GET", "/keys?prefix=r/&count=true"),
    exchange("GET", "/keys?prefix=r/&revision_at_least={scanned}&limit=10000"),
    exchange("GET", "/keys?prefix=bytes&consistency=stale"),
    exchange("GET", "/keys?prefix=r/", headers=LINES),
    exchange("HEAD", "/keys?prefix=r/"),
    exchange("GET", "/keys?prefix=r/&limit=0"),
    exchange("GET", "/keys?prefix=r/&start=r/"),
    exchange("GET", "/keys?prefix=r/&count=true&limit=1"),
    exchange("DELETE", "/keys?prefix=r/&limit=3"),
    exchange("DELETE", "/keys?start=r/&end=r/6"),
    exchange("DELETE", "/keys"),
    exchange("DELETE", "/keys?prefix=nothing/"),
    exchange("PUT", "/keys"),
]

PAST = [
    exchange("POST", "/key", {"h/1": "one", "h/2": "one"}, keep={"begun": "revision"}),
    exchange("PUT", "/key/h/1", body="two", keep={"changed": "revision"}),
    exchange("DELETE", "/key/h/2"),
    exchange("GET", "/key/h/1?revision={begun}"),
    exchange("GET", "/key/h/1?revision={begun}", headers=RAW),
    exchange("GET", "/key/h/3?revision={begun}"),
    exchange("GET", "/key/h/1?revision=99999999"),
    exchange("GET", "/history?key=h/1"),
    exchange("GET", "/history?key=h/1&limit=1"),
    exchange("GET", "/history?key=h/2&revision={changed}&consistency=stale"),
    exchange("GET", "/history"),
    exchange("GET", "/diff?prefix=h/&from_revision={begun}"),
    exchange("GET", "/diff?prefix=h/&from_revision={begun}&to_revision={changed}"),
    exchange("GET", "/diff?prefix=h/"),
]

WATCHES = [
    exchange("PUT", "/key/w/1", body="one", keep={"first": "revision"}),
    exchange("POST", "/key", {"w/1": "two", "w/2": "Börse"}, keep={"second": "revision"}),
    exchange("PUT", "/key/w/3", base64="/w==", keep={"third": "revision"}),
    exchange("DELETE", "/key/w/1"),
    exchange("GET", "/watch?prefix=w/&from_revision={first}", events=5),
    exchange("GET", "/watch?key=w/1&from_revision={first}&keys_only=true", events=4),
    exchange("GET", "/watch?start=w/2&end=w/4", headers={"Last-Event-ID": "{first}"}, events=3),
    exchange("GET", "/watch?prefix=w/&from_revision={second}&conflate=true", events=2),
    exchange("GET", "/watch", events=1),
    exchange("GET", "/watch?from_revision=1", events=2),
    exchange("HEAD", "/watch"),
    exchange("GET", "/watch?from_revision=99999999"),
    exchange("GET", "/watch?from_revision=0"),
    exchange("GET", "/watch?key=w/1&prefix=w/"),
    exchange("GET", "/watch", headers={"Last-Event-ID": "x"}),
    exchange("POST", "/watch"),
]

LEARNER = {"name": "node9", "host": "127.0.0.1", "http_port": 19009, "peer_port": 19109, "native_port": 19209}

MEMBERS = [
    exchange("GET", "/cluster/members", by_shape=True),
    exchange("GET", "/cluster/members?consistency=stale", by_shape=True),
    exchange("GET", "/cluster/members?consistency=bounded"),
    exchange("POST", "/cluster/members", {"change": "add", **LEARNER}, by_shape=True),
    exchange("POST", "/cluster/members", {"change": "add", **LEARNER}),
    exchange("POST", "/cluster/members", {"change": "demote", "id": 0}),
    exchange("POST", "/cluster/members", {"change": "promote", "id": 77}),
    exchange("POST", "/cluster/members", {"change": "rename", "id": 1}),
    exchange("POST", "/cluster/members", {"changes": [{"change": "remove", "id": 1}]}, by_shape=True),
    exchange("POST", "/cluster/members", {"changes": []}),
    exchange("DELETE", "/cluster/members/1"),
    exchange("DELETE", "/cluster/members/node1"),
    exchange("POST", "/cluster/leader", {"id": 0}),
    exchange("POST", "/cluster/leader", {"id": 5}),
    exchange("POST", "/cluster/leader", {"node": 5}),
    exchange("POST", "/cluster/backup"),
    exchange("POST", "/cluster/backup?node=1"),
    exchange("GET", "/cluster/backup"),
]

TAPES = [
    exchange("POST", "/append?prefix=trades/", body="buy"),
    exchange("POST", "/append?prefix=trades/&ttl_ms=86400000", base64="/w==", headers=once("trade-2")),
    exchange("POST", "/append?prefix=trades/&ttl_ms=86400000", base64="/w==", headers=once("trade-2")),
    exchange("POST", "/append", body="buy"),
    exchange("POST", "/append?prefix=trades/&prefix=other/", body="buy"),
    exchange("POST", "/txn", {"then": [{"append": "trades/", "value": "sell"}]}),
    exchange("POST", "/batch", {"operations": [{"append": "trades/", "value": "sell"}]}),
    exchange("GET", "/keys?prefix=trades/&keys_only=true"),
    exchange("POST", "/txn", {"compare": [{"key": "cash", "number": "9.5", "relation": ">"}], "then": [{"get": "x"}]}),
    exchange("POST", "/txn", {"compare": [{"key": "cash", "number": "many"}], "then": [{"get": "x"}]}),
]

UNUSUAL_PATHS = [
    *(
        exchange(method, f"/key/{key}", **content)
        for key in ("/first", "last/", "a/../b", "a%2Fb", "a+b", "line%0Aend", "%FF%FE", "%00x", "n/increment", "%zz")
        for method, content in (("PUT", {"body": "1"}), ("GET", {}), ("GET", {"headers": RAW}), ("DELETE", {}))
    ),
    *(exchange("GET", path) for path in ("/status/", "/cluster//members", "/STATUS", "/static/x", "/health/%6Cive")),
    exchange("POST", "/key//increment"),
    exchange("OPTIONS", "*"),
    exchange("OPTIONS", "/nothing"),
]

RETENTION = [
    exchange("PUT", "/retention?prefix=risk/"),
    exchange("PUT", "/retention?prefix=audit/&age_ms=86400000&count=5"),
    exchange("PUT", "/retention"),
    *(exchange("PUT", f"/retention?prefix=a&count={count}") for count in ("0", "-1", "1.0", "%2B1", "1_0", "", "x")),
    exchange("PUT", "/retention?prefix=a&prefix=b"),
    exchange("GET", "/retention"),
    exchange("DELETE", "/retention?prefix=audit/"),
    exchange("DELETE", "/retention?prefix=audit/"),
    exchange("DELETE", "/retention"),
    exchange("PUT", "/key/risk/1", body="one", keep={"retained": "revision"}),
    exchange("PUT", "/key/risk/1", body="two"),
    exchange("GET", "/history?prefix=risk/&from_revision={retained}"),
    exchange("GET", "/history?prefix=risk/&from_revision={retained}&format=csv", by_shape=True),
    exchange("GET", "/history?prefix=risk/&key=risk/1"),
    exchange("GET", "/keys?prefix=risk/&revision={retained}"),
    exchange("GET", "/key/risk/1?at=yesterday"),
    exchange("GET", "/key/risk/1?at=2020-01-01T00:00:00Z&revision=1"),
    exchange("DELETE", "/history?key=risk/1"),
    exchange("DELETE", "/history"),
    exchange("GET", "/key/risk/1?revision={retained}"),
]

OPERATIONS = [
    exchange("HEAD", "/openapi.json"),
    *(exchange("GET", path, by_shape=True) for path in ("/docs", "/metrics", "/disk", "/compact", "/cluster/version")),
    *(exchange("HEAD", path) for path in ("/load", "/cluster/health", "/cluster/log")),
    exchange("GET", "/usage?prefix=a/&order=name&limit=2"),
    exchange("GET", "/usage?order=age"),
    exchange("GET", "/usage?limit=0"),
    exchange("PUT", "/log-level", {"level": "warning"}),
    exchange("PUT", "/log-level", {"level": "loud"}),
    exchange("PUT", "/log-level", body='{"level": "info", "level": "debug"}'),
    exchange("POST", "/compact", by_shape=True),
    exchange("POST", "/cluster/version", by_shape=True),
    exchange("GET", "/auth/self"),
    exchange("GET", "/auth/tokens"),
]

_REPORT = {
    "owner": "one",
    "timeline": "first",
    **dict.fromkeys(("index", "lag_ms", "active_since_ms", "base_ms", "check_ms", "gap_ms"), 0),
    **dict.fromkeys(("base_interval_ms", "check_interval_ms"), 60_000),
    **dict.fromkeys(("log_fault", "base_fault", "check_fault")),
}

ARCHIVER = [
    exchange("GET", "/cluster/log?after=x"),
    exchange("PUT", "/cluster/archiver?owner=one&timeline=first"),
    exchange("PUT", "/cluster/archiver?owner=two&timeline=second"),
    exchange("PUT", "/cluster/archiver?owner=one"),
    exchange("PUT", "/cluster/archiver?owner=o/ne&timeline=first"),
    exchange("PUT", "/cluster/archiver/report", _REPORT),
    exchange("PUT", "/cluster/archiver/report", _REPORT | {"index": "1"}),
    exchange("DELETE", "/cluster/archiver?owner=two"),
    exchange("DELETE", "/cluster/archiver?owner=one"),
    exchange("DELETE", "/cluster/archiver"),
]

A_NODE = [
    *VIEWS, *KEYS, *CONDITIONS, *COUNTERS, *BOUND, *TRANSACTIONS, *BATCHES, *IDEMPOTENT, *RANGES, *PAST,
    *WATCHES, *TAPES, *UNUSUAL_PATHS, *RETENTION, *OPERATIONS, *MEMBERS, *ARCHIVER,
]  # fmt: skip

ROOT = {"Authorization": f"Bearer {ROOT_TOKEN}"}
DESK = {"Authorization": "Bearer {desk}"}
READER = {"Authorization": "Bearer {reader}"}

TOKENS = [
    exchange("PUT", "/auth/roles/trader", {"read": ["prices/"], "write": ["orders/"]}, headers=ROOT),
    exchange("PUT", "/auth/roles/trader", {"may": ["everything"]}, headers=ROOT),
    exchange("POST", "/auth/tokens", {"name": "desk", "role": "trader"}, headers=ROOT, keep={"desk": "token"}),
    exchange("POST", "/auth/tokens", {"name": "reader", "read": ["news/"]}, headers=ROOT, keep={"reader": "token"}),
    exchange("POST", "/auth/tokens", {"name": "desk", "role": "trader"}, headers=ROOT),
    exchange("POST", "/auth/tokens", {"name": "other", "role": "none"}, headers=ROOT),
    exchange("POST", "/auth/tokens", {"name": "two words", "read": [""]}, headers=ROOT),
    exchange("POST", "/auth/tokens/desk/limits", {"writes": 1000}, headers=ROOT),
    exchange("POST", "/auth/tokens/desk/limits", {"writes": "many"}, headers=ROOT),
    exchange("POST", "/auth/tokens/none/limits", {"writes": 1000}, headers=ROOT),
    exchange("POST", "/auth/roles/trader/limits", {"reads": 1000}, headers=ROOT),
    exchange("GET", "/auth/tokens", headers=ROOT),
    exchange("GET", "/auth/roles", headers=ROOT),
    exchange("GET", "/auth/self", headers=DESK),
    exchange("PUT", "/key/orders/1", body="new", headers=DESK),
    exchange("PUT", "/key/prices/1", body="1", headers=DESK),
    exchange("GET", "/key/prices/1", headers=DESK),
    exchange("POST", "/txn", {"then": [{"put": "orders/2", "value": "new"}, {"get": "cash"}]}, headers=DESK),
    exchange("POST", "/batch", {"operations": [{"put": "orders/2", "value": "new"}, {"delete": "cash"}]}, headers=DESK),
    exchange("DELETE", "/auth/roles/trader", headers=ROOT),
    exchange("DELETE", "/auth/tokens/desk", headers=ROOT),
    exchange("DELETE", "/auth/tokens/desk", headers=ROOT),
    exchange("DELETE", "/auth/roles/trader", headers=ROOT),
    exchange("GET", "/key/prices/1", headers=DESK),
    exchange("GET", "/nothing"),
    exchange("GET", "/nothing", headers=ROOT),
    *(
        exchange("GET", path, headers=READER)
        for path in (
            "/key/a", "/keys", "/watch", "/history?key=a", "/diff?from_revision=1", "/usage", "/retention", "/status",
            "/metrics", "/load", "/disk", "/compact", "/digest", "/cluster/health", "/cluster/log", "/auth/tokens",
            "/auth/roles",
        )
    ),
    *(
        exchange("DELETE", path, headers=READER)
        for path in (
            "/key/a", "/keys?prefix=a", "/history?key=a", "/retention?prefix=a", "/cluster/members/1",
            "/cluster/archiver?owner=one", "/auth/tokens/reader", "/auth/roles/trader",
        )
    ),
    *(
        exchange("POST", path, headers=READER)
        for path in ("/append?prefix=a", "/compact", "/cluster/leader", "/cluster/version", "/cluster/backup")
    ),
    *(exchange("POST", path, {"ttl_ms": 60_000}, headers=READER) for path in ("/lease", "/session")),
    *(exchange("HEAD", path, headers=READER) for path in ("/cluster/members", "/cluster/version")),
]  # fmt: skip


def common_errors(openapi: Document) -> Iterator[Document]:
    """Yield, for every route in the OpenAPI document, the mistakes that any route refuses. They need the root token."""
    for template, operations in openapi["paths"].items():
        path = re.sub(r"\{\w+\}", "1", template)
        yield exchange("OPTIONS", path)
        yield exchange("PATCH", path, headers=ROOT)
        for method in ("GET", "PUT", "POST", "DELETE"):
            if (operation := operations.get(method.lower())) is None:
                continue
            yield exchange(method, f"{path}?unknown=1")
            yield exchange(method, f"{path}?unknown=1", headers=ROOT)
            if method != "GET":
                yield exchange(method, path, headers=ROOT | OTHER_SITE)
            if "application/json" in operation.get("requestBody", {}).get("content", {}):
                yield from (exchange(method, path, body=body, headers=ROOT) for body in ("{", "[]", '{"unknown": 1}'))


A_FULL_DISK = [
    exchange("PUT", "/key/a", body="1"),
    exchange("POST", "/key", {"a": "1"}),
    exchange("POST", "/batch", {"operations": [{"put": "a", "value": "1"}, {"get": "a"}]}),
    exchange("GET", "/key/a"),
    exchange("GET", "/health/ready"),
]

NO_LEADER = [
    exchange("GET", "/health/live"),
    exchange("GET", "/health/ready"),
    exchange("PUT", "/key/a", body="1"),
    exchange("GET", "/key/a"),
    exchange("GET", "/key/a?consistency=stale"),
    exchange("GET", "/key/a?consistency=bounded&max_staleness_ms=1000"),
    exchange("GET", "/keys"),
    exchange("GET", "/cluster/members"),
    exchange("POST", "/cluster/leader", {}),
    exchange("POST", "/cluster/backup"),
]

STORAGE_HANGS = [
    exchange("PUT", "/key/a", body="1"),
    exchange("POST", "/key/a/increment"),
    exchange("GET", "/key/a"),
    exchange("GET", "/status", by_shape=True),
]

REQUESTS = {
    "one node": A_NODE,
    "tokens": TOKENS,
    "full disk": A_FULL_DISK,
    "no leader": NO_LEADER,
    "storage hangs": STORAGE_HANGS,
}
"""The requests for each cluster state in worlds.py."""
