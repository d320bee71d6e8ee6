"""Judges a run with the checkers, and declares it void if too little happened in it."""

from __future__ import annotations

import itertools
import os
from collections import Counter
from collections.abc import Sequence

from bench.chaos.nemesis import Event
from bench.chaos.record import DONE
from bench.chaos.run import Run
from bench.checkers.judge import judge
from bench.checkers.timeline import drawn
from bench.checkers.violations import Violation
from bench.harness.results import CampaignResult
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

_RATE_MIN = 100
"""Operations per second."""
_KIND_MIN = 0.05
"""Operations of each kind per second."""
_FAULTS_MIN = 0.05
"""Faults per second."""


def violations(run: Run) -> list[Violation]:
    holdings = [one for record in run.records for one in record.holdings]
    tellings = [one for record in run.records for one in record.tellings]
    return judge(run.operations, run.stories(), holdings, tellings=tellings, silent=run.silent_revisions)


def judged(run: Run) -> CampaignResult:
    operations, stories = run.operations, run.stories()
    wrong = [*run.wrong, *(f"{drawn(one)}\n{_around(one, run.events)}" for one in violations(run))]
    for story in stories:
        position = max((frame.revision for watching in story.watchings for frame in watching.frames), default=0)
        if position < run.revision:
            wrong.append(f"{story.name} has come to revision {position}, not {run.revision}")
    for kind in run.unsupported:
        if any(record.fates[kind, DONE] for record in run.records):
            wrong.append(f"{kind} was executed, although the cluster does not use the format that it needs")
    seconds = (run.healing_ns - run.begun_ns) / NS_PER_S
    ends = sorted(one.returned_ns for one in operations if one.returned_ns and one.returned_ns < run.healing_ns)
    gaps = [after - before for before, after in itertools.pairwise([run.begun_ns, *ends, run.healing_ns])]
    figures = {
        "operations": len(operations),
        "operations_per_s": len(ends) / seconds,
        "operations_of_unknown_outcome": sum(operation.returned_ns is None for operation in operations),
        "revisions": run.revision,
        "events_of_watches": sum(len(story.told) for story in stories),
        "faults": run.faults_begun,
        "longest_gap_ms": max(gaps) / NS_PER_MS,
        "load_of_the_machine": os.getloadavg()[0],
    }
    return CampaignResult(figures, [*wrong, *void(run)], run.seed)


_AROUND_NS = 5 * NS_PER_S


def _around(violation: Violation, events: Sequence[Event]) -> str:
    """Returns the events from five seconds before the violation until its end."""
    if not violation.marks:
        return ""
    begun_ns = min(mark.begun_ns for mark in violation.marks)
    ended_ns = max(mark.ended_ns or mark.begun_ns for mark in violation.marks)
    return "\n".join(
        f"  {(event.at_ns - begun_ns) / NS_PER_MS:+,.1f} ms: {event.text}"
        for event in events
        if begun_ns - _AROUND_NS < event.at_ns < ended_ns
    )


def void(run: Run) -> list[str]:
    """Returns a sentence about everything that there was too little of for a verdict."""
    seconds = (run.healing_ns - run.begun_ns) / NS_PER_S
    done: Counter[str] = Counter()
    for record in run.records:
        for (kind, fate), count in record.fates.items():
            done[kind] += count if fate == DONE else 0
    rare = {kind: count for kind, count in done.items() if count < _KIND_MIN * seconds and kind not in run.unsupported}
    found = [f"void: only {count} of {kind}" for kind, count in rare.items()]
    if done.total() < _RATE_MIN * seconds:
        found.append(f"void: only {done.total()} operations in {seconds:.0f} s")
    if run.faults_begun < _FAULTS_MIN * seconds:
        found.append(f"void: only {run.faults_begun} faults in {seconds:.0f} s")
    return found
