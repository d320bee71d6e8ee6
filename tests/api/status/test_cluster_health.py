"""GET /cluster/health: one node fetches the status of the others, and evaluates them all."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator

import pytest

from tests.api.frontends import HttpFrontend
from tests.monitor.fakes import FakeCluster, configuration, status
from vaultdb.api.model.results import Fields
from vaultdb.api.status import cluster_health
from vaultdb.config import NodeConfig


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeCluster]:
    monkeypatch.setattr(cluster_health, "TIMEOUT_MS", 30_000)
    created = FakeCluster()
    yield created
    created.stop()


def check_health(cluster: FakeCluster, *, token: str = "") -> Fields:
    """Return the result of a health check by node 1."""
    config = configuration(cluster.http_ports)
    return asyncio.run(cluster_health.check_cluster(NodeConfig(config, config.nodes[1]), status(1), token))


def test_any_node_reports_the_health_of_the_whole_cluster(cluster: FakeCluster) -> None:
    assert check_health(cluster) == {"observer": "node1", "serves": True, "leader": "node0", "findings": []}
    sync = {"typical_ms": 300, "since_ms": 1}
    cluster.nodes[3].update(consensus=status(3)["consensus"] | {"sync": sync})
    (finding,) = check_health(cluster)["findings"]
    assert (finding["code"], finding["node"], finding["severity"]) == ("slow_disk", "node3", "warning")
    assert finding["sentence"].startswith("The disk of node3 takes 300 ms per sync")


@pytest.mark.parametrize(
    ("authorization", "token"), [(b"Bearer vault_a", "vault_a"), (b"Basic vault_a", ""), (None, "")]
)
def test_the_route_passes_the_token_on(authorization: bytes | None, token: str) -> None:
    headers = {} if authorization is None else {"Authorization": authorization.decode()}
    assert HttpFrontend().request("GET", "/cluster/health", headers).json["token"] == token


def test_it_needs_no_leader(cluster: FakeCluster) -> None:
    """The check also ignores the observer's own view, if it has not yet noticed that its leader has stepped down."""
    cluster.elect(None, 4)
    result = check_health(cluster)
    assert (result["serves"], result["leader"]) == (False, None)
    assert [one["code"] for one in result["findings"]] == ["no_leader"]


def test_the_others_are_asked_with_the_token_of_the_client(cluster: FakeCluster) -> None:
    """Planted bug: a client with a certificate but no token gets findings that four nodes do not report their state."""
    for node in cluster.nodes:
        node.token = "vault_a"
    assert check_health(cluster, token="vault_a")["findings"] == []
    assert [one["code"] for one in check_health(cluster, token="vault_b")["findings"]] == ["no_report"] * 4
    alone = check_health(cluster)
    assert (alone["leader"], alone["findings"]) == ("node0", [])
