"""The check of asynchronous writes in a chaos run detects a put that is lost, overtaken or applied twice."""

from __future__ import annotations

import pytest

from bench.chaos.analysis import violations
from bench.chaos.record import ClientRecord
from bench.chaos.run import ChaosRun
from bench.chaos.workload.writes import PutOp
from bench.checkers.history import RecordedOp
from bench.checkers.watches import CHANGE, PROGRESS, WatchFrame, WatchSegment


def messages(applied: str, *, in_one_term: bool) -> list[str]:
    """Check a burst of the queued values a and b and the committed value c, of which a watcher saw `applied`."""
    burst = [RecordedOp(1, PutOp("k", value), at_ns) for at_ns, value in enumerate("abc", 1)]
    burst[-1].returned_ns, burst[-1].revision = 10, applied.index("c") + 1
    frames = [WatchFrame(CHANGE, at, at, at - 1, {"k": value}) for at, value in enumerate(applied, 1)]
    record = ClientRecord("http", burst, queued_bursts=[burst] if in_one_term else [])
    record.segments = [[WatchSegment(None, [WatchFrame(PROGRESS, 0), *frames])]]
    return [violation.message for violation in violations(ChaosRun(1, 0, records=[record]))]


@pytest.mark.parametrize(("applied", "fault"), [("ac", "lost"), ("bac", "overtaken"), ("acb", "overtaken")])
def test_only_a_change_of_term_excuses_a_lost_or_late_write(applied: str, fault: str) -> None:
    assert messages(applied, in_one_term=True) == [f"a queued write was {fault} within one term"]
    assert not messages(applied, in_one_term=False)


def test_a_write_is_applied_at_most_once() -> None:
    assert not messages("abc", in_one_term=True)
    assert messages("abca", in_one_term=False)
