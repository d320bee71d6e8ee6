"""Tests of the findings about running members that cannot reach each other."""

from __future__ import annotations

import pytest

from tests.health.builders import NOW_MS, REFUSED, answer, cluster, disconnected_peers, findings_by_code, observed
from vaultdb.health.evaluation import evaluate, evaluate_node, is_fault
from vaultdb.health.node_status import parse_status


def without(node: int, *gone: int, ms: int = 205_000, fault: str | None = None, **changes):
    """Return the observation of a node that has no connection to those in `gone`."""
    peers = [one | {"fault": None if one["connected"] else fault} for one in disconnected_peers(node, *gone, ms=ms)]
    return observed(node, answer(node, consensus={"peers": peers}, **changes))


def test_a_broken_link_between_followers_is_shown_with_its_cause() -> None:
    [finding] = evaluate(cluster(without(1, 2, fault="the host name db2 cannot be resolved"), without(2)))
    assert finding.text(NOW_MS).startswith(
        "There is no working link between node1 and node2: on node1, the host name db2 cannot be resolved; "
    )
    assert not is_fault(finding), "five voters still tolerate a restart"


def test_a_node_without_several_links_is_one_finding() -> None:
    [finding] = evaluate(cluster(without(4, 1, 2), without(1, 4), without(2, 4)))
    assert finding.what == "There is no working link between node4 and node1 or node2"


def test_a_stopped_or_starting_node_has_no_broken_link() -> None:
    started = [{"name": "consensus", "state": "running", "uptime_s": 1}]
    assert "broken_link" not in findings_by_code(without(1, 2), observed(2, REFUSED))
    assert "broken_link" not in findings_by_code(without(1, 2), without(2, processes=started))
    assert "broken_link" not in findings_by_code(without(1, 2, ms=100), without(2))


@pytest.mark.parametrize(("reached", "is_at_risk"), [((), True), ((2,), True), ((2, 3), False)])
def test_a_restart_must_wait_while_the_quorum_depends_on_one_voter(reached: tuple[int, ...], is_at_risk: bool) -> None:
    """Among the followers, only node1 has any links."""
    others = [without(node, *({1, 2, 3, 4} - ({1} if node in reached else set())), ms=1) for node in (2, 3, 4)]
    found = evaluate(cluster(without(1, *({2, 3, 4} - {*reached}), ms=1), *others))
    assert [finding.code for finding in found if is_fault(finding)] == ["links_at_risk"] * is_at_risk


def test_the_leader_alone_reports_the_links_that_it_knows_of() -> None:
    status = answer(0)
    status["consensus"]["membership"]["broken_links"] = [[1, 2]]
    assert [(one.code, one.node) for one in evaluate_node(parse_status(status), NOW_MS)] == [("broken_link", "node1")]
