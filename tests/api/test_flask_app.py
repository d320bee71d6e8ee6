"""`create_app(service, enter)` makes the same calls to its service as in earlier releases.

The contract tests in tests/api/http also run against it.
"""

from __future__ import annotations

from typing import Any
from unittest import mock

import flask
import pytest

from tests.api.described import ARCHIVER_REPORT
from vaultdb.api.flask_app import BlockingStream, HistoryPlan, RequestKind, ScanPlan, WatchPlan, create_app
from vaultdb.api.http.protocol import responses
from vaultdb.api.model.levels import LINEARIZABLE
from vaultdb.errors import Unauthorized
from vaultdb.kv import commands
from vaultdb.kv.encoding.retention import PrefixRule


def test_admin_requests_keep_their_operations_and_arguments() -> None:
    service = mock.Mock(**{"admin.return_value": {}})
    client = create_app(service).test_client()
    for request, body, expected in (
        ("GET /retention", None, ("retention", None)),
        ("PUT /retention?prefix=a&count=2", None, ("retain", PrefixRule(b"a", 0, 2))),
        ("DELETE /retention?prefix=a", None, ("forget", b"a")),
        ("DELETE /history?key=a", None, ("purge", b"a")),
        ("GET /usage", None, ("usage", (b"", b"", b"/", False, 100, LINEARIZABLE))),
        ("GET /disk", None, ("disk", None)),
        ("POST /compact", None, ("compact", ())),
        ("GET /compact", None, ("compaction", None)),
        ("PUT /log-level", {"level": "info"}, ("log_level", "info")),
        ("POST /cluster/leader", None, ("transfer", -1)),
        ("GET /cluster/members?consistency=stale", None, ("members_here", None)),
        ("GET /cluster/log?after=3", None, ("read_log", 3)),
        ("PUT /cluster/archiver?owner=a&timeline=t", None, ("archiver_claim", ("a", "t", None))),
        ("DELETE /cluster/archiver?owner=a", None, ("archiver_release", "a")),
        ("PUT /cluster/archiver/report", ARCHIVER_REPORT, ("archiver_report", ARCHIVER_REPORT)),
    ):
        method, target = request.split()
        assert client.open(target, method=method, json=body).status_code == 200, request
        service.admin.assert_called_with(expected)


def test_the_service_answers_requests_about_tokens() -> None:
    service = mock.Mock(**{"tokens.return_value": (202, {"a": 1})})
    client = create_app(service).test_client()
    reply = client.put("/auth/roles/desk", data=b"unparsed")
    assert (reply.status_code, reply.json) == (202, {"a": 1})
    service.tokens.assert_called_with((RequestKind.PUT, "set role", "desk"), b"unparsed")
    client.get("/auth/self")
    service.tokens.assert_called_with((RequestKind.READ, "self", ""), b"")


def test_the_service_answers_requests_for_ranges_and_history() -> None:
    service = mock.Mock(**{"open.return_value": responses.document({"a": 1}, 404)})
    client = create_app(service).test_client()
    for target, headers, kind, option in (
        ("/keys?prefix=a", {}, ScanPlan, "spec"),
        ("/keys?prefix=a&count=true", {}, ScanPlan, "counted"),
        ("/keys?prefix=a", {"Accept": "application/x-ndjson"}, ScanPlan, "streamed"),
        ("/watch?key=a", {"Last-Event-ID": "-1"}, WatchPlan, "is_over"),
        ("/key/a?revision=1", {}, HistoryPlan, "read"),
        ("/history?prefix=a&format=csv", {}, HistoryPlan, "is_csv"),
    ):
        reply = client.get(target, headers=headers)
        (plan,) = service.open.call_args.args
        assert (reply.status_code, reply.json, type(plan), plan.spec.range.start) == (404, {"a": 1}, kind, b"a")
        assert {name for name, value in plan._asdict().items() if value} == {"spec", option}
    assert {client.get(f"/keys?{query}").status_code for query in ("match=a*", "type=set", "backlog=true")} == {400}
    refusal = client.post("/txn", json={"compare": [{"key": "a", "exists": True}], "then": [{"get": "a"}], "hold": 1})
    assert (refusal.status_code, "hold" in refusal.text, service.write.called) == (400, True, False)
    service.open.return_value = BlockingStream([], iter([b"a", b"b"]), service.close)
    with client.get("/watch") as reply:
        assert reply.data == b"ab"
    service.close.assert_called_once()


def test_a_service_gets_nothing_that_its_protocol_lacks() -> None:
    service = mock.Mock(spec=["write", "open"], **{"write.side_effect": Unauthorized("no")})
    client = create_app(service).test_client()
    assert client.get("/keys?elements=true", headers={"Accept": "application/x-ndjson"}).status_code == 400
    client.post("/txn", json={"then": [{"put_string": "k", "value": '{"a":"b"}'}]})
    assert service.write.call_args.args[0].then[0][:3] == (commands.PUT, b"k", b'{"a":"b"}')


def test_enter_guards_the_api_but_not_public_or_added_routes() -> None:
    def enter(headers: Any, _address: str) -> Any:
        if b"authorization" not in headers:
            raise Unauthorized("a token is required")
        return mock.Mock(**{"status.return_value": {"node": "mine"}}), headers

    app = create_app(None, enter)
    app.get("/added")(lambda: "added")
    client = app.test_client()
    assert [client.get(path).status_code for path in ("/status", "/nothing", "/", "/added")] == [401, 401, 200, 200]
    assert client.get("/status", headers={"Authorization": "x"}).json == {"node": "mine"}


@pytest.mark.parametrize(("status", "code"), [(403, "forbidden"), (429, "busy")])
def test_abort_keeps_its_status(status: int, code: str) -> None:
    app = create_app(None)
    app.before_request(lambda: flask.abort(status))
    reply = app.test_client().get("/")
    assert (reply.status_code, reply.get_json()["code"]) == (status, code)


def test_the_hooks_of_a_program_run_before_enter() -> None:
    service = mock.Mock(**{"status.return_value": {"node": "mine"}})
    app = create_app(None, lambda headers, _: (flask.g.service, headers))
    app.before_request(lambda: setattr(flask.g, "service", service))
    assert app.test_client().get("/status").json == {"node": "mine"}
