"""Tests of the rules about quorum, leader and diverged data."""

from __future__ import annotations

from typing import Any

import pytest

from tests.health.builders import (
    NOW_MS,
    REFUSED,
    TIMEOUT,
    address,
    answer,
    cluster,
    disconnected_peers,
    findings_by_code,
    observed,
)
from vaultdb.health.findings import Severity
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.observations import LeaderTerm, NodeObservation, Observer

LEADERLESS: dict[str, Any] = {
    "role": "follower",
    "leader_id": None,
    "ready": False,
    "not_ready_reason": "no leader is known",
    "not_ready_ms": 12_000,
}


def test_a_healthy_cluster_has_no_findings() -> None:
    assert findings_by_code() == {}


def test_no_leader_is_one_finding_and_not_one_for_each_node() -> None:
    findings = findings_by_code(*(observed(i, answer(i, **LEADERLESS)) for i in range(5)))
    assert [*findings] == ["no_leader"]
    assert findings["no_leader"].severity is Severity.CRITICAL
    assert findings["no_leader"].text(NOW_MS) == (
        "There is no leader (for 12s); writes and linearizable reads are refused. Run: vaultdb logs node0"
    )


def test_a_leader_unreachable_only_from_the_observer_still_counts() -> None:
    """Planted bug: reporting "no leader" because the observer cannot reach the leader that the nodes follow."""
    findings = findings_by_code(observed(0, TIMEOUT))
    assert [*findings] == ["node_unreached"]
    assert findings["node_unreached"].what == "node0 is not responding, although the other nodes can reach it"


def test_of_two_leaders_the_one_of_the_higher_term_counts() -> None:
    deposed = observed(0, answer(0))
    others = [observed(i, answer(i, term=5, leader_id=2, role="leader" if i == 2 else "follower")) for i in range(1, 5)]
    assert cluster(deposed, *others).leader == LeaderTerm(5, 2)


def test_no_quorum_reports_how_many_nodes_are_up_and_which_to_start() -> None:
    left = [observed(i, answer(i, **LEADERLESS, consensus={"peers": disconnected_peers(i, 2, 3, 4)})) for i in (0, 1)]
    gone = [observed(i, REFUSED, host=f"vault{i}") for i in (2, 3, 4)]
    findings = findings_by_code(*left, *gone)
    assert findings.keys() == {"no_quorum", "node_down"}
    finding = findings["no_quorum"]
    assert finding.message(NOW_MS) == (
        "There is no quorum (for 12s): only 2 of 5 voters are up, and 3 are needed; writes and linearizable reads are"
        " refused"
    )
    assert finding.advice == "On vault2, run: sudo systemctl restart vaultdb"


def test_nodes_that_the_leader_reaches_count_toward_the_quorum() -> None:
    """Planted bug: an observer that is cut off from most nodes reports "no quorum"."""
    assert [*findings_by_code(*(observed(i, TIMEOUT) for i in (2, 3, 4)))] == ["node_unreached"]


def test_no_answer_at_all_is_not_blamed_on_the_cluster_alone() -> None:
    finding = findings_by_code(*(observed(i, REFUSED) for i in range(5)))["no_quorum"]
    assert (finding.what, finding.why) == ("No node answers", REFUSED)
    assert "unless only this machine is cut off" in finding.effect


def test_nodes_that_cannot_check_tokens_without_a_leader_count_as_reachable() -> None:
    """A secure cluster is in this state after a minute without a quorum."""
    why = "this node hears of no leader, so it cannot know which tokens are valid"
    findings = findings_by_code(*(observed(i, why, refuses_status=True) for i in range(5)))
    assert [*findings] == ["no_quorum"]
    assert findings["no_quorum"].message(NOW_MS) == (f"No node reports its status: {why}; clients are refused too")


def test_learners_do_not_count_toward_the_quorum() -> None:
    rows = [{"id": i, "role": "voter" if i < 3 else "learner"} for i in range(5)]
    consensus = {"peers": disconnected_peers(0, 1, 2), "membership": {"index": 9, "members": rows}}
    assert "no_quorum" in findings_by_code(
        observed(0, answer(0, consensus=consensus)), observed(1, REFUSED), observed(2, REFUSED)
    )


def test_one_failure_away_from_losing_the_quorum() -> None:
    peers = {"peers": disconnected_peers(0, 3, 4)}
    findings = findings_by_code(observed(0, answer(0, consensus=peers)), observed(3, REFUSED), observed(4, REFUSED))
    assert findings["quorum_at_risk"].text(NOW_MS) == (
        "Only 3 of 5 voters are up (for 3m25s); if one more is lost, writes are refused. Run: vaultdb restart node3"
    )
    peers = {"peers": disconnected_peers(0, 4)}
    assert "quorum_at_risk" not in findings_by_code(observed(0, answer(0, consensus=peers)))


def test_without_a_token_the_cluster_is_not_assessed() -> None:
    """Planted bug: a monitor whose token was revoked shows "no quorum"."""
    why = "the token has expired"
    observer = Observer("the monitor", token_file="/etc/vaultdb/keys/token", is_command=False)
    findings = findings_by_code(*(observed(i, why, rejects_token=True) for i in range(5)), observer=observer)
    assert [*findings] == ["no_token"]
    assert findings["no_token"].text(NOW_MS) == (
        "The monitor has no valid token: the token has expired; it cannot check the cluster until you put a token"
        " with the `metrics` right into /etc/vaultdb/keys/token."
        " Run: vaultdb token create monitor-2027-01-15-0800 --may metrics"
    )
    assert findings_by_code(*(observed(i, why, rejects_token=True) for i in range(5)))["no_token"].advice == "", (
        "it needs a token too"
    )


def test_nothing_is_reported_before_the_first_reply() -> None:
    assert findings_by_code(*(observed(i, REFUSED, is_pending=True) for i in range(5))) == {}


def test_two_clusters_with_the_same_name() -> None:
    consensus = {"foreign": [{"id": 1, "cluster_id": "b"}], "membership": {"cluster_id": "a", "members": []}}
    finding = findings_by_code(observed(0, answer(0, consensus=consensus)))["split"]
    assert finding.what == "There are 2 clusters with the same name but different data"
    assert finding.why == "node0 (id a); node1 (id b)"


def test_replicas_that_differ_at_the_same_log_index() -> None:
    """Hashes taken at different log indexes cannot be compared."""

    def hashed(node: int, *hashes: tuple[int, str]) -> NodeObservation:
        reported = [{"applied_index": index, "digest": digest} for index, digest in hashes]
        return observed(node, answer(node, storage={"state_hashes": reported}))

    same = [hashed(0, (70, "a"), (90, "b")), hashed(1, (70, "a"))]
    assert findings_by_code(*same, hashed(2, (80, "c"))) == {}
    finding = findings_by_code(*same, hashed(2, (70, "c")))["states_differ"]
    assert finding.text(NOW_MS) == (
        "Nodes have different data at log index 70: node0 and node1; node2; clients may read wrong values."
        " Run: vaultdb rebuild node2"
    )


def test_releases_that_differ_for_longer_than_an_upgrade() -> None:
    def observations(hours: int) -> Any:
        old = [{"name": "api", "uptime_s": 3600 * hours}]
        return [observed(i, answer(i, processes=old, version="0.1.0" if i == 3 else "0.2.0")) for i in range(5)]

    assert findings_by_code(*observations(23)) == {}
    finding = findings_by_code(*observations(25))["releases_differ"]
    assert finding.message(NOW_MS).startswith("The nodes run different releases (for 1d01h): 0.2.0 on node0 and")


@pytest.mark.parametrize(
    ("problem", "expected"),
    [({"token_refused": True}, "no valid token"), ({"limit": "connections"}, "exceeded a limit")],
)
def test_a_throttled_token_is_not_a_lost_quorum(problem: dict[str, object], expected: str) -> None:
    findings = findings_by_code(
        *(NoAnswer("no", status=429, problem=problem).observation(address(i)) for i in range(5))
    )
    assert list(findings) == ["no_token"]
    assert findings["no_token"].what.endswith(expected)


def test_the_refusal_of_an_extension_is_not_a_lost_quorum() -> None:
    refusal = NoAnswer("no", status=429, is_from_extension=True)
    (finding,) = findings_by_code(*(refusal.observation(address(i)) for i in range(5))).values()
    assert "own_routes_only" in finding.text(NOW_MS)
    assert "token" not in finding.text(NOW_MS)


@pytest.mark.parametrize("is_lost", [False, True])
def test_a_missing_founder_is_to_be_started_unless_its_data_is_lost(is_lost: bool) -> None:
    waiting = {"awaited_founders": [0], "lost_founders": [0] * is_lost}
    nodes = [observed(i, answer(i, **LEADERLESS, consensus=waiting)) for i in range(1, 5)]
    findings = findings_by_code(observed(0, REFUSED), *nodes)
    assert "no_leader" not in findings
    text = findings["no_quorum"].text(NOW_MS)
    assert ("until you start node0" in text, "recover" in text) == (not is_lost, is_lost)
    assert ("can lose acknowledged writes" in text) == is_lost


def test_a_voter_that_has_never_joined_is_reported() -> None:
    leader = answer(0)
    for row in leader["consensus"]["membership"]["members"]:
        row["incarnation"] = "" if row["id"] == 4 else "ab" * 8
    findings = findings_by_code(observed(0, leader))
    assert [(code, finding.node) for code, finding in findings.items()] == [("never_joined", "node4")]
