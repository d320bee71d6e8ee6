"""/openapi.json is compared with the server's parsers and with the responses of a real node. Schemathesis also explores
the requests that follow from it.
"""

from __future__ import annotations

import ast
import html
import json
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings

from tests.api.described import ARCHIVER_REPORT, DOCUMENT, ROUTES, SchemaCheckedNode, check, resolved
from tests.api.frontends import FlaskFrontend
from tests.api.resp.wire import Wire
from tests.api.server import ApiServer
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb import limits
from vaultdb.api.http.openapi import JSON
from vaultdb.api.http.operations import batches, transactions
from vaultdb.net import tokens

MODELS = DOCUMENT["components"]["schemas"]
ENDLESS = "/watch"
INVENTED = ("/status", "/cluster/")
"""The backends of `servers` script these documents. test_a_real_node_answers_as_described checks the real ones."""
OPERATIONS = [
    (path, method.lower()) for path, operations in DOCUMENT["paths"].items() for method in operations if path != ENDLESS
]


def test_every_route_is_described() -> None:
    """Promise: every route automatically appears in /openapi.json, and on the /docs page with a link in its index."""
    frontend = FlaskFrontend()
    paths = frontend.request("GET", "/openapi.json").json["paths"]
    page = frontend.request("GET", "/docs").body.decode()
    for route in ROUTES:
        assert paths[route.openapi_path][route.method.lower()]["summary"].endswith(".")
        assert f"<b>{route.method}</b> {route.path.replace('<', '&lt;').replace('>', '&gt;')}<" in page
        assert page.count(f"<a href=#{route.operation_id}>") == page.count(f"<h2 id={route.operation_id}>") == 1
    assert """curl -X PUT -d '100.5' localhost:11000/key/price\n{"revision": 4711}""" in html.unescape(page)


@pytest.fixture(scope="module", params=["true", pytest.param("false", marks=pytest.mark.long)])
def fast_path(request: pytest.FixtureRequest) -> str:
    return str(request.param)


@pytest.fixture(scope="module")
def servers() -> Iterator[list[ApiServer]]:
    with closing(ApiServer(fast_path="true")) as fast, closing(ApiServer(fast_path="false")) as slow:
        yield [fast.wait_until_up(), slow.wait_until_up()]


@pytest.fixture(scope="module")
def schema() -> Any:
    import schemathesis  # It is slow to import, and no quick test needs it.

    return schemathesis.openapi.from_dict(DOCUMENT)


@pytest.mark.long
@pytest.mark.system
@pytest.mark.parametrize(("path", "method"), OPERATIONS)
def test_the_server_is_as_described(servers: list[ApiServer], schema: Any, path: str, method: str) -> None:
    """Each request goes to a server with the fast path and to one without, because generating it takes longest."""
    from schemathesis.specs.openapi import checks

    selected = [checks.status_code_conformance, checks.content_type_conformance]
    if not path.startswith(INVENTED):
        selected.append(checks.response_schema_conformance)

    @settings(max_examples=25, derandomize=True, database=None, suppress_health_check=list(HealthCheck))
    @given(case=schema[path][method].as_strategy())
    def explore(case: Any) -> None:
        for one in servers:
            response = case.call(base_url=f"http://127.0.0.1:{one.port}", timeout=PATIENCE_S)
            assert response.status_code != 500, response.text
            case.validate_response(response, checks=selected)

    for one in servers:
        one.backends.reset()
    explore()
    for one in servers:
        assert one.request("GET", "/health/live").status == 200, "the server did not survive"


def fields_of(schema: Any) -> set[str]:
    """The fields of an object, in all its variants."""
    schema = resolved(schema)
    return {*schema.get("properties", ())}.union(*map(fields_of, schema.get("oneOf", ())))


def test_every_field_that_the_server_parses_is_described() -> None:
    """Catches: a field is added to a model, but to none of its variants."""
    for model in (transactions.Comparison, transactions.Operation):
        assert fields_of(MODELS[model.__name__]) == {*model.__annotations__}
    # A batch parses "last" and "put_string" only to give a clear error.
    assert fields_of(MODELS["BatchOperation"]) == {*batches.BatchOperation.__annotations__} - {"last", "put_string"}


def test_every_field_that_an_error_can_have_is_described() -> None:
    """Some errors are hard to provoke, so the source is searched for the calls that add fields."""
    source = Path(limits.__file__).parent
    added = {
        keyword.arg
        for part in ("api", "kv")
        for path in (source / part).rglob("*.py")
        if ".naming(" in (text := path.read_text(encoding="utf-8")) or "Failed(" in text
        for node in ast.walk(ast.parse(text))
        if isinstance(node, ast.Call) and ast.unparse(node.func).endswith((".naming", "Failed"))
        for keyword in node.keywords
        if keyword.arg
    }
    assert {"key", "lease"} <= added <= fields_of(MODELS["Problem"])


def test_a_write_accepts_exactly_the_headers_that_are_described() -> None:
    values = {
        "Idempotency-Key": b"a",
        "Vaultdb-Session": b"01; seq=1; lowest=1",
        "If-Match": b"*",
        "If-None-Match": b"*",
    }
    frontend = FlaskFrontend()
    for route in (route for route in ROUTES if route.method != "GET"):
        described = DOCUMENT["paths"][route.openapi_path][route.method.lower()]["parameters"]
        target = route.openapi_path.format(key="a", id="10", name="a") + "?unknown"
        for name, value in values.items():
            expected = 400 if name in [resolved(one)["name"] for one in described] else 501
            assert frontend.request(route.method, target, {name: value.decode()}).status == expected, (route, name)


def test_the_examples_fit_their_schemas() -> None:
    examples = [(example, schema) for schema in MODELS.values() for example in schema.get("examples", ())]
    assert len(examples) > 30
    for example, schema in examples:
        check(example, schema)


def test_an_undescribed_field_is_noticed() -> None:
    history = {"key": "a", "revision": 1, "oldest_revision": 0, "more": False, "next_revision": None, "purges": []}
    check({**history, "changes": [{"revision": 1, "value": "a"}]}, MODELS["History"])
    with pytest.raises(AssertionError, match="colour"):
        check({**history, "changes": [{"revision": 1, "colour": "a"}]}, MODELS["History"])


@pytest.fixture
def node(tmp_path: Path, fast_path: str) -> Iterator[SchemaCheckedNode]:
    root = tokens.generate()
    with tokens.new_file(tmp_path / "root.token") as file:
        file.write(root)
    settings = {
        "api.fast_path": fast_path,
        "security.tokens": "true",
        "security.root_token_sha256": tokens.digest_of(root),
        "security.token_file": str(tmp_path / "root.token"),
        "backup.target_dir": str(tmp_path),
    }
    with PatientCluster(1, settings=settings) as cluster:
        yield SchemaCheckedNode(cluster, root)


@pytest.mark.system
def test_a_real_node_answers_as_described(node: SchemaCheckedNode) -> None:
    """Every operation succeeds once, and nothing in any request or response is missing from the description."""
    for scenario in (_keys, _transactions, _ranges_and_history, _tokens, _cluster):
        scenario(node)
    assert node.succeeded == {(path, method) for path, methods in DOCUMENT["paths"].items() for method in methods}
    unseen = DOCUMENT["components"]["headers"].keys() - node.headers_seen
    assert unseen == {"Allow", "Vaultdb-Missing-Before"}


def _keys(ask: SchemaCheckedNode) -> None:
    lease = ask("POST /lease", {"ttl_ms": 600_000}, status=201)["lease"]
    session = ask("POST /session", {"ttl_ms": 600_000}, status=201)["session"]
    for _ in range(2):
        ask("PUT /key/a", b"1", {"Idempotency-Key": "a", "If-None-Match": "*", "X-Request-Id": "mine"})
        ask("POST /key/n/increment", {"by": 5}, {"Vaultdb-Session": f"{session}; seq=1; lowest=1"})
        ask("POST /key/n/increment", {"max": 5}, {"Idempotency-Key": "n"}, status=409)
        assert ask("POST /append?prefix=t/&ttl_ms=600000", b"\xff", {"Idempotency-Key": "t"})["number"] == 1
    ask("PUT /key/a", b"2", {"If-Match": '"999"'}, status=412)
    ask("PUT /key/bytes?ttl_ms=600000", b"\xff")
    ask("PUT /key/b?lease=1", b"1", status=404)
    ask("PUT /key/queued?ack=queued", b"1", status=202)
    ask(f"POST /key?lease={lease}", {"leased": "1"})
    for key in ("a", "bytes", "leased", "a?consistency=bounded&max_staleness_ms=1000"):
        ask(f"GET /key/{key}")
    ask("GET /key/a", None, {"If-None-Match": "*"}, status=304)
    ask("GET /key/missing", status=404)
    ask("GET /key/bytes", None, {"Accept": JSON}, status=406)
    ask("DELETE /key/a", None, {"If-Match": "*"})
    ask(f"POST /lease/{lease}/keepalive")
    ask(f"DELETE /lease/{lease}")
    ask(f"POST /session/{session}/keepalive")
    ask(f"DELETE /session/{session}")


def _transactions(ask: SchemaCheckedNode) -> None:
    operations: list[dict[str, Any]] = [
        {"put": "t", "value": "1", "ttl_ms": 600_000},
        {"put": "u", "value_base64": "/w=="},
        {"increment": "n", "by": -1, "min": 0},
        {"delete": "queued"},
        {"append": "t/", "value": "1", "ttl_ms": 600_000},
        *({"get": key} for key in ("n", "bytes", "missing")),
    ]
    compare = [
        {"key": "n", "exists": True},
        {"key": "n", "number": "500.25", "relation": "<"},
        {"key": "n", "number": 5},
        {"key": "n", "revision": 0, "relation": ">"},
        {"key": "n", "value": "x", "relation": "!="},
        {"key": "bytes", "value_base64": "/w=="},
    ]
    assert ask("POST /txn", {"compare": compare, "then": operations, "else": []})["succeeded"]
    assert ask("POST /txn", {"then": [{"last": "t/"}]})["results"] == [{"key": "t/", "number": 2}]
    assert ask("POST /txn", {"then": [{"increment": "n", "min": 99}]}, status=409)["min"] == 99
    assert ask("POST /txn", json.dumps({"then": [{"colour": 1}]}).encode(), status=400)["field"] == "colour"
    failing = [{"increment": "n", "max": 0}, {"delete": "n", "if_revision": 0}, {"put": "l", "value": "", "lease": "1"}]
    for _ in range(2):
        ask("POST /batch", {"operations": [*operations, *failing]}, {"Idempotency-Key": "batch"})


def _ranges_and_history(ask: SchemaCheckedNode) -> None:
    cursor = ask("GET /keys?limit=1")["cursor"]
    for query in (f"cursor={cursor}", "keys_only=true", "count=true", "at_revision=5"):
        ask(f"GET /keys?{query}")
    assert len(ask("GET /keys", None, {"Accept": "application/x-ndjson"})) > 3
    assert any("cause" in event for event in ask("GET /watch?from_revision=1"))
    ask("GET /watch", None, {"Last-Event-ID": "-1"}, status=204)
    for key in ("a", "bytes", "leased", "n&limit=1"):
        assert ask(f"GET /history?key={key}")["changes"]
    assert ask("GET /history?prefix=&limit=5")["more"]
    assert any("cause" in change for change in ask("GET /history?prefix=")["changes"])
    assert ask("GET /history?prefix=&format=csv").startswith(b"revision,")
    ask("GET /key/n?at=2001-01-01T00:00:00Z", status=410)
    ask("GET /diff?from_revision=2")
    ask("GET /diff?from_revision=0&limit=1")
    ask("PUT /retention?prefix=a&count=5")
    ask("GET /retention")
    ask("DELETE /history?key=n")
    assert ask("GET /history?key=n")["purges"]
    assert any("purged" in change for change in ask("GET /history?prefix=n")["changes"])
    ask("GET /diff?from_revision=2")
    ask("DELETE /retention?prefix=a")
    assert ask("GET /usage?order=name&limit=1")["next"]
    with closing(Wire(ask.cluster.ports(0)["native"])) as wire:
        lines = ["XADD s 1-1 f v", "XGROUP CREATE s g 0", "XREADGROUP GROUP g c STREAMS s >", "EXPIRE s 9000"]
        wire.ask_all([("AUTH", ask.token), *map(str.split, lines)])
        wire.ask("RPUSH", "queue", "job")
    assert ask("GET /elements?key=s&group=g&reverse=true&id=2")["group"]["pending"]
    assert all(ask("GET /keys?backlog=true").values())
    assert ask("GET /keys?match=s*&type=stream")["scanned"]
    ask("GET /usage?separators=/:")
    assert any("pending" in line for line in ask("GET /keys?elements=true", None, {"Accept": "application/x-ndjson"}))
    ask("GET /disk")
    ask("DELETE /keys?prefix=t")


def _tokens(ask: SchemaCheckedNode) -> None:
    ask("PUT /auth/roles/desk", {"read": ["a"], "write": ["a"], "purge": ["a"], "may": ["metrics"]})
    created = ask("POST /auth/tokens", {"name": "one", "role": "desk", "ttl_ms": 600_000}, status=201)
    ask("PUT /key/n", b"1", tokens.headers(created["token"]), status=403)
    ask("GET /key/n", None, tokens.headers(tokens.generate()), status=401)
    ask("POST /auth/roles/desk/limits", {"reads": 1000, "written_bytes": None})
    ask("POST /auth/tokens/one/limits", {"writes": 0, "connections": 9})
    ask("PUT /key/a", b"1", tokens.headers(created["token"]), status=429)
    ask("GET /load")
    for path in ("tokens", "roles", "self"):
        ask(f"GET /auth/{path}")
    ask("DELETE /auth/tokens/one")
    ask("DELETE /auth/roles/desk")


def _cluster(ask: SchemaCheckedNode) -> None:
    ask("PUT /log-level", {"level": "info"})
    ask("POST /cluster/leader", {"id": 0})
    ask("POST /cluster/version", {})
    ask("POST /cluster/backup")
    assert ask("PUT /cluster/archiver?owner=a&timeline=t") == {"owner": "a", "timeline": "t"}
    assert ask("PUT /cluster/archiver?owner=a&timeline=u") == {"owner": "a", "timeline": "t"}
    assert ask("PUT /cluster/archiver?owner=b&timeline=u&abandon=t") == {"owner": "a", "timeline": None}
    assert ask("PUT /cluster/archiver?owner=a&timeline=u&abandon=t") == {"owner": "a", "timeline": "u"}
    assert [ask(f"DELETE /cluster/archiver?owner={owner}")["released"] for owner in "ba"] == [False, True]
    ask("GET /cluster/log?after=0")
    ask("POST /compact")
    wait_until(lambda: ask("GET /compact")["state"] == "done", "the node is compacted")
    ask("PUT /cluster/archiver/report", ARCHIVER_REPORT)
    ports = {f"{kind}_port": port for kind, port in ask.cluster.ports(1).items()}
    ask("POST /cluster/members", {"change": "add", "name": "node1", "host": "127.0.0.1", "id": 1, **ports})
    wait_until(lambda: ask("GET /cluster/health")["findings"], "the new member is found to be down")
    for path in ("", "openapi.json", "docs", "status", "metrics", "digest", "health/live", "health/ready"):
        ask(f"GET /{path}")
    ask("GET /health/rejoined")
    for path in ("members", "members?consistency=stale", "version"):
        ask(f"GET /cluster/{path}")
    ask("DELETE /cluster/members/1")
