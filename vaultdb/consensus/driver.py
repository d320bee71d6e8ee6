"""The driver runs the Raft core. This module is the path of a write: propose, send, sync, acknowledge and apply.

The driver has no clock and no socket: those belong to `process.py`, and its output goes to `DriverInterfaces`. In each
iteration of its loop, the process calls `advance_ticks`, passes everything that has arrived to `dispatcher`, and then
calls `run_once`. Whatever is not part of a write or a read belongs to `housekeeping`.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable

from vaultdb.config import NodeConfig
from vaultdb.consensus.components import Components, RandomIds
from vaultdb.consensus.dispatcher import Dispatcher
from vaultdb.consensus.housekeeping import Housekeeping
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.log.writer import Completion, LogWrite
from vaultdb.consensus.timers import NEVER
from vaultdb.raft.messages import InstallSnapshot, Message
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Ready
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_US

_COMMIT_NOTICE_DELAY_NS = 5 * NS_PER_MS
"""The longest delay before a follower is told of a commit, if none of its clients is waiting for that commit.

The next append often tells it sooner.
"""


class Driver:
    """Runs the Raft core of one node, and connects it to the log, the peers, the api and storage."""

    def __init__(
        self, node: NodeConfig, raft: RaftNode, log: WriteAheadLog, interfaces: DriverInterfaces, ids: RandomIds
    ) -> None:
        """`raft` must have just been created from the state that `log` restored."""
        self.parts = Components(node, raft, log, interfaces, ids)
        self.housekeeping = Housekeeping(self.parts, interfaces.check_process)
        self.dispatcher = Dispatcher(self.parts, self.housekeeping)
        self._after_sync: deque[tuple[int, list[Message]]] = deque()
        """The messages that may be sent only after a write of the log is durable, with the number of their Ready."""
        self._commit_index = 0
        self._commit_notice_at_ns = NEVER
        self.wakes_at_ns = NEVER
        """The `boot_ns` at which `run_once` must be called even if no input arrives and no Raft tick is due."""

    def run_once(self, now_ns: int, wall_ms: int, boot_ns: int) -> None:
        """Process everything that was passed in since the last call.

        `boot_ns` must be read after all input has arrived, from a clock that also runs during suspend. The leader's
        lease, the expiry of keys and the age of read indexes depend on that.
        """
        parts, time, proposer = self.parts, self.parts.time, self.parts.proposer
        time.now_ns, time.wall_ms, time.boot_ns = now_ns, wall_ms, boot_ns
        if now_ns >= self.housekeeping.due_ns:
            self.housekeeping.run(now_ns)
        if has_proposals := parts.router.has_work or boot_ns >= proposer.due_ns:
            proposer.route()
        if parts.reads.has_work:
            parts.reads.update(now_ns, boot_ns, may_request=not parts.admission.is_silenced)
            parts.lease.update(boot_ns // NS_PER_US)
        if boot_ns >= self._commit_notice_at_ns:
            self._commit_notice_at_ns = NEVER
            parts.raft.broadcast_commit()
        parts.raft.clock(boot_ns // NS_PER_US)
        self._send_and_apply(now_ns, boot_ns)
        # The log is written after sending, so that the peers write to their disks in parallel.
        while completions := parts.writer.write_pending():
            self.on_durable(completions)
            self._send_and_apply(now_ns, boot_ns)
        if has_proposals:
            proposer.schedule()
        lease_end_ns = parts.raft.clock_due_us() * NS_PER_US or NEVER
        self.wakes_at_ns = min(proposer.due_ns, self._commit_notice_at_ns, parts.apply_pacer.wakes_at_ns, lease_end_ns)

    def _send_and_apply(self, now_ns: int, boot_ns: int) -> None:
        """Process the core's Readys, pass the committed entries to storage, and send all messages to the peers."""
        parts, raft = self.parts, self.parts.raft
        while raft.has_ready():
            self._process_ready(raft.ready(), now_ns, boot_ns)
        parts.apply_pacer.pump(self._commit_index, raft.entries, boot_ns, is_leader=parts.proposer.leader_term > 0)
        if parts.addresses.is_changed:
            parts.members.connect()
        for peer, dropped in parts.peers.flush().items():
            raft.peer_unreachable(peer)
            parts.append_latencies.forget(peer)
            parts.router.not_sent(dropped)

    def _process_ready(self, ready: Ready, now_ns: int, boot_ns: int) -> None:
        """Do the work in one Ready, in the order that its class prescribes."""
        parts = self.parts
        if parts.members.follow():
            self.housekeeping.run_soon()
        parts.lease.publish()
        if ready.soft_state is not None:
            self.housekeeping.on_leadership(ready.soft_state)
        if ready.messages_now:
            parts.append_latencies.sent(ready.messages_now, now_ns)
            self._send(ready.messages_now)
        if ready.must_sync:
            self._write(ready, boot_ns)
        elif ready.messages_after_sync:
            self._send(ready.messages_after_sync)
        if ready.commit_index > self._commit_index:
            self._commit_index, term = ready.commit_index, parts.router.observed_term
            if parts.router.committed(ready.commit_index, parts.raft.entries, now_ns):
                parts.apply_pacer.expedite(ready.commit_index)
            if parts.router.observed_term > term:
                parts.proposer.due_ns = 0  # The proposals that an earlier leader has lost can be resent now.
        if ready.read_states:
            parts.reads.answer(ready.read_states, boot_ns)
            parts.apply_pacer.on_read(max(index for _, index in ready.read_states), boot_ns)
        if parts.proposer.leader_term:
            self._lead(ready, boot_ns)

    def _write(self, ready: Ready, boot_ns: int) -> None:
        parts = self.parts
        if ready.snapshot is not None:
            self.housekeeping.on_snapshot(ready.number, ready.snapshot)
        parts.proposer.log_time.appended(ready.entries, parts.proposer.leader_term, boot_ns)
        if ready.messages_after_sync:
            self._after_sync.append((ready.number, ready.messages_after_sync))
        notes = parts.retention.take_notes()
        parts.writer.submit(LogWrite(ready.number, ready.hard_state, ready.entries, ready.snapshot, notes))

    def _lead(self, ready: Ready, boot_ns: int) -> None:
        """Do the part of a Ready that only a leader has."""
        parts = self.parts
        parts.write_latencies.committed(ready.commit_index)
        if not parts.raft.owes_commit:
            self._commit_notice_at_ns = NEVER
        elif self._commit_notice_at_ns == NEVER:
            self._commit_notice_at_ns = boot_ns + _COMMIT_NOTICE_DELAY_NS
        for peer in ready.snapshots_wanted:
            if not parts.snapshots.prepare(peer):
                parts.raft.snapshot_failed(peer)

    def on_durable(self, completions: Iterable[Completion]) -> None:
        """Handle completed writes of the log, and send the messages that were waiting for them."""
        parts, after_sync = self.parts, self._after_sync
        for number, written, took_ns in completions:
            if written is not None:
                parts.log.written(written)
                parts.disk_speed.synced(took_ns)
                parts.lease.synced(took_ns)
            while after_sync and after_sync[0][0] <= number:
                self._send(after_sync.popleft()[1])
            parts.raft.persisted(number)
            parts.installer.durable(number)
        if parts.proposer.leader_term:
            parts.write_latencies.synced(parts.raft.stable_index)

    def _send(self, messages: Iterable[Message]) -> None:
        for message in messages:
            if type(message) is InstallSnapshot:
                if not self.parts.snapshots.send(message):
                    self.parts.raft.snapshot_failed(message.dst)
            else:
                self.parts.peers.send(message.dst, message)

    def advance_ticks(self, ticks: int) -> None:
        """Advance the Raft core's time by `ticks`.

        The caller must first receive the pending messages from peers, and only then read the clock to count the ticks.
        Otherwise a lease that this node grants the leader could end too early. A node that the cluster has excluded
        must not campaign, so its time does not advance.
        """
        if not self.parts.admission.is_silenced:
            self.parts.raft.tick(ticks)

    def may_stop(self, now_ns: int) -> bool:
        """Return whether a stopping node may exit now. A leader must keep running until it has appended the
        asynchronous writes that it has collected, and has handed over.
        """
        self.parts.router.is_stopping = self.housekeeping.is_waiting = True
        return self.parts.router.collects_until_ns is None and self.parts.handover.may_stop(now_ns)
