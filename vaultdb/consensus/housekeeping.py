"""The work of the consensus process that is not part of a write or a read: timeouts, monitors, members and retention.

It runs from one timer, and after the events that concern it. Unless a request is waiting, the timer does not wake the
process: the work is done in the first iteration after it is due, which on an idle node is that of a heartbeat.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.consensus.components import Components
from vaultdb.consensus.log.writer import NO_READY, LogWrite
from vaultdb.consensus.members.administration import LeadershipView
from vaultdb.consensus.members.upgrade import version_announcement
from vaultdb.consensus.requests.log_time import LogTime
from vaultdb.consensus.timers import HOUSEKEEPING_INTERVAL_NS
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.state import Role, Snapshot, SoftState
from vaultdb.runtime.clock import NS_PER_S, NS_PER_US
from vaultdb.runtime.logs import logger


class Housekeeping:
    """Runs the periodic tasks, and handles changes of the connections and of the leader."""

    def __init__(self, parts: Components, check_process: Callable[[int], None]) -> None:
        self._parts = parts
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

    def run(self, now_ns: int) -> None:
        """Run the tasks that are due. While one of them is in progress, this is due in every iteration."""
        parts = self._parts
        parts.members.follow()
        parts.connectivity.update(now_ns)
        if now_ns >= self._next_second_ns:
            self._next_second_ns = now_ns + NS_PER_S
            self._run_every_second(now_ns)
        if now_ns >= self._next_check_ns:
            self._next_check_ns = now_ns + HOUSEKEEPING_INTERVAL_NS
            self._run_checks(now_ns)
        leads_quorum = parts.availability.leads_quorum
        if leads_quorum and parts.disk_space.is_full:
            parts.handover.disk_full(now_ns)
        if leads_quorum and parts.proposer.log_time.due_ns() is not None:
            parts.proposer.due_ns = 0  # Whatever kept this leader from expiring keys may have ended.
        parts.availability.report(now_ns, leads_quorum=leads_quorum)
        self._change_membership(now_ns, leads_quorum=leads_quorum)
        parts.lease.update(parts.time.boot_ns // NS_PER_US)
        parts.retention.update(now_ns)
        if parts.durable_positions.is_urgent:
            self._write_notes()
        self.is_waiting = parts.reads.has_work or len(parts.router) > 0 or len(parts.administration) > 0
        is_in_progress = (
            len(parts.administration) > 0
            or not parts.members.is_committed
            or parts.raft.commit_index < self._term_start
            or parts.retention.is_cutting
            or (leads_quorum and parts.disk_space.is_full)
        )
        self.due_ns = 0 if is_in_progress else self._next_check_ns

    def _run_checks(self, now_ns: int) -> None:
        parts = self._parts
        self._check_process(now_ns)
        parts.disk_speed.update(now_ns, parts.time.wall_ms, parts.writer.busy_ms(now_ns))
        if parts.disk_speed.wants_sync:
            self._write_notes()
        parts.disk_space.update(now_ns)
        parts.handover.update(now_ns)
        if self.is_waiting:
            parts.router.expire(now_ns, parts.availability.unavailable_reason)
            parts.reads.expire(now_ns, parts.availability.unavailable_reason)
        parts.installer.retry(now_ns)
        parts.archiver.update(now_ns)
        self.prune_received_snapshots()

    def _run_every_second(self, now_ns: int) -> None:
        parts = self._parts
        parts.fitness.update(now_ns)
        parts.reachability.update(now_ns)
        parts.admission.update(now_ns)
        parts.data_loss.check()
        parts.keys.reload()
        parts.placements.report(now_ns, parts.members.roster)

    def _change_membership(self, now_ns: int, *, leads_quorum: bool) -> None:
        parts, raft, roster = self._parts, self._parts.raft, self._parts.members.roster
        leads = leads_quorum and raft.term == parts.proposer.leader_term and raft.commit_index >= self._term_start
        if leads:
            parts.reconciler.update(now_ns, roster)
        if len(parts.administration):
            parts.proposer.append_collection()  # A request may transfer the leadership, or remove this node.
            availability = parts.availability
            view = LeadershipView(roster, leads, availability.reaches_leader, availability.unavailable_reason)
            parts.administration.update(now_ns, view)
        parts.autopilot.update(now_ns, roster, leads=leads)

    def _write_notes(self) -> None:
        self._parts.writer.submit(LogWrite(NO_READY, None, [], notes=self._parts.durable_positions.notes()))

    def prune_received_snapshots(self) -> None:
        parts = self._parts
        parts.snapshot_receiver.prune(parts.storage.applied_index, parts.raft.last_index)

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
        if connected:
            parts.disconnected_ns.pop(peer, None)
            parts.peers.send(peer, version_announcement(parts.admission.in_use))
            parts.peers.send(peer, parts.hello)
            parts.disk_space.report_to(peer)
            parts.keys.send_to(peer)
            return
        parts.disconnected_ns[peer] = parts.time.now_ns
        parts.disk_space.disconnected(peer)
        parts.autopilot.disconnected(peer)
        if peer == parts.raft.leader:
            parts.raft.leader_unreachable()
        else:
            parts.addresses.disconnected(peer)

    def on_leadership(self, state: SoftState) -> None:
        """Handle a change of the role, the leader or the term."""
        parts = self._parts
        self.run_soon()
        parts.proposer.due_ns = 0
        parts.reads.leadership_changed()
        parts.router.leadership_changed()
        parts.append_latencies.reset()
        parts.proposer.leader_term, self._term_start = (
            (state.term, parts.raft.last_index) if state.role is Role.LEADER else (0, 0)
        )
        if state.leader != NOBODY:
            parts.leader_changes_total += 1
        if state.role is not Role.LEADER:
            parts.write_latencies.deposed()
        if state.role is not Role.FOLLOWER:
            for peer in parts.peers.connected:
                parts.peers.send(peer, parts.hello)
        self._logger.info("role", role=state.role.value, leader=state.leader, term=state.term)

    def on_snapshot(self, number: int, snapshot: Snapshot) -> None:
        """Reset the components that depend on the log, because a received snapshot replaces both the log and the
        database. `number` is that of the Ready which writes it.
        """
        parts = self._parts
        self._logger.info("log reset after a snapshot", index=snapshot.index, term=snapshot.term)
        parts.storage.reset()
        parts.proposer.log_time = LogTime()
        parts.router.replaced(snapshot.index, snapshot.term)
        parts.installer.begin(number)
