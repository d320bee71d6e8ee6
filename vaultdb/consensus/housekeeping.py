"""The work of the consensus process that is not part of a write or a read: timeouts, monitors, members and retention.

It runs from one timer, and after the events that concern it. Unless a request is waiting, the timer does not wake the
process: the work is done in the first iteration after it is due, which on an idle node is that of a heartbeat.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.consensus.components import Components
from vaultdb.consensus.members.administration import LeadershipView
from vaultdb.consensus.timers import HOUSEKEEPING_INTERVAL_NS
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.state import Role, Snapshot, SoftState
from vaultdb.runtime.clock import NS_PER_S, NS_PER_US
from vaultdb.runtime.logs import logger


class Housekeeping:
    """Runs the periodic tasks, and handles changes of the connections and of the leader."""

    def __init__(self, parts: Components, check_process: Callable[[int], None]) -> None:
        self._parts = parts
        self._members, self._disk, self._requests = parts.members, parts.disk, parts.requests
        self._check_process = check_process
        self._logger = logger("consensus")
        self._next_check_ns = self._next_second_ns = 0
        self._term_start = 0
        """The last log index when this node was elected, or 0 if it does not lead. Once that index is committed, the
        node has committed an entry of its own term.
        """
        self.due_ns = 0
        """`run` must be called in the first iteration from this time on."""
        self.is_waiting = False
        """Whether a request may be waiting for a leader or for its deadline, so the timer must wake the process."""

    def run_soon(self) -> None:
        """Make the next `Driver.run_once` call `run`."""
        self.due_ns = 0

    def on_membership(self) -> None:
        """Handle a change or the commit of the membership."""
        self._disk.retention.membership_changed()
        self.run_soon()

    def run(self, now_ns: int) -> None:
        """Run the tasks that are due. While one of them is in progress, this is due in every iteration."""
        parts, members, disk, requests = self._parts, self._members, self._disk, self._requests
        if members.tracker.follow():
            self.on_membership()
        members.connectivity.update(now_ns)
        if now_ns >= self._next_second_ns:
            self._next_second_ns = now_ns + NS_PER_S
            parts.fitness.update(now_ns)
            members.tick(now_ns)
        if now_ns >= self._next_check_ns:
            self._next_check_ns = now_ns + HOUSEKEEPING_INTERVAL_NS
            self._check_process(now_ns)
            disk.tick(now_ns, parts.time.wall_ms)
            parts.handover.update(now_ns)
            if self.is_waiting:
                requests.tick(now_ns)
        leads_quorum = parts.availability.leads_quorum
        if leads_quorum and disk.space.is_full:
            parts.handover.disk_full(now_ns)
        if leads_quorum and requests.proposer.log_time.due_ns() is not None:
            requests.proposer.wake()  # Whatever kept this leader from expiring keys may have ended.
        parts.availability.report(now_ns, leads_quorum=leads_quorum)
        self._change_membership(now_ns, leads_quorum=leads_quorum)
        requests.lease.update(parts.time.boot_ns // NS_PER_US)
        disk.retention.update(now_ns)
        if members.durable_positions.is_urgent:
            disk.write_notes()
        self.is_waiting = requests.is_waiting
        is_in_progress = (
            len(requests.administration) > 0
            or not members.tracker.is_committed
            or (leads_quorum and members.admission.is_founding)
            or parts.raft.commit_index < self._term_start
            or disk.retention.is_cutting
            or (leads_quorum and disk.space.is_full)
        )
        self.due_ns = 0 if is_in_progress else self._next_check_ns

    def _change_membership(self, now_ns: int, *, leads_quorum: bool) -> None:
        parts, raft, requests, roster = self._parts, self._parts.raft, self._requests, self._members.tracker.roster
        leads = leads_quorum and raft.term == requests.proposer.leader_term and raft.commit_index >= self._term_start
        if leads:
            self._members.reconciler.update(now_ns, roster)
            leads = not self._members.admission.is_founding
        if len(requests.administration):
            requests.proposer.append_collection()  # A request may transfer the leadership, or remove this node.
            availability = parts.availability
            view = LeadershipView(roster, leads, availability.reaches_leader, availability.unavailable_reason)
            requests.administration.update(now_ns, view)
        parts.autopilot.update(now_ns, roster, leads=leads)

    # Events.

    def on_connection(self, peer: NodeId, *, connected: bool) -> None:
        """Handle a new or broken connection to `peer`.

        Messages may be lost in both cases, so a leader checks again how much of the log the peer has.
        """
        parts = self._parts
        self.run_soon()
        self._logger.info("peer connected" if connected else "peer disconnected", peer=peer)
        parts.raft.peer_unreachable(peer)
        parts.append_latencies.forget(peer)
        self._members.on_connection(peer, parts.time.now_ns, connected=connected)
        self._disk.on_connection(peer, connected=connected)
        if not connected:
            parts.autopilot.disconnected(peer)
            if peer == parts.raft.leader:
                parts.raft.leader_unreachable()

    def on_leadership(self, state: SoftState) -> None:
        """Handle a change of the role, the leader or the term."""
        parts = self._parts
        self.run_soon()
        self._term_start = parts.raft.last_index if state.role is Role.LEADER else 0
        if state.leader != NOBODY:
            parts.leader_changes_total += 1
        parts.append_latencies.reset()
        self._requests.on_leadership(state)
        self._members.on_leadership(state)
        self._logger.info("role", role=state.role.value, leader=state.leader, term=state.term)

    def on_snapshot(self, number: int, snapshot: Snapshot) -> None:
        """Reset the components that depend on the log, because a received snapshot replaces both the log and the
        database. `number` is that of the Ready which writes it.
        """
        self._logger.info("log reset after a snapshot", index=snapshot.index, term=snapshot.term)
        self._requests.on_snapshot(snapshot)
        self._disk.on_snapshot(number)
