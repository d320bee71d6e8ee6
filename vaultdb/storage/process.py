"""The storage process of a node, which runs a single-threaded loop.

Writes: consensus streams committed entries. `_apply_entries` runs them through the state machine and writes one RocksDB
batch. It publishes the new values in the cache, which the api reads in shared memory. Only then does it send the
results of this node's own commands to the api, and report the applied index.

Reads: the api sends those that it cannot answer from the cache. `_serve_requests` passes each to reads/dispatcher.py,
which answers from the cache and RocksDB as soon as the requested index is applied. Results are sent after the write, so
a read that follows a result sees it.

Everything else is in `_do_housekeeping`, which small writes and reads run only every _HOUSEKEEPING_NS. It also gives
one slice to the jobs (runtime/slices.py), which are the long reads and the background work.

A crash loses RocksDB's unflushed writes. The process then starts at an older, consistent position, reports it in
Subscribe, and receives the rest again.

To install a snapshot, the process closes everything, swaps the directories, and opens everything again, including its
sockets. To the api and consensus, this looks like a restart.
"""

from __future__ import annotations

import gc
import mmap
import os
from collections import deque
from collections.abc import Callable
from dataclasses import fields
from functools import partial
from pathlib import Path
from typing import Any

import zmq

from vaultdb import limits
from vaultdb.config import NodeConfig
from vaultdb.errors import BadRequest, CorruptData, ExitCode, IoFailed
from vaultdb.kv.encoding import rows
from vaultdb.kv.machine import Result, StateMachine
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.disks import file_id
from vaultdb.runtime.garbage_collector import tune_garbage_collector
from vaultdb.runtime.logs import logger
from vaultdb.runtime.loop_timer import LOOP_TIMER
from vaultdb.runtime.slices import QUOTA_NS, Scheduler, Slice
from vaultdb.runtime.supervisor_link import HEARTBEAT_INTERVAL_MS, SupervisorLink, check_in_place
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.apply.deferral import WORK_NS_MAX, ApplyDeferral
from vaultdb.storage.apply.results import ResultSender
from vaultdb.storage.apply.stalls import StallGuard
from vaultdb.storage.apply.throttle import WriteThrottle
from vaultdb.storage.background import BackgroundWork
from vaultdb.storage.counters import StorageCounters
from vaultdb.storage.db.cache import ValueCache
from vaultdb.storage.db.cache_cleaner import CacheCleaner
from vaultdb.storage.db.cached_store import CachedStore
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.disk_usage import disk_usage
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher
from vaultdb.storage.db.full_compaction import FullCompaction
from vaultdb.storage.history.retention_worker import RetentionWorker
from vaultdb.storage.integrity.scrub import Scrubber
from vaultdb.storage.integrity.state_hashes import StateHasher
from vaultdb.storage.reads.dispatcher import ReadDispatcher
from vaultdb.storage.snapshots import installation
from vaultdb.storage.snapshots.checkpoints import CheckpointMaker, CheckpointRequest, remove_unfinished
from vaultdb.wire import ipc
from vaultdb.wire.applied_table import AppliedTable
from vaultdb.wire.sockets import SocketPoller, bind_router, connect_dealer, drain_monitor

_IDLE_NS = HEARTBEAT_INTERVAL_MS * NS_PER_MS
_HOUSEKEEPING_NS = 50 * NS_PER_MS
_HOUSEKEEPING_BYTES = 64 * limits.KIB
"""Housekeeping runs early after this many bytes of writes, because a flush or pruning may have become due."""
_POLL_NS = 10 * NS_PER_MS
"""How often the main loop checks whether a background thread has finished flushing or hashing a checkpoint, or whether
the api process has reconnected.
"""
_BATCH_NS = 4 * QUOTA_NS
"""The time for applying one batch of entries. It is longer than other slices, because each write has a fixed cost. If
serving requests took even longer, the batch gets as much time, so that reads cannot starve writes.
"""
_REPORT_BYTES = limits.APPLY_WINDOW_BYTES // 4
_TABLES = {
    "sessions": rows.count(rows.SESSIONS),
    "leases": rows.count(rows.LEASES),
    "idempotency_keys": rows.count(rows.IDEMPOTENCY_KEYS),
}
"""The key under which the state machine counts the rows of each table that can fill up."""
_REPORT_INTERVAL_NS = 100 * NS_PER_MS
"""The applied index is reported to consensus after _REPORT_BYTES of entries, or after this time.

Each report wakes the consensus process. It needs a report only periodically, and before it reaches its limit of
unacknowledged entries.
"""
_RESUBSCRIBE_INTERVAL_NS = 250 * NS_PER_MS
"""The minimum time between two requests to restart the stream of entries after a gap in it. The rest of the old stream
still arrives meanwhile, and would look like further gaps.
"""
_INSTALLATIONS_MISSED_MAX = 20
"""How often consensus may ask to install a snapshot that does not exist, before this process fails. Consensus normally
corrects itself after the first time.
"""
_WARNING_INTERVAL_NS = 10_000 * NS_PER_MS
_PINNED_MEMTABLES_MAX = 8
"""The most flushed memtables that the open iterators of scans may keep in memory."""
_LINGER_MS = 250
"""The time allowed for pending replies to be sent before the sockets are closed to install a snapshot."""

Socket = zmq.Socket[bytes]


def run(node: NodeConfig, supervision: SupervisorLink) -> int:
    """Serve until the supervisor asks to stop. Raise Fatal if the disk, the data or the socket path is unusable."""
    if supervision.log_dir_id:  # A database in another copy of the directory would get ahead of that copy's log.
        check_in_place(node.log_dir, supervision.log_dir_id)
    installation.recover(node, supervision.heartbeat)
    while (install := _open_and_serve(node, supervision)) is not None:
        gc.unfreeze()  # the previous StorageProcess is garbage now
        gc.collect()
        installation.swap_in(node, install.name, supervision.heartbeat)
        logger("storage").info("replaced the database with a snapshot", name=install.name, index=install.index)
    return ExitCode.CLEAN


def _open_and_serve(node: NodeConfig, supervision: SupervisorLink) -> ipc.Install | None:
    """Open the database, serve, and close it. Return the snapshot to install next, or None to stop."""
    remove_unfinished(node.checkpoints_dir)
    engine = Engine(node.database_dir, node.config.storage, auto_compaction=False)
    context: zmq.Context[Socket] = zmq.Context()
    try:
        installation.confirm(node.database_dir, engine.position())
        applied = AppliedTable.of(supervision.shared)
        process = StorageProcess(
            node,
            engine,
            context,
            supervision.heartbeat,
            applied,
            supervision.publish_commands_version,
            supervision.cache_memory,
        )
        tune_garbage_collector()
        LOOP_TIMER.install()
        lock = node.database_dir / "LOCK"  # RocksDB keeps it open.
        lock_id = file_id(lock)
        supervision.check_files = lambda: _exit_if_gone(lock, lock_id)
        try:
            while not supervision.stopping and process.pending_install is None:
                supervision.heartbeat()
                process.run_once()
            supervision.check_files()
            if supervision.stopping:
                process.finish()
                return None
            return process.pending_install
        finally:
            supervision.check_files = lambda: None
            process.close()
    finally:
        context.destroy(linger=0 if supervision.stopping else _LINGER_MS)
        engine.close()


def _exit_if_gone(path: Path, expected_id: int) -> None:
    """Exit if the database has been moved or replaced. After the restart, the log restores what is missing.

    Closing the database would damage it: RocksDB would flush into the new directory, and record that in the old one.
    """
    try:
        check_in_place(path, expected_id)
    except CorruptData as error:
        logger("storage").error("exiting after a fatal error", error=str(error))
        os._exit(ExitCode.IO_FAILED)


class StorageProcess:
    """Owns the sockets and all components that use the engine. `run_once` is one iteration of the main loop."""

    def __init__(
        self,
        node: NodeConfig,
        engine: Engine,
        context: zmq.Context[Socket],
        heartbeat: Callable[[], None] = lambda: None,
        applied: AppliedTable | None = None,
        publish_command_version: Callable[[int], None] = lambda _: None,
        cache_memory: mmap.mmap | None = None,
    ) -> None:
        """Open the sockets and create the components. `publish_command_version` tells the api process which version of
        the command format is active. `cache_memory` is shared with the api process; without it the cache is private.
        """
        settings = node.config.storage
        self._node = node
        self._engine = engine
        self._cache = ValueCache(node.config.cache_bytes, cache_memory)
        store = CachedStore(engine, self._cache, heartbeat, applied)
        self._stall = StallGuard(heartbeat, applied)
        self._machine = StateMachine(store, self._stall.begin)
        self._publish_command_version = publish_command_version
        publish_command_version(self._machine.in_use.commands)
        self._counters = StorageCounters()
        self._applier = Applier(self._machine, node.id, self._counters, heartbeat)
        self._deferral = ApplyDeferral(self._cache)
        self._disk_space = DiskSpace(node.data_dir, node.config.disk.reserve_bytes)
        self._throttle = WriteThrottle(engine, self._disk_space)
        self._throttle.update(monotonic_ns())  # A status request may arrive before the first housekeeping.
        self._flusher = Flusher(engine, settings, self._disk_space)
        self._checkpoints = CheckpointMaker(
            node.checkpoints_dir, node.config.cluster.name, node.id, engine, self._flusher, self._disk_space
        )
        self._compaction = FullCompaction(engine, self._flusher, self._disk_space)
        self._scrubber = Scrubber(
            engine, settings.scrub_bytes_per_s, self._disk_space, monotonic_ns(), cache=self._cache
        )
        self._state_hashes = StateHasher(engine, enabled=settings.scrub_bytes_per_s > 0)
        self._retention_worker = RetentionWorker(
            engine, self._disk_space.has_free_space, would_stall=lambda: engine.would_stall_writes
        )
        self._scheduler = Scheduler()
        self._background = BackgroundWork(
            self._scheduler,
            {
                "full compaction": self._compaction,
                "scrub": self._scrubber,
                "cache cleaning": CacheCleaner(self._cache),
                "hourly state hash": self._state_hashes,
                "retention": self._retention_worker,
            },
        )
        self._serving_ns = 0
        """How long the latest requests from the api took to serve."""
        self._instance_id = int.from_bytes(os.urandom(8), "big") >> 1
        self._arrived_ns = self._iteration_ns = monotonic_ns()
        """`_arrived_ns` is the earliest time at which the messages now being handled may have arrived. `_iteration_ns`
        is the start of the current iteration of the main loop.
        """
        self._due_ns = 0
        """The time at which the loop must wake up for housekeeping. An event that needs it at once sets this to 0."""
        self._housekeeping_ns = self._housekeeping_bytes = 0
        """The time, and the engine's written bytes, from which an iteration that runs anyway includes housekeeping."""
        self._log = logger("storage")
        self._next_warning_ns = 0
        self.pending_install: ipc.Install | None = None
        """A received snapshot that is ready to be installed, or None. Setting it ends the main loop."""

        self._reads = ReadDispatcher(
            machine=self._machine,
            store=store,
            engine=engine,
            counters=self._counters,
            reply=self._reply,
            scheduler=self._scheduler,
            stall=self._stall,
            first_view=1 + int.from_bytes(os.urandom(7), "big"),
            pinned_bytes_max=_PINNED_MEMTABLES_MAX * settings.memtable_bytes,
            has_free_space=self._disk_space.has_free_space,
        )
        self._router = bind_router(context, node.storage_endpoint)
        self._consensus = connect_dealer(
            context, node.consensus_endpoint, ipc.STORAGE, monitor_events=zmq.EVENT_HANDSHAKE_SUCCEEDED
        )
        self._connections: Socket = self._consensus.get_monitor_socket()
        self._waiter = SocketPoller(receiving=[self._router, self._consensus, self._connections])
        self._results = ResultSender(partial(self._waiter.send, self._router, ipc.API), self._counters)
        self._received: deque[tuple[ipc.Entries, int]] = deque()
        """The messages that wait to be applied, with their sizes. Consensus sends at most APPLY_WINDOW_BYTES of
        unapplied entries after each Subscribe, which bounds this queue.
        """
        self._subscribe_due = False
        self._report_due = False
        self._reported_index = self._reported_due_ms = 0
        """The applied index, and the time of the next expiry of a key, lease or session, as they were last reported to
        the consensus process.
        """
        self._unreported_bytes = 0
        self._next_report_ns = 0
        self._next_resubscribe_ns = 0
        self._installations_missed = 0
        self._subscribe_at_ns: int | None = None
        self._log.info("storage opened", applied_index=self._machine.applied_index, revision=self._machine.revision)

    def run_once(self) -> None:
        """Run one iteration of the main loop: wait for work, apply entries, and serve requests."""
        wait_started_ns = monotonic_ns()
        longest_ns = _HOUSEKEEPING_NS if self._unreported_bytes else _IDLE_NS
        ready = self._waiter.wait(max(0, min(self._due_ns - wait_started_ns, longest_ns)) / NS_PER_MS)
        LOOP_TIMER.start("applying writes")
        now_ns = monotonic_ns()
        # If there was no wait, the messages arrived during the previous iteration.
        self._arrived_ns = now_ns if now_ns - wait_started_ns > NS_PER_MS else self._iteration_ns
        self._iteration_ns = now_ns
        if self._consensus in ready:
            self._receive_from_consensus(now_ns)
        if self._router in ready or self._connections in ready:
            self._deferral.interrupt(now_ns)
        if (self._received or self._applier.has_backlog) and now_ns >= self._deferral.until_ns:
            self._throttle.update(now_ns)
            if not (self._throttle.accepts_writes and self._apply_entries()) or self._needs_housekeeping():
                self._due_ns = 0
        if self._connections in ready:
            self._check_for_reconnect()
        if self._router in ready:
            self._serve_requests()
        if now_ns >= self._due_ns or now_ns >= self._housekeeping_ns or self._reads.has_new_work:
            self._do_housekeeping(now_ns)
        LOOP_TIMER.finish()

    def _needs_housekeeping(self) -> bool:
        """Return whether the last write has left work that cannot wait."""
        return (
            bool(self._received)
            or self._applier.has_backlog
            or self._engine.written_bytes >= self._housekeeping_bytes
            or self._unreported_bytes >= _REPORT_BYTES
            or self._retention_worker.has_new_work
            or self._is_due_sooner()
        )

    def _do_housekeeping(self, now_ns: int) -> None:
        """Flush, report to consensus, drop what has timed out, and run the jobs for one slice."""
        self._throttle.update(now_ns)
        if self._results.is_waiting:
            self._results.advance(now_ns)
        self._update_report_due()
        self._report()
        self._reads.advance(now_ns)
        if self._retention_worker.has_new_work:
            # A new rule's history begins at the worker's next step, so that step must precede the next write.
            LOOP_TIMER.enter("retention")
            self._retention_worker.advance(now_ns)
        LOOP_TIMER.enter("checkpoints")
        self._checkpoints.advance()
        self._scheduler.run_slice()
        self._housekeeping_ns = now_ns + _HOUSEKEEPING_NS
        self._housekeeping_bytes = self._engine.written_bytes + _HOUSEKEEPING_BYTES
        self._due_ns = self._next_due_ns(monotonic_ns())

    def _next_due_ns(self, now_ns: int) -> int:
        next_ns = self._background.queue_due(now_ns)
        if (reads_ns := self._reads.next_ns) is not None:
            next_ns = min(next_ns, reads_ns)
        if self._scheduler.busy:
            return 0
        if (self._applier.has_backlog or self._received) and self._throttle.accepts_writes:
            next_ns = min(next_ns, self._deferral.until_ns)
        if self._checkpoints.busy or self._results.is_waiting or not self._throttle.accepts_writes:
            return min(next_ns, now_ns + _POLL_NS)
        return next_ns

    def finish(self) -> None:
        """Flush everything for a clean stop, so that the next start has nothing to replay."""
        if self._deferral.until_ns > self._iteration_ns and self._throttle.accepts_writes:
            self._apply_entries()
        self._flusher.close()
        self._log.info("storage flushed", flushed_index=self._flusher.flushed_index)

    def close(self) -> None:
        """Close all components that use the engine. This is also safe after an error."""
        self._stall.end()
        self._checkpoints.close()
        self._flusher.abandon()
        self._compaction.close()
        self._reads.close()
        self._state_hashes.close()
        self._retention_worker.close()
        self._consensus.disable_monitor()

    # Messages from consensus.

    def _receive_from_consensus(self, now_ns: int) -> None:
        """Queue entries. Other messages are handled even while writes are paused, since a snapshot may end that."""
        for frames in self._waiter.drain(self._consensus):
            match message := _decode_message(frames, frames_expected=1):
                case ipc.Entries() if message.instance_id == self._instance_id:
                    if type(message) is ipc.DeferrableEntries:
                        self._defer(message.payloads, len(frames[0]), now_ns)
                    else:
                        self._deferral.interrupt(now_ns)
                    self._received.append((message, len(frames[0])))
                    continue
                case ipc.Entries():
                    self._counters.entries_foreign_total += len(message.payloads)
                case ipc.Checkpoint(instance_id, batch, name):
                    self._checkpoints.submit(CheckpointRequest(instance_id, batch, name, self._reply_to_consensus))
                case ipc.Install():
                    self._on_install(message)
                case _:
                    self._warn_unreadable("consensus")
            self._due_ns = 0

    def _defer(self, payloads: list[bytes], size_bytes: int, now_ns: int) -> None:
        is_first = not (self._received or self._applier.has_backlog)
        self._deferral.on_entries(payloads, size_bytes, now_ns, is_first=is_first)
        if self._deferral.until_ns > now_ns:
            self._due_ns = min(self._due_ns, self._deferral.until_ns)

    def _apply_entries(self) -> bool:
        """Apply the pending entries, write them in one batch, and then answer the requests that waited for them.

        Return whether anything was written.
        """
        deferred_ns = WORK_NS_MAX if self._cache.is_hidden else 0  # Deferred entries must precede the next read.
        self._applier.time_slice = Slice(max(_BATCH_NS, self._serving_ns) + deferred_ns)
        taken_bytes = self._applier.apply_backlog()
        while (
            self._received
            and taken_bytes < self._throttle.iteration_bytes_max
            and not (self._applier.is_full or self._applier.has_backlog)
        ):
            entries, size_bytes = self._received.popleft()
            taken_bytes += size_bytes
            if not self._applier.apply(entries.first_index, entries.payloads):
                self._resubscribe_after_gap(entries.first_index, self._machine.applied_index + 1)
        is_at_hash_point = self._applier.is_at_hash_point
        results = self._write_applied()
        if self._stall.ended is not None:
            self._stall.end()
        if results is None:
            return False
        now_ns = monotonic_ns()
        self._deferral.on_applied(taken_bytes, now_ns - self._iteration_ns)
        if is_at_hash_point:
            self._state_hashes.begin(now_ns)
        self._unreported_bytes += taken_bytes
        for instance_id, answers in results.items():
            self._results.send(instance_id, answers, now_ns, self._arrived_ns)
        self._reads.answer_ready(now_ns)
        return True

    def _write_applied(self) -> dict[int, list[Result]] | None:
        """Write the batch, and return the results that may be sent, or None if nothing was written.

        Nothing is written if no entry was applied, or if the disk is full. In the second case reads continue, the
        entries are streamed again, and apply/throttle.py handles the failure.
        """
        try:
            results = self._applier.write()
        except IoFailed:
            if self._disk_space.has_free_space():
                raise
            return None
        self._publish_command_version(self._machine.in_use.commands)
        return results

    def _on_install(self, install: ipc.Install) -> None:
        """Handle an Install message. Raise CorruptData if the snapshot is needed but unusable.

        A missing snapshot may have been replaced by a newer one, so the process subscribes again after a pause, and
        lets consensus decide.
        """
        if self._machine.applied_index >= install.index:
            self._subscribe_due = True
            return
        if installation.check(self._node, install.name, install.index):
            self.pending_install = install
            return
        self._installations_missed += 1
        if self._installations_missed > _INSTALLATIONS_MISSED_MAX:
            raise CorruptData(f"cannot install the snapshot {self._node.received_dir / install.name}: it is missing")
        self._subscribe_at_ns = monotonic_ns() + _RESUBSCRIBE_INTERVAL_NS
        self._log.warning("a received snapshot is missing; asking the consensus process again", name=install.name)

    def _resubscribe_after_gap(self, first_index: int, next_index: int) -> None:
        now_ns = monotonic_ns()
        if now_ns < self._next_resubscribe_ns:
            return
        self._next_resubscribe_ns = now_ns + _RESUBSCRIBE_INTERVAL_NS
        self._subscribe_due = True
        self._counters.gaps_total += 1
        self._log.warning(
            "storage missed some log entries; requesting them again", expected=next_index, received=first_index
        )

    # Requests from the api.

    def _serve_requests(self) -> None:
        LOOP_TIMER.enter("reads")
        now_ns = monotonic_ns()
        for frames in self._waiter.drain(self._router):
            message = _decode_message(frames, frames_expected=2)
            if self._reads.handle(message, now_ns):
                continue
            self._due_ns = 0
            match message:
                case ipc.Status(instance_id, batch):
                    self._reply(ipc.Document(instance_id, batch, self.status()))
                case ipc.Disk(instance_id, batch):
                    usage = disk_usage(self._node, self._engine, self._disk_space)
                    self._reply(ipc.Document(instance_id, batch, usage))
                case ipc.Compact(instance_id, batch, job, min_index):
                    self._reply(ipc.Document(instance_id, batch, self._compaction.poll(job, min_index)))
                case ipc.Checkpoint(instance_id, batch, name):
                    self._checkpoints.submit(CheckpointRequest(instance_id, batch, name, self._reply))
                case _:
                    self._warn_unreadable("requests")
        self._serving_ns = monotonic_ns() - now_ns

    def _reply(self, message: ipc.Message) -> None:
        if not self._waiter.send(self._router, ipc.API, ipc.encode(message)):
            self._counters.replies_dropped_total += 1

    def _reply_to_consensus(self, message: ipc.Message) -> None:
        if not self._waiter.send(self._consensus, ipc.encode(message)):
            self._counters.replies_dropped_total += 1

    # Reports to consensus.

    def _update_report_due(self) -> None:
        now_ns = monotonic_ns()
        if self._flusher.poll(now_ns):
            self._counters.flushes_total += 1
            self._report_due = True
        elif self._unreported_bytes >= _REPORT_BYTES or (self._unreported_bytes and now_ns >= self._next_report_ns):
            self._report_due = True
        elif self._machine.applied_index != self._reported_index:
            self._report_due = self._report_due or self._is_due_sooner()

    def _is_due_sooner(self) -> bool:
        """Return whether the next expiry of a key, lease or session is overdue, or earlier than was last reported to
        consensus.
        """
        due_ms = self._machine.next_due_ms
        return due_ms > 0 and (due_ms <= self._machine.clock_ms or not 0 < self._reported_due_ms <= due_ms)

    def _check_for_reconnect(self) -> None:
        if drain_monitor(self._connections):
            self._subscribe_due, self._due_ns = True, 0
            # Make the socket notice that the old connection is gone. Otherwise the message could be queued for it.
            self._consensus.getsockopt(zmq.EVENTS)
            self._waiter.note_send(self._consensus)

    def _report(self) -> None:
        """Send Subscribe after every reconnect, since consensus may have restarted. Otherwise send Applied if it is
        due.

        A message that cannot be sent stays due, and is sent later with the position at that time.
        """
        if self._subscribe_at_ns is not None and monotonic_ns() >= self._subscribe_at_ns:
            self._subscribe_at_ns = None
            self._subscribe_due = True
        if self._subscribe_due:
            self._subscribe_due = not self._send_position(ipc.Subscribe)
            self._received.clear()  # these entries will be streamed again
        elif self._report_due:
            self._report_due = not self._send_position(ipc.Applied)

    def _send_position(self, kind: type[ipc.Position]) -> bool:
        machine, flushed_index = self._machine, self._flusher.flushed_index
        position = kind(self._instance_id, machine.applied_index, flushed_index, machine.clock_ms, machine.next_due_ms)
        if not self._waiter.send(self._consensus, ipc.encode(position)):
            return False
        self._reported_index, self._reported_due_ms = self._machine.applied_index, self._machine.next_due_ms
        self._unreported_bytes = 0
        self._next_report_ns = monotonic_ns() + _REPORT_INTERVAL_NS
        return True

    def status(self) -> dict[str, Any]:
        """Return the fields of the reply to `ipc.Status`."""
        return {
            "incarnation": self._instance_id,
            "applied_index": self._machine.applied_index,
            "flushed_index": self._flusher.flushed_index,
            "revision": self._machine.revision,
            "clock_ms": self._machine.clock_ms,
            "keys_estimate": self._engine.keys_estimate(),
            "keys_exact": self._engine.key_count.is_exact,
            "cache": self._cache.statistics(),
            "rocksdb": self._engine.statistics(),
            "takes_writes": self._throttle.accepts_writes,
            "compaction_paused": self._throttle.compaction_paused,
            "disk_free_bytes": self._disk_space.free_bytes(),
            "checkpoints": self._checkpoints.statistics(),
            "scrub": self._scrubber.statistics(),
            "state_hashes": self._state_hashes.statistics(),
            "retention": self._retention_worker.statistics(),
            "tables": dict(zip(_TABLES, map(rows.parse_number, self._engine.rows([*_TABLES.values()])), strict=True))
            | {"retention_rules": len(self._engine.retention.rules)},
            "next_due_ms": self._machine.next_due_ms,
            **self._reads.statistics(),
            "times": {"write_applied": self._applier.latencies.snapshot()},
            "loop": LOOP_TIMER.status(),
            "counters": {field.name: getattr(self._counters, field.name) for field in fields(self._counters)}
            | {
                "keys_written_total": self._machine.keys_written,
                "keys_deleted_total": self._machine.keys_deleted,
                "reads_waiting": self._reads.reads_waiting,
                "reads_expired_total": self._reads.reads_expired,
            },
        }

    def _warn_unreadable(self, source: str) -> None:
        """Count an unreadable message, and log a rate-limited warning."""
        self._counters.messages_unreadable_total += 1
        now_ns = monotonic_ns()
        if now_ns >= self._next_warning_ns:
            self._next_warning_ns = now_ns + _WARNING_INTERVAL_NS
            self._log.warning(
                "dropped an unreadable message", source=source, dropped_total=self._counters.messages_unreadable_total
            )


def _decode_message(frames: list[bytes], frames_expected: int) -> ipc.Message | None:
    """Return the message in the last frame, or None if it is malformed."""
    if len(frames) != frames_expected:
        return None
    try:
        return ipc.decode(frames[-1])
    except BadRequest:
        return None
