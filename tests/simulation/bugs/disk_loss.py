"""Planted bugs in which a wiped disk is taken for a voter that is new."""

from __future__ import annotations

from tests.simulation.bugs.planting import LOST, TWO_LEADERS, Patches, bug
from tests.simulation.plan import DISK_LOSS_SEEDS
from vaultdb.consensus.members.admission import Admission


@bug(seeds=500, pinned=146, symptom=TWO_LEADERS + "|" + LOST, first=DISK_LOSS_SEEDS)
def a_voter_counts_before_the_roster_has_its_log_id(patches: Patches) -> None:
    patches.edit(Admission, "membership_changed", "bound if has_quorum", "{} if has_quorum")


@bug(seeds=500, pinned=62, symptom=TWO_LEADERS + "|" + LOST, first=DISK_LOSS_SEEDS)
def an_empty_node_counts_as_restored(patches: Patches) -> None:
    patches.edit(Admission, "_is_new_founder", " <= sender.start_index", "")
