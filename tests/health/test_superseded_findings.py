"""Tests that a finding stays open while a more severe one hides it, and is not announced again during recovery."""

from __future__ import annotations

from dataclasses import replace
from itertools import combinations
from typing import Any

import pytest

from tests.health.builders import NOW_MS, REFUSED, answer, cluster, disconnected_peers, observed
from tests.monitor.fakes import process
from vaultdb.health.evaluation import evaluate
from vaultdb.health.observations import NodeObservation
from vaultdb.health.tracker import FindingTracker

State = list[NodeObservation]
UNREADY: dict[str, Any] = {"ready": False, "not_ready_reason": "it is late", "not_ready_ms": 60_000}


def without(*gone: int, **changes: Any) -> State:
    return [
        observed(i, REFUSED)
        if i in gone
        else observed(i, answer(i, consensus={"peers": disconnected_peers(i, *gone)}, **changes))
        for i in range(5)
    ]


def node2(**changes: Any) -> State:
    return [observed(2, answer(2, **changes))]


def leaderless(*gone: int) -> State:
    return without(*gone, role="candidate", leader_id=None, leader=None, **UNREADY)


CLUSTER_FINDINGS = [
    ("no_token", [observed(i, "no token", refuses_status=True, rejects_token=True) for i in range(5)]),
    ("no_quorum", without(0, 1, 2, 3, 4)),
    ("no_quorum", leaderless(2, 3, 4)),
    ("no_leader", leaderless(3, 4)),
    ("quorum_at_risk", without(3, 4)),
]
BEHIND = [observed(i, answer(i, commit_index=9_000, applied_index=10 if i == 2 else 9_000)) for i in range(5)]
MEMBER_FINDINGS = [
    ("node_down", without(2)),
    ("no_report", [observed(2, "it cannot check tokens", refuses_status=True)]),
    ("rebuild", node2(processes=[process("rebuild", 8)], **UNREADY)),
    ("not_admitted", node2(consensus={"admitted": False}, **UNREADY)),
    ("receiving_snapshot", node2(consensus={"transfers": [{"role": "receiving"}]}, **UNREADY)),
    ("not_serving", node2(**UNREADY)),
    ("behind", BEHIND),
]
FULL = ("disk_full", node2(consensus={"disk_full": True}))
MACHINE_FINDINGS = [
    FULL,
    ("disk_fills", node2(machine={"disk_full_in_s": 600})),
    ("slow_writes", node2(machine={"writes": {"p99_ms": 2_000, "since_ms": NOW_MS - 100_000}})),
    ("wrong_address", node2(consensus={"address_faults": ["it is wrong"]})),
    ("process", node2(processes=[process("api", 7, state="waiting")])),
    ("no_backup", node2(machine={"backup": {"dir": "/b", "created_ms": 0, "age_max_ms": 1}})),
]
DIFFERENT = [
    observed(i, answer(i, storage={"state_hashes": [{"applied_index": 9, "digest": "ab"[i == 2]}]})) for i in range(5)
]
TOKEN = ("token_ends", without(machine={"tokens": [{"name": "app", "ends_ms": NOW_MS + 1}]}))
PAIRS = [
    *(pair for pair in combinations(CLUSTER_FINDINGS, 2) if pair[0][0] != pair[1][0]),
    *combinations(MEMBER_FINDINGS, 2),
    *((worse, milder) for worse in (*MEMBER_FINDINGS[:2], *CLUSTER_FINDINGS[:2]) for milder in MACHINE_FINDINGS),
    *((("no_leader", leaderless()), milder) for milder in (*MEMBER_FINDINGS[-2:], MACHINE_FINDINGS[2])),
    (FULL, MACHINE_FINDINGS[1]),
    (("not_serving", [observed(2, answer(2, **UNREADY) | {"consensus": None})]), FULL),
    (MEMBER_FINDINGS[0], ("states_differ", DIFFERENT)),
    (CLUSTER_FINDINGS[1], TOKEN),
]


class Observer:
    def __init__(self) -> None:
        self._tracker, self._now_ms = FindingTracker(), NOW_MS

    def watch(self, state: State, seconds: int = 20) -> tuple[list[str], list[str]]:
        """Return the codes of the findings that begin and of those that end."""
        begun, ended = [], []
        unchanged = cluster(*state)
        for _ in range(seconds):
            self._now_ms += 1_000
            now = replace(unchanged, now_ms=self._now_ms)
            self._tracker.update(evaluate(now), self._now_ms, now.unresponsive)
            begun += [finding.code for finding in self._tracker.started]
            ended += [one.finding.code for one in self._tracker.resolved]
        return begun, ended


@pytest.mark.repeats("milder")
@pytest.mark.parametrize(("worse", "milder"), PAIRS, ids=lambda one: one[0])
def test_a_replaced_finding_stays_open(worse: tuple[str, State], milder: tuple[str, State]) -> None:
    observer = Observer()
    assert milder[0] in observer.watch(milder[1])[0]
    begun, ended = observer.watch(worse[1])
    assert worse[0] in begun
    assert milder[0] not in ended
    begun, ended = observer.watch(milder[1])
    assert milder[0] not in begun
    assert worse[0] in ended
    assert observer.watch([])[1].count(milder[0]) == 1


@pytest.mark.parametrize(
    "states", [CLUSTER_FINDINGS[2:], [MEMBER_FINDINGS[0], *MEMBER_FINDINGS[-2:]], MEMBER_FINDINGS[:2]]
)
def test_the_steps_of_a_recovery_are_not_announced(states: list[tuple[str, State]]) -> None:
    observer = Observer()
    announced = observer.watch(states[0][1])[0]
    for _, state in states[1:]:
        assert observer.watch(state, seconds=2)[0] == []
    begun, ended = observer.watch([])
    assert begun == []
    assert states[0][0] in announced
    assert states[0][0] in ended


def test_a_finding_that_is_only_kept_open_suppresses_no_other() -> None:
    observer = Observer()
    observer.watch(dict(MEMBER_FINDINGS)["receiving_snapshot"])
    without_consensus = [observed(2, answer(2, **UNREADY) | {"consensus": None})]
    assert observer.watch(without_consensus) == (["not_serving"], [])


def test_a_recovery_that_stops_halfway_is_announced() -> None:
    observer = Observer()
    observer.watch(leaderless(2, 3, 4))
    begun, ended = observer.watch(without(3, 4))
    assert (begun, sorted(ended)) == (["quorum_at_risk"], ["no_quorum", "node_down"])


def test_a_rebuild_that_ends_without_data_is_announced() -> None:
    """A secure node without data refuses to report its state."""
    observer = Observer()
    assert observer.watch(dict(MEMBER_FINDINGS)["rebuild"])[0] == ["rebuild"]
    refusing = [observed(2, "it cannot check tokens", refuses_status=True, has_lost_data=True)]
    assert observer.watch(refusing)[0] == ["not_admitted"]
