"""Leases whose length changes: each bug breaks one rule of vaultdb/raft/lease_length.py."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from tests.simulation.bugs.planting import STALE, Patches, bug
from tests.simulation.plan import LEASE_LENGTH_SEEDS
from vaultdb.consensus.requests import lease as publishing
from vaultdb.raft.election import ElectionTimer
from vaultdb.raft.protocol import Protocol
from vaultdb.raft.read_leases import LeaseGrants
from vaultdb.raft.state import RaftConfig

length_bug = partial(bug, seeds=300, first=LEASE_LENGTH_SEEDS, symptom=STALE)


@length_bug()
def a_long_promise_binds_only_for_the_usual_time(patches: Patches) -> None:
    original = ElectionTimer.promise

    def promise(self, lease_us=0):
        original(self)
        return self._config.promise_for(lease_us)[1]

    patches.setattr(ElectionTimer, "promise", promise)


@length_bug(pinned=7)
def the_leader_counts_on_the_length_that_it_asked_for(patches: Patches) -> None:
    original = ElectionTimer.promise
    patches.setattr(ElectionTimer, "promise", lambda self, lease_us=0: max(lease_us, original(self, lease_us)))


@length_bug(pinned=21)
def a_promise_is_longer_than_a_restarted_node_waits(patches: Patches) -> None:
    original = RaftConfig.promise_for

    def promise_for(self, lease_us):
        return original(replace(self, election_ticks_min=1_000), lease_us)

    patches.setattr(RaftConfig, "promise_for", promise_for)


@length_bug(pinned=15)
def a_shorter_promise_replaces_a_longer_one(patches: Patches) -> None:
    def promise(self, lease_us=0):
        self._promised_ticks, promised_us = self._config.promise_for(lease_us)
        return promised_us

    patches.setattr(ElectionTimer, "promise", promise)


@length_bug(pinned=15)
def a_shorter_grant_replaces_a_longer_one(patches: Patches) -> None:
    original = LeaseGrants._open

    def open_grant(self, request, record, now_us, until_us):
        record.until_us = 0
        return original(self, request, record, now_us, until_us)

    patches.setattr(LeaseGrants, "_open", open_grant)


@length_bug(pinned=113)
def a_deposed_leader_is_bound_only_for_the_usual_time(patches: Patches) -> None:
    original = Protocol._become

    def become(self, role, leader):
        if self.replication is not None:
            self.replication.lease_length.longest_us = 0
        original(self, role, leader)

    patches.setattr(Protocol, "_become", become)


@length_bug(pinned=2, symptom="previous release", needs=lambda plan: plan.two_releases)
def a_long_lease_is_requested_before_the_upgrade(patches: Patches) -> None:
    patches.setattr(publishing, "PEERS_WITH_LEASE_LENGTHS", 0)
