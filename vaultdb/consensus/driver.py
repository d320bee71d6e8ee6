"""The driver runs the Raft core: every input is a method here, every output an injected object (`Interfaces`).

It obeys Ready (persist, then send, then report), passes requests to those who look after them (`placement` the
proposals, `reads` the read indexes, `administration` the members), decides who is listened to (`admission`) and streams
committed entries to storage. It owns no clock and no socket: `process.py` does. One turn of the loop is:
`pass_ticks`, hand in everything that arrived (`on_*`), then `turn`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any

from vaultdb.clock import NS_PER_MS
from vaultdb.config import NodeConfig
from vaultdb.consensus import status
from vaultdb.consensus.availability import Availability
from vaultdb.consensus.disk_space import DiskSpace
from vaultdb.consensus.disk_speed import DiskSpeed
from vaultdb.consensus.dispatcher import Dispatcher, Receivers
from vaultdb.consensus.fitness import Fitness
from vaultdb.consensus.handover import Handover
from vaultdb.consensus.interfaces import Interfaces
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.log.writer import Completion, Write
from vaultdb.consensus.members.administration import Administration, View
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.members.key_exchange import KeyExchange
from vaultdb.consensus.members.loss import Loss
from vaultdb.consensus.members.upgrade import Outlook, introduction, outlook
from vaultdb.consensus.members.upkeep import Upkeep
from vaultdb.consensus.peers import roster as rosters
from vaultdb.consensus.peers.addresses import AddressBook, own_config
from vaultdb.consensus.peers.answer_times import AnswerTimes
from vaultdb.consensus.peers.format import Frame, Hello, Offer, Sender
from vaultdb.consensus.peers.reachability import Reachability
from vaultdb.consensus.requests.answers import Answers
from vaultdb.consensus.requests.log_time import LogTime, newest_command
from vaultdb.consensus.requests.placement import Placement
from vaultdb.consensus.requests.reads import ReadQuestions, Reads
from vaultdb.consensus.requests.stages import Stages
from vaultdb.consensus.requests.time_of_day import TimeOfDay
from vaultdb.consensus.retention import Retention
from vaultdb.consensus.snapshots.installation import Installation
from vaultdb.consensus.steps import Steps
from vaultdb.errors import BadRequest
from vaultdb.logs import logger
from vaultdb.raft.messages import NOBODY, InstallSnapshot, Message, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Ready, Role, Snapshot
from vaultdb.wire import ipc

_EXPIRY_INTERVAL_NS = 50 * NS_PER_MS
_COMMIT_PATIENCE_NS = 5 * NS_PER_MS
"""Followers at which no writer waits hear of a commit so much later at most: the next entries often tell it sooner."""


@dataclass(frozen=True, slots=True)
class Drawn:
    """The random values of one process."""

    instance_id: int
    """62 bits."""
    first_number: int
    """62 bits: requests of this process are counted from there, so that answers to a predecessor's do not fit them."""
    new_cluster_id: str
    """32 hex digits, for a cluster that has no id yet."""


class Driver:
    def __init__(
        self, node: NodeConfig, raft: RaftNode, log: WriteAheadLog, interfaces: Interfaces, drawn: Drawn
    ) -> None:
        """`raft` was just made from the state that `log` restored. Each group of parts needs those made before it."""
        self._id = node.id
        self._raft = raft
        self._log = log
        self._writer = interfaces.writer
        self._peers = interfaces.peers
        self._storage = interfaces.storage
        self._snapshots = interfaces.snapshots
        self._received = interfaces.received
        self._scrub = interfaces.scrub
        self._lease = interfaces.lease
        self._clock = interfaces.clock
        self._logger = logger("consensus")
        self._begin_log()
        self._make_membership(node, interfaces, drawn)
        self._make_disk(node, interfaces)
        self._make_requests(node, interfaces, drawn.first_number)
        self._dispatcher = Dispatcher(raft, self._peers, self._admission, self._durable_positions, self._receivers())
        self._take_membership()
        self._connect()
        self._tell_lease()  # of a predecessor there may be one

    def _begin_log(self) -> None:
        """How far the log has come, and when a turn is due for it."""
        self._time = LogTime(newest_command(self._log, self._log.base_index, self._raft.last_index))
        self._after_sync: dict[int, list[Message]] = {}
        """Messages of Readys that are not durable yet, by the Ready's number; ascending."""
        self._submitted = 0
        """The number of the last write."""
        self._commit_index = 0
        self._led_from = (0, 0)
        """(term, index): this node leads that term; once it has committed that index, it has committed in its term."""
        self.leader_changes_total = 0
        self._wakes_at_ns: int | None = None
        self._tell_commit_at_ns: int | None = None
        self._next_expiry_ns = self._turned_ns = self._turned_boot_ns = 0

    def _make_membership(self, node: NodeConfig, interfaces: Interfaces, drawn: Drawn) -> None:
        """Create the parts that know the members and their addresses, and decide which nodes to listen to."""
        raft, log, peers = self._raft, self._log, self._peers
        self._durable_positions = PositionTable(log.notes)
        me = Sender(node.config.cluster.name, "", node.id, log.log_id, drawn.instance_id, raft.term, raft.last_index)
        self._admission = Admission(me, self._durable_positions)
        self._loss = Loss(is_rebuilt=node.config.cluster.auto_rebuild)
        self._hello = Hello(node.me.host, node.me.peer_port)
        self._addresses = AddressBook(node)
        self._parted_ns: dict[NodeId, int] = {}
        """The time at which the connection broke, for each peer that has none."""
        self._reachability = Reachability(self._addresses, peers)
        self._keys = KeyExchange(node.id, peers, interfaces.keys)
        self._upkeep = Upkeep(node, raft, self._admission, self._reachability, self._keys, drawn.new_cluster_id)

    def _make_disk(self, node: NodeConfig, interfaces: Interfaces) -> None:
        """Create the parts that watch the disk and leave the leadership to others if it fails, decide what the log must
        keep, and give storage its entries or a whole state.
        """
        raft, log, peers, storage = self._raft, self._log, self._peers, self._storage
        self._disk_space = DiskSpace(node.id, interfaces.disk, peers, node.config.disk.reserve_bytes)
        self._disk_speed = DiskSpeed(node.name)
        self._answer_times = AnswerTimes()
        self._availability = Availability(raft, peers, self._disk_speed, self._admission)
        self._fitness = Fitness(
            node.name,
            raft,
            peers,
            self._disk_speed,
            interfaces.recent_starts,
            node.config.raft.election_timeout_min_ms,
        )
        self._handover = Handover(
            raft,
            peers,
            self._answer_times,
            self._disk_speed,
            self._disk_space,
            self._fitness,
            heals=node.config.cluster.self_healing,
        )
        self._retention = Retention(
            node.config.log, raft, log, storage, peers, self._admission, self._durable_positions, self._snapshots
        )
        self._steps = Steps(storage, interfaces.is_read)
        self._installation = Installation(raft, log, self._received)

    def _make_requests(self, node: NodeConfig, interfaces: Interfaces, first_number: int) -> None:
        """Create the parts that serve the api: proposals, read indexes, and changes of the members."""
        raft, peers, settings = self._raft, self._peers, node.config.api
        self._answers = Answers(interfaces.api)
        self._stages = Stages(interfaces.clock, settings.request_timeout_ms)
        self._time_of_day = TimeOfDay()
        self._wall_ms = 0
        """In this turn."""
        self._placement = Placement(node.id, raft, peers, self._answers, self._stages, settings.leader_wait_ms)
        questions = ReadQuestions(settings.leader_wait_ms, node.config.raft.election_timeout_min_ms, first_number)
        self._reads = Reads(raft, self._answers, questions, self._why_behind)
        self._administration = Administration(
            node.id,
            raft,
            peers,
            self._answers,
            self._members_document,
            self._outlook,
            {address.id: rosters.member_of(address) for address in own_config(node)},
            self._keys.listed,
            leader_wait_ms=settings.leader_wait_ms,
            request_timeout_ms=settings.request_timeout_ms,
            first_number=first_number,
        )

    def _receivers(self) -> Receivers:
        """Those that take what peers send and the core does not."""
        return Receivers(
            self._addresses,
            self._placement,
            self._retention,
            self._administration,
            self._disk_space,
            self._keys,
            self._answer_times,
            self._fitness,
            self._loss,
            on_offer=self._on_offer,
            on_fetch=self._snapshots.serve,
        )

    # Input.

    def on_api(self, message: Any, now_ns: int) -> None:
        """PROPOSE, READ_INDEX, ADMIN or STATUS of wire/ipc.py; anything else raises BadRequest."""
        match message:
            case [ipc.PROPOSE, instance_id, batch, deadline_ns, queued, payload] if ipc.is_well_formed(message):
                self._placement.add(instance_id, batch, deadline_ns, queued, payload, now_ns)
            case [ipc.READ_INDEX, instance_id, batch, deadline_ns, max_staleness_ms] if ipc.is_well_formed(message):
                self._reads.add(instance_id, batch, deadline_ns, now_ns, max_staleness_ms)
            case [ipc.ADMIN, int(instance_id), int(batch), int(deadline_ns), str(operation), argument]:
                self._administration.add(instance_id, batch, deadline_ns, operation, argument, now_ns)
            case [ipc.STATUS, int(instance_id), int(batch)]:
                fields = self.status() | {"log_time_ms": self._log_time_ms(now_ns)}
                self._answers.send([ipc.STATUS_IS, instance_id, batch, fields])
            case _:
                raise BadRequest("not a message of the api that is known here")

    def on_storage(self, message: Any) -> None:
        """SUBSCRIBE, APPLIED or CHECKPOINT_IS of wire/ipc.py; anything else raises BadRequest.

        Raises CorruptData when storage and log do not meet.
        """
        match message:
            case [ipc.SUBSCRIBE, int(instance_id), int(applied), int(flushed), int(clock_ms), int(next_due_ms)]:
                self._snapshots.storage_subscribed()
                if self._installation.subscribed(applied):
                    self._storage.subscribed(instance_id, applied, flushed)
                    self._applied(applied, clock_ms, next_due_ms)
                    self._logger.info("storage subscribed", applied_index=applied, flushed_index=flushed)
                else:
                    self._logger.info("storage is to take another state first", applied_index=applied)
            case [ipc.CHECKPOINT_IS, int(instance_id), int(batch), bool(made), str(name), int(index), int(_)]:
                self._snapshots.checkpoint_is(instance_id, batch, made, name, index)
            case [ipc.APPLIED, instance_id, applied, flushed, clock_ms, next_due_ms] if ipc.is_well_formed(message):
                if self._storage.applied(instance_id, applied, flushed):
                    self._applied(applied, clock_ms, next_due_ms)
            case _:
                raise BadRequest("not a message of storage that is known here")

    def _applied(self, index: int, clock_ms: int, next_due_ms: int) -> None:
        self._raft.applied(index)
        self._placement.already_applied(index)
        self._time.reported(index, clock_ms, next_due_ms)

    def on_frame(self, frame: Frame, now_ns: int) -> None:
        """A peer's items of one turn, if they are for this node and of its cluster's name."""
        self._dispatcher.take(frame, now_ns)

    def on_connection(self, peer: NodeId, *, connected: bool) -> None:
        """A connection was made or broke: either way messages may be lost, so replication begins with a probe."""
        self._logger.info("peer connected" if connected else "peer disconnected", peer=peer)
        self._raft.peer_unreachable(peer)
        self._answer_times.forget(peer)
        if connected:
            self._parted_ns.pop(peer, None)
            self._peers.send(peer, introduction(self._admission.in_use))
            self._peers.send(peer, self._hello)
            self._disk_space.tell(peer)
            self._keys.tell(peer)
            return
        self._parted_ns[peer] = self._turned_ns
        self._disk_space.disconnected(peer)
        if peer == self._raft.leader:
            self._raft.leader_unreachable()
        else:
            self._addresses.disconnected(peer)

    def on_durable(self, completions: Iterable[Completion]) -> None:
        """The log writer reports: now the messages that assert those writes may leave."""
        for number, written, took_ns in completions:
            if written is not None:
                self._log.written(written)
                self._disk_speed.synced(took_ns)
            while self._after_sync and (first := next(iter(self._after_sync))) <= number:
                self._send_all(self._after_sync.pop(first))
            self._raft.persisted(number)
            self._stages.synced(self._raft.stable_index)
            self._installation.durable(number)

    def snapshot_made(self, peer: NodeId, index: int) -> None:
        """`Snapshots.make` has a state of applied `index` ready; `Snapshots.carry` follows, if it is still wanted."""
        if index < self._log.base_index:
            self._raft.snapshot_failed(peer)  # the log was cut above it meanwhile
        else:
            self._raft.send_snapshot(peer, index)

    def snapshot_failed(self, peer: NodeId) -> None:
        """`Snapshots` could not make or carry it."""
        self._raft.snapshot_failed(peer)

    def snapshot_received(self, sender: Sender, message: InstallSnapshot) -> None:
        """`Received` has the state that `sender` offered with `message`: the core hears of it, if it still counts."""
        self._dispatcher.take(Frame(sender, self._id, [message]), 0)
        self._keep_received()  # at once: if the core took it, the next offer must not take it away

    def _on_offer(self, sender: Sender, offer: Offer) -> None:
        """The core itself answers an offer that comes too late; the state is not needed for that."""
        message, raft = offer.message, self._raft
        if message.term < raft.term or message.index <= raft.commit_index:
            self._dispatcher.take(Frame(sender, self._id, [message]), 0)
        elif (addresses := self._addresses.all.get(sender.src)) is not None and message.src == sender.src:
            address, *_ = self._peers.reached_at(sender.src) or addresses
            self._received.take(offer, sender, address, self._admission.me)

    def pass_ticks(self, ticks: int) -> None:
        """Time passed, up to an instant after all frames of this turn were received: promises rely on that. A node
        that is not listened to does not campaign, so time means nothing to it.
        """
        if self._admission.is_silenced:
            return
        for _ in range(ticks):
            self._raft.tick()

    def ticks_until_due(self) -> int:
        return self._raft.ticks_until_due()

    # One turn.

    def turn(self, now_ns: int, wall_ms: int, boot_ns: int) -> None:
        """Act once on everything that was handed in. `boot_ns` was read after all of it had arrived; leases, log time
        and the age of reads rely on it, and it never stands still.
        """
        self._turned_ns, self._turned_boot_ns = now_ns, boot_ns
        self._time.turn(boot_ns, wall_ms)
        self._wall_ms = wall_ms
        self._disk_speed.turn(now_ns, wall_ms, self._writer.busy_ms(now_ns))
        self._availability.look(now_ns)
        self._disk_space.turn(now_ns)
        self._fitness.turn(now_ns)
        self._handover.turn(now_ns)
        if now_ns >= self._next_expiry_ns:
            self._expire(now_ns)
        self._follow_membership()
        leads_quorum = self._availability.leads_quorum
        self._change_membership(now_ns, leads_quorum=leads_quorum)
        entries_before = self._placement.entries_total
        proposes = self._place_proposals(now_ns, boot_ns, leads_quorum=leads_quorum)
        self._reads.turn(now_ns, boot_ns, may_ask=not self._admission.is_silenced)
        self._raft.clock(boot_ns // 1_000)
        if self._tell_commit_at_ns is not None and boot_ns >= self._tell_commit_at_ns:
            self._raft.tell_commit()
            self._tell_commit_at_ns = None
        self._obey_all(now_ns, boot_ns)
        if self._addresses.is_changed:
            self._connect()
        self._retention.turn(now_ns)
        if self._durable_positions.is_urgent or self._disk_speed.wants_sync:
            self._writer.submit(Write(self._submitted, None, [], None, self._durable_positions.notes()))
        self._send()
        while completions := self._writer.finish_turn():  # after the others have got what they write at the same time
            self.on_durable(completions)
            self._obey_all(now_ns, boot_ns)
            self._send()
        if self._placement.entries_total > entries_before:
            self._placement.group_commit.took(self._clock() - now_ns)
        self._wakes_at_ns = self._next_wake(boot_ns, proposes=proposes)

    def _next_wake(self, boot_ns: int, *, proposes: bool) -> int | None:
        if not self._raft.owes_commit:
            self._tell_commit_at_ns = None
        elif self._tell_commit_at_ns is None:
            self._tell_commit_at_ns = boot_ns + _COMMIT_PATIENCE_NS
        due_ns = (self._placement.group_commit.wakes_at_ns or self._time.due_ns()) if proposes else None
        times_ns = (due_ns, self._tell_commit_at_ns, self._steps.wakes_at_ns(boot_ns))
        return min((time_ns for time_ns in times_ns if time_ns is not None), default=None)

    def _obey_all(self, now_ns: int, boot_ns: int) -> None:
        while self._raft.has_ready():
            self._obey(self._raft.ready(), now_ns, boot_ns)
            self._follow_membership()
        self._tell_lease()
        self._steps.pump(self._commit_index, self._raft.entries, boot_ns)

    def _tell_lease(self) -> None:
        """To the api, before anybody hears of a commit, or may take over."""
        if self._lease is not None:
            until_us = 0 if self._admission.is_silenced else self._raft.lease_until_us
            self._lease.tell(until_us, self._raft.commit_index)

    def _send(self) -> None:
        """Send the items that the turn has collected for the peers."""
        for peer, dropped in self._peers.flush().items():
            self._raft.peer_unreachable(peer)
            self._answer_times.forget(peer)
            self._placement.not_sent(dropped)

    @property
    def wakes_at_ns(self) -> int | None:
        """When, on the clock of `boot_ns`, a turn is needed although nothing arrives and no tick is due."""
        return self._wakes_at_ns

    @property
    def slow_sync_ms(self) -> int:
        """How long a sync of the log takes while the disk is slow; else 0."""
        return self._disk_speed.slow_ms

    def may_stop(self, now_ns: int) -> bool:
        """The node is to stop: whether it may at once, or must go on turning until another one leads."""
        return self._handover.may_stop(now_ns)

    @property
    def is_waiting(self) -> bool:
        """Whether requests wait for time to pass (a leader, a deadline)."""
        return len(self._placement) > 0 or len(self._reads) > 0 or len(self._administration) > 0

    def _obey(self, ready: Ready, now_ns: int, boot_ns: int) -> None:
        """The order that Ready prescribes."""
        self._tell_lease()
        if ready.soft_state is not None:
            self._leadership_changed(ready)
        self._answer_times.sent(ready.messages_now, now_ns)
        self._send_all(ready.messages_now)
        if ready.snapshot is not None:
            self._begin_anew(ready.snapshot)
        self._time.appended(ready.entries, self._raft.term if self._raft.role is Role.LEADER else 0, boot_ns)
        if ready.must_sync:
            if ready.snapshot is not None:
                self._installation.begin(ready.number)
            self._after_sync[ready.number] = ready.messages_after_sync
            entries, notes = list(ready.entries), self._retention.take_notes()
            self._submitted = ready.number
            self._writer.submit(Write(ready.number, ready.hard_state, entries, ready.snapshot, notes))
        else:
            self._send_all(ready.messages_after_sync)
        if ready.commit_index > self._commit_index:
            self._commit_index = ready.commit_index
            self._stages.committed(self._commit_index)
            if self._placement.committed(self._commit_index, self._raft.entries, now_ns):
                self._steps.hurry(self._commit_index)
        if ready.read_states:
            self._reads.answer(ready.read_states, boot_ns)
            self._steps.asked(max(index for _, index in ready.read_states), boot_ns)
        for peer in ready.snapshots_wanted:
            if not self._snapshots.make(peer):
                self._raft.snapshot_failed(peer)

    def _send_all(self, messages: Iterable[Message]) -> None:
        for message in messages:
            if type(message) is InstallSnapshot:
                if not self._snapshots.carry(message):
                    self._raft.snapshot_failed(message.dst)
            else:
                self._peers.send(message.dst, message)

    def _leadership_changed(self, ready: Ready) -> None:
        state = ready.soft_state
        assert state is not None
        self._reads.leadership_changed()
        self._placement.leadership_changed()
        self._answer_times.begin()
        self._led_from = (state.term, self._raft.last_index) if state.role is Role.LEADER else (0, 0)
        if state.leader != NOBODY:
            self.leader_changes_total += 1
        if state.role is not Role.LEADER:
            self._stages.deposed()
        if state.role is not Role.FOLLOWER:
            for peer in self._peers.connected:
                self._peers.send(peer, self._hello)
        self._logger.info("role", role=state.role.value, leader=state.leader, term=state.term)

    def _begin_anew(self, snapshot: Snapshot) -> None:
        """A received state takes the place of storage's and of the log up to it."""
        self._logger.info("log begins anew after a snapshot", index=snapshot.index, term=snapshot.term)
        self._storage.reset()
        self._time = LogTime()
        self._placement.replaced(snapshot.index, snapshot.term)

    # Membership.

    def _follow_membership(self) -> None:
        raft = self._raft
        if raft.membership is not self._membership or raft.committed_membership is not self._decided:
            self._take_membership()

    def _take_membership(self) -> None:
        """The newest membership is another one, or was committed: tell all parts that depend on it."""
        self._membership, self._decided = self._raft.membership, self._raft.committed_membership
        is_decided = self._membership is self._decided
        if is_decided:
            self._logger.info(
                "members",
                index=self._raft.membership_index,
                **{name: value for name, value in self._membership._asdict().items() if value and name != "context"},
            )
        self._roster = rosters.parse(self._membership.context)
        decided = None if is_decided else rosters.parse(self._decided.context)
        in_use = self._admission.in_use
        self._admission.membership_changed(self._membership, self._raft.membership_index, self._roster, decided)
        if in_use != self._admission.in_use:
            self._versions_changed()
        self._addresses.membership_changed(self._membership, self._roster, self._peers.connected)
        self._retention.membership_changed()
        self._keys.membership_changed(self._raft.membership_index, self._roster, decided)

    def _versions_changed(self) -> None:
        """Newer formats are in use: tell all peers in the first version, which also programs that lack them read."""
        in_use = self._admission.in_use
        self._logger.info("formats in use", **in_use._asdict())
        for peer in self._peers.connected:
            self._peers.send(peer, introduction(in_use))

    def _connect(self) -> None:
        self._addresses.is_changed = False
        self._peers.set_members(self._addresses.all, self._admission.me)

    def _change_membership(self, now_ns: int, *, leads_quorum: bool) -> None:
        term, index = self._led_from
        leads = leads_quorum and self._raft.term == term and self._raft.commit_index >= index
        if leads:
            self._upkeep.turn(now_ns, self._roster)
        if len(self._administration):
            about = self._availability
            view = View(self._roster, leads, about.reaches_leader, about.why_not)
            self._administration.turn(now_ns, view)

    def _members_document(self) -> dict[str, Any]:
        return status.members_of(self._raft, self._roster, self._peers.connected)

    def _outlook(self) -> Outlook:
        reached = {*self._peers.connected, self._id}
        return outlook(self._admission.in_use, self._membership, self._roster, self._admission.speakers, reached)

    # Proposals and reads.

    def _why_behind(self) -> str | None:
        return self._disk_space.why_behind if self._disk_space.is_behind else None

    def _place_proposals(self, now_ns: int, boot_ns: int, *, leads_quorum: bool) -> bool:
        """Returns whether entries can be made here."""
        disk_space = self._disk_space
        if disk_space.is_full and leads_quorum:
            self._handover.disk_full(now_ns)
        if self._raft.transferring != NOBODY:
            self._placement.hold()
            if disk_space.is_full:
                self._placement.refuse_own(disk_space.refusal())
        elif disk_space.is_full or (leads_quorum and disk_space.lacks_quorum(self._raft.membership.voter_sets)):
            self._placement.refuse(disk_space.refusal())
        elif leads_quorum and not self._time.is_known:
            self._placement.hold()
        elif leads_quorum:
            return self._propose(boot_ns)
        elif self._availability.reaches_leader:
            self._placement.forward(now_ns)
        else:
            self._placement.wait()
        return False

    def _propose(self, boot_ns: int) -> bool:
        """Propose what waits, or else an entry without commands, if one is due. False: the core is full."""
        if self._led_from[0] != self._raft.term:  # elected in this very turn, which may have brought others' entries
            self._time.appended(self._raft.unwritten, self._raft.term, boot_ns)
        if self._placement.waits_for_more(boot_ns):
            return True
        stamp_ms, due_ns = self._time.now_ms(boot_ns), self._time.due_ns()
        term = self._raft.term
        behind_ms = self._time_of_day.behind_ms(self._admission.in_use, term, stamp_ms, self._wall_ms)
        if self._placement.propose(stamp_ms, behind_ms):
            self._time_of_day.told(term, behind_ms)
            return True
        if due_ns is None or boot_ns < due_ns:
            return True
        index = self._placement.propose_empty(stamp_ms, behind_ms)
        if index is not None:
            self._time_of_day.told(term, behind_ms)
            self._time.marked(index)
        return index is not None

    # Time.

    def _expire(self, now_ns: int) -> None:
        self._next_expiry_ns = now_ns + _EXPIRY_INTERVAL_NS
        self._placement.expire(now_ns, self._availability.why_not)
        self._reads.expire(now_ns, self._availability.why_not)
        self._keep_received()
        self._installation.tend(now_ns)
        self._reachability.turn(now_ns)
        self._admission.turn(now_ns)
        self._loss.check()
        self._keys.turn(now_ns)

    def _keep_received(self) -> None:
        self._received.keep(self._storage.applied_index, self._raft.last_index)

    def _log_time_ms(self, now_ns: int) -> int | None:
        """The stamp that this node would give an entry: never more than the leader's. None until that is known."""
        if not self._time.is_known:
            return None
        return self._time.now_ms(self._turned_boot_ns + now_ns - self._turned_ns)

    def status(self) -> dict[str, Any]:
        """The figures of this process, for /status."""
        counters = {
            "leader_changes_total": self.leader_changes_total,
            "entries_proposed_total": self._placement.entries_total,
            "proposals_refused_total": self._answers.refused_total,
            "proposals_resent_total": self._placement.resent_total,
            "proposals_waiting": len(self._placement),
            "reads_waiting": len(self._reads),
            "unsent_answers_total": self._answers.unsent_total,
            "inadmissible_items_total": self._admission.dropped_total,
        }
        parted_ms = {peer: (self._turned_ns - parted_ns) // NS_PER_MS for peer, parted_ns in self._parted_ns.items()}
        return status.figures(self._raft, self._log, self._storage) | {
            "disk_free_bytes": self._disk_space.free_bytes,
            "disk_full": self._disk_space.is_full,
            "sync": self._disk_speed.figures(),
            "admitted": not self._admission.is_silenced,
            "notice": self._admission.notice,
            "lost_data": self._admission.has_lost_data,
            "foreign": self._admission.foreign(self._turned_ns),
            "address_faults": self._reachability.faults,
            "peers": status.peers_of(
                self._raft,
                self._peers.connected,
                parted_ms,
                lambda peer: self._fitness.links.figures(peer, self._turned_ns),
            ),
            "membership": self._members_document(),
            "transfers": [*self._snapshots.transfers(), *self._received.transfers()],
            "snapshot_failure": self._received.failure,
            "log_scrub": self._scrub(),
            "times": self._stages.figures(),
            "counters": counters | self._snapshots.counters() | self._received.counters(),
        }
