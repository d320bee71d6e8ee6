"""A timeline shows only the operations that explain a violation, and fits the available width."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from bench.checkers.formats import read
from bench.checkers.linearizability import Verdict, search
from bench.checkers.shrink import counterexample
from bench.checkers.timeline import render
from bench.checkers.violations import ConsistencyViolation, TimelineSpan
from tests.bench.checkers.test_linearizability import random_history

HISTORIES = Path(__file__).parent / "histories"

STALE_READ = """\
✗ no order of these operations explains every answer
client 0  ├ write register 1 ┤
            → True
client 1                      ├ write register 2 ┤
                                → True
client 2                                          ┡ read register ┩
                                                    ✗ 1"""

NARROW = """\
✗ no order of these operations explains
  every answer
client 0  ├ 1 ─┤
client 1        ├ 2 ─┤
client 2              ┡ 3 ━┩
1  client 0: write register 1 → True
2  client 1: write register 2 → True
3  client 2: read register ✗ 1"""

LANES = """\
✗ lost
          0.0 ms     3.0 ms
client 1  ├ put a 1 ──┤
            → ok
           ├ put b 2 ────╌
             → no answer
client 2    ┡ get a ━┩
              ✗ none"""


def test_a_stale_read_is_drawn_with_both_writes() -> None:
    violation = counterexample(read(HISTORIES / "stale_read-bad.log"))
    assert render(violation, 80) == STALE_READ
    assert render(violation, 40) == NARROW


def test_overlapping_operations_of_a_client_get_separate_rows() -> None:
    ms = 1_000_000
    spans = [
        TimelineSpan("client 1", "put a 1", "ok", 0, 4 * ms),
        TimelineSpan("client 1", "put b 2", "no answer", 1 * ms, None),
        TimelineSpan("client 2", "get a", "none", 2 * ms, 3 * ms, is_wrong=True),
    ]
    assert render(ConsistencyViolation("lost", spans)) == LANES


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(5))
def test_irrelevant_operations_are_left_out(seed: int) -> None:
    operations = random_history(random.Random(seed), operations=100, clients=5)
    completed = [op for op in operations if op.returned_ns is not None]
    completed[60].output = -1
    assert search(operations) is Verdict.NOT_LINEARIZABLE
    (span,) = counterexample(operations).spans
    assert span.is_wrong
    assert span.response == "-1"
