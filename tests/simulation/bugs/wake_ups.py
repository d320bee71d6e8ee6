"""Planted bugs in which an event does not wake the component that it concerns."""

from __future__ import annotations

from tests.simulation.bugs.planting import Patches, bug
from tests.simulation.cluster import Cluster
from vaultdb.consensus.housekeeping import Housekeeping
from vaultdb.consensus.requests.owner import Requests
from vaultdb.raft.replication import Replication


@bug(seeds=50, symptom="sleeps although it could send")
def an_acknowledgement_does_not_reopen_the_window(patches: Patches) -> None:
    patches.edit(Replication, "accepted", " or progress.next_index <= log.last_index", "")


@bug(seeds=50, symptom="sleeps although a request must time out")
def a_waiting_proposal_sets_no_timer(patches: Patches) -> None:
    patches.edit(Housekeeping, "run", "requests.is_waiting", "requests.reads.has_work or len(requests.administration)")


@bug(seeds=50, symptom="sleeps although a key must expire")
def a_new_expiry_time_sets_no_timer(patches: Patches) -> None:
    patches.setitem(Cluster.__init__.__kwdefaults__, "ttl_ms", 300)
    patches.edit(Requests, "on_applied", "self.proposer.wake()", "pass")
