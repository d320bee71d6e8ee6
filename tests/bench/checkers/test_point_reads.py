"""A linearizable read of existing keys may report a revision that precedes acknowledged writes to other keys. No other
read may do so.
"""

from __future__ import annotations

from dataclasses import replace

import pytest

from bench.checkers.history import EndOp, ModelCommand, ModelLease, RecordedOp
from bench.checkers.suite import check_history
from bench.checkers.watches import WatchTrace
from tests.bench.checkers.store import MS, ModelCas, ModelDelete, ModelGet, ModelPut, ReferenceStore

LEASE = ModelLease("lease", 10 * MS)
OTHER = ModelPut("other", "1")
READ = RecordedOp(1, ModelGet("a"), 1_000 * MS, 1_001 * MS, "1", revision=1, is_point_read=True)


def messages(writes: list[ModelCommand], read: RecordedOp) -> list[str]:
    """Returns the violations of a history in which `read` begins long after all writes were acknowledged."""
    store, operations = ReferenceStore(), []
    for number, write in enumerate(writes):
        store.now_ns = number * MS
        lease = write.lease if isinstance(write, ModelPut) else None
        operations.append(RecordedOp(0, write, store.now_ns, store.now_ns + MS // 2, renews=lease))
        store.execute(operations[-1])
    trace = WatchTrace("watcher", "", "", [store.segment])
    return [violation.message for violation in check_history([*operations, read], [trace], late_ns_max=30 * MS)]


def test_it_may_lack_writes_of_other_keys() -> None:
    assert messages([ModelPut("a", "1"), OTHER], READ) == []


def test_it_does_not_show_that_another_key_outlived_its_lease() -> None:
    writes: list[ModelCommand] = [ModelPut("a", "1"), ModelPut("b", "1", LEASE), EndOp(LEASE.name, frozenset("b"))]
    assert messages(writes, replace(READ, revision=2)) == []


@pytest.mark.parametrize(
    ("writes", "read"),
    [
        pytest.param([ModelPut("a", "1"), ModelPut("a", "2"), OTHER], READ, id="the key was written"),
        pytest.param([ModelPut("a", "1"), ModelPut("a", "1")], READ, id="the key was written with the same value"),
        pytest.param([ModelPut("a", "1"), ModelDelete("a")], READ, id="the key was deleted"),
        pytest.param([OTHER, OTHER], replace(READ, output=None), id="the key is missing"),
        pytest.param([ModelPut("a", "1", LEASE), OTHER], READ, id="the key has a lease"),
        pytest.param([ModelPut("a", "1"), OTHER], replace(READ, is_point_read=False), id="a scan"),
        pytest.param([ModelPut("a", "1"), OTHER], replace(READ, age_ns_max=MS), id="a bounded read"),
        pytest.param(
            [ModelPut("a", "1"), OTHER], RecordedOp(1, ModelCas("a", "0", "2"), 9 * MS, 10 * MS, False, 1), id="a write"
        ),
    ],
)
def test_everything_else_covers_all_acknowledged_writes(writes: list[ModelCommand], read: RecordedOp) -> None:
    assert f"it is at revision 1, but {len(writes)} had been seen before it began" in messages(writes, read)


def test_its_value_must_be_that_of_the_reported_revision() -> None:
    (message,) = messages([ModelPut("a", "1"), ModelPut("a", "2")], replace(READ, output="2"))
    assert "at revision 1 it must be 1" in message
