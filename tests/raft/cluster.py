"""A small cluster of Raft cores for scripted tests.

The test drives every tick and every message delivery, so runs are deterministic. All events are recorded in a trace.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from tests.raft.disk import SimulatedDisk
from tests.raft.rendering import message_text, name, ready_lines
from vaultdb.raft.membership import NOBODY_YET, Change, ChangeKind, Membership
from vaultdb.raft.messages import NO_ANSWER, NOBODY, Entry, EntryKind, Heartbeat, Message, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import HardState, RaftConfig, Ready, Role

CHANGED = {ChangeKind.VOTER: "a voter", ChangeKind.LEARNER: "a learner", ChangeKind.REMOVE: "gone"}
TERMS = Sequence[int]
"""A log, written as the terms of its entries."""


@dataclass
class Member:
    """One node. `reads` maps the context of each confirmed read to its index, and `readys` lists every Ready. A restart
    clears both.
    """

    id: NodeId
    disk: SimulatedDisk
    core: RaftNode
    reads: dict[int, int] = field(default_factory=dict)
    readys: list[Ready] = field(default_factory=list)
    holds_writes: bool = False
    """If true, the disk accepts writes but does not complete them until `Cluster.sync` is called."""
    now_us: int = 0
    """The driver's clock, or 0 if the core is never given the time."""

    @property
    def snapshots_wanted(self) -> list[NodeId]:
        """The peers for which the core has requested a snapshot since the last restart, in order."""
        return [peer for ready in self.readys for peer in ready.snapshots_wanted]

    def committed(self) -> list[bytes]:
        """Return the payloads of all committed commands in the log."""
        entries: list[Entry] = []
        while batch := self.core.entries(self.disk.base_index + len(entries) + 1, 1 << 30):
            entries += batch
        return [entry.payload for entry in entries if entry.kind == EntryKind.COMMAND]

    def log(self) -> list[tuple[int, int]]:
        """Return (index, term) for every entry in the log, including those that are not on disk yet."""
        log = self.core._log
        return [(index, log.term(index)) for index in range(log.base_index + 1, log.last_index + 1)]

    def terms(self) -> list[int]:
        return [term for _, term in self.log()]


def is_commit_notice(message: Message) -> bool:
    return isinstance(message, Heartbeat) and message.round == NO_ANSWER


class Cluster:
    """Messages are queued in `wire` until `settle` delivers them. Those sent over a link in `cut` are dropped."""

    def __init__(
        self,
        size: int = 3,
        *,
        nodes: int = 0,
        logs: Sequence[TERMS] = (),
        term: int = 0,
        seed: int = 1,
        tick_us: int = 0,
        **settings: Any,
    ) -> None:
        """Create `size` voters, plus nodes without a membership up to a total of `nodes`.

        `logs` gives each node's initial log, which is durable but not known to be committed. The node starts in `term`,
        or in the term of its last entry if that is higher. If `tick_us` is set, each node has a clock that advances by
        that amount per tick.
        """
        self._rng = random.Random(seed)
        self._settings: dict[str, Any] = {
            "heartbeat_ticks": 3,
            "election_ticks_min": 10,
            "election_ticks_max": 20,
            "unreachable_ticks_max": 3,
            **settings,
        }
        self._tick_us = tick_us
        self.wire: list[Message] = []
        self.cut: set[tuple[NodeId, NodeId]] = set()
        self.lost: list[Message] = []
        self.trace: list[str] = []
        self.voters = tuple(range(size))
        self.nodes = tuple(range(max(size, nodes)))
        self.members: list[Member] = []
        for node in self.nodes:
            disk = SimulatedDisk(base_membership=Membership(self.voters) if node < size else NOBODY_YET)
            if logs:
                disk.durable = [
                    Entry(t, index, EntryKind.COMMAND, b"%d.%d" % (t, index)) for index, t in enumerate(logs[node], 1)
                ]
                disk.hard_state = HardState(max([term, *logs[node]]), NOBODY, 0)
            self.members.append(Member(node, disk, self._new_core(node, disk), now_us=tick_us))

    def __getitem__(self, node: NodeId) -> RaftNode:
        return self.members[node].core

    def _new_core(self, node: NodeId, disk: SimulatedDisk, **changed: Any) -> RaftNode:
        config = RaftConfig(id=node, **{**self._settings, **changed})
        return RaftNode(config, disk.restored(), disk, random.Random(self._rng.getrandbits(64)))

    def note(self, line: str) -> None:
        self.trace.append(line)

    # Actions for test scripts.

    def tick(self, *nodes: NodeId, count: int = 1) -> None:
        """Tick `nodes`, or all nodes if none are given. No messages are delivered."""
        for _ in range(count):
            for node in nodes or self.nodes:
                self.members[node].now_us += self._tick_us
                self[node].tick()
                self.process_readys(node)

    def elect(self, node: NodeId) -> None:
        """Report the leader as unreachable on all nodes, let `node` campaign first, and assert that it wins."""
        self.note(f"-- {name(node)} stands for election")
        for member in self.members:
            member.core.leader_unreachable()
        for _ in range(self._settings["election_ticks_max"]):
            self.tick(node)
            if self[node].role is not Role.FOLLOWER:
                break
        self.settle()
        assert self[node].role is Role.LEADER, f"{name(node)} is {self[node].role}\n" + "\n".join(self.trace)

    def propose(self, node: NodeId, *payloads: bytes) -> tuple[int, int]:
        self.note(f"-- {name(node)} is asked to write {', '.join(payload.decode() for payload in payloads)}")
        position = self[node].propose(payloads)
        self.process_readys(node)
        return position

    def change(self, node: NodeId, *changes: Change, joint: bool | None = None) -> tuple[int, int]:
        text = ", ".join(f"{name(change.node)} {CHANGED[change.kind]}" for change in changes)
        self.note(f"-- {name(node)} is asked to change members: {text}")
        position = self[node].propose_membership(changes, joint=joint)
        self.process_readys(node)
        return position

    def transfer(self, node: NodeId, target: NodeId) -> None:
        self.note(f"-- {name(node)} is asked to hand over to {name(target)}")
        self[node].transfer_leadership(target)
        self.process_readys(node)

    def read(self, node: NodeId, context: int) -> None:
        self.note(f"-- {name(node)} is asked for read {context}")
        self[node].request_read(context)
        self.process_readys(node)

    def grow(self, leader: NodeId, *nodes: NodeId) -> None:
        """Add `nodes` as learners, let them catch up, and promote them to voters."""
        self.change(leader, *(Change(ChangeKind.LEARNER, node) for node in nodes))
        self.settle()
        for _ in range(4):
            self.heartbeat(leader)
        self.change(leader, *(Change(ChangeKind.VOTER, node) for node in nodes))
        self.settle()
        assert {*nodes} <= {*self[leader].membership.voters}, "\n".join(self.trace)

    def cut_log(self, node: NodeId, index: int) -> None:
        """Mark the entries of `node` up to `index` as applied, and compact them away."""
        self.note(f"-- {name(node)} cuts its log up to {index}")
        self[node].applied(index)
        self.members[node].disk.cut(index)
        self[node].compact(index)

    def send_snapshot(self, node: NodeId, peer: NodeId, index: int) -> None:
        self.note(f"-- {name(node)} has a state of {index} for {name(peer)}")
        self[node].send_snapshot(peer, index)
        self.process_readys(node)

    def isolate(self, *nodes: NodeId) -> None:
        """Partition `nodes` from the rest of the cluster."""
        self.note(f"-- {', '.join(map(name, nodes))} cut off")
        inside = set(nodes)
        self.cut |= {(a, b) for a in self.nodes for b in self.nodes if (a in inside) != (b in inside)}

    def heal_links(self) -> None:
        self.note("-- all links mended")
        self.cut.clear()

    def crash(self, node: NodeId) -> None:
        """Discard the node's unsynced writes, and disconnect it until `restart`."""
        self.note(f"-- {name(node)} crashes")
        self.members[node].disk.pending.clear()
        self.cut |= {(a, b) for a in self.nodes for b in self.nodes if node in (a, b) and a != b}
        self.wire = [message for message in self.wire if node not in (message.src, message.dst)]

    def wipe(self, node: NodeId) -> None:
        """Restart `node` with an empty disk and no membership."""
        self.crash(node)
        self.note(f"-- {name(node)} loses its disk")
        self.members[node].disk = SimulatedDisk(base_membership=NOBODY_YET)
        self.restart(node)

    def restart(self, node: NodeId, **changed: Any) -> None:
        """Restart `node` from its disk. `changed` overrides its settings until the next restart."""
        self.note(f"-- {name(node)} restarts")
        member = self.members[node]
        member.disk.pending.clear()
        self.cut = {link for link in self.cut if node not in link}
        member.core = self._new_core(node, member.disk, **changed)
        member.reads, member.readys = {}, []
        self.process_readys(node)

    # Messages and disks.

    def process_readys(self, node: NodeId) -> None:
        """Process the node's Readys as the driver would: send their messages and submit their writes."""
        member = self.members[node]
        if member.now_us:
            member.core.clock(member.now_us)
        while member.core.has_ready():
            ready = member.core.ready()
            member.readys.append(ready)
            for line in ready_lines(node, ready):
                self.note(line)
            self.send(ready.messages_now)
            if ready.must_sync:
                member.disk.submit(ready)
            else:
                self.send(ready.messages_after_sync)
            member.reads.update(ready.read_states)
            if not member.holds_writes:
                self.sync(node)

    def sync(self, node: NodeId, count: int | None = None) -> None:
        """Complete all pending disk writes, or only the oldest `count`."""
        member = self.members[node]
        while member.disk.pending and (count is None or count > 0):
            write = member.disk.complete_one()
            self.send(write.then)
            member.core.persisted(write.number)
            if write.snapshot is not None:
                member.core.applied(write.snapshot.index)
            if count is not None:
                count -= 1
                self.process_readys(node)

    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            if (message.src, message.dst) in self.cut:
                self.lost.append(message)
            else:
                self.wire.append(message)

    def deliver(self, message: Message) -> None:
        self.note(message_text(message))
        self[message.dst].step(message)
        self.process_readys(message.dst)

    def settle(self, only: Callable[[Message], bool] = lambda _: True) -> None:
        """Deliver messages in order, including the replies, until none are left. Drop those for which `only` is
        false.
        """
        for node in self.nodes:
            self.process_readys(node)
        while self.wire:
            message = self.wire.pop(0)
            if (message.src, message.dst) in self.cut or not only(message):
                self.lost.append(message)
            else:
                self.deliver(message)

    def heartbeat(self, leader: NodeId) -> None:
        """Run one round of heartbeats, and deliver all resulting messages."""
        self.tick(leader, count=self._settings["heartbeat_ticks"])
        self.settle()

    def leaders(self) -> list[NodeId]:
        return [node for node in self.nodes if self[node].role is Role.LEADER]
