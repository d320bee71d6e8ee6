"""Tests of which requests for keys the monitor forwards to the nodes, and which it refuses."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from dataclasses import replace

import pytest

from monitor import limits
from monitor.app import create_app
from monitor.collector import Collector
from monitor.logins import LoginSessions
from monitor.state_api import StateFeed
from tests.monitor.exchange import Exchange
from tests.monitor.fakes import FakeNode, configuration, status
from tests.processes import PATIENCE_S
from vaultdb.client.node_http import Response
from vaultdb.config import SecuritySettings
from vaultdb.health.status_client import StatusClient
from vaultdb.net import tokens

USER_TOKEN, MONITOR_TOKEN = "vault_visitor", "vault_own"
SAME = {"host": "127.0.0.1:11100"}


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    for timeout in ("KEY_TIMEOUT_MS", "LOAD_TIMEOUT_MS"):
        monkeypatch.setattr(limits, timeout, PATIENCE_S * 1000)
    fake = FakeNode(status(0, nodes=1))
    yield fake
    fake.stop()


class KeyBrowser:
    """Sends requests to an in-memory monitor. If `has_login` is true, it logs in with USER_TOKEN."""

    def __init__(self, *ports: int, has_login: bool = True, writes: bool = False, address: str = "127.0.0.1") -> None:
        self._address = address
        config = configuration(list(ports))
        security = SecuritySettings(tokens=has_login, root_token_sha256=tokens.digest_of(MONITOR_TOKEN))
        config = replace(config, security=security, monitor=replace(config.monitor, writes=writes, host="watch.desk"))
        self._logins = LoginSessions(self._is_valid, has_tls=False) if has_login else None
        self._app = create_app(StateFeed(Collector(config)), self._logins)

    async def _is_valid(self, token: str) -> bool:
        return token == USER_TOKEN

    def request(self, method: str, target: str, **headers: str) -> tuple[int, dict[str, str], bytes]:
        return asyncio.run(self._request(method, target, SAME | headers))

    async def _request(self, method: str, target: str, headers: dict[str, str]) -> tuple[int, dict[str, str], bytes]:
        if self._logins is not None and "cookie" not in headers:
            headers["cookie"] = f"vaultdb-monitor={await self._logins.log_in(USER_TOKEN)}"
        body = b"new" if method == "PUT" else b""
        return await Exchange(self._app, method, target, body, address=self._address, **headers).answer()


@pytest.mark.parametrize(
    "path",
    [
        "/api/keys?prefix=",
        "/api/key?key=a",
        "/api/key/history?key=a",
        "/api/key/usage",
        "/api/key/elements?key=a",
        "/api/key/token",
    ],
)
def test_only_the_users_own_token_is_forwarded_to_a_node(
    node: FakeNode, monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    """Promise: users cannot read keys with the monitor's own rights. Planted bug: the monitor sends its own token."""
    monkeypatch.setenv(tokens.VARIABLE, MONITOR_TOKEN)
    cases = ((True, USER_TOKEN, 200), (True, MONITOR_TOKEN, 401), (False, MONITOR_TOKEN, 401), (False, "", 200))
    no_token = (False, "none", 200)  # sent so that the node ignores the monitor's client certificate
    for has_login, wanted, expected in (*cases, no_token):
        node.token = wanted
        assert KeyBrowser(node.port, has_login=has_login).request("GET", path)[0] == expected, (has_login, wanted)
    requests_before = node.requests
    assert KeyBrowser(node.port).request("GET", path, cookie="vaultdb-monitor=guessed")[0] == 401
    assert node.requests == requests_before


def test_a_nodes_error_message_is_passed_through(node: FakeNode, silent_port: int) -> None:
    """Promise: a node's error responses are forwarded unchanged, and an unreachable node is skipped."""
    problem = json.dumps({"detail": "this token may not read all keys"}).encode()
    for code in (401, 403, 503):
        node.raw = (code, problem)
        answered, _, body = KeyBrowser(silent_port, node.port).request("GET", "/api/keys?prefix=")
        assert (answered, body) == (code, problem)
    answered, _, body = KeyBrowser(silent_port).request("GET", "/api/keys?prefix=")
    assert (answered, json.loads(body)["detail"]) == (
        503,
        "cannot reach any node (node0: connection refused); check that the cluster is running",
    )


@pytest.mark.parametrize("has_login", [True, False])
@pytest.mark.parametrize(
    "headers",
    [
        {"origin": "http://evil.example"},
        {"origin": "http://127.0.0.1:3000"},
        {"origin": "null"},
        {"sec_fetch_site": "cross-site"},
        {"sec_fetch_site": "same-site"},
    ],
)
def test_cross_site_requests_are_refused(node: FakeNode, has_login: bool, headers: dict[str, str]) -> None:
    """Promise: a page from another site, or from another port of this machine, can neither use the user's session nor
    access a cluster that requires no tokens.
    """
    browser = KeyBrowser(node.port, has_login=has_login, writes=has_login)
    for method in ("GET", "PUT", "DELETE") if has_login else ("GET",):
        assert browser.request(method, "/api/key?key=a", if_match='"1"', **headers)[0] == 403
    assert node.requests == 0
    assert (
        browser.request("GET", "/api/key?key=a", origin="http://127.0.0.1:11100", sec_fetch_site="same-origin")[0]
        == 200
    )


def test_an_open_cluster_is_shown_only_to_local_clients(node: FakeNode) -> None:
    """Promise: giving remote users access to the monitor's statistics does not expose keys and values to them."""
    assert KeyBrowser(node.port, has_login=False, address="10.0.0.9").request("GET", "/api/keys?prefix=")[0] == 403
    browser = KeyBrowser(node.port, has_login=False)
    assert browser.request("GET", "/api/keys?prefix=", x_forwarded_for="10.0.0.9")[0] == 403
    assert node.requests == 0
    assert browser.request("GET", "/api/keys?prefix=")[0] == 200
    assert KeyBrowser(node.port, address="10.0.0.9").request("GET", "/api/keys?prefix=")[0] == 200


@pytest.mark.parametrize(
    ("host", "expected"),
    [
        ("evil.example:11100", 403),
        ("127.0.0.1.evil.example", 403),
        ("localhost.evil.example", 403),
        ("", 403),
        ("[::1", 400),
        ("localhost:8080", 200),
        ("[::1]:11100", 200),
        ("WATCH.desk:11100", 200),
    ],
)
def test_an_open_cluster_is_shown_only_for_known_host_names(node: FakeNode, host: str, expected: int) -> None:
    """Promise: if no login is required, a site whose name resolves to this machine (DNS rebinding) cannot read keys."""
    assert KeyBrowser(node.port, has_login=False).request("GET", "/api/keys?prefix=", host=host)[0] == expected


def test_the_load_view_shows_keys_only_to_authorized_users(node: FakeNode, silent_port: int) -> None:
    client = {"token": None, "address": "10.0.0.7", "name": "feed"}
    slow = {"id": 1, "time_ms": 1, "duration_ms": 900, "protocol": "redis", "request": "SET", "status": 200, **client}
    rates = {"reads_per_s": 0, "writes_per_s": 80}
    keys = {"keys": [{"key": "secret/a", **rates}], "prefixes": [{"prefix": "secret/", **rates}], "hidden_keys": 0}
    node.status = {"node": "node0", "window_s": 5, "clients": [], "limits": [], **keys}
    node.update(slow=[{**slow, "key": "secret/\\xff", "key_base64": "c2VjcmV0L/8="}])
    code, _, body = KeyBrowser(node.port, silent_port, has_login=False, address="10.0.0.9").request("GET", "/api/load")
    assert (code, json.loads(body)["missing"]) == (200, {"node1": "connection refused"})
    assert b"feed" in body
    assert b"secret" not in body
    assert b"c2VjcmV0" not in body
    node.token = USER_TOKEN
    assert KeyBrowser(node.port).request("GET", "/api/load")[2].count(b"secret") == 3
    node.token = MONITOR_TOKEN
    assert KeyBrowser(node.port).request("GET", "/api/load")[0] == 503


@pytest.mark.parametrize("query", ["", "put=a", "prefix=a&value=b", "&".join(["prefix=a"] * 51)])
def test_a_request_for_tapes_names_only_prefixes(node: FakeNode, query: str) -> None:
    assert KeyBrowser(node.port).request("GET", f"/api/key/tapes?{query}")[0] == 400


def test_changes_need_the_setting_a_login_and_a_revision(node: FakeNode) -> None:
    """Promise: writes require `monitor.writes`, and never change a value that the user has not seen."""
    for browser in (KeyBrowser(node.port), KeyBrowser(node.port, has_login=False, writes=True)):
        for method in ("PUT", "DELETE"):
            assert browser.request(method, "/api/key?key=a", if_match='"1"')[0] == 405
        assert browser.request("GET", "/api/key?key=a")[1]["allow"] == "GET"
    writer = KeyBrowser(node.port, writes=True)
    assert writer.request("GET", "/api/key?key=a")[1]["allow"] == "GET, PUT, DELETE"
    for condition in ({}, {"if_match": "*"}, {"if_match": '"1", "2"'}):
        assert writer.request("DELETE", "/api/key?key=a", **condition)[0] == 400
    assert writer.request("DELETE", "/api/keys?prefix=", if_match='"1"')[0] == 405


def test_a_change_without_an_answer_is_not_sent_to_another_node(node: FakeNode, silent_port: int) -> None:
    """Promise: the user is informed that the outcome is unknown. Planted bug: the write is retried on the next node, as
    a read would be.
    """
    answered, _, body = KeyBrowser(silent_port, node.port, writes=True).request("PUT", "/api/key?key=a", if_match='"1"')
    document = json.loads(body)
    assert (answered, document["code"], document["outcome"]) == (504, "unknown_outcome", "unknown")


def test_a_key_is_not_shown_if_its_ttl_is_unknown(node: FakeNode, monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: editing a key never removes its TTL. Planted bug: an unknown TTL is treated as no TTL."""
    status_body = b'{"consensus": {"log_time_ms": 1000}}'

    async def request(_client: StatusClient, _method: str, target: str, *_: object, **__: object) -> Response:
        return Response(200, {"vaultdb-expires-at": "1250"}, status_body if target == "/status" else b"1")

    monkeypatch.setattr(StatusClient, "request", request)
    assert KeyBrowser(node.port).request("GET", "/api/key?key=a")[1]["vaultdb-ttl-ms"] == "250"
    status_body = b'{"consensus": null}'
    assert KeyBrowser(node.port).request("GET", "/api/key?key=a")[0] == 503


@pytest.mark.parametrize(
    "query", ["", "key=", "key=a&key=b", "key=%ff", "&".join(["key=a", *("b=c" for _ in range(9))])]
)
def test_a_key_must_be_specified_exactly_once(node: FakeNode, query: str) -> None:
    assert KeyBrowser(node.port).request("GET", f"/api/key?{query}")[0] == 400
