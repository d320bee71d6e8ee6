"""The storage process of a node: one thread, one loop.

Way of a write: consensus streams committed entries; `_take_orders` takes what waits, runs it through the state
machine, writes one RocksDB batch, and only then sends the results of this node's own commands to the api and reports
the applied index.
Way of a read: `_serve_requests` hands it to `requests.py`, which answers at once from cache and RocksDB, or keeps it
until the index it asks for is applied. Results leave after the write, so a read that follows a result sees it.

RocksDB loses its unflushed part in a crash. The process then comes up at an older, consistent position, says so in
SUBSCRIBE, and is sent the rest again.

A process has one life after another: when consensus orders a received state to be installed, everything is closed,
the directories are swapped, and everything is made anew, sockets included. Its neighbours see a storage process that
was restarted, and do what they do then.
"""

from __future__ import annotations

import gc
import os
from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

import zmq
from zmq.utils.monitor import recv_monitor_message

from vaultdb import limits
from vaultdb.clock import NS_PER_MS, monotonic_ns
from vaultdb.config import NodeConfig
from vaultdb.errors import BadRequest, CorruptData, ExitCode, IoFailed
from vaultdb.kv.machine import Machine, Result
from vaultdb.logs import logger
from vaultdb.storage import installation
from vaultdb.storage.applier import Applier
from vaultdb.storage.cache import Cache
from vaultdb.storage.checkpoints import Checkpoints, Order, remove_unfinished
from vaultdb.storage.counters import Counters
from vaultdb.storage.disk_space import DiskSpace
from vaultdb.storage.engine import Engine
from vaultdb.storage.flusher import Flusher
from vaultdb.storage.health import Health
from vaultdb.storage.requests import Requests
from vaultdb.storage.results import ResultSender
from vaultdb.storage.scrub import Scrubber
from vaultdb.storage.state_hashes import StateHashes
from vaultdb.storage.store import CachedStore
from vaultdb.storage.upkeep import Upkeep
from vaultdb.supervision import BEAT_INTERVAL_MS, Supervision, calm_garbage_collector
from vaultdb.wire import ipc
from vaultdb.wire.applied import AppliedTable
from vaultdb.wire.codec import pack, unpack
from vaultdb.wire.sockets import Waiter, bind_router, connect_dealer, drain, has_message, try_send

_IDLE_MS = BEAT_INTERVAL_MS // 2
_POLL_MS = 10
"""How late it is seen that a thread has finished (a flush, or the sealing of a checkpoint), or that the api is back."""
_REPORT_BYTES = limits.APPLY_WINDOW_BYTES // 4
_REPORT_INTERVAL_NS = 100 * NS_PER_MS
"""A report wakes consensus, which needs one only before its window is full, and now and then."""
_RESUBSCRIBE_INTERVAL_NS = 250 * NS_PER_MS
"""After a gap, the rest of the old stream arrives too: one new subscription is enough for all of it."""
_INSTALLATIONS_MISSED_MAX = 20
"""Orders to install a state that is not there: consensus knows better after one, or never."""
_COMPLAINT_INTERVAL_NS = 10_000 * NS_PER_MS
_PINNED_MEMTABLES_MAX = 8
"""Flushed, and in memory for views only."""
_LINGER_MS = 250
"""Answers given before an installation get so much time to leave."""

Socket = zmq.Socket[bytes]


@dataclass(frozen=True)
class Installation:
    """received/`name`, which holds the state at `index`, is to become the database."""

    name: str
    index: int


def run(node: NodeConfig, supervision: Supervision) -> int:
    """Serve until told to stop. Raises Fatal when the disk, the data or the socket path cannot be used."""
    installation.recover(node, supervision.beat)
    while (ordered := _live(node, supervision)) is not None:
        gc.unfreeze()  # the life that ended, its cache above all, is garbage now
        gc.collect()
        installation.swap_in(node, ordered.name, supervision.beat)
        logger("storage").info("state installed", name=ordered.name, index=ordered.index)
    return ExitCode.CLEAN


def _live(node: NodeConfig, supervision: Supervision) -> Installation | None:
    """From opening the database to closing it. Returns the installation for which it was closed, None to stop."""
    remove_unfinished(node.checkpoints_dir)
    engine = Engine(node.database_dir, node.config.storage, compacts=False)
    context: zmq.Context[Socket] = zmq.Context()
    try:
        installation.confirm(node.database_dir, engine.position())
        applied = AppliedTable.of(supervision.shared)
        process = StorageProcess(node, engine, context, supervision.beat, applied, supervision.tell_commands)
        calm_garbage_collector()
        try:
            while not supervision.stopping and process.ordered is None:
                supervision.beat()
                process.turn()
            if supervision.stopping:
                process.finish()
                return None
            return process.ordered
        finally:
            process.close()
    finally:
        context.destroy(linger=0 if supervision.stopping else _LINGER_MS)
        engine.close()


class StorageProcess:
    """Owns the sockets and all that stands on the engine. `turn` is the body of the loop."""

    def __init__(
        self,
        node: NodeConfig,
        engine: Engine,
        context: zmq.Context[Socket],
        beat: Callable[[], None] = lambda: None,
        applied: AppliedTable | None = None,
        tell_commands: Callable[[int], None] = lambda _: None,
    ) -> None:
        """`tell_commands` is called with the version of the commands that is in use."""
        settings = node.config.storage
        self._node = node
        self._engine = engine
        self._cache = Cache(settings.cache_bytes)
        api_caches = applied is not None and node.config.api.cache_bytes > 0
        store = CachedStore(engine, self._cache, beat, applied, api_caches)
        self._machine = Machine(store)
        self._tell_commands = tell_commands
        tell_commands(self._machine.in_use.commands)
        self._counters = Counters()
        self._applier = Applier(self._machine, node.id, self._counters, beat)
        self._disk_space = DiskSpace(node.data_dir, node.config.disk.reserve_bytes)
        self._health = Health(engine, self._disk_space)
        self._flusher = Flusher(engine, settings, self._disk_space)
        self._checkpoints = Checkpoints(
            node.checkpoints_dir, node.config.cluster.name, node.id, engine, self._flusher, self._disk_space
        )
        self._scrubber = Scrubber(engine, settings.scrub_bytes_per_s, self._disk_space, monotonic_ns())
        self._state_hashes = StateHashes(engine, is_on=settings.scrub_bytes_per_s > 0)
        self._upkeep = Upkeep(engine, self._disk_space.is_left)
        self._instance_id = int.from_bytes(os.urandom(8), "big") >> 1
        self._came_ns = self._turn_ns = monotonic_ns()
        """Since when the messages of this turn may have been here, and when the turn began."""
        self._log = logger("storage")
        self._next_complaint_ns = 0
        self.ordered: Installation | None = None
        """An installation that can begin: this life is over."""

        self._requests = Requests(
            machine=self._machine,
            store=store,
            engine=engine,
            counters=self._counters,
            reply=self._reply,
            first_view=1 + int.from_bytes(os.urandom(7), "big"),
            pinned_bytes_max=_PINNED_MEMTABLES_MAX * settings.memtable_bytes,
            room_is_left=self._disk_space.is_left,
        )
        self._router = bind_router(context, node.storage_endpoint)
        self._consensus = connect_dealer(
            context, node.consensus_endpoint, ipc.STORAGE, monitor_events=zmq.EVENT_HANDSHAKE_SUCCEEDED
        )
        self._connections: Socket = self._consensus.get_monitor_socket()
        self._results = ResultSender(partial(try_send, self._router, ipc.API), self._counters)
        self._waiter = Waiter(two_way=[self._router, self._consensus], receiving=[self._connections])
        self._put_by: deque[list[bytes]] = deque()
        """Messages of entries that came while no writes were taken: APPLY_WINDOW_BYTES since the last subscription."""
        self._subscribe_due = False
        self._report_due = False
        self._told_index = self._told_due_ms = 0
        """With the last report."""
        self._unreported_bytes = 0
        self._next_report_ns = 0
        self._next_resubscribe_ns = 0
        self._installations_missed = 0
        self._subscribe_at_ns: int | None = None
        self._log.info("storage opened", applied_index=self._machine.applied_index, revision=self._machine.revision)

    def turn(self) -> None:
        """Wait for something to do, and do what fits in a turn."""
        waits_ns = monotonic_ns()
        ready = self._wait()
        now_ns = monotonic_ns()
        # What is there without a wait has come during the last turn.
        self._came_ns = now_ns if now_ns - waits_ns > NS_PER_MS else self._turn_ns
        self._turn_ns = now_ns
        self._health.look(now_ns)
        orders = drain(self._consensus) if self._consensus in ready else iter(())
        if self._health.takes_writes:
            self._take_orders(orders)
        else:
            self._put_entries_by(orders)
        if self._results.is_waiting:
            self._results.advance(now_ns)
        if self._connections in ready:
            self._look_for_a_new_connection()
        self._find_what_to_report()
        self._report()
        if self._router in ready:
            self._serve_requests()
        self._requests.advance(now_ns)
        self._checkpoints.advance()
        self._scrubber.advance(monotonic_ns())
        self._state_hashes.advance(monotonic_ns())
        self._upkeep.advance(monotonic_ns())

    def _wait(self) -> set[Socket | int]:
        """The sockets that have messages."""
        own_ns = min(self._scrubber.next_ns, self._state_hashes.next_ns, self._upkeep.next_ns)
        next_ns = min(own_ns, self._requests.next_ns or own_ns)
        timeout_ms = min(_IDLE_MS, max(0.0, (next_ns - monotonic_ns()) / NS_PER_MS))
        if self._requests.busy or ((self._applier.has_rest or self._put_by) and self._health.takes_writes):
            timeout_ms = 0.0
        elif self._checkpoints.busy or self._results.is_waiting or not self._health.takes_writes:
            timeout_ms = min(_POLL_MS, timeout_ms)
        return self._waiter.wait(timeout_ms)

    def finish(self) -> None:
        """Stop cleanly: with everything flushed there will be nothing to replay."""
        self._flusher.close()
        self._log.info("storage flushed", flushed_index=self._flusher.flushed_index)

    def close(self) -> None:
        """Let go of the engine, in whatever state."""
        self._checkpoints.close()
        self._flusher.abandon()
        self._requests.close()
        self._state_hashes.close()
        self._upkeep.close()
        self._consensus.disable_monitor()

    # Entries and orders, from consensus.

    def _take_orders(self, orders: Iterator[list[bytes]]) -> None:
        """Apply what waits, write it in one batch, then answer those who wait for it."""
        taken_bytes = self._applier.go_on()
        while taken_bytes < self._health.turn_bytes_max and not (self._applier.is_full or self._applier.has_rest):
            frames = self._put_by.popleft() if self._put_by else next(orders, None)
            if frames is None:
                break
            taken_bytes += self._take_order(frames)
        is_at_mark = self._applier.is_at_mark
        results = self._written()
        if results is None:
            return
        if is_at_mark:
            self._state_hashes.begin(monotonic_ns())
        self._unreported_bytes += taken_bytes
        for instance_id, answers in results.items():
            self._results.send(instance_id, answers, monotonic_ns(), self._came_ns)
        self._requests.answer_reached(monotonic_ns())

    def _put_entries_by(self, orders: Iterator[list[bytes]]) -> None:
        """While RocksDB had better not be written to. Other orders are carried out: a received state may be the
        cure.
        """
        for frames in orders:
            match _decoded(frames, frames_expected=1):
                case [ipc.ENTRIES, *_]:
                    self._put_by.append(frames)
                case _:
                    self._take_order(frames)

    def _written(self) -> dict[int, list[Result]] | None:
        """Results that may be sent. None: none may; also if the disk has just filled up, which is another's to act on
        (health.py): reads go on, and the entries come again.
        """
        try:
            results = self._applier.write()
        except IoFailed:
            if self._disk_space.is_left():
                raise
            return None
        self._tell_commands(self._machine.in_use.commands)
        return results

    def _take_order(self, frames: list[bytes]) -> int:
        """Do what one message says, but write nothing yet. Returns its size in bytes."""
        message = _decoded(frames, frames_expected=1)
        match message:
            case [ipc.ENTRIES, instance_id, first_index, payloads] if ipc.is_well_formed(message):
                if instance_id != self._instance_id:
                    self._counters.entries_foreign_total += len(payloads)
                elif not self._applier.apply(first_index, payloads):
                    self._resubscribe_after_gap(first_index, self._machine.applied_index + 1)
            case [ipc.CHECKPOINT, int(instance_id), int(batch), str(name)]:
                self._checkpoints.ask(Order(instance_id, batch, name, self._reply_to_consensus))
            case [ipc.INSTALL, str(name), int(index)]:
                self._take_installation(Installation(name, index))
            case _:
                self._complain("consensus")
                return 0
        return len(frames[0])

    def _take_installation(self, ordered: Installation) -> None:
        """Raises CorruptData if it is to be done and cannot be. A state that is not there any more may have made room
        for a newer one: after a pause, consensus decides anew.
        """
        if self._machine.applied_index >= ordered.index:
            self._subscribe_due = True
            return
        if installation.check(self._node, ordered.name, ordered.index):
            self.ordered = ordered
            return
        self._installations_missed += 1
        if self._installations_missed > _INSTALLATIONS_MISSED_MAX:
            raise CorruptData(f"{self._node.received_dir / ordered.name} is to be installed, and is never there")
        self._subscribe_at_ns = monotonic_ns() + _RESUBSCRIBE_INTERVAL_NS
        self._log.warning("a received state is not there any more, subscribing again", name=ordered.name)

    def _resubscribe_after_gap(self, first_index: int, next_index: int) -> None:
        now_ns = monotonic_ns()
        if now_ns < self._next_resubscribe_ns:
            return
        self._next_resubscribe_ns = now_ns + _RESUBSCRIBE_INTERVAL_NS
        self._subscribe_due = True
        self._counters.gaps_total += 1
        self._log.warning("gap in the stream of entries, subscribing again", expected=next_index, received=first_index)

    # Requests, from the api.

    def _serve_requests(self) -> None:
        now_ns = monotonic_ns()
        for frames in drain(self._router):
            message = _decoded(frames, frames_expected=2)
            if self._requests.take(frames[0], message, now_ns):
                continue
            match message:
                case [ipc.STATUS, int(instance_id), int(batch)]:
                    self._reply(frames[0], [ipc.STATUS_IS, instance_id, batch, self.status()])
                case [ipc.CHECKPOINT, int(instance_id), int(batch), str(name)]:
                    self._checkpoints.ask(Order(instance_id, batch, name, partial(self._reply, frames[0])))
                case _:
                    self._complain("requests")

    def _reply(self, sender: bytes, message: list[Any]) -> None:
        if not try_send(self._router, sender, pack(message)):
            self._counters.replies_dropped_total += 1

    def _reply_to_consensus(self, message: list[Any]) -> None:
        if not try_send(self._consensus, pack(message)):
            self._counters.replies_dropped_total += 1

    # Reports, to consensus.

    def _find_what_to_report(self) -> None:
        now_ns = monotonic_ns()
        if self._flusher.poll(now_ns):
            self._counters.flushes_total += 1
            self._report_due = True
        elif self._unreported_bytes >= _REPORT_BYTES or (self._unreported_bytes and now_ns >= self._next_report_ns):
            self._report_due = True
        elif self._machine.applied_index != self._told_index:
            self._report_due = self._report_due or self._is_due_sooner()

    def _is_due_sooner(self) -> bool:
        """Whether something is to be expired already, or before what consensus was told."""
        due_ms = self._machine.next_due_ms
        return due_ms > 0 and (due_ms <= self._machine.clock_ms or not 0 < self._told_due_ms <= due_ms)

    def _look_for_a_new_connection(self) -> None:
        while has_message(self._connections):
            recv_monitor_message(self._connections)
            self._subscribe_due = True
            # Makes the socket take note that the old connection is gone; the message could still be queued for it.
            self._consensus.getsockopt(zmq.EVENTS)

    def _report(self) -> None:
        """Subscribe on every new connection (the other end may be a new process), otherwise tell what has been applied.

        What cannot be sent now stays due: with a later position it says the same and more.
        """
        if self._subscribe_at_ns is not None and monotonic_ns() >= self._subscribe_at_ns:
            self._subscribe_at_ns = None
            self._subscribe_due = True
        if self._subscribe_due:
            self._subscribe_due = not self._tell_consensus(ipc.SUBSCRIBE)
            self._put_by.clear()  # all of it comes again
        elif self._report_due:
            self._report_due = not self._tell_consensus(ipc.APPLIED)

    def _tell_consensus(self, kind: int) -> bool:
        position = [self._machine.applied_index, self._flusher.flushed_index]
        due = [self._machine.clock_ms, self._machine.next_due_ms]
        if not try_send(self._consensus, pack([kind, self._instance_id, *position, *due])):
            return False
        self._told_index, self._told_due_ms = self._machine.applied_index, self._machine.next_due_ms
        self._unreported_bytes = 0
        self._next_report_ns = monotonic_ns() + _REPORT_INTERVAL_NS
        return True

    def status(self) -> dict[str, Any]:
        """The fields of STATUS_IS."""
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
            "takes_writes": self._health.takes_writes,
            "compaction_paused": self._health.compaction_paused,
            "disk_free_bytes": self._disk_space.free_bytes(),
            "checkpoints": self._checkpoints.statistics(),
            "scrub": self._scrubber.statistics(),
            "state_hashes": self._state_hashes.statistics(),
            "retention": self._upkeep.statistics(),
            "next_due_ms": self._machine.next_due_ms,
            **self._requests.statistics(),
            "times": {"write_applied": self._applier.times.figures()},
            "counters": asdict(self._counters)
            | {
                "keys_written_total": self._machine.keys_written,
                "keys_deleted_total": self._machine.keys_deleted,
                "reads_waiting": self._requests.reads_waiting,
                "reads_expired_total": self._requests.reads_expired,
            },
        }

    def _complain(self, source: str) -> None:
        """Count a message that cannot be read, and say so now and then."""
        self._counters.messages_unreadable_total += 1
        now_ns = monotonic_ns()
        if now_ns >= self._next_complaint_ns:
            self._next_complaint_ns = now_ns + _COMPLAINT_INTERVAL_NS
            self._log.warning(
                "dropped an unreadable message", source=source, dropped_total=self._counters.messages_unreadable_total
            )


def _decoded(frames: list[bytes], frames_expected: int) -> Any:
    """The message in the last frame, or None, which is no message."""
    if len(frames) != frames_expected:
        return None
    try:
        return unpack(frames[-1])
    except BadRequest:
        return None
