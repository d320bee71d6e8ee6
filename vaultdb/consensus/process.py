"""The event loop of the consensus process, which connects the driver to real clocks, sockets and a disk.

Each iteration waits for an event, passes the elapsed time and all input to the driver, and runs the driver once.
"""

from __future__ import annotations

import random
import secrets
from pathlib import Path

import zmq

from vaultdb import limits
from vaultdb.config import NodeConfig, RaftSettings
from vaultdb.consensus.components import RandomIds
from vaultdb.consensus.driver import Driver
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.log.files import holds_log
from vaultdb.consensus.log.loop_writer import LoopWriter
from vaultdb.consensus.log.scrub import LogScrub
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.log.writer import LogWriter
from vaultdb.consensus.members import bootstrap
from vaultdb.consensus.members.founding import founding_membership
from vaultdb.consensus.members.new_log import begin_log
from vaultdb.consensus.peers.bus import PeerBus
from vaultdb.consensus.peers.keys import PeerKeys, load_peer_keys
from vaultdb.consensus.peers.resolver import PeerResolver
from vaultdb.consensus.snapshots.receiver import SnapshotReceiver
from vaultdb.consensus.snapshots.sender import SnapshotSender
from vaultdb.consensus.snapshots.store import free_disk_space
from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.consensus.timers import Ticker
from vaultdb.errors import BadRequest, ExitCode, IoFailed
from vaultdb.kv.write_set import write_set
from vaultdb.net import listen_address
from vaultdb.raft.membership import NOBODY_YET, Membership
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import RaftConfig, lease_us_max
from vaultdb.runtime.clock import NS_PER_MS, boot_ns, monotonic_ns, wall_ms
from vaultdb.runtime.contention import CpuContention
from vaultdb.runtime.disks import file_id, free_bytes
from vaultdb.runtime.garbage_collector import tune_garbage_collector
from vaultdb.runtime.logs import logger
from vaultdb.runtime.loop_timer import LOOP_TIMER
from vaultdb.runtime.supervisor_link import SupervisorLink, check_in_place
from vaultdb.wire import ipc, sockets
from vaultdb.wire.applied_table import AppliedTable
from vaultdb.wire.lease import SharedLease


def run(node: NodeConfig, supervision: SupervisorLink) -> int:
    """Run the consensus process until it is asked to stop, and return its exit code.

    Raises ConfigInvalid, or a Fatal error: AddressTaken, CorruptData, IoFailed, WrongIdentity or BrokenInvariant.
    """
    found = listen_address.addresses(node, supervision)
    if not found:
        return ExitCode.CLEAN
    node = node.listening_at(found[0])
    if supervision.log_dir_id:  # This is a restart, which must not begin another log.
        check_in_place(node.log_dir, supervision.log_dir_id if holds_log(node.log_dir) else 0)
    log = open_log(node, supervision)
    if log is None:
        return ExitCode.CLEAN
    supervision.publish_log_dir_id(file_id(node.log_dir))
    supervision.check_files = log.check_files
    return ConsensusProcess(node, supervision, log).run()


def open_log(node: NodeConfig, supervision: SupervisorLink) -> WriteAheadLog | None:
    """Open the node's log. If the log is blank, first found a cluster or wait for an existing cluster.

    Return None if the process is asked to stop while it waits.
    """
    if DataDisk(node.data_dir).free_bytes() < node.config.disk.reserve_bytes:
        free_disk_space(node.received_dir, node.checkpoints_dir)
    is_alone = not node.peers and node.may_found
    first = first_membership(node) if is_alone or holds_log(node.log_dir) else NOBODY_YET

    def opened() -> WriteAheadLog:
        return WriteAheadLog(node.log_dir, node.config.cluster.name, node.id, first, heartbeat=supervision.heartbeat)

    log = opened()
    if node.joins or not log.is_blank:
        return log
    beginning = bootstrap.first_membership(node, log.log_id, supervision)
    if beginning is not None:
        begin_log(log, *beginning)
    log.close()
    return None if beginning is None else opened()


class ConsensusProcess:
    """Owns the log, the ROUTER socket for the api and storage processes, and the sockets to the peers."""

    def __init__(self, node: NodeConfig, supervision: SupervisorLink, log: WriteAheadLog) -> None:
        self._supervision = supervision
        self._logger = logger("consensus")
        self._log = log
        self._logger.info(
            "log recovered",
            base_index=log.base_index,
            last_index=log.last_index,
            term=log.hard_state.term,
            cut_bytes=log.cut_bytes,
        )
        self._applied = AppliedTable.of(supervision.shared)
        self._writer = LogWriter(log.tail(), node.config.log.segment_bytes)
        self._scrub = LogScrub(node.log_dir, node.config.log.scrub_bytes_per_s)
        self._stall_timeout_ms = node.config.log.stall_timeout_ms
        self._contention = CpuContention()
        self.malformed_total = 0
        keys = load_peer_keys(node)
        self._open_sockets(node, keys)
        self._make_driver(node, keys)
        self._ticker = Ticker(node.config.raft, monotonic_ns())

    def _open_sockets(self, node: NodeConfig, keys: PeerKeys | None) -> None:
        """Open the sockets for the other processes of this node, for the peers, and for incoming snapshots.

        `keys` is None without encryption.
        """
        self._context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self._local = sockets.bind_router(self._context, node.consensus_endpoint)
        resolver = PeerResolver()
        self._snapshot_receiver = SnapshotReceiver(
            node.received_dir,
            node.config.cluster.name,
            self._context,
            node.config.disk.reserve_bytes,
            self._send_to_storage,
            resolver,
            keys,
        )
        self._waiter = sockets.SocketPoller(
            receiving=[self._local], descriptors=[self._writer.fd, self._snapshot_receiver.fd]
        )
        self._peers = PeerBus(self._context, node, self._waiter, resolver, keys)

    def _make_driver(self, node: NodeConfig, keys: PeerKeys | None) -> None:
        """Create the Raft core, the driver and the driver's dependencies."""
        generator = random.Random(secrets.randbits(64))  # not SystemRandom: every message draws a number
        raft = RaftNode(raft_config(node), self._log.restored, self._log, generator)
        storage = StorageStream(self._send_to_storage)
        ids = RandomIds(secrets.randbits(62), first_number=secrets.randbits(62), new_cluster_id=secrets.token_hex(16))
        self._snapshots = SnapshotSender(
            node.checkpoints_dir,
            node.config.snapshots.bytes_per_s,
            raft,
            self._log,
            storage,
            self._peers,
            self._send_to_storage,
            ids.instance_id,
        )
        self._waiter.add_descriptor(self._snapshots.fd)
        interfaces = DriverInterfaces(
            writer=LoopWriter(
                self._writer,
                stall_timeout_ms=self._stall_timeout_ms,
                silence_timeout_ms=node.config.supervisor.silence_timeout_ms,
            ),
            peers=self._peers,
            api=LocalApi(self._waiter, self._local),
            storage=storage,
            snapshots=self._snapshots,
            snapshot_receiver=self._snapshot_receiver,
            disk=DataDisk(node.data_dir),
            scrub=self._scrub.stats,
            connection_fault=self._peers.fault,
            has_recent_reads=self._has_recent_reads,
            recent_starts=self._supervision.recent_starts,
            clock=monotonic_ns,
            keys=keys,
            lease=SharedLease.of(self._supervision.lease_memory),
            write_set=write_set,
            check_process=self._run_checks,
        )
        self._driver = Driver(node, raft, self._log, interfaces, ids)
        self._snapshots.set_listener(self._driver.dispatcher)
        self._snapshot_receiver.set_listener(self._driver.dispatcher)

    def run(self) -> int:
        tune_garbage_collector()
        LOOP_TIMER.install()
        try:
            while not self._supervision.stopping or not self._driver.may_stop(monotonic_ns()):
                self._run_once()
            self._scrub.close()
            self._writer.close()
            self._log.close()
        finally:
            self._snapshots.close()
            self._snapshot_receiver.close()
            self._context.destroy(linger=0)
        return ExitCode.CLEAN

    def _run_once(self) -> None:
        driver = self._driver
        ready = self._waiter.wait(self._poll_timeout_ms())
        LOOP_TIMER.start("replication")
        has_frames, has_local = self._peers.listener in ready, self._local in ready
        frames = self._peers.receive() if has_frames else []
        # Read the clock after receiving: time that passed before a heartbeat must not count towards its lease promise.
        now_ns = monotonic_ns()
        if ticks := self._ticker.take_ticks(now_ns):
            driver.advance_ticks(ticks)
        if len(ready) > has_frames + has_local:
            self._handle_events(ready)
        for frame in frames:
            driver.dispatcher.on_frame(frame, now_ns)
        if has_local:
            self._receive_local(now_ns)
        driver.run_once(now_ns, wall_ms(), boot_ns())
        LOOP_TIMER.finish()

    def _poll_timeout_ms(self) -> int:
        """Return how long the loop may sleep: until the core's next timer, or the driver's next wake-up time."""
        driver = self._driver
        ticks, now_ns = driver.parts.raft.ticks_until_due(), monotonic_ns()
        is_waiting = driver.housekeeping.is_waiting or now_ns < self._peers.arrivals.busy_until_ns
        sleep_ns = min(self._ticker.sleep_ns(ticks, now_ns, is_waiting=is_waiting), driver.wakes_at_ns - boot_ns())
        return -(-sleep_ns // NS_PER_MS) if sleep_ns > 0 else 0

    def _handle_events(self, ready: set[sockets.Socket | int]) -> None:
        """Handle everything but messages: new and broken connections, and the results of threads."""
        self._peers.authenticate(ready)
        for monitor in self._peers.monitors.keys() & ready:
            for change in self._peers.connection_changes(monitor):
                self._driver.housekeeping.on_connection(change.peer, connected=change.connected)
        if self._writer.fd in ready:
            self._driver.on_durable(self._writer.completions())
        if self._snapshots.fd in ready:
            LOOP_TIMER.enter("sending a snapshot")
            self._snapshots.send_pieces()
        if self._snapshot_receiver.fd in ready:
            LOOP_TIMER.enter("receiving a snapshot")
            self._snapshot_receiver.collect_results()
        LOOP_TIMER.enter("replication")

    def _run_checks(self, now_ns: int) -> None:
        self._supervision.heartbeat()
        if self._writer.busy_ms(now_ns) > self._stall_timeout_ms:
            raise IoFailed(
                f"a write to the Raft log has not completed within {self._stall_timeout_ms / 1000:g} s; check the disk"
            )
        self._driver.parts.requests.set_contended(self._contention.check(now_ns))
        self._supervision.publish_voters(len(self._driver.parts.raft.membership.voters))
        leader, connected = self._driver.parts.raft.leader, self._peers.connected
        for sender in self._peers.arrivals.sample({leader} if leader in connected else connected, now_ns):
            self._driver.dispatcher.on_partial_frame(sender)
        self._scrub.check()
        self._peers.authenticate(set())  # This logs the aborted handshakes.
        self._snapshots.clean_up(now_ns)
        if self._applied is not None:
            self._applied.publish_slow_sync(self._driver.parts.disk.speed.slow_ms)

    def _receive_local(self, now_ns: int) -> None:
        for frames in self._waiter.drain(self._local):
            try:
                message = ipc.decode(frames[-1])
                if frames[0] == ipc.API:
                    self._driver.dispatcher.on_api(message, now_ns)
                else:
                    self._driver.dispatcher.on_storage(message)
            except BadRequest as error:
                self.malformed_total += 1
                self._logger.warning(
                    "dropped a malformed message from another process of this node",
                    reason=str(error),
                    total=self.malformed_total,
                )

    def _has_recent_reads(self) -> bool:
        """Return whether clients have read from this node recently. Without shared memory, assume that they have."""
        return self._applied is None or self._applied.has_recent_reads(monotonic_ns())

    def _send_to_storage(self, message: bytes) -> bool:
        if self._applied is not None:  # The api must not see an entry that is ahead of its clock.
            self._applied.publish_log_time(self._driver.parts.requests.proposer.log_time.offset_ns)
        return self._waiter.send(self._local, ipc.STORAGE, message)


class DataDisk:
    """The file system of a node's data directory."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def free_bytes(self) -> int:
        """Return the free space. Raises IoFailed."""
        try:
            return free_bytes(self._path)
        except OSError as error:
            raise IoFailed(f"cannot determine the free disk space of {self._path}: {error.strerror}") from error


class LocalApi:
    """The driver's channel to the api process of this node."""

    def __init__(self, waiter: sockets.SocketPoller, router: sockets.Socket) -> None:
        self._waiter = waiter
        self._router = router

    def send(self, message: bytes) -> bool:
        return self._waiter.send(self._router, ipc.API, message)


def first_membership(node: NodeConfig) -> Membership:
    """Return the first membership of a new log: the configured nodes, or NOBODY_YET for a node that joins."""
    return (
        NOBODY_YET if node.joins else founding_membership([one.id for one in node.config.nodes], node.config.learners)
    )


def raft_config(node: NodeConfig) -> RaftConfig:
    """Return the Raft core's configuration for `node`, with durations converted to ticks."""
    settings: RaftSettings = node.config.raft

    def ticks(duration_ms: int) -> int:
        return max(1, round(duration_ms / settings.tick_ms))

    promise_ticks = ticks(settings.lease_promise_ms)
    return RaftConfig(
        id=node.id,
        heartbeat_ticks=ticks(settings.heartbeat_ms),
        election_ticks_min=ticks(settings.election_timeout_min_ms),
        election_ticks_max=ticks(settings.election_timeout_max_ms),
        unreachable_ticks_max=ticks(settings.unreachable_delay_max_ms),
        promise_ticks=promise_ticks,
        promise_ticks_max=ticks(settings.lease_promise_max_ms),
        lease_us=lease_us_max(promise_ticks, settings.tick_ms * 1_000) if settings.leases else 0,
        bound_at_start=True,
        hurries_commits=False,
        pre_vote=settings.pre_vote,
        uncommitted_bytes_max=limits.UNCOMMITTED_BYTES_MAX,
        log_memory_bytes=node.config.log.memory_bytes,
    )
