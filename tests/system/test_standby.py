"""Real clusters heal without an operator: spares replace voters, and a wiped node that has joined rebuilds itself."""

from __future__ import annotations

import itertools
import shutil
import subprocess

import pytest

from bench.faults.drill.site import LEARNER, Site
from bench.harness.nodes import StandaloneCluster
from tests.processes import wait_until
from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.client.admin import ClusterAdmin
from vaultdb.errors import Unavailable

pytestmark = [pytest.mark.system, pytest.mark.long]


class WithSpares(StandaloneCluster):
    def placement_of(self, node: int) -> list[str]:
        return ["spare = true"] if node >= 5 else []


def test_five_voters_and_two_spares_survive_the_loss_of_four_voters() -> None:
    settings = {
        "cluster.replace_after_ms": "3000",
        "cluster.stable_ms": "1000",
        "raft.election_timeout_min_ms": "1500",
        "raft.election_timeout_max_ms": "3000",
    }
    with WithSpares(7, settings=settings) as cluster:
        addresses = [(cluster.host, cluster.ports(node)["http"]) for node in range(7)]
        admin, lost, serials = ClusterAdmin(addresses, timeout_s=30), [], itertools.count()
        with Client([f"{host}:{port}" for host, port in addresses], codec=TEXT, timeout_s=60) as client:

            def serves_and_has_healed() -> bool:
                client.put(f"order/{next(serials)}", "filled")
                try:
                    rows = admin.members()["members"]
                except Unavailable:
                    return False
                return (
                    all(rows[node]["spare"] for node in lost[:2]) and [row["role"] for row in rows].count("voter") == 5
                )

            for _ in range(4):
                lost.append(cluster.leader(among=[node for node in range(7) if node not in lost]))
                cluster.kill(lost[-1])
                wait_until(serves_and_has_healed, f"the cluster has healed after losing {lost}")
            assert client.snapshot("order/").values == {f"order/{n}": "filled" for n in range(next(serials))}
        assert any("voter replaced" in path.read_text() for path in cluster.directory.glob("node*.err"))


def test_a_wiped_spare_that_has_joined_rebuilds_itself_despite_its_spent_token(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("VAULTDB_CLUSTER__AUTO_REBUILD", "true")
    with Site(founders=1) as site:
        site.wait_until_ready(0)
        site.create_token("host", may=["members", "metrics"])
        monkeypatch.setenv("VAULTDB_SECURITY__TOKEN_FILE", str(site.token_file("host")))
        site.join_with_token(LEARNER, 0)
        site.cli(0, "spare", f"node{LEARNER}")
        before = site.admin.members()["members"][-1]
        site.terminate(LEARNER)
        shutil.rmtree(site.data_of(LEARNER))
        site.join(LEARNER, 0)

        def is_rebuilt() -> bool:
            row = site.admin.members()["members"][-1]
            return row["spare"] and row["caught_up"] and row["incarnation"] != before["incarnation"]

        wait_until(is_rebuilt, "the node is a spare again")


class WithStandbySite(StandaloneCluster):
    def placement_of(self, node: int) -> list[str]:
        return ['site = "west"', "learner = true", f"leader_priority = {node}"] if node else ['site = "east"']

    def output_of(self, *words: str) -> str:
        done = subprocess.run(self.command(*words), capture_output=True, text=True, timeout=300, check=False)
        assert done.returncode == 0, done.stderr
        return done.stdout


def test_configured_learners_take_over_from_a_lost_site() -> None:
    with WithStandbySite(3, settings={"cluster.stable_ms": "500"}) as cluster:
        assert cluster.put(1, "order", "filled").status == 200
        cluster.stop()
        for node in (0, 2):
            shutil.rmtree(cluster.data_of(node))
        cluster.output_of("recover", "--yes", "--from", str(cluster.data_of(1)))
        cluster.restart(1)
        cluster.restart(2)
        cluster.output_of("add", "node2")
        assert "learner" in cluster.output_of("status")
        wait_until(lambda: "site west: node1, node2" in cluster.output_of("members"), "both nodes have their site")
        assert "node2 (west): learner -> voter" in cluster.output_of("switchover", "--site", "west", "--yes")
        wait_until(lambda: cluster.status(2)["role"] == "leader", "the preferred voter leads")
        assert "priorities are suspended for" in cluster.output_of("transfer", "node1")
        assert cluster.output_of("get", "order").strip() == "filled"
