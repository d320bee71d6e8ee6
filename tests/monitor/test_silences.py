"""Tests of silences: which alerts they suppress, for how long, and who may set them."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from monitor import limits
from monitor.app import create_app
from monitor.collector import Collector
from monitor.logins import LoginSessions
from monitor.persistence import KEPT_MS
from monitor.silence_api import SilenceApi
from monitor.silences import Silence, Silences
from monitor.state_api import StateFeed
from monitor.store import MonitorStore
from tests.monitor.alerts.messages import finding
from tests.monitor.exchange import Exchange
from tests.monitor.fakes import FakeNode, configuration, status
from tests.monitor.test_collector import ScriptedCluster
from tests.processes import PATIENCE_S
from vaultdb.config import SecuritySettings
from vaultdb.health.rules import availability, machines
from vaultdb.net import tokens
from vaultdb.runtime.clock import wall_ms

HOUR_MS = 3_600_000
JSON = {"content_type": "application/json"}


@pytest.fixture
def store(tmp_path: Path) -> Iterator[MonitorStore]:
    store = MonitorStore(tmp_path, KEPT_MS)
    yield store
    store.close()


def test_a_silence_covers_what_its_maintenance_causes(store: MonitorStore) -> None:
    """Planted bug: the alert "Only 3 of 5 voters are up" is sent although both nodes that are down are silenced."""
    script, silences = ScriptedCluster(), Silences(store)
    script.answers[3] = script.answers[4] = "refused"
    script.poll(20)
    at_risk = finding(availability.QUORUM_AT_RISK, node="")
    link = replace(finding(machines.BAD_LINK, node="node1"), part="node3")

    def covered() -> list[bool]:
        found = [finding(node="node3"), finding(node="node4"), link, at_risk, finding("no_quorum", node="")]
        return [silences.covers(one, script.collector.cluster) for one in found]

    assert covered() == [False] * 5
    silences.begin(Silence("node3", wall_ms() + HOUR_MS), wall_ms())
    assert covered() == [True, False, True, False, False]
    silences.begin(Silence("node4", wall_ms() + HOUR_MS), wall_ms())
    assert covered() == [True, True, True, True, False]
    silences.begin(Silence("", wall_ms() + HOUR_MS), wall_ms())
    assert covered() == [True] * 5


def test_a_silence_ends_in_time_and_outlives_the_monitor(store: MonitorStore, tmp_path: Path) -> None:
    now_ms = wall_ms()
    silences = Silences(store)
    silences.begin(Silence("node3", now_ms + HOUR_MS, "new disk"), now_ms)
    store.close()
    later = MonitorStore(tmp_path, KEPT_MS)
    silences = Silences(later)
    silences.expire(now_ms + HOUR_MS - 1)
    assert [one.reason for one in silences.current] == ["new disk"]
    silences.expire(now_ms + HOUR_MS)
    assert silences.current == []
    assert [event.text for event in silences.pending_events] == ["Alerts about node3 are no longer silenced"]
    later.close()


class SilenceApiClient:
    """Sends requests to /api/silences of a monitor whose only node is `node`."""

    def __init__(self, store: MonitorStore, node: FakeNode, *, root: str = "") -> None:
        config = configuration([node.port])
        if root:
            security = SecuritySettings(tokens=True, root_token_sha256=tokens.digest_of(root))
            config = replace(config, security=security)
        collector = Collector(config)
        self.silences = Silences(store)
        self.logins = LoginSessions(lambda _token: asyncio.sleep(0, True), has_tls=False)
        requests = SilenceApi(self.silences, collector, store, self.logins)
        self._app = create_app(StateFeed(collector), None, requests)

    def request(self, method: str, body: object = None, **headers: str) -> tuple[int, Any]:
        async def send():
            return await Exchange(self._app, method, "/api/silences", json.dumps(body).encode(), **headers).answer()

        code, _, content = asyncio.run(send())
        return code, json.loads(content)


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeNode]:
    monkeypatch.setattr(limits, "POLL_TIMEOUT_MS_MAX", PATIENCE_S * 1000)
    node = FakeNode(status(0, nodes=1))
    yield node
    node.stop()


def test_silences_are_created_listed_and_ended(store: MonitorStore, node: FakeNode) -> None:
    client = SilenceApiClient(store, node)
    code, result = client.request("POST", {"node": "0", "duration_ms": HOUR_MS, "reason": "<b>disk</b>"}, **JSON)
    assert (code, result["unsaved"]) == (200, None)
    assert result == {**client.request("GET")[1], "silences": result["silences"]}
    (silence,) = result["silences"]
    assert (silence["node"], silence["reason"]) == ("node0", "<b>disk</b>")
    assert silence["sentence"].startswith("No alerts about node0 are sent until 20")
    assert silence["sentence"].endswith(": <b>disk</b>")
    assert client.request("DELETE", {"node": "node0"}, **JSON)[1]["silences"] == []
    assert client.request("DELETE", {"node": "node0"}, **JSON)[0] == 404


def test_the_silence_of_a_node_that_was_removed_can_be_ended(store: MonitorStore, node: FakeNode) -> None:
    client, now_ms = SilenceApiClient(store, node), wall_ms()
    client.silences.begin(Silence("gone", now_ms + HOUR_MS), now_ms)
    assert [one["node"] for one in client.request("GET")[1]["silences"]] == ["gone"]
    assert client.request("DELETE", {"node": "gone"}, **JSON)[1]["silences"] == []


@pytest.mark.parametrize(
    ("body", "code", "message"),
    [
        ({"node": "node9", "duration_ms": HOUR_MS}, 404, "there is no node 'node9'; the nodes are node0"),
        ({"node": "node0", "duration_ms": 1}, 400, "the duration of a silence must be between 1 minute and 7 days"),
        (
            {"node": None, "duration_ms": limits.SILENCE_MS_MAX + 1},
            400,
            "the duration of a silence must be between 1 minute and 7 days",
        ),
        ({"node": None, "duration_ms": True}, 400, "the duration of a silence must be between 1 minute and 7 days"),
        ({"node": None, "duration_ms": HOUR_MS, "reason": "a\x1b[2J"}, 400, "the reason must be a single line"),
        ({"nodes": "node0", "duration_ms": HOUR_MS}, 400, 'the field "node" is required'),
        ([], 400, "the request body must be a JSON object"),
    ],
)
def test_invalid_requests_are_refused(
    store: MonitorStore, node: FakeNode, body: object, code: int, message: str
) -> None:
    client = SilenceApiClient(store, node)
    answered, problem = client.request("POST", body, **JSON)
    assert (answered, problem["outcome"]) == (code, "rejected")
    assert problem["detail"].startswith(message)
    assert client.request("GET")[1]["silences"] == []


def test_a_page_of_another_site_cannot_silence_anything(store: MonitorStore, node: FakeNode) -> None:
    assert (
        SilenceApiClient(store, node).request(
            "POST", {"node": None, "duration_ms": HOUR_MS}, content_type="text/plain"
        )[0]
        == 400
    )
    for sign in ({"origin": "http://evil.example"}, {"sec_fetch_site": "same-origin"}):  # DNS rebinding
        headers = JSON | sign | {"host": "evil.example"}
        assert (
            SilenceApiClient(store, node).request("POST", {"node": None, "duration_ms": HOUR_MS}, **headers)[0] == 403
        )


def test_the_page_silences_with_the_rights_of_its_login(store: MonitorStore, node: FakeNode) -> None:
    client, order = SilenceApiClient(store, node, root="vault_root"), {"node": "node0", "duration_ms": HOUR_MS}
    node.token = "vault_some"
    cookie = "vaultdb-monitor=" + asyncio.run(client.logins.log_in(node.token))
    page = JSON | {"host": "watch:11100", "origin": "http://watch:11100", "cookie": cookie}
    node.raw = (200, b'{"name": "scraper", "may": ["metrics"]}')
    assert client.request("POST", order, **page)[0] == 403
    node.raw = (200, b'{"name": "ann", "may": ["members"]}')
    assert client.request("POST", order, **page | {"origin": "http://watch:3000"})[0] == 403
    assert client.request("POST", order, **page | {"cookie": "vaultdb-monitor=ended"})[0] == 401
    assert client.request("POST", order, **page)[1]["silences"][0]["by"] == "ann"
    assert client.request("DELETE", order, **page, authorization="Basic YW5uOnByb3h5")[1]["silences"] == []


def test_an_empty_token_does_not_get_the_rights_of_the_monitor(store: MonitorStore, node: FakeNode) -> None:
    """The node accepts requests without a token, as it does if the monitor's client certificate names one."""
    node.raw = (200, b'{"name": "caller", "may": ["metrics", "members"]}')
    client, order = SilenceApiClient(store, node, root="vault_root"), {"node": None, "duration_ms": HOUR_MS}
    assert client.request("POST", order, authorization="Bearer", **JSON)[0] == 401


def test_silencing_requires_a_token_with_the_members_permission(store: MonitorStore, node: FakeNode) -> None:
    """Planted bug: a token that may only read metrics can silence alerts, and so hide an outage."""
    client, order = SilenceApiClient(store, node, root="vault_root"), {"node": None, "duration_ms": HOUR_MS}
    assert client.request("GET")[0] == 401
    node.token = "vault_some"
    node.raw = (200, b'{"name": "scraper", "may": ["metrics"]}')
    assert client.request("GET", authorization="Bearer vault_some")[0] == 200
    code, problem = client.request("POST", order, authorization="Bearer vault_some", **JSON)
    assert (code, problem["detail"].partition(";")[0]) == (403, 'this token lacks the "members" right')
    assert client.request("POST", order, authorization="Bearer vault_other", **JSON)[0] == 401
    node.raw = (200, b'{"name": "ann", "may": ["members"]}')
    assert client.request("POST", order, authorization="Bearer vault_some", **JSON)[1]["silences"][0]["by"] == "ann"
    node.stop()
    assert client.request("POST", order, authorization="Bearer vault_some", **JSON)[0] == 503
    assert client.request("DELETE", order, authorization="Bearer vault_root", **JSON)[0] == 200
