"""What is said of a run, by its record alone."""

from __future__ import annotations

from dataclasses import replace

from bench.chaos.judge import judged
from bench.chaos.nemesis import Event
from bench.chaos.reads import Read
from bench.chaos.record import DONE, Record
from bench.chaos.requests import Level
from bench.chaos.run import Run
from bench.chaos.writes import Put
from bench.checkers.history import Operation
from bench.checkers.watches import CHANGE, PROGRESS, Frame, Watching
from vaultdb.runtime.clock import NS_PER_S

KEY = "register/0"


def run_of(read: Operation) -> Run:
    """Two writes, a read, and enough of everything else."""
    writes = [
        Operation(number, Put(KEY, f"v{number}"), number * 100, number * 100 + 50, revision=number) for number in (1, 2)
    ]
    told = [Frame(PROGRESS, 0)] + [
        Frame(CHANGE, number, number, number - 1, {KEY: f"v{number}"}, number * 100 + 60) for number in (1, 2)
    ]
    record = Record("http", [*writes, read], watchings=[[Watching(None, told)]])
    record.fates["Read", DONE] = 200
    events = [Event(250, "node0: kill -9 of all its processes (killed-node, 1.0 s)")]
    return Run(1, 0, healing_ns=NS_PER_S, revision=2, records=[record], events=events)


READ = Operation(3, Read(KEY), 300, 350, "v2", 2)


def test_a_run_without_a_violation_is_right_and_one_with_too_little_work_is_void() -> None:
    run = run_of(READ)
    assert judged(run).faults == []
    run.records[0].fates["Read", DONE] = 50
    (sentence,) = judged(run).faults
    assert sentence == "void: only 50 operations in 1 s"


def test_a_stale_read_is_told_with_the_faults_around_it() -> None:
    stale = replace(READ, answer="v1", revision=1)
    (sentence,) = judged(run_of(stale)).faults
    assert "it is at revision 1, but 2 had been seen before it began" in sentence
    assert "node0: kill -9 of all its processes" in sentence
    assert judged(run_of(replace(stale, command=Read(KEY, Level("stale")), age_ns_max=None))).faults == []


def test_a_watcher_that_stands_still_is_told() -> None:
    run = run_of(READ)
    run.revision = 3
    assert judged(run).faults == ["watcher 0 over http has come to revision 2, not 3"]


def test_what_the_nemesis_writes_is_no_violation() -> None:
    run = run_of(READ)
    frames = run.records[0].watchings[0][0].frames
    frames.append(Frame(CHANGE, 3, 3, 2, {"nemesis/0": "ballast"}, 400))
    assert judged(run).faults == []
    frames.append(Frame(CHANGE, 4, 4, 3, {"other": "ballast"}, 500))
    assert "nobody asked for that" in judged(run).faults[0]
