"""A single-threaded cluster of real drivers, Raft cores and logs, with a fake network, api and storage."""

from __future__ import annotations

import random
import shutil
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType
from typing import Any

from msgspec.structs import astuple

from vaultdb.config import Config, NodeAddress, NodeConfig
from vaultdb.consensus.components import RandomIds
from vaultdb.consensus.driver import Driver
from vaultdb.consensus.interfaces import DriverInterfaces, SnapshotReceiving, SnapshotSending
from vaultdb.consensus.log.tail import LogTail
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.log.writer import Completion, LogWrite
from vaultdb.consensus.peers.addresses import PeerAddress, PeerAddresses
from vaultdb.consensus.peers.format import Fetch, Forward, Offer, PeerItem, Sender, decode, encode
from vaultdb.consensus.process import first_membership, raft_config
from vaultdb.consensus.status import consensus_status
from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.kv.write_set import write_set
from vaultdb.raft.messages import Append, Heartbeat, InstallSnapshot, NodeId, TimeoutNow
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_US
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack, unpack
from vaultdb.wire.lease import SharedLease
from vaultdb.wire.sockets import PacketCounts

FAR_NS = 1 << 60
PAYLOAD = pack([[1, [1, [b"k", b"v"]]]])


def address(n: NodeId) -> NodeAddress:
    return NodeAddress(
        id=n, name=f"node{n}", host="127.0.0.1", http_port=1000 + n, peer_port=2000 + n, native_port=3000 + n
    )


def config(nodes: int, data_dir: Path) -> Config:
    return Config(nodes=tuple(map(address, range(nodes))), data_dir=str(data_dir))


@dataclass
class Inbox:
    """A fake api process that records the messages it receives."""

    answers: list[ipc.ToApi]

    def send(self, message: bytes) -> bool:
        self.answers.append(ipc.decode(message))
        return True


class NoSnapshots(SnapshotSending, SnapshotReceiving):
    """A snapshot stub that sends nothing and discards whatever it receives."""

    needed_index: int | None = None
    failure: str | None = None

    def prepare(self, _peer: NodeId) -> bool:
        return False

    def send(self, _message: InstallSnapshot) -> bool:
        return False

    def serve(self, _sender: Sender, _fetch: Fetch) -> None:
        pass

    def on_checkpoint(self, _life: int, _batch: int, _created: bool, _name: str, _index: int) -> None:
        pass

    def storage_subscribed(self) -> None:
        pass

    def on_offer(self, _offer: Offer, _sender: Sender, _address: PeerAddress, _me: Sender) -> None:
        pass

    def install(self, _first: int, _last: int) -> bool:
        return False

    def prune(self, _above: int, _last_index: int) -> None:
        pass

    def transfers(self) -> list[dict[str, Any]]:
        return []

    def counters(self) -> dict[str, int]:
        return {}


@dataclass
class Member:
    """One node: a driver and fake implementations of the interfaces that it needs."""

    node: NodeConfig
    cluster: Cluster
    driver: Driver = field(init=False)
    raft: RaftNode = field(init=False)
    log: WriteAheadLog = field(init=False)
    tail: LogTail = field(init=False)
    answers: list[ipc.ToApi] = field(default_factory=list)
    """All messages sent to the api, across restarts of the process."""
    entries: dict[int, bytes] = field(default_factory=dict)
    """The payloads sent to storage, in index order. An index must never get two different payloads."""
    is_up: bool = False
    reachable: set[NodeId] = field(default_factory=set)
    """The peers that this node's sockets consider to be up."""
    addresses: Mapping[NodeId, PeerAddresses] = field(default_factory=dict)
    writes: deque[LogWrite] = field(default_factory=deque)
    applies: bool = True
    is_read: bool = True
    """Whether clients are reading from this node."""
    disk_busy_ms: float = 0.0
    sync_ms: int = 0
    """The duration of a sync. It completes in the first step after that time, and covers all pending writes."""
    turn_ms: int = 0
    """The simulated duration of each loop iteration."""
    disk_free_bytes: int = 1 << 40
    link_packets: dict[NodeId, PacketCounts] = field(default_factory=dict)
    """The kernel's packet counts for each peer. A missing peer means that the kernel reports none."""
    recent_starts: int = 0
    syncs: bool = True
    fails_to_send: bool = False
    flushed: int | None = None
    """The index that storage reports as flushed, or None for its applied index."""
    boot_offset_ns: int = 0
    """The total time for which the machine has been suspended."""
    wall_offset_ms: int = 0
    unsent: dict[NodeId, list[PeerItem]] = field(default_factory=dict)
    shared: bytearray = field(default_factory=lambda: bytearray(4096))
    """The memory shared with the api. It survives restarts of the process."""
    lease: SharedLease = field(init=False)
    compared: int = 0
    """The number of appends and heartbeats that were checked against the lease in shared memory."""

    def start(self) -> None:
        self.log = WriteAheadLog(self.node.log_dir, "local", self.node.id, first_membership(self.node))
        self.tail = self.log.tail()
        rng = random.Random(self.cluster.rng.random())
        self.raft = RaftNode(raft_config(self.node), self.log.restored, self.log, rng)
        self.lease = SharedLease(self.shared)
        self.writes.clear()
        self.sync_began_ns: int | None = None
        self.addresses = {}
        self.new_connections: list[NodeId] = []
        self.is_up = True
        self.reachable = {m.node.id for m in self.cluster.members if m.is_up and m is not self}
        self.driver = Driver(
            self.node,
            self.raft,
            self.log,
            DriverInterfaces(
                self,
                self,
                Inbox(self.answers),
                StorageStream(self.storage_send),
                self.snapshots(),
                self.received(),
                self,
                has_recent_reads=lambda: self.is_read,
                lease=self.lease,
                write_set=write_set,
                recent_starts=lambda: self.recent_starts,
                clock=lambda: self.turn_ms and self.cluster.now_ns + self.turn_ms * NS_PER_MS,
            ),
            RandomIds(
                instance_id=self.cluster.rng.getrandbits(62),
                first_number=self.cluster.rng.getrandbits(62),
                new_cluster_id=f"{self.cluster.rng.getrandbits(128):032x}",
            ),
        )
        for other in self.cluster.members:
            if other.is_up and other is not self:
                other.reachable.add(self.node.id)
                other.new_connections.append(self.node.id)
        self.driver.dispatcher.on_storage(ipc.Subscribe(1, max(self.entries, default=0), 0, *self.clock_and_due()))

    def free_bytes(self) -> int:
        return self.disk_free_bytes

    def snapshots(self) -> SnapshotSending:
        return NoSnapshots()

    def received(self) -> SnapshotReceiving:
        return NoSnapshots()

    def kill(self) -> None:
        """Kill the process. Unsynced writes are lost, and the other nodes see a disconnect."""
        self.is_up = False
        self.tail.close()
        self.log.close()
        self.cluster.network = [packet for packet in self.cluster.network if self.node.id not in packet[:2]]
        for other in self.cluster.members:
            if other.is_up and self.node.id in other.reachable:
                other.reachable.discard(self.node.id)
                other.driver.housekeeping.on_connection(self.node.id, connected=False)

    def wipe(self) -> None:
        """Delete the log and the storage state of a stopped node."""
        shutil.rmtree(self.node.data_dir)
        self.entries.clear()

    # The interfaces that the driver needs.

    @property
    def connected(self) -> set[NodeId]:
        return {peer for peer in self.reachable if self.leads_to(peer)}

    def set_members(self, addresses: Mapping[NodeId, PeerAddresses], sender: Sender) -> None:
        before, self.addresses, self.sender = self.connected, addresses, sender
        self.new_connections += self.connected - before

    def reached_at(self, peer: NodeId) -> PeerAddresses:
        return self.leads_to(peer) if peer in self.reachable else ()

    def leads_to(self, peer: NodeId) -> PeerAddresses:
        """Return those of the peer's known addresses at which it actually listens."""
        if peer not in self.addresses or peer >= len(self.cluster.members):
            return ()
        me = self.cluster.members[peer].node.me
        return tuple([found for found in self.addresses[peer] if found == (me.host, me.peer_port)])

    def shown_index(self) -> int | None:
        """Return the read index that the api gets from the lease in shared memory, or None if there is no lease."""
        return self.lease.index((self.cluster.now_ns + self.boot_offset_ns) // NS_PER_US)

    def packets(self, peer: NodeId) -> PacketCounts | None:
        return self.link_packets.get(peer)

    def send(self, peer: NodeId, item: PeerItem) -> None:
        shown = self.shown_index()
        if shown is not None:
            assert not isinstance(item, TimeoutNow), "another node may lead, and the api still sees a lease"
            if isinstance(item, Append | Heartbeat):
                assert item.commit <= shown, "a follower hears of a commit before the api"
                self.compared += 1
        if self.fails_to_send:
            self.unsent.setdefault(peer, []).append(item)
        elif self.leads_to(peer):
            self.cluster.network.append((self.node.id, peer, encode(self.sender, peer, [item])))

    def flush(self) -> dict[NodeId, list[PeerItem]]:
        unsent, self.unsent = self.unsent, {}
        return unsent

    def submit(self, write: LogWrite) -> None:
        self.writes.append(write)

    def write_pending(self) -> list[Completion]:
        return []

    def busy_ms(self, _now_ns: int) -> float:
        return self.disk_busy_ms

    def storage_send(self, message: bytes) -> bool:
        _, first, payloads = astuple(ipc.decode(message))
        shown = self.shown_index()
        assert shown is None or first + len(payloads) - 1 <= shown, "storage may answer a write before the api knows"
        for index, payload in enumerate(payloads, first):
            assert self.entries.setdefault(index, payload) == payload, f"entry {index} was applied with two contents"
        return True

    # Methods that the tests call.

    def propose(self, batch: int, *, queued: bool = False, payload: bytes = PAYLOAD) -> None:
        self.driver.dispatcher.on_api(ipc.Propose(1, batch, FAR_NS, queued, payload), self.cluster.now_ns)

    def submit_read(self, batch: int, max_staleness_ms: int = -1) -> None:
        self.driver.dispatcher.on_api(ipc.ReadIndex(1, batch, FAR_NS, max_staleness_ms), self.cluster.now_ns)

    def hang_disk(self, busy_ms: float) -> None:
        """Pretend that a write began `busy_ms` ago. The housekeeping timer would have become due since then."""
        self.disk_busy_ms = busy_ms
        self.driver.housekeeping.due_ns = self.driver.housekeeping._next_check_ns = 0

    def status(self) -> dict[str, Any]:
        return consensus_status(self.driver.parts)

    def answers_to(self, batch: int) -> list[ipc.ToApi]:
        return [answer for answer in self.answers if answer.batch == batch]

    def sync(self) -> None:
        if self.sync_ms and self.writes:
            self.sync_began_ns = self.sync_began_ns or self.cluster.now_ns
            if self.cluster.now_ns - self.sync_began_ns < self.sync_ms * NS_PER_MS:
                return
            self.sync_began_ns = None
        while self.is_up and self.syncs and self.writes:
            write = self.writes.popleft()
            written = None
            if write.hard_state is not None or write.entries or write.snapshot is not None or write.notes:
                written = self.tail.write(
                    write.hard_state, write.entries, 1 << 16, snapshot=write.snapshot, notes=write.notes
                )
            self.driver.on_durable([Completion(write.number, written, self.sync_ms * NS_PER_MS)])

    def turn(self) -> None:
        if self.is_up:
            self.report_connections()
            now_ns = self.cluster.now_ns
            self.driver.run_once(now_ns, now_ns // NS_PER_MS + self.wall_offset_ms, now_ns + self.boot_offset_ns)
            if self.applies and self.entries:
                applied = next(reversed(self.entries))
                flushed = applied if self.flushed is None else self.flushed
                self.driver.dispatcher.on_storage(ipc.Applied(1, applied, flushed, *self.clock_and_due()))

    def clock_and_due(self) -> tuple[int, int]:
        """Return the log time and the time of the next expiry, as storage reports them."""
        return 0, 0

    def report_connections(self) -> None:
        peers, self.new_connections = self.new_connections, []
        for peer in peers:
            if peer in self.connected:
                self.driver.housekeeping.on_connection(peer, connected=True)

    def administer(self, batch: int, operation: str, argument: Any = None) -> None:
        now_ns = self.cluster.now_ns
        self.driver.dispatcher.on_api(ipc.Admin(1, batch, now_ns + 5_000 * NS_PER_MS, operation, argument), now_ns)

    def receive(self, frame: bytes) -> None:
        self.driver.dispatcher.on_frame(decode(frame), self.cluster.now_ns)

    def forwarded_in(self, network: list[tuple[NodeId, NodeId, bytes]], term: int) -> list[tuple[int, int]]:
        """Return the keys of the proposals in flight from this node to the leader of `term`."""
        items = [item for src, _, frame in network if src == self.node.id for item in decode(frame).items]
        forwards = [item for item in items if isinstance(item, Forward) and item.term == term]
        return [(instance_id, batch) for forward in forwards for instance_id, batch, _, _ in forward.proposals]

    def committed_batches(self) -> list[tuple[int, int]]:
        """Return (origin, batch) for every proposal that was sent to storage, in order."""
        found = []
        for _, payload in sorted(self.entries.items()):
            # an entry that enables new formats has no proposals
            for proposals in unpack(payload)[1:2] if payload else ():
                found += [(origin, batch) for origin, _, batch, _ in proposals]
        return found


class Cluster:
    def __init__(
        self,
        nodes: int,
        data_dir: Path,
        seed: int = 1,
        *,
        member: type[Member] = Member,
        files: Mapping[NodeId, Config] = MappingProxyType({}),
    ) -> None:
        """`files` overrides the shared configuration for individual nodes."""
        self.rng = random.Random(seed)
        self.now_ns = 1
        self.network: list[tuple[NodeId, NodeId, bytes]] = []
        self.isolated: set[NodeId] = set()
        """Nodes whose incoming and outgoing frames are all dropped, although their connections stay open."""
        self.broken: set[tuple[NodeId, NodeId]] = set()
        self.members: list[Member] = []
        self.config = config(nodes, data_dir)
        self.members = [member(files.get(n, self.config).node(n), self) for n in range(nodes)]
        for created in self.members:
            created.start()

    def join(self, n: NodeId, *, knows: int | None = None, member: type[Member] = Member) -> Member:
        """Start a newly added member whose configuration lists the first `knows` nodes."""
        listed = self.config.nodes[:knows]
        joiner = Config(nodes=(*(node for node in listed if node.id != n), address(n)), data_dir=self.config.data_dir)
        created = member(joiner.node(n, joins=True), self)
        self.members[n:] = [created, *self.members[n + 1 :]]
        created.start()
        return created

    def step(self, ms: int = 10, loss: float = 0.0) -> None:
        """Advance the clock, deliver the frames in flight, complete syncs, and run each node's loop."""
        self.now_ns += ms * NS_PER_MS
        for member in self.members:
            if member.is_up:
                member.driver.advance_ticks(ms // 10)
                member.turn()
        for _ in range(6):
            was_idle = self._is_idle()
            packets, self.network = self.network, []
            for src, dst, frame in packets:
                is_lost = self.is_cut(src, dst) or self.rng.random() < loss
                if dst < len(self.members) and self.members[dst].is_up and not is_lost:
                    self.members[dst].receive(frame)
            for member in self.members:
                member.sync()
                member.turn()
            if was_idle and self._is_idle():
                break

    def _is_idle(self) -> bool:
        return not self.network and not any(member.is_up and member.writes for member in self.members)

    def is_cut(self, src: NodeId, dst: NodeId) -> bool:
        return bool({src, dst} & self.isolated) or (src, dst) in self.broken

    def break_links(self, *links: tuple[NodeId, NodeId]) -> None:
        """Close the connections between each pair of nodes, and give them time to report that."""
        for src, dst in (*links, *(link[::-1] for link in links)):
            self.broken.add((src, dst))
            self.members[src].reachable.discard(dst)
        self.run(200)

    def mend_links(self) -> None:
        for src, dst in self.broken:
            self.members[src].reachable.add(dst)
        self.broken = set()

    def run(self, ms: int) -> None:
        for _ in range(ms // 10):
            self.step()

    def elect(self, within_ms: int = 5000) -> Member:
        """Run until every live node follows the same leader, and return that leader."""
        for _ in range(within_ms // 10):
            self.step()
            if (leader := self.leader()) is not None:
                return leader
        raise AssertionError(f"no leader within {within_ms} ms")

    def leader(self) -> Member | None:
        alive = [member for member in self.members if member.is_up and member.node.id not in self.isolated]
        leaders = [m for m in alive if m.raft.role is Role.LEADER and all(a.raft.leader == m.node.id for a in alive)]
        return leaders[0] if leaders else None

    def until(self, condition: Callable[[], bool], within_ms: int = 5000) -> None:
        for _ in range(within_ms // 10):
            if condition():
                return
            self.step()
        raise AssertionError(f"it did not come true within {within_ms} ms")

    def follower(self) -> Member:
        leader = self.leader()
        return next(member for member in self.members if member.is_up and member is not leader)

    def close(self) -> None:
        for member in self.members:
            if member.is_up:
                member.kill()
