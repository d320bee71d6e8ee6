"""Read leases: each bug breaks one rule of vaultdb/raft/read_leases.py or vaultdb/wire/lease.py."""

from __future__ import annotations

from functools import partial

from tests.simulation.bugs.planting import STALE, Patches, bug
from tests.simulation.plan import READ_LEASE_SEEDS
from vaultdb.consensus.requests.lease import LeasePublisher
from vaultdb.raft import read_leases
from vaultdb.raft.protocol import Protocol
from vaultdb.raft.read_leases import HeldLease, LeaseGrants
from vaultdb.raft.replication import Replication
from vaultdb.wire.lease import SharedLease

lease_bug = partial(bug, seeds=500, first=READ_LEASE_SEEDS, symptom=STALE)


@lease_bug()
def the_leader_commits_without_the_holders(patches: Patches) -> None:
    patches.setattr(LeaseGrants, "commit_limit", property(lambda _: read_leases.UNLIMITED))


@lease_bug(
    pinned=93,
    seeds=3000,
    needs=lambda plan: not (plan.pre_vote or plan.is_fifo) and plan.nodes == 3 and plan.reads > 0.9,
)
def a_deposed_leader_votes_while_its_grants_last(patches: Patches) -> None:
    original = Protocol._become

    def become(self, role, leader):
        if self.replication is not None:
            self.replication.grants.open.clear()
        original(self, role, leader)

    patches.setattr(Protocol, "_become", become)


@lease_bug(pinned=22)
def a_transfer_does_not_wait_for_the_grants(patches: Patches) -> None:
    original = Protocol._continue_transfer

    def continue_transfer(self):
        grants = self.replication.grants
        held, grants.open = grants.open, {}
        original(self)
        grants.open = held

    patches.setattr(Protocol, "_continue_transfer", continue_transfer)


@lease_bug(pinned=85, needs=lambda plan: plan.nodes == 5 and not plan.loses_disks)
def a_membership_is_committed_while_grants_last(patches: Patches) -> None:
    patches.setattr(Replication, "_lease_limit", property(lambda self: self.grants.commit_limit))


@lease_bug(pinned=37)
def a_lease_is_granted_without_a_quorum(patches: Patches) -> None:
    def grant_leases(self, replication):
        may_grant = self.transfer is None and not self.has_handed_over and not replication.is_unsettled
        self.outbox += replication.grants.grant(self.now_us, may_grant * read_leases.UNLIMITED, replication.progress)
        replication.send_appends(self.outbox)

    patches.setattr(Protocol, "_grant_leases", grant_leases)


@lease_bug(pinned=4)
def a_holder_ignores_the_index_of_a_grant(patches: Patches) -> None:
    patches.setattr(HeldLease, "index", property(lambda self: self.received))


@lease_bug(pinned=2)
def a_lease_counts_from_the_receipt_of_the_grant(patches: Patches) -> None:
    original, original_time = HeldLease.on_grant, Protocol.set_time
    durations_us: dict[HeldLease, int] = {}

    def on_grant(self, grant):
        original(self, grant)
        durations_us[self] = grant.duration_us

    def set_time(self, now_us):
        original_time(self, now_us)
        if self.held in durations_us:
            self.held.until_us = now_us + durations_us.pop(self.held)

    patches.setattr(HeldLease, "on_grant", on_grant)
    patches.setattr(Protocol, "set_time", set_time)


@lease_bug(pinned=2)
def a_renewal_counts_as_a_confirmation(patches: Patches) -> None:
    original = LeaseGrants._open

    def open_grant(self, request, *arguments):
        self.open.pop(request.src, None)
        return original(self, request, *arguments)

    patches.setattr(LeaseGrants, "_open", open_grant)


@lease_bug()
def a_grant_has_no_margin_for_clock_drift(patches: Patches) -> None:
    patches.setattr(read_leases, "CLOCK_DRIFT_PERCENT", 0)


@lease_bug(pinned=3)
def entries_are_confirmed_although_some_were_not_marked(patches: Patches) -> None:
    original = LeasePublisher._mark
    patches.setattr(LeasePublisher, "_mark", lambda self, shared, entries: original(self, shared, entries[-1:]))


@lease_bug(pinned=6)
def a_restart_leaves_the_old_lease_in_shared_memory(patches: Patches) -> None:
    original = LeasePublisher.__init__

    def init(self, raft, admission, shared, write_set):
        original(self, raft, admission, None, write_set)
        self._shared = shared

    patches.setattr(LeasePublisher, "__init__", init)


@lease_bug()
def a_new_lease_has_no_floor(patches: Patches) -> None:
    """The entries from before a lease, including those that a new leader inherits, have no marks."""
    patches.setattr(SharedLease, "mark_all", lambda _self, _index: None)


@lease_bug(pinned=3)
def a_holder_trusts_entries_of_an_earlier_leader(patches: Patches) -> None:
    """The holder marks its own log up to a grant's index, although the new leader's entries there may differ."""
    original = Protocol.take_lease

    def take_lease(self):
        log, previous, update = self.log, self._lease_index, original(self)
        if update.until_us and update.entries is None and previous is not None and previous >= log.base_index:
            return update._replace(entries=log.slice(previous + 1, min(update.index, log.last_index), 1 << 20)[0])
        return update

    patches.setattr(Protocol, "take_lease", take_lease)


@lease_bug(symptom="have stopped the writes")
def a_holder_that_confirms_nothing_is_renewed(patches: Patches) -> None:
    patches.setattr(LeaseGrants, "_is_eligible", lambda _self, _peer, _record, progress, _now_us: progress is not None)
