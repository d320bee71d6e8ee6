"""The analysis of a run, tested on handmade records."""

from __future__ import annotations

from dataclasses import replace

from bench.chaos.analysis import analyze
from bench.chaos.nemesis import NOT_INJECTED, NemesisEvent
from bench.chaos.record import DONE, REFUSED, ClientRecord
from bench.chaos.run import ChaosRun
from bench.chaos.workload.base import ReadConsistency
from bench.chaos.workload.reads import ReadOp
from bench.chaos.workload.writes import PutOp
from bench.checkers.history import RecordedOp
from bench.checkers.watches import CHANGE, PROGRESS, WatchFrame, WatchSegment
from vaultdb.runtime.clock import NS_PER_S

KEY = "register/0"


def run_of(read: RecordedOp) -> ChaosRun:
    """Returns a run with two writes, this read, and enough operations and faults not to be void."""
    writes = [
        RecordedOp(number, PutOp(KEY, f"v{number}"), number * 100, number * 100 + 50, revision=number)
        for number in (1, 2)
    ]
    frames = [WatchFrame(PROGRESS, 0)] + [
        WatchFrame(CHANGE, number, number, number - 1, {KEY: f"v{number}"}, number * 100 + 60) for number in (1, 2)
    ]
    record = ClientRecord("http", [*writes, read], segments=[[WatchSegment(None, frames)]])
    record.outcomes["Read", DONE] = 1_000
    events = [NemesisEvent(250, "node0: kill -9 of all its processes (killed-node, 1.0 s)")]
    return ChaosRun(1, 0, healing_ns=NS_PER_S, revision=2, records=[record], events=events)


READ = RecordedOp(3, ReadOp(KEY), 300, 350, "v2", 2)


def test_a_clean_run_passes_unless_it_has_too_few_operations() -> None:
    run = run_of(READ)
    assert analyze(run).faults == []
    run.records[0].outcomes["Read", DONE] = 50
    (message,) = analyze(run).faults
    assert message == "void: only 50 operations"


def test_a_slow_host_does_not_void_a_run() -> None:
    run = replace(run_of(READ), healing_ns=3_600 * NS_PER_S)
    for at_ns in range(600 * NS_PER_S, run.healing_ns, 600 * NS_PER_S):
        run.records[0].operations.append(replace(READ, invoked_ns=at_ns, returned_ns=at_ns + 1))
    assert analyze(run).faults == []


def test_a_long_outage_voids_a_run() -> None:
    assert analyze(replace(run_of(READ), healing_ns=600 * NS_PER_S)).faults == [
        "void: no operation succeeded for 600 s"
    ]


def test_a_run_is_void_if_a_kind_of_operation_never_succeeds() -> None:
    run = run_of(READ)
    run.records[0].outcomes["Scan", REFUSED] = 500
    assert analyze(run).faults == ["void: no Scan succeeded"]
    run.records[0].outcomes["Scan", DONE] = 1
    assert analyze(run).faults == []


def test_a_run_is_void_if_few_of_its_faults_come_about() -> None:
    run, failed = run_of(READ), NemesisEvent(260, f"cut-off of node1 {NOT_INJECTED}: nft has failed")
    assert analyze(replace(run, events=[*run.events, *[failed] * 4])).faults == ["void: only 1 of 5 faults came about"]
    assert analyze(replace(run, events=[])).faults == ["void: only 0 of 0 faults came about"]


def test_a_run_that_should_use_read_leases_is_void_without_them() -> None:
    run = replace(run_of(READ), lease_holders=0, local_reads=100)
    assert analyze(run).faults == ["void: no follower answered reads under a read lease"]
    result = analyze(replace(run, lease_holders=4))
    assert (result.faults, result.figures["reads_answered_locally"]) == ([], 100)


def test_a_run_with_a_limit_is_void_if_nothing_is_refused() -> None:
    run = run_of(READ)
    run.records[0].outcomes["LimitedPut", DONE] = 5
    assert analyze(run).faults == ["void: the limit refused no write"]
    run.records[0].errors["busy"] = 1
    assert analyze(run).faults == []


def test_a_stale_read_is_reported_with_the_faults_around_it() -> None:
    stale = replace(READ, output="v1", revision=1)
    (message,) = analyze(run_of(stale)).faults
    assert "it is at revision 1, but 2 had been seen before it began" in message
    assert "node0: kill -9 of all its processes" in message
    assert analyze(run_of(replace(stale, command=ReadOp(KEY, ReadConsistency("stale")), age_ns_max=None))).faults == []


def test_a_stalled_watcher_is_reported() -> None:
    run = run_of(READ)
    run.revision = 3
    assert analyze(run).faults == ["watcher 0 over http has come to revision 2, not 3"]


def test_writes_of_the_nemesis_are_not_violations() -> None:
    run = run_of(READ)
    frames = run.records[0].segments[0][0].frames
    frames.append(WatchFrame(CHANGE, 3, 3, 2, {"nemesis/0": "ballast"}, 400))
    assert analyze(run).faults == []
    frames.append(WatchFrame(CHANGE, 4, 4, 3, {"other": "ballast"}, 500))
    assert "nobody asked for that" in analyze(run).faults[0]
