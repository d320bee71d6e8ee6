"""Tests of log compaction: entries that all members have are deleted, and a bounded amount is kept for lagging ones."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any, cast

import pytest

from vaultdb import limits
from vaultdb.config import LogSettings
from vaultdb.consensus.peers.format import Floor
from vaultdb.consensus.retention import LogRetention
from vaultdb.raft.state import Role

pytestmark = pytest.mark.sources

SETTINGS = LogSettings(segment_bytes=64 * limits.KIB, retain_bytes=256 * limits.KIB, disk_bytes_max=1024 * limits.KIB)
LAST = 2_000
"""The last index. Each entry is 1 KiB, so a distance in entries is also a size in KiB."""


class FakeLog:
    base_index = 0

    def index_below(self, size_bytes: int) -> int:
        return max(self.base_index, LAST - size_bytes // limits.KIB)

    step = LAST
    """The maximum number of entries that one call to `cut` removes."""

    def cut(self, index: int) -> int:
        self.base_index = max(self.base_index, min(index, self.base_index + self.step))
        return self.base_index


class Node:
    """A LogRetention with fakes for all its dependencies."""

    def __init__(self, role: Role = Role.LEADER, **matched: tuple[int, bool]) -> None:
        """`matched` gives each peer's match index and whether it is alive."""
        progress = {
            int(name[1:]): SimpleNamespace(match_index=index, is_alive=alive)
            for name, (index, alive) in matched.items()
        }
        self.raft = SimpleNamespace(role=role, term=1, stable_index=LAST, progress=progress, compact=lambda _: None)
        self.log = FakeLog()
        self.storage = SimpleNamespace(flushed_index=LAST)
        self.snapshots = SimpleNamespace(needed_index=None)
        silent = SimpleNamespace(send=lambda *_: None)
        durable_positions = SimpleNamespace(is_changed=False, record=lambda *_: None, rows=list)
        admission = SimpleNamespace(me=SimpleNamespace(log_id=1, instance_id=1))
        parts: list[Any] = [self.raft, self.log, self.storage, silent, admission, durable_positions, self.snapshots]
        self.archiver = SimpleNamespace(archived_index=None)
        self.retention = LogRetention(SETTINGS, *cast(Any, [*parts, self.archiver]))

    def base(self) -> int:
        self.retention.membership_changed()
        self.retention.update(1)
        return self.log.base_index


@pytest.mark.parametrize("role", [Role.LEADER, Role.FOLLOWER])
@pytest.mark.parametrize(("archived", "base"), [(1_900, 1_900), (0, LAST - 256)])
def test_log_is_kept_for_the_archiver_up_to_retain_bytes(role: Role, archived: int, base: int) -> None:
    node = Node(role, n1=(LAST, True))
    node.retention.on_floor(Floor(1, LAST))
    node.archiver.archived_index = archived
    assert node.base() == base


def test_fully_replicated_entries_are_compacted_only_once_flushed() -> None:
    node = Node(n1=(LAST, True), n2=(1_990, True))
    assert node.base() == 1_990
    node = Node(n1=(LAST, True), n2=(1_990, True))
    node.storage.flushed_index = 70
    assert node.base() == 70


def test_at_most_retain_bytes_is_kept_for_an_offline_member() -> None:
    """Planted bug: the log keeps growing while the member is down."""
    assert Node(n1=(LAST, True), n2=(1_900, False)).base() == 1_900
    assert Node(n1=(LAST, True), n2=(10, False)).base() == LAST - 256


def test_for_a_member_that_is_catching_up_more_is_kept_within_bounds() -> None:
    """Deleting the entries that the member needs next would force one snapshot after another.

    Planted bug: entries are no longer retained once the snapshot has arrived.
    """
    assert Node(n1=(LAST, True), n2=(1_200, True)).base() == 1_200
    assert Node(n1=(LAST, True), n2=(10, True)).base() == LAST - 1024 + 64


def test_the_log_after_a_snapshot_in_flight_is_kept_within_bounds() -> None:
    node = Node(n1=(LAST, True), n2=(10, False))
    node.log.base_index = 500
    node.snapshots.needed_index = 1_300
    assert node.base() == 1_300
    node = Node(n1=(LAST, True), n2=(10, False))
    node.log.base_index = 500
    node.snapshots.needed_index = 600
    assert node.base() == LAST - 1024 + 64


def test_many_segments_are_compacted_one_step_per_iteration_until_done() -> None:
    """When a retention hold ends, many segments must be deleted.

    Planted bugs: deleting them all in one iteration; deleting one a second, which is slower than clients can write.
    """
    node = Node(n1=(LAST, True), n2=(1_100, True))
    node.log.step = 300
    bases = []
    for _ in range(6):
        node.retention.update(1)
        bases.append(node.log.base_index)
    assert bases == [300, 600, 900, 1_100, 1_100, 1_100]
    node.raft.progress[2].match_index = 1_500
    node.retention.update(2)
    assert node.log.base_index == 1_100, "it looks once a second"


@pytest.mark.parametrize("role", [Role.FOLLOWER, Role.CANDIDATE])
def test_a_follower_keeps_the_log_from_the_leaders_floor_or_retain_bytes(role: Role) -> None:
    node = Node(role)
    node.snapshots.needed_index = 5
    assert node.base() == LAST - 256
    node.retention.on_floor(Floor(1, 1_980))
    assert node.base() == 1_980


def test_a_limit_that_leaves_no_room_is_refused() -> None:
    with pytest.raises(ValueError, match="disk_bytes_max"):
        LogSettings(segment_bytes=64 * limits.MIB, retain_bytes=256 * limits.MIB, disk_bytes_max=300 * limits.MIB)
