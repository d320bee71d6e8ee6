"""One member of the cluster: the real driver and core, with the rest of the node simulated.

The loop mirrors consensus/process.py. It sleeps until the core's next tick is due, passes the inputs to the driver in
the same order, and runs one iteration (a "turn"). Like any real process, it is occasionally paused between two steps.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from tests.simulation.api import SimulatedApi
from tests.simulation.disk import Disk, SimulatedLog, SimulatedWriter
from tests.simulation.network import SimulatedPeers
from tests.simulation.observed import ObservedRaft
from tests.simulation.pace import Pace
from tests.simulation.queued_writes import QueuedWriteChecker
from tests.simulation.snapshots import Snapshots
from tests.simulation.storage import State, Storage, write_set
from tests.simulation.wake_ups import check_wake_ups
from tests.simulation.world import CLOCK_PERMILLE_MAX, CLOCK_PERMILLE_MIN, NodeClock
from vaultdb.config import NodeConfig
from vaultdb.consensus.components import RandomIds
from vaultdb.consensus.driver import Driver
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.peers.format import PeerFrame, Sender
from vaultdb.consensus.process import first_membership, raft_config
from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.consensus.timers import Ticker
from vaultdb.raft.messages import InstallSnapshot, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_US
from vaultdb.wire import ipc
from vaultdb.wire.lease import SharedLease

if TYPE_CHECKING:
    from tests.simulation.cluster import Cluster

_STEPS = 8
"""The number of steps in a loop iteration. The process may be paused before any of them."""
_INSTALL_NS = 2 * NS_PER_MS
_STREAM_WINDOW_BYTES = 2_000
_SHARED_BYTES = 4_096


class UnlimitedDisk:
    """A disk that is never full."""

    def free_bytes(self) -> int:
        return 1 << 50


class Member:
    """A simulated node. Its disk and the flushed state of its storage survive `crash`."""

    raft: ObservedRaft
    driver: Driver
    log: SimulatedLog
    writer: SimulatedWriter
    api: SimulatedApi
    snapshots: Snapshots
    sender: Sender
    wanted: set[NodeId]
    """The peers that the driver wants to be connected to."""
    write_set = staticmethod(write_set)

    def __init__(self, node: NodeConfig, cluster: Cluster) -> None:
        self.id = node.id
        self.node = node
        self.cluster = cluster
        self.world = cluster.world
        self.plan = cluster.plan
        self.clock = NodeClock(
            self.world, self.world.rng.randint(CLOCK_PERMILLE_MIN, CLOCK_PERMILLE_MAX), self.world.rng.getrandbits(40)
        )
        self.pace = Pace(self)
        self.storage = Storage(
            self.id,
            self.world,
            cluster.checks.ledger,
            self.pace.apply_ns,
            self._from_storage,
            self._answer_write,
            cluster.ttl_ms,
        )
        self._shared = bytearray(_SHARED_BYTES)
        """Shared memory. `crash` does not clear it, as if only the consensus process had died and the api kept
        running.
        """
        self.shown = SharedLease(self._shared)
        self.new_disk()
        self.connected: set[NodeId] = set()
        self.incarnation = 0
        self.is_up = False
        self.is_lost = False
        """True if the disks were wiped or replaced by an old copy, so the other nodes must ignore this one."""
        self.paused_until_ns = 0
        self._held_until_ns = 0

    def new_disk(self) -> None:
        """Erase everything that the node has stored."""
        rng = self.world.rng
        self.disk = Disk(first_membership(self.node), rng.getrandbits(64), rng.choice((1, 4, 10)))
        self.received: dict[int, State] = {}
        """The snapshots received from peers, by index. They are durable."""
        self.storage.flushed = State()

    # Starting and stopping.

    def start(self) -> None:
        """Start the node from the contents of its disks."""
        self.incarnation += 1
        self.is_up = True
        self.paused_until_ns = 0
        self.connected = set()
        self._frames: list[PeerFrame] = []
        self._connection_changes: list[tuple[NodeId, bool]] = []
        self._from_local: list[tuple[bytes, ipc.Message]] = []
        self._between_turns: list[Callable[[], None]] = []
        self._wake_at_ns: int | None = None
        self._busy_until_ns = 0
        self._led_term = 0
        self._ticker = Ticker(self.node.config.raft, self.clock.now_ns())
        self._make_processes()
        self.world.note(f"n{self.id} starts with {self.log.restored}")
        self.cluster.checks.commits.on_restart(self.id)
        self.storage.start()
        self.cluster.network.joined(self)
        self._wake_soon()
        self.pace.begin()

    def _make_processes(self) -> None:
        rng, node = self.world.rng, self.node
        self.log = self._open_log()
        self.writer = SimulatedWriter(self.world, self.clock, self.disk, self.pace.sync_ns, self._wake_soon)
        lease = SharedLease(self._shared)
        self.api = self._start_api()
        self.snapshots = Snapshots(self.cluster.transfers, self)
        config = self.cluster.limited(raft_config(node))
        core = RaftNode(config, self.log.restored, self.log, random.Random(rng.getrandbits(64)))
        self.raft = ObservedRaft(core, self.world, self.cluster.checks)
        self._queued_writes = QueuedWriteChecker(self, self.api)
        self.driver = Driver(
            node,
            self.raft,
            self.log,  # type: ignore[arg-type]
            DriverInterfaces(
                self.writer,
                SimulatedPeers(self.cluster.network, self, self._queued_writes.on_sent),
                self._queued_writes,
                StorageStream(self.storage.send, _STREAM_WINDOW_BYTES),
                self.snapshots,
                self.snapshots,
                UnlimitedDisk(),
                has_recent_reads=lambda: self.cluster.is_read,
                lease=lease,
                write_set=self.write_set,
            ),
            RandomIds(
                instance_id=rng.getrandbits(62),
                first_number=rng.getrandbits(62),
                new_cluster_id=f"{rng.getrandbits(128):032x}",
            ),
        )

    def _open_log(self) -> SimulatedLog:
        return SimulatedLog(self.disk)

    def _start_api(self) -> SimulatedApi:
        shown = self.shown if self.plan.shares_leases else None
        return SimulatedApi(
            self.id, self.world, self.clock, self.cluster.checks, self, shown, wants_lease=self.plan.read_leases
        )

    def crash(self) -> None:
        self.world.note(f"n{self.id} crashes with {self.writer.pending} writes in progress")
        self.is_up = False
        self.api.is_dead = True
        self.storage.incarnation += 1
        self.writer.power_cut()
        self.connected = set()
        self.cluster.network.left(self)

    def pause(self, duration_ns: int) -> None:
        """Pause the consensus process. Its disk, storage and api keep running."""
        self.world.note(f"n{self.id} pauses for {duration_ns // NS_PER_MS} ms")
        self.paused_until_ns = self.world.now_ns + duration_ns

    def hold(self, until_ns: int) -> None:
        """Pause the process until `until_ns`, just before the first step of its next loop iteration."""
        self._held_until_ns = until_ns

    # Inputs.

    def arrived(self, frame: PeerFrame) -> None:
        self._frames.append(frame)
        self._wake_soon()

    def partly_arrived(self, sender: Sender) -> None:
        self.before_turn(lambda: self.driver.dispatcher.on_partial_frame(sender))

    def connection_changed(self, peer: NodeId, *, connected: bool) -> None:
        self._connection_changes.append((peer, connected))
        self._wake_soon()

    def send_to_driver(self, message: ipc.Message) -> None:
        self._from_local.append((ipc.API, message))
        self._wake_soon()

    def read_storage(self, min_index: int, key: int, answer: Callable[[int, int], None]) -> None:
        self.storage.read(min_index, key, answer)

    def cached(self, key: int) -> tuple[int, int]:
        return self.storage.state.values.get(key, 0), self.storage.state.index

    def before_turn(self, action: Callable[[], None]) -> None:
        """Run `action` in the next loop iteration, together with the other inputs."""
        self._between_turns.append(action)
        self._wake_soon()

    def snapshot_arrived(self, frame: PeerFrame, message: InstallSnapshot, state: State) -> None:
        self.received[message.index] = state
        self.arrived(frame)

    def install_received(self, first: int, last: int) -> bool:
        """Make storage install the newest received snapshot with an index in [first, last]. Return whether there is
        one.
        """
        fitting = [index for index in self.received if first <= index <= last]
        if fitting:
            self.world.after(_INSTALL_NS, self._install, self.incarnation, self.received[max(fitting)])
        return bool(fitting)

    def _install(self, incarnation: int, state: State) -> None:
        if incarnation != self.incarnation or not self.is_up:
            return
        self.world.note(f"n{self.id} installs the state of {state.index}")
        self.cluster.snapshots_installed += 1
        self._from_local = [(origin, message) for origin, message in self._from_local if origin != ipc.STORAGE]
        self.storage.install(state)

    def _from_storage(self, message: ipc.Message) -> None:
        self._from_local.append((ipc.STORAGE, message))
        self._wake_soon()

    def _answer_write(self, instance_id: int, batch: int, old: int, position: tuple[int, int]) -> None:
        self.api.written(instance_id, batch, old, position)

    # The loop.

    def _wake_soon(self) -> None:
        self._wake_by(max(self.world.now_ns, self._busy_until_ns))

    def _wake_by(self, instant_ns: int) -> None:
        if self._wake_at_ns is None or instant_ns < self._wake_at_ns:
            self._wake_at_ns = instant_ns
            self.world.at(instant_ns, self._wake, self.incarnation, instant_ns)

    def _wake(self, incarnation: int, instant_ns: int) -> None:
        if incarnation != self.incarnation or not self.is_up or instant_ns != self._wake_at_ns:
            return
        self._wake_at_ns = None
        if self.paused_until_ns > self.world.now_ns:
            self._wake_by(self.paused_until_ns)
            return
        if self.cluster.network.is_hostile:
            self._advance(incarnation, self._turn(), *self._next_stall())
        else:
            self._advance(incarnation, self._turn(), _STEPS, 0)

    def _next_stall(self) -> tuple[int, int]:
        """Return the step before which the process pauses, and the duration. Usually that is (_STEPS, 0), for no
        pause.
        """
        if self._held_until_ns > self.world.now_ns:
            return 0, self._held_until_ns - self.world.now_ns
        if self.world.chance(self.plan.stall):
            return self.world.rng.randrange(_STEPS), self.world.around_ms(400)
        return _STEPS, 0

    def _advance(self, incarnation: int, steps: Iterator[int], stalls_before: int, stall_ns: int) -> None:
        """Run a loop iteration until it ends or the process pauses. Do nothing if the node has crashed meanwhile."""
        if incarnation != self.incarnation or not self.is_up:
            return
        for step in steps:
            if step == stalls_before:
                self.world.note(f"n{self.id} stands still before step {step} for {stall_ns / NS_PER_MS:.1f} ms")
                self._wake_at_ns = self._busy_until_ns = self.world.now_ns + stall_ns
                self.world.after(stall_ns, self._advance, incarnation, steps, _STEPS, 0)
                return

    def _turn(self) -> Iterator[int]:
        """Run one loop iteration in the order of process.py. Yield before each step, so that time can pass there."""
        driver = self.driver
        yield 0
        frames, self._frames = self._frames, []
        yield 1
        now_ns = self.clock.now_ns()
        yield 2
        driver.advance_ticks(self._ticker.take_ticks(now_ns))
        yield 3
        changes, self._connection_changes = self._connection_changes, []
        for peer, connected in changes:
            driver.housekeeping.on_connection(peer, connected=connected)
        if self.writer.done:
            driver.on_durable(self.writer.completions())
        yield 4
        for frame in frames:
            for item in frame.items:
                self.world.note(("got", (frame.sender.src, self.id), item))
            driver.dispatcher.on_frame(frame, now_ns)
        yield 5
        self._take_local(now_ns)
        yield 6
        boot_ns = self.clock.now_ns()
        self.raft.time_was_read()
        yield 7
        self._queued_writes.before_run()
        driver.run_once(now_ns, now_ns // NS_PER_MS, boot_ns)
        self._queued_writes.after_run(boot_ns)
        self._turned()

    def _take_local(self, now_ns: int) -> None:
        actions, self._between_turns = self._between_turns, []
        for action in actions:
            action()
        from_local, self._from_local = self._from_local, []
        for origin, message in from_local:
            if origin == ipc.API:
                self.driver.dispatcher.on_api(message, now_ns)
            else:
                self.driver.dispatcher.on_storage(message)

    def _turned(self) -> None:
        checks = self.cluster.checks
        committed_before = checks.commits.commit_index
        checks.commits.on_step(self, self.raft)
        checks.durability.on_step(self, self.raft)
        committed = checks.commits.commit_index
        # Another node's published lease can become stale only through a commit.
        members = self.cluster.members.values() if committed > committed_before else (self,)
        for member in members:
            checks.reads.on_shown(member.id, member.shown_index, committed)
        if self.plan.read_leases:
            self.cluster.read_leases.check_marks(members)
            self.cluster.read_leases.check_progress(self)
        if self.plan.random_lengths:
            self.cluster.read_leases.check_promise(self, self.cluster.members.values())
        check_wake_ups(self.driver)
        if self.raft.role is Role.LEADER and self._led_term != self.raft.term:
            self._led_term = self.raft.term
            self.cluster.administrator.led_by(self)
        self._wake_at_ns = None
        self._busy_until_ns = self.world.now_ns + self.world.between_ms(*self.plan.turn_ms)
        self._wake_by(max(self._busy_until_ns, self.clock.instant_of(self._sleep_until_ns())))

    def _sleep_until_ns(self) -> int:
        """Return the time of the next wake-up, on this node's clock."""
        if self._has_input:
            return 0
        now_ns, is_waiting = self.clock.now_ns(), self.driver.housekeeping.is_waiting
        sleep_ns = self._ticker.sleep_ns(self.raft.ticks_until_due(), now_ns, is_waiting=is_waiting)
        return min(now_ns + sleep_ns, self.driver.wakes_at_ns)

    @property
    def _has_input(self) -> bool:
        return bool(
            self._frames or self._from_local or self._connection_changes or self._between_turns or self.writer.done
        )

    @property
    def shown_index(self) -> int | None:
        """The read index of the lease that is published to the api, or None if there is no valid lease."""
        return self.shown.index(self.clock.now_ns() // NS_PER_US)

    @property
    def is_leader(self) -> bool:
        return self.is_up and self.raft.role is Role.LEADER
