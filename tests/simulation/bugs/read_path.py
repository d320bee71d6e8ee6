"""Planted bugs in a lease holder's api, write sets and cache. Only the seeds that run their real code find them."""

from __future__ import annotations

from functools import partial

from tests.simulation.bugs.planting import Patches, bug
from tests.simulation.plan import READ_PATH_SEEDS
from vaultdb.api.gateway import reads
from vaultdb.api.gateway.reads import ReadBatcher
from vaultdb.api.model import node
from vaultdb.api.model.results import ReadIndex
from vaultdb.consensus.requests import lease as publishing
from vaultdb.kv import commands, effects
from vaultdb.kv.store import REVISION_FIELD
from vaultdb.raft.replication import Replication
from vaultdb.storage.db.cache import ValueCache
from vaultdb.wire import lease
from vaultdb.wire.cache import CacheReader
from vaultdb.wire.lease import SharedLease

path_bug = partial(bug, seeds=200, first=READ_PATH_SEEDS, symptom="stale:")
_MIXED = "is not the state at index"
_EXPIRES = "len(value) > _PLAIN_VALUE_FIELDS"


@path_bug(symptom="no end of all reads")
def a_read_waits_for_an_entry_that_was_replaced(patches: Patches) -> None:
    patches.setattr(reads, "UNCOMMITTED_WAIT_NS", 1 << 60)


@path_bug(symptom="keep waiting")
def every_read_waits_for_a_stalled_commit(patches: Patches) -> None:
    patches.edit(ReadBatcher, "_query_storage", "self._stalled_commit =", "_ =")


@path_bug(symptom="stale: a scan")
def a_scan_waits_only_for_the_known_commits(patches: Patches) -> None:
    original = ReadBatcher.index

    def index(self, level, deadline_ns):
        if self._leased_index() is None:
            return original(self, level, deadline_ns)
        future = self._loop.create_future()
        future.set_result(ReadIndex(self._lease.committed, 0))
        return future

    patches.setattr(ReadBatcher, "index", index)


@path_bug(pinned=2, symptom="stale: a read of the latest state")
def a_read_whose_revision_is_used_goes_by_its_marks(patches: Patches) -> None:
    original = ReadBatcher.read_cached

    def read_cached(self, keys, level):
        return original(self, keys, level._replace(covers_all_keys=False))

    patches.setattr(ReadBatcher, "read_cached", read_cached)


@path_bug()
def the_first_part_of_a_long_read_goes_by_its_marks(patches: Patches) -> None:
    patches.edit(node, "read_parts", "covers_all_keys=True", "covers_all_keys=False")


@path_bug(pinned=2)
def the_later_parts_of_a_long_read_wait_only_for_a_revision(patches: Patches) -> None:
    """A storage process that has restarted may have reached that revision without a later EXPIRE."""
    patches.edit(node, "read_parts", "values.applied_index < parts[0].applied_index", "False")


@path_bug(symptom=_MIXED)
def a_read_reports_the_revision_of_its_newest_value(patches: Patches) -> None:
    original = ReadBatcher.read_cached

    def read_cached(self, keys, level):
        values = original(self, keys, level)
        if values is None or None in values.found:
            return values
        return values._replace(revision=max(value[REVISION_FIELD] for value in values.found))

    patches.setattr(ReadBatcher, "read_cached", read_cached)


@path_bug(pinned=7)
def a_range_delete_marks_no_keys(patches: Patches) -> None:
    patches.setitem(effects._COMMANDS, commands.DELETE_RANGE, effects.Action(effects.RANGE))


@path_bug(pinned=6)
def a_range_does_not_cover_its_start(patches: Patches) -> None:
    patches.edit(SharedLease, "_is_any_in_pending_range", "start <= key", "start < key")


@path_bug(pinned=7)
def a_range_is_forgotten_when_its_slot_is_reused(patches: Patches) -> None:
    patches.edit(SharedLease, "mark_range", "words[_FLOOR] =", "_ =")


@path_bug(pinned=3)
def a_value_with_a_deadline_goes_by_its_mark(patches: Patches) -> None:
    patches.edit(SharedLease, "are_current", _EXPIRES, "any(value[3:])")


@path_bug(pinned=2)
def a_value_with_a_lease_goes_by_its_mark(patches: Patches) -> None:
    """The revocation or the expiry of the lease removes the key without naming it."""
    patches.edit(SharedLease, "are_current", _EXPIRES, "any(value[2:3])")


@path_bug(pinned=5)
def the_first_branch_of_a_transaction_is_not_marked(patches: Patches) -> None:
    patches.edit(effects, "possible", "(*then, *otherwise)", "otherwise or then")


@path_bug(pinned=6)
def the_second_branch_of_a_transaction_is_not_marked(patches: Patches) -> None:
    patches.edit(effects, "possible", "(*then, *otherwise)", "then")


@path_bug()
def a_change_of_a_ttl_is_not_marked(patches: Patches) -> None:
    patches.setitem(effects._OPERATIONS, commands.EXPIRE, effects.Action(effects.KEYS))


@path_bug(pinned=21, symptom=_MIXED)
def the_api_reads_a_write_that_is_not_published(patches: Patches) -> None:
    patches.edit(CacheReader, "lookup", " or position > end", "")


@path_bug(pinned=2, symptom=_MIXED)
def a_write_is_published_before_its_keys(patches: Patches) -> None:
    patches.edit(ValueCache, "write", "self._append(", "self._commit(state); self._append(")


@path_bug(pinned=173, symptom=_MIXED)
def the_api_does_not_notice_overwritten_records(patches: Patches) -> None:
    patches.edit(CacheReader, "lookup", " if words[OLDEST] == oldest else None", "")


@path_bug(pinned=8, symptom="a released node drops")
def a_lease_is_requested_before_the_upgrade(patches: Patches) -> None:
    patches.setattr(publishing, "PEERS_WITH_READ_LEASES", 0)


@path_bug(symptom="ms after the commit")
def a_holder_hears_of_a_commit_lazily(patches: Patches) -> None:
    patches.edit(Replication, "_awaits_commit", "peer in self.grants.open", "False")


@path_bug()
def an_uncached_read_ignores_the_marks(patches: Patches) -> None:
    patches.setattr(ReadBatcher, "_are_current", lambda *_: True)


@path_bug(pinned=2)
def a_lone_uncached_read_forgets_its_index(patches: Patches) -> None:
    patches.edit(ReadBatcher, "_fetch_at_once", "(ReadIndex(0, 0), leased)", "(ReadIndex(0, 0), None)")


@path_bug()
def a_missing_key_goes_by_its_mark(patches: Patches) -> None:
    """An append creates its key without a mark, and clients rely on the revision of such a read."""
    patches.edit(SharedLease, "are_current", "value is None or (len(value)", "(len(value or ())")


@path_bug(pinned=2)
def the_key_of_released_mirrors_goes_by_its_mark(patches: Patches) -> None:
    patches.setattr(lease, "_FRESHNESS_KEY", b"")
