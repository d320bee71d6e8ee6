"""Log replication (paper §5.3, §5.4.2): the leader's side as `Replication`, the follower's as `accept_append`."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.errors import BrokenInvariant
from vaultdb.raft.lease_length import LeaseLength
from vaultdb.raft.log import RaftLog
from vaultdb.raft.membership import encode
from vaultdb.raft.messages import (
    NO_ANSWER,
    NOBODY,
    Append,
    AppendResponse,
    Entry,
    EntryKind,
    Heartbeat,
    InstallSnapshot,
    LongLeaseHeartbeat,
    Message,
    NodeId,
)
from vaultdb.raft.progress import PROBE, REPLICATE, SNAPSHOT, Progress
from vaultdb.raft.quorum import UNLIMITED, has_quorum, joint_committed_index
from vaultdb.raft.read_leases import LeaseGrants
from vaultdb.raft.state import RaftConfig

QUIET_HEARTBEATS_MAX = 3
"""After this many heartbeats without an acknowledged append, the leader checks the follower's log with an empty append.

The appends are not simply resent, because they may only be waiting for the follower's slow disk.
"""
REPEATED_BYTES_MAX = 4 * limits.KIB
"""When a probing append gets no answer, it is resent with its entries only if they have at most this size.

Otherwise it is resent empty, which costs an extra round trip.
"""

_Batches = dict[int, tuple[list[Entry], int]]
"""The entries of appends and their sizes, by first index, so that peers at the same position share one list."""


class Replication:
    """Replicates the log during one term of a leader. It tracks what each peer has, and decides what to send next.

    It also runs the leader's two timers: heartbeats, and CheckQuorum, which checks every `election_ticks_min` ticks
    whether a quorum was heard since the last check. So a leader that loses its quorum steps down after one to two times
    `election_ticks_min`. Quorums are those of the log's newest membership, and the leader counts only if it is a voter
    (thesis §4.2.2).
    """

    def __init__(self, config: RaftConfig, term: int, log: RaftLog) -> None:
        """Begin the leader's term by appending a no-op entry, without which no older entry could be committed (§5.4.2,
        §8).
        """
        self._config = config
        self._term = term
        self._log = log
        # Start from the committed members, so that nodes removed by an earlier leader's uncommitted change learn of it.
        self._members = log.membership_at(log.commit_index).nodes
        """The members as of the last call of `membership_changed`."""
        self.progress = {node: Progress(log.last_index + 1) for node in self._members if node != config.id}
        self.first_index = log.last_index + 1
        """The log index of the first entry of this term."""
        self._heartbeat_elapsed = 0
        self._quiet_elapsed = 0
        self._check_elapsed = 0
        self.is_leasing = False
        """Whether leases are in use, in which case heartbeats are sent often enough to renew them."""
        self.lease_length = LeaseLength(config)
        self.grants = LeaseGrants(config, term, log, self.lease_length)
        self.quorum_index = 0
        """The highest index of this term that a quorum holds durably. Holders of read leases may delay its commit."""
        self.snapshots_wanted: list[NodeId] = []
        self._commit_due = 0
        """The commit index that all peers must be sent without waiting for further entries."""
        self.ranks: dict[NodeId, int] = {}
        """See `RaftNode.rank_successors`."""
        self.has_work = True
        """Whether `send_appends` must be called. Every event that may allow a message to a peer sets this."""
        self.promised_us = 0
        """The time until which a quorum has promised to support no other leader, or 0 if none has."""
        self.membership_changed()
        log.append([Entry(term, self.first_index, EntryKind.NOOP, b"")])

    # Members.

    def membership_changed(self) -> None:
        """Adapt to a new membership in the log. A removed node keeps getting the log until its removal is committed.

        An added node starts with new progress, even if it was a member before, because it may have a different disk.
        """
        membership = self._log.membership
        self._voter_sets = tuple(voters for voters in membership.voter_sets if voters)
        before, self._members = self._members, membership.nodes
        for node in self._members:
            if node != self._config.id and node not in before:
                self.progress[node] = Progress(self._log.last_index + 1)
        self._count_promises()
        self.has_work = True
        self.is_unsettled = True
        """Whether the leader must still act once the newest membership is committed, for example to forget removed
        nodes.
        """

    def settle(self) -> None:
        """Stop replicating to removed nodes.

        Call this once a membership that is not joint is committed, and all peers have been sent that commit index.
        """
        for node in self.progress.keys() - self._log.membership.nodes:
            del self.progress[node]
        self.is_unsettled = False

    @property
    def has_term_commit(self) -> bool:
        """Whether an entry of this term is committed, which proves that the commit index is up to date (thesis
        §6.4).
        """
        return self._log.commit_index >= self.first_index

    @property
    def alive(self) -> set[NodeId]:
        """The nodes that were heard lately, this one included."""
        return {self._config.id, *(peer for peer, progress in self.progress.items() if progress.is_alive)}

    def best_voter(self) -> NodeId:
        """Return the live voter with the lowest rank and then the longest log, or NOBODY if no other is alive."""
        candidates = [
            (-self.ranks.get(peer, 0), progress.match_index, -peer)
            for peer, progress in self.progress.items()
            if progress.is_alive and peer in self._log.membership.voters
        ]
        return -max(candidates)[-1] if candidates else NOBODY

    # Time.

    @property
    def ticks_left(self) -> int:
        """Ticks until `is_heartbeat_due` or `is_check_due` is next true."""
        heartbeat = self.lease_length.heartbeat_ticks - self._heartbeat_elapsed
        return max(1, min(heartbeat, self._config.election_ticks_min - self._check_elapsed))

    def tick(self, ticks: int) -> None:
        self._heartbeat_elapsed += ticks
        self._quiet_elapsed += ticks
        self._check_elapsed += ticks

    def set_leasing(self, is_leasing: bool, now_us: int, *, may_vary: bool) -> None:
        self.is_leasing = is_leasing
        self.lease_length.choose(now_us, is_leasing=is_leasing, may_vary=may_vary)

    @property
    def is_heartbeat_due(self) -> bool:
        return self._heartbeat_elapsed >= self.lease_length.heartbeat_ticks

    def begin_heartbeat_interval(self) -> None:
        """Restart the heartbeat timer, because the due heartbeats are about to be sent."""
        self._heartbeat_elapsed = 0
        if self._quiet_elapsed >= self._config.heartbeat_ticks:
            self._quiet_elapsed = 0
            for progress in self.progress.values():
                progress.quiet_heartbeats += progress.inflight_appends > 0

    @property
    def is_check_due(self) -> bool:
        return self._check_elapsed >= self._config.election_ticks_min

    @property
    def hears_quorum(self) -> bool:
        """Whether a quorum, this node included, was heard since `begin_check_interval`."""
        heard = {self._config.id, *(peer for peer, progress in self.progress.items() if progress.active)}
        return has_quorum(self._voter_sets, heard)

    def begin_check_interval(self) -> None:
        """Restart the CheckQuorum timer. Only peers that are heard from now on count for the next check."""
        self._check_elapsed = 0
        for progress in self.progress.values():
            progress.checked()

    def _count_promises(self) -> None:
        promised = {peer: progress.lease_until_us for peer, progress in self.progress.items()}
        promised[self._config.id] = UNLIMITED
        before, self.promised_us = self.promised_us, joint_committed_index(self._voter_sets, promised)
        if self.promised_us != before:
            self.has_work = True  # The driver publishes the lease with the next Ready.

    # Sending.

    def heartbeats(self, read_round: int, lease_from_us: int) -> list[Heartbeat]:
        """Return a heartbeat for each peer. The commit index in it is capped at the peer's match index, because the
        peer's later entries may differ from the leader's.
        """
        me, commit, lease_us = self._config.id, self._log.commit_index, self.lease_length.lease_us
        rows = [
            (me, peer, self._term, min(progress.match_index, commit), read_round, lease_from_us)
            for peer, progress in self.progress.items()
        ]
        is_long = lease_us > self._config.lease_us
        return [LongLeaseHeartbeat(*row, lease_us) if is_long else Heartbeat(*row) for row in rows]

    def send_appends(self, outbox: list[Message]) -> None:
        """Add all appends and commit announcements that flow control allows now to `outbox`."""
        self.has_work = False
        last, commit = self._log.last_index, self._log.commit_index
        batches: _Batches = {}
        for peer, progress in self.progress.items():
            if progress.state is REPLICATE and (progress.next_index <= last or progress.must_probe):
                self._replicate(peer, progress, batches, outbox)
            if progress.state is not REPLICATE:
                if not progress.probe_sent and (progress.state is PROBE or progress.pending_snapshot):
                    outbox.append(self._probe(peer, progress, batches))
            elif progress.commit_sent < commit and progress.next_index > last and self._awaits_commit(peer, progress):
                outbox.append(self._commit_notice(peer, progress))

    def _replicate(self, peer: NodeId, progress: Progress, batches: _Batches, outbox: list[Message]) -> None:
        """Send entries to a peer whose log matches, until it has been sent all of them or its window is full."""
        log, config = self._log, self._config
        while progress.must_probe or (
            progress.next_index <= log.last_index
            and progress.inflight_bytes < config.inflight_bytes_max
            and progress.inflight_appends < config.inflight_appends_max
        ):
            first = progress.next_index
            if first <= log.base_index:
                progress.become_probe()
                return
            if progress.must_probe:
                progress.must_probe = False
                outbox.append(self._append(peer, progress, []))
            else:
                entries, size_bytes = batches.get(first) or self._read_batch(first, batches)
                outbox.append(self._append(peer, progress, entries))
                progress.sent(entries[-1].index, size_bytes)

    def _probe(self, peer: NodeId, progress: Progress, batches: _Batches) -> Append:
        """Return the one append that a peer gets until it answers, because its log is not known to match."""
        first, is_repeated = progress.next_index, progress.must_probe
        progress.probe_sent, progress.must_probe = True, False
        if progress.state is SNAPSHOT or first <= self._log.base_index:
            # The entries that the peer needs have been cut off. It may have them anyway, or have installed a snapshot.
            progress.next_index = self._log.base_index + 1
            return self._append(peer, progress, [])
        entries, size_bytes = batches.get(first) or self._read_batch(first, batches)
        return self._append(peer, progress, [] if is_repeated and size_bytes > REPEATED_BYTES_MAX else entries)

    def _read_batch(self, first: int, batches: _Batches) -> tuple[list[Entry], int]:
        batch = batches[first] = self._log.slice(first, self._log.last_index, self._config.append_bytes_max)
        return batch

    def _append(self, peer: NodeId, progress: Progress, entries: list[Entry]) -> Append:
        previous, commit = progress.next_index - 1, self._log.commit_index
        previous_term = self._term if previous >= self.first_index else self._log.term(previous)
        progress.commit_sent = commit if commit <= previous else min(commit, previous + len(entries))
        return Append(self._config.id, peer, self._term, previous, previous_term, commit, entries)

    # Announcing commits.

    @property
    def owes_commit(self) -> bool:
        """Whether a peer in REPLICATE lacks the commit index, and has no further entries coming that would carry it."""
        commit, last = self._log.commit_index, self._log.last_index
        for progress in self.progress.values():
            if progress.commit_sent < commit and progress.next_index > last and progress.state is REPLICATE:
                return True
        return False

    def broadcast_commit(self) -> None:
        self._commit_due, self.has_work = self._log.commit_index, True

    def await_commit(self, peer: NodeId) -> None:
        progress = self.progress.get(peer)
        if progress is not None:
            progress.commit_awaited, self.has_work = self._log.last_index, True

    def _awaits_commit(self, peer: NodeId, progress: Progress) -> bool:
        """Return whether the peer must be sent the commit index now, rather than with the next entries or heartbeat.

        A holder of a read lease always must, because its reads may be waiting for the entries that it has confirmed.
        """
        known = progress.commit_sent
        return (
            self._config.hurries_commits
            or known < progress.commit_awaited
            or known < self._commit_due
            or peer in self.grants.open
        )

    def _commit_notice(self, peer: NodeId, progress: Progress) -> Append | Heartbeat:
        """Return the message for a peer that lacks only the commit index.

        A heartbeat needs no response, but is enough only once an entry of this term is committed.
        """
        if not self.has_term_commit:
            return self._append(peer, progress, [])
        progress.commit_sent = self._log.commit_index
        return Heartbeat(self._config.id, peer, self._term, progress.commit_sent, NO_ANSWER, 0)

    # Snapshots. Their data is transferred outside the core.

    def send_snapshot(self, peer: NodeId, index: int) -> list[InstallSnapshot]:
        """Return the InstallSnapshot for the snapshot at `index`, or an empty list if `peer` no longer needs one."""
        progress, log = self.progress.get(peer), self._log
        if progress is None or progress.state is not SNAPSHOT:
            return []
        committed = max(log.commit_index, log.applied_index)
        if not log.base_index <= index <= committed:
            raise BrokenInvariant(
                f"internal error: cannot offer a snapshot at index {index}: the committed log covers only indexes"
                f" {log.base_index} to {committed}"
            )
        progress.pending_snapshot = index
        progress.probe_sent = True
        held = encode(log.membership_at(index))
        return [InstallSnapshot(self._config.id, peer, self._term, index, log.term(index), held)]

    def snapshot_failed(self, peer: NodeId) -> None:
        """Return `peer` to PROBE. Its next heartbeat response starts another attempt."""
        progress = self.progress.get(peer)
        if progress is not None and progress.state is SNAPSHOT:
            progress.become_probe()
            progress.probe_sent = True

    # Responses. Those of a peer that is no longer a member are ignored.

    def accepted(self, response: AppendResponse) -> None:
        progress = self.progress.get(response.src)
        if progress is None:
            return
        progress.active = True
        index, log = response.index, self._log
        if index > log.last_index:
            return
        if progress.state is not REPLICATE or progress.next_index <= log.last_index:
            self.has_work = True
        is_confirmed = response.src in self.grants.open and self.grants.confirmed(response.src, index)
        if (progress.acknowledged(index, log.base_index) or is_confirmed) and index > log.commit_index:
            self.maybe_commit()

    def refused(self, response: AppendResponse) -> None:
        """Handle a refused append by moving the peer's `next_index` back.

        If appends were pipelined, it restarts after the match index. Otherwise it skips all entries that cannot match
        according to the peer's hint.
        """
        progress, log = self.progress.get(response.src), self._log
        if progress is None:
            return
        progress.active = True
        if progress.is_stale_refusal(response.index):
            return
        self.has_work = True
        if progress.state is REPLICATE:
            progress.become_probe()
            return
        lowest = max(progress.match_index, log.base_index)
        hint = min(response.hint_index, response.index - 1, log.last_index)
        if max(hint, progress.match_index) < log.base_index:
            progress.become_snapshot()
            self.snapshots_wanted.append(response.src)
            return
        candidate = log.last_at_most(response.hint_term, lowest, hint) if hint > lowest else hint
        refused_next, progress.next_index = progress.next_index, max(candidate, lowest) + 1
        # If `next_index` cannot move back any further, wait for the next heartbeat before probing again.
        progress.probe_sent = progress.next_index >= refused_next

    def heartbeat_answered(self, peer: NodeId, lease_until_us: int) -> None:
        """Mark the peer as alive, and probe it if its response to an append or a snapshot is overdue."""
        progress = self.progress.get(peer)
        if progress is None:
            return
        progress.active = True
        if lease_until_us > progress.lease_until_us:
            progress.lease_until_us = lease_until_us
            if lease_until_us > self.promised_us:
                self._count_promises()
        if progress.state is REPLICATE:
            if progress.quiet_heartbeats < QUIET_HEARTBEATS_MAX:
                return
            progress.quiet_heartbeats, progress.must_probe = 0, True
        elif progress.state is PROBE:
            progress.must_probe = progress.must_probe or progress.probe_sent
        elif 0 < progress.pending_snapshot < self._log.base_index:
            progress.become_probe()  # the log has been cut beyond the snapshot that it was sent
        progress.probe_sent, self.has_work = False, True

    def unreachable(self, peer: NodeId) -> None:
        """Return `peer` to PROBE, because messages to it, or a snapshot that it has not installed yet, may be lost."""
        progress = self.progress.get(peer)
        if progress is not None and (progress.state is not SNAPSHOT or progress.pending_snapshot):
            progress.become_probe()
            self.has_work = True

    # Commit.

    def maybe_commit(self) -> None:
        """Commit up to the highest entry that a quorum holds durably, provided that it is from the current term.
        Entries of earlier terms are committed along with it (§5.4.2, figure 8).

        An entry must also be confirmed by all holders of read leases.
        """
        matched = {peer: progress.match_index for peer, progress in self.progress.items()}
        matched[self._config.id] = self._log.stable_index
        index = joint_committed_index(self._voter_sets, matched)
        if index >= self.first_index:
            self.quorum_index = index
            if self.grants.open:
                index = min(index, self._lease_limit)
            if index > self._log.commit_index:
                self._log.commit_to(index)
                self.has_work = True

    @property
    def _lease_limit(self) -> int:
        """The highest index that may be committed while peers hold read leases.

        It is the index that all lease holders have confirmed, but stays below an uncommitted membership change. A read
        lease is safe because a quorum of the current membership will not elect another leader while it lasts. That
        quorum overlaps with every quorum of the next membership, but not necessarily with the quorums of later
        memberships.
        """
        log, limit = self._log, self.grants.commit_limit
        return min(limit, log.membership_index - 1) if log.membership_index > log.commit_index else limit


def accept_append(log: RaftLog, append: Append) -> tuple[bool, int, int, int] | None:
    """Merge a current leader's append into a follower's log (paper figure 2, AppendEntries 2-5).

    Return (accepted, index, hint_index, hint_term) for the response, or None for a malformed message. If it is
    accepted, the log equals the leader's up to `index`, durably once the unwritten entries are written. If it is
    refused, the log is unchanged.

    Everything up to the commit index matches by Leader Completeness, so it is skipped: compacted entries need no
    comparison, and a late append cannot touch them. Raises BrokenInvariant if the message itself contradicts that.
    """
    previous, entries, commit = append.prev_index, append.entries, log.commit_index
    if not _is_well_formed(append):
        return None
    if previous < commit:
        skipped = commit - previous
        if len(entries) >= skipped and entries[skipped - 1].term != log.term(commit):
            raise BrokenInvariant(
                f"internal error: leader {append.src} (term {append.term}) tried to overwrite committed log entry"
                f" {commit} (stored term {log.term(commit)}, received term {entries[skipped - 1].term})"
            )
        entries = entries[skipped:]
        previous = commit
    elif not log.matches(previous, append.prev_term):
        hint_index = log.last_at_most(append.prev_term, commit, min(previous, log.last_index))
        return False, previous, hint_index, log.term(hint_index)
    last = previous + len(entries)
    log.merge(entries)
    log.commit_to(min(append.commit, last))
    return True, last, 0, 0


def _is_well_formed(append: Append) -> bool:
    """Return whether the entries follow `prev_index` without a gap, in terms from `prev_term` up to the leader's.

    Only the first and the last entry are checked.
    """
    entries = append.entries
    if append.prev_index < 0:
        return False
    if not entries:
        return True
    return (
        entries[0].index == append.prev_index + 1
        and entries[-1].index == append.prev_index + len(entries)
        and append.prev_term <= entries[0].term <= entries[-1].term <= append.term
    )
