"""Runs the simulation with fixed seeds, and checks that it is deterministic and generates enough activity."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import Any

import pytest
import structlog

from tests.simulation import rendering, runner
from tests.simulation.checkers import Violation
from tests.simulation.cluster import Cluster
from tests.simulation.elections import gaps_ms
from tests.simulation.liveness import Liveness
from tests.simulation.plan import (
    DISK_LOSS_SEEDS,
    LEASE_LENGTH_SEEDS,
    LINK_SEEDS,
    QUEUED_SEEDS,
    READ_LEASE_SEEDS,
    READ_PATH_SEEDS,
    SLOW_LINK_SEEDS,
    STANDBY_SEEDS,
    TRANSACTION_SEEDS,
    undisturbed,
)
from tests.simulation.real_logs import RealLogCluster
from tests.simulation.runner import Outcome, SimulationFailed, outcomes, quiet, run_seed
from vaultdb.config import RaftSettings
from vaultdb.consensus.dispatcher import Dispatcher
from vaultdb.consensus.driver import Driver
from vaultdb.consensus.requests import group_commit
from vaultdb.consensus.requests.group_commit import GroupCommit
from vaultdb.consensus.status import consensus_status
from vaultdb.runtime.clock import NS_PER_S

pytestmark = pytest.mark.sources  # The simulation wraps RaftNode, which a compiled driver would refuse.


@pytest.fixture(autouse=True)
def _quiet() -> Iterator[None]:
    quiet()
    yield
    structlog.reset_defaults()


@pytest.mark.long
@pytest.mark.parametrize(("first", "seeds"), [pytest.param(1, 16, marks=pytest.mark.ci), (17, 48)])
def test_promises_hold_under_faults_and_runs_are_not_idle(first: int, seeds: int) -> None:
    """Run all checkers on fixed seeds. Then check the average activity, because an idle run proves nothing."""
    failures, figures = [], Counter[str]()
    for outcome in outcomes(first, seeds):
        figures.update(outcome.figures)
        if outcome.failure:
            failures.append(outcome.failure)
    assert not failures, failures[0]
    a_seed = {name: total / seeds for name, total in figures.items()}
    assert a_seed["entries"] > 60
    assert a_seed["answered"] > 150
    assert a_seed["reads_confirmed"] > 60
    assert a_seed["reads_by_lease"] > 10
    assert a_seed["terms_led"] > 3
    assert a_seed["crashes"] > 3
    assert a_seed["logs_cut"] > 2
    assert a_seed["snapshots_installed"] > 0.5
    assert a_seed["changes_done"] > 1
    assert a_seed["transfers_done"] > 1
    assert figures["undecided_keys"] == 0
    faults = {name for name in figures if name.startswith("fault_")}
    assert len(faults) >= 16, f"some faults never happened: {sorted(faults)}"


@pytest.mark.long
@pytest.mark.parametrize(("first", "seeds"), [pytest.param(1, 4, marks=pytest.mark.ci), (5, 24)])
def test_reads_by_read_leases_are_linearizable_under_faults(first: int, seeds: int) -> None:
    figures = Counter[str]()
    for seed in range(first, first + seeds):
        figures.update(run_seed(READ_LEASE_SEEDS + seed).figures())
    assert figures["reads_by_marks"] >= seeds // 2
    assert figures["undecided_keys"] == 0


@pytest.mark.parametrize(("first", "seeds"), [(1, 3), pytest.param(4, 14, marks=[pytest.mark.long, pytest.mark.ci])])
def test_leases_that_change_their_length_are_safe_also_beside_the_previous_release(first: int, seeds: int) -> None:
    clusters = [run_seed(LEASE_LENGTH_SEEDS + seed) for seed in range(first, first + seeds)]
    assert sum(cluster.long_leases for cluster in clusters) > 10 * seeds
    assert any(cluster.plan.two_releases for cluster in clusters)


@pytest.mark.long
@pytest.mark.parametrize(("first", "seeds"), [pytest.param(1, 2, marks=pytest.mark.ci), (3, 6)])
def test_the_real_read_path_is_linearizable_and_prompt(first: int, seeds: int) -> None:
    figures = Counter[str]()
    for seed in range(first, first + seeds):
        figures.update(run_seed(READ_PATH_SEEDS + seed).figures())
    assert figures["reads_answered"] > 500 * seeds > 5 * figures["reads_rejected"]
    assert min(figures[name] for name in ("reads_by_marks", "reads_during_writes", "reads_paused")) > 0


@pytest.mark.long
def test_promises_hold_while_leaders_wait_for_more_proposals(monkeypatch: pytest.MonkeyPatch) -> None:
    """Group commit normally never waits here, because the driver's work takes no simulated time. This test makes it
    wait for as long as possible, and with as few as two origins.
    """
    waits, decisions = GroupCommit.waits, Counter[bool]()

    def with_slow_turns(self: GroupCommit, *arguments: Any) -> bool:
        self.record_duration(group_commit.WAIT_NS_MAX)
        decision = waits(self, *arguments)
        decisions[decision] += 1
        return decision

    monkeypatch.setattr(GroupCommit, "waits", with_slow_turns)
    monkeypatch.setattr(group_commit, "_ORIGINS_MIN", 2)
    monkeypatch.setattr(group_commit, "_COMMANDS_MIN", 0)
    for seed in range(1, 7):
        run_seed(seed)
    assert decisions[True] > 30


@pytest.mark.long
@pytest.mark.parametrize(("first", "seeds"), [pytest.param(1, 2, marks=pytest.mark.ci), (3, 16)])
def test_collected_writes_keep_their_order_under_faults(first: int, seeds: int) -> None:
    collected = sum(run_seed(QUEUED_SEEDS + seed).writes_collected for seed in range(first, first + seeds))
    assert collected > 20 * seeds


@pytest.mark.repeats("seed", quick=1)
@pytest.mark.parametrize("seed", [1, 2, 3, 7, *(pytest.param(seed, marks=pytest.mark.long) for seed in (4, 5, 6, 8))])
def test_real_logs_survive_faults_and_a_bare_majority_serves(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    for name in ("os.fsync", "os.fdatasync"):
        monkeypatch.setattr(name, lambda _: None)
    with closing(RealLogCluster(seed, tmp_path)) as cluster:
        cluster.run()
    assert cluster.checks.ledger.commands > 100


def test_every_node_reports_its_status() -> None:
    """A liveness failure reports the status. Planted bug: the simulated log lacks an attribute that the status uses."""
    members = [member for member in run_seed(1).members.values() if member.is_up]
    results = [
        (status["role"], status["last_term"])
        for status in (consensus_status(member.driver.parts) for member in members)
    ]
    assert results == [(member.raft.role.value, member.log.last_term) for member in members]
    assert results


@pytest.mark.long
def test_expiry_happens_when_due_and_violates_no_invariant() -> None:
    """Every write expires after 300 ms, under the usual faults."""
    figures = Counter[str]()
    for seed in range(1, 9):
        figures.update(run_seed(seed, ttl_ms=300).figures())
    assert figures["due_entries"] > 20
    assert figures["expired"] > 40


@pytest.mark.long
def test_nothing_is_lost_when_committed_entries_reach_storage_in_steps() -> None:
    figures = Counter[str]()
    for seed in range(1, 9):
        figures.update(run_seed(seed, is_read=False).figures())
    assert figures["answered"] > 1_000
    assert figures["reads_confirmed"] > 400


@pytest.mark.long
@pytest.mark.parametrize(
    ("round_trip_ms", "median_ms", "worst_ms"), [(0.5, 50, 300), (100.0, 1_000, 3_000), (150.0, 1_500, 4_000)]
)
def test_a_dead_leader_is_replaced_soon_however_far_apart_the_nodes_are(
    round_trip_ms: float, median_ms: int, worst_ms: int
) -> None:
    """The times are simulated. Guards against a bug in which refused candidates retried within less than a round trip
    and split the vote repeatedly, for a median of 4 s.
    """
    gaps = gaps_ms("production", round_trip_ms, seed=1, elections=20)
    assert median(gaps) < median_ms
    assert max(gaps) < worst_ms


@pytest.mark.long
def test_the_same_seed_gives_the_same_trace() -> None:
    """The traces must match byte for byte, or failures could not be replayed."""

    def trace(seed: int) -> bytes:
        cluster = Cluster(seed, keep_all=True)
        cluster.run()
        return "\n".join(rendering.lines(cluster.world.trace)).encode()

    assert trace(7) == trace(7)
    assert trace(7) != trace(8)


@pytest.mark.parametrize("undecided", [0, 1])
def test_a_run_that_leaves_histories_undecided_fails(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], *, undecided: int
) -> None:
    """Guards against a bug in which the runner counted them, but reported nothing and exited with status 0."""
    figures = Counter({"simulated_ns": 1, "keys": 999, "undecided_keys": undecided})
    monkeypatch.setattr(runner, "outcomes", lambda *_: iter([Outcome(1, figures, "")]))
    assert len(runner.run_many(1, 1, None).faults) == undecided
    assert f"0 violations, {undecided} of 999 histories undecided" in capsys.readouterr().out


def test_any_exception_of_the_product_names_its_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Guards against a bug in which a KeyError in the driver aborted the whole run, without a seed or a summary."""

    def broken(*_: object) -> None:
        raise KeyError("a bug in the driver")

    monkeypatch.setattr(Driver, "run_once", broken)
    failure = runner.outcome_of(42).failure
    assert "seed 42: 'a bug in the driver'" in failure
    assert "python -m tests.simulation --first 42 --seeds 1 --trace" in failure


def test_a_failure_says_how_to_replay_it(monkeypatch: pytest.MonkeyPatch) -> None:
    def broken(_: Liveness) -> None:
        raise Violation("everything is wrong")

    monkeypatch.setattr(Liveness, "check", broken)
    with pytest.raises(SimulationFailed) as failure:
        run_seed(42)
    text = str(failure.value)
    assert "seed 42: everything is wrong" in text
    assert "python -m tests.simulation --first 42 --seeds 1 --trace" in text
    assert text.count("\n") > 100


@pytest.mark.long
@pytest.mark.parametrize(("first", "seeds"), [pytest.param(1, 2, marks=pytest.mark.ci), (3, 24)])
def test_spares_and_priorities_keep_their_rules_under_faults(first: int, seeds: int) -> None:
    figures = Counter[str]()
    for seed in range(first, first + seeds):
        figures.update(run_seed(STANDBY_SEEDS + seed).figures())
    assert figures["replacements"] >= seeds // 4
    assert figures["replacements_after_faults"] >= seeds // 4


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "bug", "violation"),
    [
        ("_majority_site", lambda _: None, "moves the majority"),
        ("_lasting", lambda since, *_: [*since], "was replaced after only"),
        ("Autopilot._follow_priorities", lambda *_: None, "not a preferred voter"),
    ],
)
def test_planted_bugs_of_the_autopilot_are_found(monkeypatch, name, bug, violation):
    monkeypatch.setattr(f"vaultdb.consensus.members.autopilot.{name}", bug)
    with pytest.raises(SimulationFailed, match=violation):
        all(map(run_seed, range(STANDBY_SEEDS, STANDBY_SEEDS + 100)))


@pytest.mark.long
@pytest.mark.ci
def test_wrong_names_and_broken_links_violate_no_promise() -> None:
    figures, seeds = Counter[str](), 18
    for seed in range(1, 1 + seeds):
        figures.update(run_seed(LINK_SEEDS + seed).figures())
    faults = ("fault_exchange_addresses", "fault_resolve_late", "fault_break_link")
    assert min(figures[name] for name in (*faults, "moves_despite_broken_links")) >= seeds // 2


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "violation"),
    [("weakens", "although the links"), ("check_transfer", "cannot reach"), ("unreached_voters", "cannot reach")],
)
def test_decisions_that_ignore_broken_links_are_found(monkeypatch, name, violation):
    monkeypatch.setattr(f"vaultdb.consensus.members.connectivity.Connectivity.{name}", lambda *_: ())
    with pytest.raises(SimulationFailed, match=violation):
        all(map(run_seed, range(LINK_SEEDS, LINK_SEEDS + 100)))


@pytest.mark.long
@pytest.mark.parametrize(("first", "seeds"), [pytest.param(0, 12, marks=pytest.mark.ci), (12, 60)])
def test_waiting_requests_keep_their_promises(first: int, seeds: int) -> None:
    figures = Counter[str]()
    for seed in range(first, first + seeds):
        figures.update(run_seed(TRANSACTION_SEEDS + seed).figures())
    for name in (
        "turns",
        "holds",
        "waiters",
        "pieces",
        "steps",
        "blocking_pops",
        "abandoned",
        "revocations",
        "expiries",
    ):
        assert figures[name] > seeds / 2, name
    assert all(figures[f"fault_{name}"] for name in ("crash", "partition", "lag", "loss"))


@pytest.mark.long
@pytest.mark.ci
def test_a_seed_of_waiting_requests_can_be_replayed() -> None:
    first, second = (run_seed(TRANSACTION_SEEDS + 1, keep_all=True).world.trace for _ in range(2))
    assert first == second


@pytest.mark.long
@pytest.mark.parametrize(("first", "seeds"), [pytest.param(0, 40, marks=pytest.mark.ci), (40, 400)])
def test_one_lost_disk_loses_nothing_however_the_cluster_began(first: int, seeds: int) -> None:
    figures = Counter[str]()
    for seed in range(first, first + seeds):
        figures.update(run_seed(DISK_LOSS_SEEDS + seed).figures())
    assert figures["fault_wipe"] > 0.9 * seeds
    assert figures["commands"] > 20 * seeds
    assert figures["changes_done"] > seeds


@pytest.mark.long
@pytest.mark.parametrize(("first", "seeds"), [pytest.param(0, 8, marks=pytest.mark.ci), (8, 100)])
def test_large_frames_violate_no_promise(first: int, seeds: int) -> None:
    figures = Counter[str]()
    for seed in range(first, first + seeds):
        figures.update(run_seed(SLOW_LINK_SEEDS + seed).figures())
    assert min(figures["large_frames"], figures["reads_by_lease"]) > seeds


def distant_cluster(seconds: int, **changes: Any) -> Cluster:
    """Run three voters that are 80 ms apart under load, without faults and with the timeouts for production."""
    plan = replace(undisturbed(80.0), nodes=3, clients=4, keys=4, think_ms=20.0, read_leases=True, **changes)
    raft = RaftSettings(election_timeout_min_ms=500, election_timeout_max_ms=1_000)
    cluster = Cluster(LEASE_LENGTH_SEEDS, plan=plan, raft=raft)
    cluster.nemesis.is_over = cluster.administrator.is_over = True
    for member in cluster.members.values():
        member.start()
    cluster.world.run_until(3 * NS_PER_S)
    for client in cluster.clients:
        client.begin()
    cluster.world.run_until((3 + seconds) * NS_PER_S)
    return cluster


@pytest.mark.parametrize("is_planted", [False, True])
def test_large_frames_cause_no_election(monkeypatch: pytest.MonkeyPatch, is_planted: bool) -> None:
    """Planted bug: only whole frames show that a peer is alive."""
    if is_planted:
        monkeypatch.setattr(Dispatcher, "on_partial_frame", lambda *_: None)
    cluster = distant_cluster(20, large_frames=0.5)
    assert cluster.network.large_total > 10
    assert (max(member.raft.term for member in cluster.members.values()) > 1) == is_planted


def test_the_lease_of_a_distant_leader_covers_its_round_trip() -> None:
    """Planted bugs: the lease keeps its shortest length; distant followers get read leases once it is longer."""
    cluster = distant_cluster(3, reads=1.0)
    [leader] = [member for member in cluster.members.values() if member.is_leader]
    assert not cluster.world.run_until(
        cluster.world.now_ns + 2 * NS_PER_S, lambda: leader.shown_index is None or bool(leader.raft.lease_holders)
    )
