"""Tests what real nodes and the commands do while two followers cannot reach each other."""

from __future__ import annotations

import pytest

from bench.harness.nodes import StandaloneCluster
from tests.processes import PATIENCE_S, wait_until
from tests.system.conftest import secure_in_ci

pytestmark = [pytest.mark.system, pytest.mark.long]


@secure_in_ci
def test_a_broken_link_is_shown_and_keeps_leadership_and_votes_where_they_work(is_secure: bool) -> None:
    with StandaloneCluster(3, is_relayed=True, is_secure=is_secure) as cluster:

        def refusal(*words: str) -> str:
            done = cluster.launch(*words, is_checked=False)
            assert done.returncode == 1, done.stdout + done.stderr
            return done.stdout + done.stderr

        def is_led_by_node0() -> bool:
            """Only node0 reaches both others, so the transfer is allowed if an election has moved the leadership."""
            if cluster.leader() != 0:
                cluster.launch("transfer", "node0", is_checked=False)
            return cluster.status(0)["consensus"]["membership"]["broken_links"] == [[1, 2]]

        cluster.launch("transfer", "node0")
        cluster.partitions.cut(*cluster.partitions.between([1], [2]))
        wait_until(is_led_by_node0, "the leader knows of the link")
        wait_until(lambda: "on node1, " in cluster.launch("status", is_checked=False).stdout, "status shows the cause")
        assert "Too few voters can reach each other" in refusal("status", "--wait", "0", "--voters")
        assert "no working link between node1 and node2" in refusal("switchover", "node1", "node2", "--yes")
        for words in (("transfer", "node1"), ("remove", "node0")):
            assert "no working link between node 1 and node 2" in refusal(*words)
        cluster.partitions.heal()
        cluster.launch("status", "--wait", str(int(PATIENCE_S)))
        cluster.launch("transfer", "node1")
