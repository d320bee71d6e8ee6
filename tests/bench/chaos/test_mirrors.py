"""The checkers detect a mirror that is staler than it claims to be."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from bench.chaos.mirrors import record_read
from bench.chaos.record import ClientRecord
from bench.chaos.workload.writes import PutOp
from bench.checkers import revisions
from bench.checkers.history import RecordedOp
from bench.checkers.watches import CHANGE, WatchFrame
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

KEY = "register/0"


@pytest.mark.parametrize(
    ("staleness_s", "bound_s", "revision", "value", "problem"),
    [
        (0, 1, 2, "2", None),
        (5_000, 5_000, 1, "1", None),
        (1, 5_000, 1, "1", "had been seen before it began"),
        (5_000, 1, 1, "1", "had been seen before it began"),
        (0, 1, 2, "1", "was right at revision 1"),
    ],
)
def test_a_read_is_checked_against_acknowledgements(
    staleness_s: float, bound_s: float, revision: int, value: str, problem: str | None
) -> None:
    record, past_ns = ClientRecord("client"), monotonic_ns() - 1_000 * NS_PER_S
    writes = [RecordedOp(1, PutOp(KEY, str(n)), past_ns + 2 * n, past_ns + 2 * n + 1, None, n) for n in (1, 2)]
    frames = [WatchFrame(CHANGE, n, n, n - 1, {KEY: str(n)}) for n in (1, 2)]
    mirror: Any = SimpleNamespace(staleness_s=staleness_s, snapshot=lambda: (revision, {KEY: value}))
    record_read(mirror, bound_s, 2, record)
    messages = [violation.message for violation in revisions.check([*writes, *record.operations], frames).violations]
    assert [problem in message for message in messages] == [True] if problem else not messages
