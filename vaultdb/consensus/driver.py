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
        self.parts = parts = Components(node, raft, log, interfaces, ids)
        self.housekeeping = Housekeeping(parts, interfaces.check_process)
        self.dispatcher = Dispatcher(parts, self.housekeeping)
        # Every write passes these components, so they are not looked up through their owners each time.
        requests, disk = parts.requests, parts.disk
        self._raft, self._log, self._peers, self._time = raft, log, parts.peers, parts.time
        self._tracker, self._addresses = parts.members.tracker, parts.members.addresses
        self._router, self._proposer, self._reads = requests.router, requests.proposer, requests.reads
        self._lease, self._write_latencies = requests.lease, requests.write_latencies
        self._writer, self._retention, self._installer = disk.writer, disk.retention, disk.installer
        self._apply_pacer, self._disk_speed = disk.apply_pacer, disk.speed
        self._append_latencies = parts.append_latencies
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
        raft, time, proposer = self._raft, self._time, self._proposer
        time.now_ns, time.wall_ms, time.boot_ns = now_ns, wall_ms, boot_ns
        if now_ns >= self.housekeeping.due_ns:
            self.housekeeping.run(now_ns)
        if has_proposals := self._router.has_work or boot_ns >= proposer.due_ns:
            proposer.route()
        if self._reads.has_work:
            self._reads.update(now_ns, boot_ns, may_request=not self.parts.members.admission.is_silenced)
            self._lease.update(boot_ns // NS_PER_US)
        if boot_ns >= self._commit_notice_at_ns:
            self._commit_notice_at_ns = NEVER
            raft.broadcast_commit()
        raft.clock(boot_ns // NS_PER_US)
        self._send_and_apply(now_ns, boot_ns)
        # The log is written after sending, so that the peers write to their disks in parallel.
        while completions := self._writer.write_pending():
            self.on_durable(completions)
            self._send_and_apply(now_ns, boot_ns)
        if has_proposals:
            proposer.schedule()
        lease_end_ns = raft.clock_due_us() * NS_PER_US or NEVER
        self.wakes_at_ns = min(proposer.due_ns, self._commit_notice_at_ns, self._apply_pacer.wakes_at_ns, lease_end_ns)

    def _send_and_apply(self, now_ns: int, boot_ns: int) -> None:
        """Process the core's Readys, pass the committed entries to storage, and send all messages to the peers."""
        raft = self._raft
        while raft.has_ready():
            self._process_ready(raft.ready(), now_ns, boot_ns)
        self._apply_pacer.pump(self._commit_index, raft.entries, boot_ns, is_leader=self._proposer.leader_term > 0)
        if self._addresses.is_changed:
            self._tracker.connect()
        for peer, dropped in self._peers.flush().items():
            raft.peer_unreachable(peer)
            self._append_latencies.forget(peer)
            self._router.not_sent(dropped)

    def _process_ready(self, ready: Ready, now_ns: int, boot_ns: int) -> None:
        """Do the work in one Ready, in the order that its class prescribes."""
        if self._tracker.follow():
            self.housekeeping.on_membership()
        self._lease.publish()
        if ready.soft_state is not None:
            self.housekeeping.on_leadership(ready.soft_state)
        if ready.messages_now:
            self._append_latencies.sent(ready.messages_now, now_ns)
            self._send(ready.messages_now)
        if ready.must_sync:
            self._write(ready, boot_ns)
        elif ready.messages_after_sync:
            self._send(ready.messages_after_sync)
        if ready.commit_index > self._commit_index:
            self._commit_index, term = ready.commit_index, self._router.observed_term
            if self._router.committed(ready.commit_index, self._raft.entries, now_ns):
                self._apply_pacer.expedite(ready.commit_index)
            if self._router.observed_term > term:
                self._proposer.wake()  # The proposals that an earlier leader has lost can be resent now.
        if ready.read_states:
            self._reads.answer(ready.read_states, boot_ns)
            self._apply_pacer.on_read(max(index for _, index in ready.read_states), boot_ns)
        if self._proposer.leader_term:
            self._lead(ready, boot_ns)

    def _write(self, ready: Ready, boot_ns: int) -> None:
        if ready.snapshot is not None:
            self.housekeeping.on_snapshot(ready.number, ready.snapshot)
        self._proposer.log_time.appended(ready.entries, self._proposer.leader_term, boot_ns)
        if ready.messages_after_sync:
            self._after_sync.append((ready.number, ready.messages_after_sync))
        notes = self._retention.take_notes()
        self._writer.submit(LogWrite(ready.number, ready.hard_state, ready.entries, ready.snapshot, notes))

    def _lead(self, ready: Ready, boot_ns: int) -> None:
        """Do the part of a Ready that only a leader has."""
        self._write_latencies.committed(ready.commit_index)
        if not self._raft.owes_commit:
            self._commit_notice_at_ns = NEVER
        elif self._commit_notice_at_ns == NEVER:
            self._commit_notice_at_ns = boot_ns + _COMMIT_NOTICE_DELAY_NS
        for peer in ready.snapshots_wanted:
            if not self.parts.disk.snapshots.prepare(peer):
                self._raft.snapshot_failed(peer)

    def on_durable(self, completions: Iterable[Completion]) -> None:
        """Handle completed writes of the log, and send the messages that were waiting for them."""
        after_sync = self._after_sync
        for number, written, took_ns in completions:
            if written is not None:
                self._log.written(written)
                self._disk_speed.synced(took_ns)
                self._lease.synced(took_ns)
            while after_sync and after_sync[0][0] <= number:
                self._send(after_sync.popleft()[1])
            self._raft.persisted(number)
            self._installer.durable(number)
        if self._proposer.leader_term:
            self._write_latencies.synced(self._raft.stable_index)

    def _send(self, messages: Iterable[Message]) -> None:
        for message in messages:
            if type(message) is InstallSnapshot:
                if not self.parts.disk.snapshots.send(message):
                    self._raft.snapshot_failed(message.dst)
            else:
                self._peers.send(message.dst, message)

    def advance_ticks(self, ticks: int) -> None:
        """Advance the Raft core's time by `ticks`.

        The caller must first receive the pending messages from peers, and only then read the clock to count the ticks.
        Otherwise a lease that this node grants the leader could end too early. A node that the cluster has excluded
        must not campaign, so its time does not advance.
        """
        if not self.parts.members.admission.is_silenced:
            self._raft.tick(ticks)

    def may_stop(self, now_ns: int) -> bool:
        """Return whether a stopping node may exit now. A leader must keep running until it has appended the
        asynchronous writes that it has collected, and has handed over.
        """
        self._router.is_stopping = self.housekeeping.is_waiting = True
        return self._router.collects_until_ns is None and self.parts.handover.may_stop(now_ns)
