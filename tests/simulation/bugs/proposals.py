"""Planted bugs in the driver, which must commit each proposal at most once, and never after rejecting it."""

from __future__ import annotations

from tests.simulation.bugs.planting import TWICE, Patches, bug
from vaultdb.consensus.requests.proposals import ProposalTable
from vaultdb.consensus.requests.router import ProposalRouter
from vaultdb.raft.messages import (
    NOBODY,
)


@bug(seeds=100, symptom=TWICE)
def a_proposal_is_sent_twice_in_one_term(patches: Patches) -> None:
    original = ProposalRouter.forward

    def forward(self: ProposalRouter, now_ns: int) -> None:
        waiting = self._proposals.parked(1 << 20)
        original(self, now_ns)
        for proposal in waiting[:1]:
            self._proposals._park(proposal)

    patches.setattr(ProposalRouter, "forward", forward)


@bug(seeds=500, pinned=14, symptom=TWICE)
def a_forwarded_proposal_is_taken_in_another_term(patches: Patches) -> None:
    patches.setattr(ProposalRouter, "_is_outdated", lambda _self, _taken: False)


@bug(seeds=100, pinned=3, symptom=TWICE)
def a_new_leader_seals_the_fate_of_what_was_sent_before(patches: Patches) -> None:
    """Proposals are resent as soon as the leader changes, before this node has seen a commit in the new term."""
    original = ProposalRouter.leadership_changed

    def leadership_changed(self: ProposalRouter) -> None:
        original(self)
        if self._raft.leader != NOBODY:
            self._proposals.term_committed(self._raft.term, 0)

    patches.setattr(ProposalRouter, "leadership_changed", leadership_changed)


@bug(seeds=200, pinned=142, symptom=TWICE)
def a_late_refusal_of_a_former_term_counts(patches: Patches) -> None:
    def refused(self: ProposalTable, key: tuple[int, int], _term: int) -> bool:
        proposal = self._all.get(key)
        if proposal is None or not proposal.term:
            return False
        self._park(proposal)
        return True

    patches.setattr(ProposalTable, "refused", refused)


@bug(seeds=100, pinned=42, symptom=TWICE)
def what_a_snapshot_brought_is_sent_again(patches: Patches) -> None:
    def replaced(self: ProposalRouter, index: int, term: int) -> None:
        self._observed_index = max(self._observed_index, index)
        self.observed_term = max(self.observed_term, term)

    patches.setattr(ProposalRouter, "replaced", replaced)
