"""The VAULT.* commands refuse the same requests as HTTP, with the same error code and fields."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.api.resp.wire import Wire
from tests.api.server import ApiServer

pytestmark = pytest.mark.system

BESIDE = ("type", "title", "status", "detail")
"""The fields of an HTTP error that the Redis port expresses in the error message instead."""
LARGE = "x" * (1 << 20 | 1)
LONG = "k" * 4_097

CASES: list[tuple[str, str, dict[str, Any] | str, str]] = [
    ("PUT", "/key/here", "1", "VAULT.PUT here 1 IF 999"),
    ("PUT", "/key/here", LARGE, f"VAULT.PUT here {LARGE}"),
    ("PUT", f"/key/{LONG}", "1", f"VAULT.PUT {LONG} 1"),
    ("PUT", "/key/here?ttl_ms=0", "1", "VAULT.PUT here 1 TTL 0"),
    ("PUT", "/key/here?ttl_ms=5&lease=7", "1", "VAULT.PUT here 1 TTL 5 LEASE 7"),
    ("PUT", "/key/here?lease=7", "1", "VAULT.PUT here 1 LEASE 7"),
    ("PUT", "/key/here?lease=x", "1", "VAULT.PUT here 1 LEASE x"),
    ("DELETE", "/key/none", "", "VAULT.DELETE none IF 999"),
    ("POST", "/key/word/increment", {}, "VAULT.INCREMENT word"),
    ("POST", "/key/here/increment", {"by": 9, "max": 5}, "VAULT.INCREMENT here BY 9 MAX 5"),
    ("POST", "/key/here/increment", {"min": 9, "max": 5}, "VAULT.INCREMENT here MIN 9 MAX 5"),
    ("POST", "/txn", {"then": []}, "VAULT.TXN THEN ELSE"),
    (
        "POST",
        "/txn",
        {"then": [{"put": "a", "value": "1"}, {"increment": "here", "min": 99}]},
        "VAULT.TXN THEN PUT a 1 INCREMENT here MIN 99",
    ),
    ("POST", "/txn", {"then": [{"delete": "a"}, {"get": LONG}]}, f"VAULT.TXN THEN DELETE a GET {LONG}"),
    (
        "POST",
        "/txn",
        {"compare": [{"key": "a", "revision": -1}], "then": [{"get": "a"}]},
        "VAULT.TXN IF REVISION a = -1 THEN GET a",
    ),
    (
        "POST",
        "/batch",
        {"operations": [{"delete": "a"}, {"put": LONG, "value": ""}]},
        f"VAULT.BATCH DELETE a PUT {LONG} x",
    ),
    ("DELETE", "/keys", "", "VAULT.DELETERANGE LIMIT 1"),
    ("DELETE", "/keys?prefix=a&start=b", "", "VAULT.DELETERANGE PREFIX a START b"),
    ("DELETE", "/keys?start=b&end=a", "", "VAULT.DELETERANGE START b END a"),
    ("GET", "/keys?consistency=bounded", "", "VAULT.SCAN bounded"),
    ("GET", "/keys?limit=0", "", "VAULT.SCAN linearizable LIMIT 0"),
    ("GET", "/keys?cursor=abc", "", "VAULT.NEXT abc"),
    ("POST", "/lease", {"ttl_ms": 0}, "VAULT.LEASE GRANT 0"),
    ("POST", "/lease/7/keepalive", "", "VAULT.LEASE KEEP 7"),
    ("DELETE", "/lease/7", "", "VAULT.LEASE REVOKE 7"),
    ("POST", "/session", {"ttl_ms": 9}, "VAULT.SESSION OPEN 9"),
    ("POST", "/session/abcd/keepalive", "", "VAULT.SESSION KEEP abcd"),
    ("DELETE", "/session/xyz", "", "VAULT.SESSION CLOSE xyz"),
    ("GET", "/watch?from_revision=99999", "", "VAULT.WATCH w FROM 99999"),
]


@pytest.fixture(scope="module")
def server() -> Iterator[ApiServer]:
    running = ApiServer().wait_until_up()
    try:
        running.request("PUT", "/key/here", body=b"1")
        running.request("PUT", "/key/word", body=b"word")
        yield running
    finally:
        running.close()


@pytest.mark.parametrize(("method", "target", "body", "line"), CASES, ids=[case[3][:50] for case in CASES])
def test_refusals(server: ApiServer, method: str, target: str, body: dict[str, Any] | str, line: str) -> None:
    headers = {"If-Match": '"999"'} if " IF 999" in line else {}
    sent = body if isinstance(body, str) else json.dumps(body)
    problem = server.request(method, target, headers, sent.encode()).json
    wire = Wire(server.native_port)
    wire.ask("HELLO", 3)
    answer = wire.ask(*line.split())
    wire.close()
    fields = json.loads(answer.partition("\t")[2])
    result = {name: value for name, value in problem.items() if name not in BESIDE}
    # "field" names a JSON field or query parameter, which the Redis protocol does not have.
    assert {name: value for name, value in result.items() if name != "field"}.items() <= fields.items(), answer


def test_a_write_may_be_tried_again_over_http(server: ApiServer) -> None:
    """Promise: an idempotency key identifies the same write over both protocols."""
    session = server.request("POST", "/session", body=b'{"ttl_ms": 60000}').json["session"]
    wire = Wire(server.native_port)
    writes: list[tuple[str, str, str, bytes, dict[str, str]]] = [
        ("VAULT.PUT a 1", "PUT", "/key/a", b"1", {}),
        ("VAULT.PUT b 1 IF 0", "PUT", "/key/b", b"1", {"If-None-Match": "*"}),
        ("VAULT.PUT a 2 IF 999", "PUT", "/key/a", b"2", {"If-Match": '"999"'}),
        ("VAULT.PUT a 2 TTL 60000", "PUT", "/key/a?ttl_ms=60000", b"2", {}),
        ("VAULT.MPUT a 1 b 2", "POST", "/key", b'{"a": "1", "b": "2"}', {}),
        ("VAULT.INCREMENT n BY 5 MAX 9", "POST", "/key/n/increment", b'{"by": 5, "max": 9}', {}),
        ("VAULT.DELETE b", "DELETE", "/key/b", b"", {}),
        (
            "VAULT.TXN IF MISSING t THEN DELETE t ELSE GET t",
            "POST",
            "/txn",
            b'{"compare": [{"key": "t", "exists": false}], "then": [{"delete": "t"}], "else": [{"get": "t"}]}',
            {},
        ),
        ("VAULT.DELETERANGE PREFIX t", "DELETE", "/keys?prefix=t", b"", {}),
        ("VAULT.LEASE GRANT 60000", "POST", "/lease", b'{"ttl_ms": 60000}', {}),
    ]
    for sequence, (line, method, target, body, headers) in enumerate(writes, 1):
        wire.ask("VAULT.ONCE", session, sequence, sequence, *line.split(" "))
        named = headers | {"Vaultdb-Session": f"{session}; seq={sequence}; lowest={sequence}"}
        again = server.request(method, target, named, body)
        assert again.headers.get("idempotent-replayed") == "true", f"{line}: {again}"
    batch = (
        b'{"operations": [{"put": "a", "value": "1"}, {"increment": "n"}, {"put": "b", "value": "", "if_revision": 0}]}'
    )
    wire.ask(
        "VAULT.ONCE", session, 50, 50, *["VAULT.BATCH", "PUT", "a", "1", "INCREMENT", "n", "PUT", "b", "", "IF", "0"]
    )
    results = server.request("POST", "/batch", {"Vaultdb-Session": f"{session}; seq=50; lowest=50"}, batch).json
    assert [result["replayed"] for result in results["results"]] == [True] * 3
    wire.close()
