"""Passes the history of a run to the checkers. A run with too few operations or faults proves nothing, and fails as
"void".
"""

from __future__ import annotations

import os
from collections import Counter
from collections.abc import Sequence

from bench.chaos.nemesis import NOT_INJECTED, NemesisEvent
from bench.chaos.progress import STALL_S_MAX, HealthyMajority
from bench.chaos.record import DONE
from bench.chaos.run import ChaosRun
from bench.chaos.workload import (
    collections,
    conflated,
    expiring,
    feed,
    hot_keys,
    limited,
    pipelines,
    queued,
    scripts,
    transact,
)
from bench.checkers.suite import check_history
from bench.checkers.timeline import render
from bench.checkers.violations import ConsistencyViolation
from bench.harness.results import CampaignResult, longest_gap_ms
from vaultdb.errors import Busy
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S

_OPERATIONS_MIN = 1_000
"""The minimum number of operations in a valid run, which is enough for the rarest kind in the mix to come up several
times. Operations on hot keys and the puts of the quote feed do not count, because they come from separate loads.
"""
_OPERATIONS_PER_S_MIN = 25
"""A longer run needs this many operations for each second with a healthy majority. It is a twelfth of the offered load,
so that a slow host reaches it.
"""
_FAULT_SHARE_MIN = 0.25
"""The minimum share of the planned faults that must have come about in a valid run."""
_GAP_SHARE_MAX, _GAP_S_ALLOWED = 0.25, 55
"""An outage voids a run if it exceeds both this share of the run and this duration, which no faults explain."""


def violations(run: ChaosRun) -> list[ConsistencyViolation]:
    lock_holds = [item for record in run.records for item in record.lock_holds]
    history_results = [item for record in run.records for item in record.history_results]
    operations, traces = run.operations, run.traces()
    return [
        *check_history(
            operations, traces, lock_holds, history_results=history_results, max_silent=run.silent_revisions
        ),
        *feed.violations(operations, traces),
        *queued.violations((burst for record in run.records for burst in record.queued_bursts), traces),
        *conflated.violations(traces),
        *collections.violations(run.records, run.queues),
        *scripts.violations(run.records, traces),
        *expiring.violations(run.records, run.switched_ns),
        *(ConsistencyViolation(message) for record in run.records for message in record.wrong_pipelines),
        *transact.violations(traces),
    ]


def analyze(run: ChaosRun) -> CampaignResult:
    operations, traces = run.operations, run.traces()
    problems = [*run.problems, *(f"{render(item)}\n{_events_around(item, run.events)}" for item in violations(run))]
    for trace in traces:
        position = max((frame.revision for segment in trace.segments for frame in segment.frames), default=0)
        if position < run.revision:
            problems.append(f"{trace.name} has come to revision {position}, not {run.revision}")
    majority = HealthyMajority(run.impairments, run.answers_ns, run.start_ns, run.healing_ns)
    stalls = list(majority.stalls(operations))
    problems += [
        f"no {stall.kind} succeeded for {stall.length_s:.0f} s"
        f" from second {(stall.start_ns - run.start_ns) // NS_PER_S},"
        f" although a majority was healthy for {stall.healthy_s:.0f} s"
        for stall in stalls
        if stall.healthy_s > STALL_S_MAX
    ]
    seconds = (run.healing_ns - run.start_ns) / NS_PER_S
    ends = [item.returned_ns for item in operations if item.returned_ns and item.returned_ns < run.healing_ns]
    figures = {
        "operations": len(operations),
        "operations_per_s": len(ends) / seconds,
        "operations_of_unknown_outcome": sum(operation.returned_ns is None for operation in operations),
        "reads_answered_locally": run.local_reads,
        "followers_with_a_read_lease": run.lease_holders,
        "revisions": run.revision,
        "events_of_watches": sum(len(trace.change_events) for trace in traces),
        "faults": run.fault_count,
        "longest_gap_ms": longest_gap_ms(ends, run.start_ns, run.healing_ns),
        "longest_healthy_stall_s": max((stall.healthy_s for stall in stalls), default=0.0),
        "length_s": seconds,
        "healthy_majority_s": majority.seconds,
        "newest_formats_s": (run.healing_ns - (run.switched_ns or run.healing_ns)) / NS_PER_S,
        "load_of_the_machine": os.getloadavg()[0],
    }
    if run.lease_lengths_ms:
        figures |= {"shortest_lease_ms": min(run.lease_lengths_ms), "longest_lease_ms": max(run.lease_lengths_ms)}
    return CampaignResult(figures, [*problems, *void_reasons(run)], run.seed)


_CONTEXT_NS = 5 * NS_PER_S


def _events_around(violation: ConsistencyViolation, events: Sequence[NemesisEvent]) -> str:
    """Formats the faults that were injected or undone from five seconds before the violation until its end."""
    if not violation.spans:
        return ""
    start_ns = min(span.start_ns for span in violation.spans)
    end_ns = max(span.end_ns or span.start_ns for span in violation.spans)
    return "\n".join(
        f"  {(event.at_ns - start_ns) / NS_PER_MS:+,.1f} ms: {event.text}"
        for event in events
        if start_ns - _CONTEXT_NS < event.at_ns < end_ns
    )


def void_reasons(run: ChaosRun) -> list[str]:
    """Returns a message for each reason why the run proves too little, and fails as "void"."""
    done: Counter[str] = Counter()
    for record in run.records:
        for (kind, outcome), count in record.outcomes.items():
            done[kind] += count if outcome == DONE else 0
    # Large commits are too expensive to be frequent. The check of progress requires one after the faults.
    reasons = [f"void: no {kind} succeeded" for kind, count in done.items() if not count and kind != scripts.LARGE]
    separate = (*hot_keys.KINDS, *collections.KINDS, *scripts.KINDS, expiring.KIND, feed.KIND, queued.KIND)
    mixed = done.total() - done[pipelines.KIND] - sum(done[kind] for kind in separate)
    majority = HealthyMajority(run.impairments, run.answers_ns, run.start_ns, run.healing_ns)
    if mixed < (required := max(_OPERATIONS_MIN, round(_OPERATIONS_PER_S_MIN * majority.seconds))):
        reasons.append(f"void: only {mixed} of the required {required} operations")
    gap_s = max((stall.length_s for stall in majority.stalls(run.operations)), default=0.0)
    if gap_s > max(_GAP_S_ALLOWED, _GAP_SHARE_MAX * (run.healing_ns - run.start_ns) / NS_PER_S):
        reasons.append(f"void: an outage lasted {gap_s:.0f} s")
    if not ((run.lease_holders or run.is_distant) and run.local_reads):  # Distant followers get no read leases.
        reasons.append("void: no follower answered reads under a read lease")
    if limited.KIND in done and not any(record.errors[Busy.code] for record in run.records):
        reasons.append("void: the limit refused no write")
    if run.is_distant:  # Such a run is too slow for every rare kind of operation to come up.
        reasons = [reason for reason in reasons if not reason.endswith(" succeeded")]
    planned = run.fault_count + sum(NOT_INJECTED in event.text for event in run.events)
    if run.fault_count < max(1, _FAULT_SHARE_MIN * planned):
        reasons.append(f"void: only {run.fault_count} of {planned} faults came about")
    return reasons
