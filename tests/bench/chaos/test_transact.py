"""The invariants of the transaction functions are checked at every revision."""

from __future__ import annotations

import pytest

from bench.chaos.workload import transact
from bench.chaos.workload.writes import PutOp
from bench.checkers.history import RecordedOp
from bench.checkers.watches import WatchTrace
from tests.bench.checkers.store import ReferenceStore


@pytest.mark.parametrize(
    ("key", "value", "messages"),
    [
        ("open/1", "40", []),
        ("open/1", "40.01", ["the open orders total 100.01 at revision 2; the limit is 100"]),
        ("account/1", "5", ["the accounts total 5 instead of 0 at revision 2"]),
    ],
)
def test_a_violation_is_found_even_if_it_is_repaired_later(key: str, value: str, messages: list[str]) -> None:
    store = ReferenceStore()
    for put in (PutOp("open/0", "60"), PutOp(key, value), PutOp(key, "0")):
        store.execute(RecordedOp(0, put, 0))
    found = transact.violations([WatchTrace("watcher", "", "", [store.segment], {})])
    assert [violation.message for violation in found] == messages
