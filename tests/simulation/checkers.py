"""The invariants of every run, with one checker for each. A checker raises Violation with the relevant values.

The checkers are independent of each other. They observe what the nodes send, write, apply and return, and what their
disks contain.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from tests.simulation.disk import Disk
from tests.simulation.world import CLOCK_PERMILLE_MAX
from vaultdb.raft.log import RaftLog
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import AppendResponse, EntryKind, NodeId, VoteRequest, VoteResponse
from vaultdb.raft.node import RaftNode
from vaultdb.raft.quorum import has_quorum
from vaultdb.raft.state import Ready, Role
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire.codec import unpack


class Violation(AssertionError):
    """An invariant was violated."""


def log_of(raft: RaftNode) -> RaftLog:
    return raft._log


class ObservedNode(Protocol):
    """A node as the checkers see it."""

    id: NodeId
    disk: Disk
    is_lost: bool
    """True if the node may have acknowledged entries that are no longer on its disk."""


class ElectionSafety:
    """Each term has at most one leader (paper figure 3). A node votes once per term, even across restarts (§5.2)."""

    def __init__(self) -> None:
        self._leaders: dict[int, NodeId] = {}
        self._votes: dict[tuple[NodeId, int], NodeId] = {}

    @property
    def terms_led(self) -> int:
        return len(self._leaders)

    def on_ready(self, node: NodeId, ready: Ready) -> None:
        soft = ready.soft_state
        if soft is not None and soft.role is Role.LEADER:
            first = self._leaders.setdefault(soft.term, node)
            if first != node:
                raise Violation(f"term {soft.term} has two leaders: n{first} and n{node}")

    def on_sent(self, item: Any) -> None:
        if isinstance(item, VoteResponse) and item.granted and not item.pre:
            self._record_vote(item.src, item.term, item.dst)
        elif isinstance(item, VoteRequest) and not item.pre:
            self._record_vote(item.src, item.term, item.src)

    def _record_vote(self, voter: NodeId, term: int, candidate: NodeId) -> None:
        first = self._votes.setdefault((voter, term), candidate)
        if first != candidate:
            raise Violation(f"n{voter} voted in term {term} for n{first} and for n{candidate}")


class LogMatching:
    """Two logs that contain the same (term, index) are identical up to that entry (paper figure 3).

    This is checked by induction: every node that writes (term, index) must write the same payload after the same
    predecessor.
    """

    def __init__(self) -> None:
        self._seen: dict[tuple[int, int], tuple[int, bytes]] = {}
        self._commands: set[tuple[int, int]] = set()

    def proposals(self, term: int, index: int) -> list[Any]:
        return unpack(self._seen[term, index][1])[1] if (term, index) in self._commands else []

    def on_ready(self, node: NodeId, log: RaftLog, ready: Ready) -> None:
        entries = ready.entries
        if not entries:
            return
        previous_term = log.term(entries[0].index - 1)
        for entry in entries:
            found = (previous_term, entry.payload)
            first = self._seen.setdefault((entry.term, entry.index), found)
            if first != found:
                raise Violation(
                    f"n{node} wrote {entry.index}/{entry.term} as {entry.payload!r} after term {previous_term};"
                    f" elsewhere it is {first[1]!r} after term {first[0]}"
                )
            if entry.kind == EntryKind.COMMAND:
                self._commands.add((entry.term, entry.index))
            previous_term = entry.term


class CommitSafety:
    """Leader Completeness holds, committed entries are durable, and commits are never undone (paper figure 3, §5.4).

    The checker records every entry that any node has committed. For index i + 1, it stores the entry's term and the
    term in which its leader committed it.
    """

    def __init__(self, everyone: Mapping[NodeId, ObservedNode]) -> None:
        self._everyone = everyone
        self._committed: list[tuple[int, int]] = []
        self._commit: dict[NodeId, int] = {}
        self._watermark: dict[NodeId, int] = {}
        self._led: set[int] = set()
        self._leading: dict[NodeId, int] = {}
        """The term in which each node is the leader, or 0 if it is not the leader."""

    @property
    def commit_index(self) -> int:
        """The highest commit index that any node has reached."""
        return len(self._committed)

    def begin_after(self, index: int, term: int) -> None:
        """Count the entries up to `index` as committed, because the cluster is restored from a backup."""
        self._committed = [(term, term)] * index

    def term_at(self, index: int) -> int:
        return self._committed[index - 1][0]

    def on_restart(self, node: NodeId) -> None:
        """Reset the node's records, because its commit index may be lower after a restart."""
        self._commit.pop(node, None)
        self._leading.pop(node, None)
        self._watermark.pop(node, None)

    def on_step(self, observed: ObservedNode, raft: RaftNode) -> None:
        """Check a node after it has handled any input."""
        log, leads = log_of(raft), raft.term if raft.role is Role.LEADER else 0
        if leads and leads not in self._led:
            self._led.add(leads)
            self._check_complete(observed.id, leads, log)
        was_leading, self._leading[observed.id] = self._leading.get(observed.id), leads
        before, commit = self._commit.get(observed.id, 0), log.commit_index
        if commit == before:
            return
        if commit < before:
            raise Violation(f"n{observed.id} moved its commit index from {before} back to {commit}")
        self._commit[observed.id] = commit
        is_news = commit > len(self._committed)
        if is_news and leads and was_leading == leads and log.term(commit) < leads:
            raise Violation(
                f"leader n{observed.id} of term {leads} committed {commit}, an entry of term"
                f" {log.term(commit)}, by counting"
            )
        for index in range(max(before, log.base_index) + 1, commit + 1):
            self._check_committed(observed.id, index, log.term(index), raft)

    def on_ready(self, node: NodeId, ready: Ready) -> None:
        before = self._watermark.get(node, 0)
        if ready.commit_index < before:
            raise Violation(f"n{node} moved its watermark from {before} back to {ready.commit_index}")
        self._watermark[node] = ready.commit_index

    def _check_committed(self, node: NodeId, index: int, term: int, raft: RaftNode) -> None:
        if index <= len(self._committed):
            known = self._committed[index - 1][0]
            if known != term:
                raise Violation(f"n{node} has term {term} committed at {index}; elsewhere it is term {known}")
            return
        holders = {other.id for other in self._everyone.values() if other.is_lost or other.disk.holds(term, index)}
        if not any(has_quorum(held.voter_sets, holders) for held in _in_force_since(index, raft)):
            raise Violation(
                f"n{node} committed {index}/{term}, which is durable on {sorted(holders)} only, under"
                f" {raft.membership.voter_sets}"
            )
        self._committed.append((term, raft.term))

    def _check_complete(self, node: NodeId, term: int, log: RaftLog) -> None:
        """Check only the commits of earlier terms, because a candidate may learn late that it won an obsolete term."""
        for index in range(log.base_index + 1, len(self._committed) + 1):
            wanted, committed_in = self._committed[index - 1]
            held = log.term(index) if index <= log.last_index else None
            if committed_in < term and held != wanted:
                raise Violation(f"n{node} leads term {term} without the committed {index}/{wanted}: it has {held}")


def _in_force_since(index: int, raft: RaftNode) -> list[Membership]:
    """Return the memberships that may have committed the entry at `index`: the one at that index, and later ones."""
    log = log_of(raft)
    return [log.membership_at(index), *(held for since, held in log._memberships if since > index)]


class TruthfulDurability:
    """Every entry that a node acknowledges, or considers durable, is on its disk."""

    def __init__(self) -> None:
        self._stable: dict[NodeId, tuple[int, int]] = {}

    def on_sent(self, item: Any, disk: Disk) -> None:
        """Check an acknowledgement. One from an earlier term is exempt, because the sync that made its entries durable
        may also have replaced them.
        """
        if not isinstance(item, AppendResponse) or not item.accepted or item.term < disk.hard_state.term:
            return
        if item.index > disk.image.last_index:
            raise Violation(f"n{item.src} acknowledged {item.index}, durable is {disk.image.last_index}")

    def on_step(self, observed: ObservedNode, raft: RaftNode) -> None:
        stable, log = raft.stable_index, log_of(raft)
        if stable > log.last_index:
            raise Violation(f"n{observed.id} takes {stable} for durable, but its log ends at {log.last_index}")
        if stable < log.base_index:
            return  # a snapshot is still being written
        seen = (stable, log.term(stable))
        if self._stable.get(observed.id) == seen:
            return
        self._stable[observed.id] = seen
        if not observed.disk.holds(seen[1], stable):
            raise Violation(f"n{observed.id} takes {stable}/{seen[1]} for durable, but its disk does not hold it")


class FreshReads:
    """A confirmed read sees everything that was committed before it was requested.

    This applies to reads that are confirmed by a heartbeat round, by the leader's lease, or by the lease that is
    published to the api.
    """

    def __init__(self) -> None:
        self._floors: dict[tuple[NodeId, int], int] = {}
        self.confirmed = 0
        self.by_lease = 0
        """The number of loop iterations in which a leader served reads under its lease."""
        self.by_marks = 0
        """Reads that were answered at once, although writes of other keys were pending."""

    def on_read_requested(self, node: NodeId, context: int, commit_index: int) -> None:
        self._floors[node, context] = commit_index

    def on_shown(self, node: NodeId, index: int | None, commit_index: int) -> None:
        """Check the index of the lease that is published to the node's api, even if no read uses it. None means no
        lease.
        """
        if index is not None and index < commit_index:
            raise Violation(f"stale: the api of n{node} is shown a lease at {index}, but {commit_index} is committed")

    def on_ready(self, node: NodeId, ready: Ready) -> None:
        for context, index in ready.read_states:
            floor = self._floors.pop((node, context), None)
            if floor is None:
                raise Violation(f"n{node} confirmed read {context}, which it was not asked or had confirmed before")
            if index < floor:
                raise Violation(
                    f"n{node} confirmed read {context} at {index}, but {floor} was committed when it was asked"
                )
            self.confirmed += 1


class LogTimes:
    """Timestamps never decrease along the log. They advance by no more than the time between the creation of their
    entries, as measured by the fastest possible clock.
    """

    def __init__(self) -> None:
        self._created_ns: dict[tuple[int, bytes], int] = {}
        """Maps (index, payload) to the time of the loop iteration in which the leader created that entry."""
        self._last = (0, 0)
        """The timestamp in ms and the creation time of the last command entry that was applied."""
        self.empty_entries = 0

    def on_ready(self, ready: Ready, now_ns: int) -> None:
        for entry in ready.entries:
            if entry.kind == EntryKind.COMMAND:
                self._created_ns.setdefault((entry.index, entry.payload), now_ns)

    def applied(self, index: int, payload: bytes) -> None:
        """Check an entry when the first node applies it."""
        stamp_ms, proposals, *_ = unpack(payload)
        self.empty_entries += not proposals
        created_ns = self._created_ns[index, payload]
        last_ms, last_ns = self._last
        passed_ms = (created_ns - last_ns) * CLOCK_PERMILLE_MAX // 1000 / NS_PER_MS
        if last_ms and not 0 <= stamp_ms - last_ms <= passed_ms + 1:
            raise Violation(f"log time moves by {stamp_ms - last_ms} ms at {index}, within {passed_ms:.1f} ms")
        self._last = stamp_ms, created_ns


class Ledger:
    """All state machines apply the same sequence of entries. No proposal is committed twice or after being rejected,
    and no request takes effect twice.
    """

    def __init__(self, times: LogTimes) -> None:
        self.times = times
        self._entries: list[tuple[bytes, list[tuple[int, int, int, Any]]]] = []
        self._first_node: list[NodeId] = []
        self._proposals: dict[tuple[NodeId, int, int], int] = {}
        self._refused: set[tuple[NodeId, int, int]] = set()
        self._effects: dict[tuple[int, int], tuple[int, int]] = {}

    @property
    def last_index(self) -> int:
        return len(self._entries)

    @property
    def commands(self) -> int:
        return len(self._proposals)

    def applied(self, node: NodeId, index: int, payload: bytes) -> list[tuple[int, int, int, Any]]:
        """Check an applied entry, and return its proposals as (origin, instance_id, batch, command)."""
        if index > len(self._entries) + 1:
            raise Violation(f"n{node} applied {index}; nobody has applied {len(self._entries) + 1}")
        if index == len(self._entries) + 1:
            self._entries.append((payload, self._decoded(index, payload)))
            self._first_node.append(node)
        first, decoded = self._entries[index - 1]
        if first != payload:
            raise Violation(
                f"n{node} applied {payload!r} at {index}, where n{self._first_node[index - 1]} applied {first!r}"
            )
        return decoded

    def took_effect(self, node: NodeId, command: Any, position: tuple[int, int]) -> None:
        request = (command[0], command[1])
        first = self._effects.setdefault(request, position)
        if first != position:
            raise Violation(f"request {request} took effect at {first}, and on n{node} at {position}")

    def refused(self, proposal: tuple[NodeId, int, int]) -> None:
        """Record that the api was notified that the proposal has not taken effect and never will."""
        self._refused.add(proposal)
        if proposal in self._proposals:
            raise Violation(f"proposal {proposal} was refused, but is committed at {self._proposals[proposal]}")

    def position(self, request: tuple[int, int]) -> tuple[int, int] | None:
        """Return the log position at which a request took effect, or None."""
        return self._effects.get(request)

    def _decoded(self, index: int, payload: bytes) -> list[tuple[int, int, int, Any]]:
        if not payload or len(unpack(payload)) == 1:  # the entry has no commands, at most format versions
            return []
        self.times.applied(index, payload)
        decoded = []
        for origin, instance_id, batch, command in unpack(payload)[1]:
            key = (origin, instance_id, batch)
            if key in self._proposals:
                raise Violation(f"proposal {key} is committed at {self._proposals[key]} and again at {index}")
            if key in self._refused:
                raise Violation(f"proposal {key} was refused, and is committed at {index}")
            self._proposals[key] = index
            decoded.append((origin, instance_id, batch, tuple(unpack(command))))
        return decoded


@dataclass
class Checks:
    elections: ElectionSafety
    matching: LogMatching
    commits: CommitSafety
    durability: TruthfulDurability
    reads: FreshReads
    ledger: Ledger

    @property
    def times(self) -> LogTimes:
        return self.ledger.times
