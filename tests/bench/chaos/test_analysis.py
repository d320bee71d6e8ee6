"""The analysis of a run, tested on handmade records."""

from __future__ import annotations

from dataclasses import replace

from bench.chaos.analysis import analyze
from bench.chaos.nemesis import NOT_INJECTED, NemesisEvent
from bench.chaos.progress import Impairment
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
    return ChaosRun(
        1, 0, healing_ns=NS_PER_S, revision=2, records=[record], events=events, lease_holders=1, local_reads=1
    )


READ = RecordedOp(3, ReadOp(KEY), 300, 350, "v2", 2)


def test_a_clean_run_passes_unless_it_has_too_few_operations() -> None:
    run = run_of(READ)
    assert analyze(run).faults == []
    run.records[0].outcomes["Read", DONE] = 50
    (message,) = analyze(run).faults
    assert message == "void: only 50 of the required 1000 operations"


def steady_run(seconds: int, *impairments: Impairment, outage: range = range(0)) -> ChaosRun:
    """Returns a run with a put and a read in each second. During the outage, only stale reads succeed."""
    run = replace(run_of(READ), healing_ns=seconds * NS_PER_S, impairments=impairments)
    run.answers_ns = dict.fromkeys(range(5), range(0, run.healing_ns, NS_PER_S))
    (record,) = run.records
    record.outcomes["Read", DONE] = 30 * seconds
    for second in range(1, seconds):
        at_ns = second * NS_PER_S
        if second not in outage:
            run.revision = revision = run.revision + 1
            record.operations.append(RecordedOp(1, PutOp(KEY, f"v{revision}"), at_ns, at_ns + 1, revision=revision))
            frame = WatchFrame(CHANGE, revision, revision, revision - 1, {KEY: f"v{revision}"}, at_ns + 2)
            record.segments[0][0].frames.append(frame)
        read = RecordedOp(3, ReadOp(KEY), at_ns + 3, at_ns + 4, f"v{run.revision}", run.revision, is_point_read=True)
        record.operations.append(replace(read, age_ns_max=None) if second in outage else read)
    return run


def impaired(nodes: set[int], start_s: int, end_s: int) -> Impairment:
    return Impairment(frozenset(nodes), start_s * NS_PER_S, end_s * NS_PER_S)


def test_the_required_operations_grow_with_the_time_in_which_a_majority_is_healthy() -> None:
    run = steady_run(200)
    assert analyze(run).faults == []
    run.records[0].outcomes["Read", DONE] = 3_000
    assert analyze(run).faults == ["void: only 3000 of the required 5000 operations"]
    assert analyze(replace(run, impairments=[impaired({0, 1, 2}, 0, 100)])).faults == []


def test_an_outage_of_60_of_90_seconds_fails_whatever_the_faults() -> None:
    assert analyze(steady_run(90, outage=range(11, 70))).faults == [
        "no put succeeded for 60 s from second 10, although a majority was healthy for 60 s",
        "no linearizable read succeeded for 60 s from second 10, although a majority was healthy for 60 s",
        "void: an outage lasted 60 s",
    ]
    explained = steady_run(90, impaired({0, 1, 2}, 10, 70), outage=range(11, 70))
    assert analyze(explained).faults == ["void: an outage lasted 60 s"]


def test_only_the_loss_of_a_majority_explains_a_stall() -> None:
    def passes(*impairments: Impairment) -> bool:
        return not analyze(steady_run(90, *impairments, outage=range(11, 40))).faults

    minority = impaired({0, 1}, 10, 40)
    assert not passes(minority, impaired({1}, 10, 40))
    assert passes(minority, impaired({2}, 10, 23)), "the third member needs time to recover"
    assert not passes(minority, impaired({2}, 22, 23)), "the healthy periods before and after it add up"


def test_nodes_may_start_slowly_but_not_forever() -> None:
    for back_s, passes in ((45, True), (62, False)):
        run = steady_run(90, impaired({0, 1, 2}, 10, 11), outage=range(11, back_s))
        run.answers_ns = {node: [back_s * NS_PER_S] for node in range(5)}
        assert (analyze(run).faults == []) == passes


def test_the_lengths_of_leases_are_shown_if_nodes_report_them() -> None:
    assert "longest_lease_ms" not in analyze(run_of(READ)).figures
    figures = analyze(replace(run_of(READ), lease_lengths_ms={120, 60, 240})).figures
    assert (figures["shortest_lease_ms"], figures["longest_lease_ms"]) == (60, 240)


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
