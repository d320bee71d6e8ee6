"""Planted bugs in the collection of asynchronous writes."""

from __future__ import annotations

from functools import partial

from tests.simulation.bugs.planting import TWICE, Patches, bug, voters_change
from tests.simulation.plan import QUEUED_SEEDS
from vaultdb.consensus.housekeeping import Housekeeping
from vaultdb.consensus.requests.proposer import Proposer
from vaultdb.consensus.requests.router import ProposalRouter
from vaultdb.raft.messages import NOBODY

_bug = partial(bug, seeds=100, first=QUEUED_SEEDS)


@_bug(symptom="ahead of the acknowledged")
def a_write_overtakes_the_collection(patches: Patches) -> None:
    patches.edit(ProposalRouter, "_append", "self._queued.collected + new", "new + self._queued.collected")


@_bug(symptom="does not append .* in time")
def no_timer_ends_the_collection(patches: Patches) -> None:
    patches.edit(Proposer, "schedule", "router.collects_until_ns or ", "")


@_bug(symptom="giving up the leadership")
def a_transfer_leaves_the_collection_behind(patches: Patches) -> None:
    append = Proposer.append_collection
    patches.edit(Housekeeping, "_change_membership", "requests.proposer.append_collection()", "pass")
    patches.setattr(Proposer, "append_collection", lambda self: self._raft.transferring != NOBODY or append(self))


@_bug(pinned=2, symptom="giving up the leadership", needs=voters_change)
def a_removed_leader_begins_a_collection(patches: Patches) -> None:
    patches.setattr(ProposalRouter, "_queue_room_bytes", lambda self: self._queued.room_bytes)


@_bug(symptom=TWICE + "|ahead of the acknowledged")
def a_write_stays_parked_after_its_collection(patches: Patches) -> None:
    patches.edit(ProposalRouter, "collect", "self._sent(local)", "pass")
