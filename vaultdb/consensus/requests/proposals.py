"""Tracks each proposal of this node's api until its outcome is known.

A proposal is either *parked* (no leader has it) or *sent* to the leader of one term, which may be this node. It leaves
the table when it appears in the committed log, is refused, or times out.

Retries rely on the fact that terms never decrease along the log. Once an entry of a later term is committed here, a
proposal that was sent in an earlier term and has not appeared can never be committed. So it is parked and sent to the
new leader, with no risk of being executed twice. To a client of a surviving node, the death of a leader is only a
delay.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import NamedTuple

from vaultdb import limits
from vaultdb.errors import Busy
from vaultdb.raft.messages import NodeId
from vaultdb.runtime.clock import NS_PER_MS

ProposalKey = tuple[int, int]
"""Identifies a proposal by the api's instance id and its batch number."""

PARKED = 0
"""The `term` of a proposal that is waiting to be sent to a leader. Real terms start at 1."""


@dataclass(slots=True)
class PendingProposal:
    """A batch of commands from this node's api that is not known to be committed yet."""

    key: ProposalKey
    payload: bytes
    queued: bool
    deadline_ns: int
    """The deadline of the request, after which the api no longer waits for a reply."""
    parked_until_ns: int
    """The proposal is refused if no leader has it by this time."""
    term: int = PARKED
    is_counted: bool = False
    """Whether the time that the proposal waited for a leader has been recorded in the metrics (write_latency.py)."""


class RoutedProposal(NamedTuple):
    """A local or forwarded proposal that is about to be put into an entry."""

    origin: NodeId
    instance_id: int
    batch: int
    queued: bool
    payload: bytes
    term: int
    """The term in which the proposing node sent the proposal.

    The proposal may be appended only in this term, and a refusal must name this term.
    """


class ProposalTable:
    """The proposals of this node whose outcome is not known yet. A proposal is called parked while it waits to be sent
    to a leader.

    The api's limits bound the size of the table, and `parked_bytes_max` bounds the size of the parked proposals.
    """

    def __init__(self, wait_ms: int, parked_bytes_max: int = limits.PARKED_BYTES_MAX) -> None:
        self._wait_ns = wait_ms * NS_PER_MS
        self._parked_bytes_max = parked_bytes_max
        self._all: dict[ProposalKey, PendingProposal] = {}
        self._parked: dict[ProposalKey, PendingProposal] = {}
        self._parked_bytes = 0
        self._needs_sorting = False
        """Whether an asynchronous write was parked again. It may have been acknowledged, so it must regain its place
        ahead of newer proposals.
        """
        self.resent_total = 0

    def __len__(self) -> int:
        return len(self._all)

    @property
    def has_parked(self) -> bool:
        return bool(self._parked)

    @property
    def parked_bytes(self) -> int:
        return self._parked_bytes

    def add(self, key: ProposalKey, payload: bytes, *, queued: bool, deadline_ns: int, now_ns: int) -> None:
        """Add a proposal that waits to be sent to a leader. Raises Busy if the waiting ones would exceed
        `parked_bytes_max`.
        """
        if self._parked_bytes + len(payload) > self._parked_bytes_max:
            raise Busy(
                "too many writes are waiting for a leader"
                f" (the limit is {self._parked_bytes_max / limits.MIB:g} MiB); try again later"
            )
        proposal = PendingProposal(key, payload, queued, deadline_ns, min(deadline_ns, now_ns + self._wait_ns))
        self._all[key] = proposal
        self._park(proposal)

    def parked(self, bytes_max: int) -> list[PendingProposal]:
        """Return the oldest proposals that wait to be sent to a leader, without removing them.

        The list ends before it would exceed `bytes_max`, but has at least one proposal if any is waiting.
        """
        if self._needs_sorting:
            self._needs_sorting = False
            self._parked = {key: proposal for key, proposal in self._all.items() if key in self._parked}
        batch: list[PendingProposal] = []
        size = 0
        for proposal in self._parked.values():
            size += len(proposal.payload)
            if batch and size > bytes_max:
                break
            batch.append(proposal)
        return batch

    def has_queued_before(self, term: int) -> bool:
        """Return whether the outcome of an asynchronous write that was sent before `term` is still unknown."""
        return any(proposal.queued and PARKED < proposal.term < term for proposal in self._all.values())

    def sent(self, proposals: Iterable[PendingProposal], term: int) -> None:
        """Mark the parked `proposals` as sent to the leader of `term`.

        From now on, their outcome can only be learned from the committed log or from a refusal by that leader.
        """
        for proposal in proposals:
            del self._parked[proposal.key]
            self._parked_bytes -= len(proposal.payload)
            proposal.term = term

    def refused(self, key: ProposalKey, term: int) -> bool:
        """Queue a proposal for sending again, because the leader of `term` has refused it.

        Return False if the proposal is no longer in the table, or was last sent in another term.
        """
        proposal = self._all.get(key)
        if proposal is None or proposal.term != term:
            return False
        self._park(proposal)
        return True

    def remove(self, key: ProposalKey) -> PendingProposal | None:
        """Remove and return a proposal that is committed or finally refused."""
        proposal = self._all.pop(key, None)
        if proposal is not None and self._parked.pop(key, None) is not None:
            self._parked_bytes -= len(proposal.payload)
        return proposal

    def term_committed(self, term: int, now_ns: int) -> None:
        """Queue the proposals that were sent before `term` for sending again, because an entry of `term` is committed.

        They can no longer be committed. The proposals in all earlier entries must already have been passed to `remove`.
        """
        for proposal in self._all.values():
            if PARKED < proposal.term < term:
                proposal.parked_until_ns = min(proposal.deadline_ns, now_ns + self._wait_ns)
                self.resent_total += 1
                self._park(proposal)

    def forget_sent(self, term: int) -> None:
        """Drop the proposals that were sent in `term` or earlier, because this node will not learn their outcome.

        Their clients get no reply.
        """
        for proposal in [p for p in self._all.values() if PARKED < p.term <= term]:
            self.remove(proposal.key)

    def expire(self, now_ns: int) -> list[PendingProposal]:
        """Remove the proposals that have timed out.

        Return only those that were still waiting for a leader, because they certainly had no effect.
        """
        expired = [p for p in self._all.values() if now_ns >= (p.deadline_ns if p.term else p.parked_until_ns)]
        for proposal in expired:
            self.remove(proposal.key)
        return [proposal for proposal in expired if proposal.term == PARKED]

    def _park(self, proposal: PendingProposal) -> None:
        if proposal.queued and proposal.term != PARKED:
            self._needs_sorting = True
        proposal.term = PARKED
        self._parked[proposal.key] = proposal
        self._parked_bytes += len(proposal.payload)
