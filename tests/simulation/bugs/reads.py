"""Planted bugs in read indices, leader leases, promises and leadership transfer."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from msgspec import structs

from tests.simulation import cluster as simulated_cluster
from tests.simulation import node as simulated_node
from tests.simulation.bugs.planting import FOLLOWERS, STALE, Patches, bug, leases
from tests.simulation.plan import Plan
from vaultdb.consensus.driver import Driver
from vaultdb.consensus.process import raft_config
from vaultdb.raft.election import ElectionTimer
from vaultdb.raft.messages import (
    NO_ANSWER,
    Heartbeat,
    HeartbeatResponse,
    TimeoutNow,
)
from vaultdb.raft.node import RaftNode
from vaultdb.raft.protocol import HANDLERS, Protocol
from vaultdb.raft.read_leases import LeaseUpdate
from vaultdb.raft.reads import ReadRounds
from vaultdb.raft.state import RaftConfig, Role
from vaultdb.wire.lease import SharedLease


def _reads_without_term_commit(patches: Patches) -> None:
    def flush(self: Protocol) -> None:
        if self.rounds is not None and self.replication is not None:
            self._serve_reads(self.rounds)
        original(self)

    original = Protocol.flush
    patches.setattr(Protocol, "flush", flush)


@bug(seeds=100, symptom=STALE)
def reads_are_served_before_the_first_commit(patches: Patches) -> None:
    _reads_without_term_commit(patches)


@bug(seeds=100, pinned=2, symptom=STALE)
def reads_join_the_running_round(patches: Patches) -> None:
    original = ReadRounds.add

    def submit(self: ReadRounds, origin: int, context: int) -> None:
        original(self, origin, context)
        if self._running:
            self._running.append(self._waiting.pop())

    patches.setattr(ReadRounds, "add", submit)


@bug(seeds=100, pinned=4, symptom=STALE)
def reads_need_no_round(patches: Patches) -> None:
    def confirm_self(self: ReadRounds, _voter_sets: Any) -> Any:
        confirmed, self._running = self._running, []
        return self._index, confirmed

    patches.setattr(ReadRounds, "confirm_self", confirm_self)


@bug(seeds=1000, pinned=48, symptom=STALE, needs=leases)
def a_lease_counts_from_the_receipt_of_the_answer(patches: Patches) -> None:
    original, original_clock = Protocol.on_heartbeat_response, RaftNode.clock
    received: dict[Protocol, set[int]] = {}

    def on_heartbeat_response(self: Protocol, response: HeartbeatResponse) -> None:
        original(self, response)
        if response.lease_until_us:
            received.setdefault(self, set()).add(response.src)

    def clock(self: RaftNode, now_us: int) -> None:
        original_clock(self, now_us)
        for peer in received.pop(self._protocol, ()):
            if peer in self.progress:
                self.progress[peer].lease_until_us = now_us + self._config.lease_us
                self._protocol.replication._count_promises()

    patches.setitem(HANDLERS[Role.LEADER], HeartbeatResponse, on_heartbeat_response)
    patches.setattr(RaftNode, "clock", clock)


@bug(seeds=200, symptom=STALE, needs=leases)
def a_lease_counts_ticks_that_stall(patches: Patches) -> None:
    def clock(self: RaftNode, _now_us: int) -> None:
        self._protocol.now_us = 1 + self._protocol.ticks * 10_000

    patches.setattr(RaftNode, "clock", clock)


@bug(seeds=200, symptom=STALE, needs=leases)
def a_lease_counts_from_before_the_turn(patches: Patches) -> None:
    """The lease is checked against a time that was read before the loop iteration's requests had arrived."""
    original = Driver.run_once

    def turn(self: Driver, now_ns: int, wall_ms: int, _boot_ns: int) -> None:
        original(self, now_ns, wall_ms, now_ns)

    patches.setattr(Driver, "run_once", turn)


@bug(seeds=1000, pinned=232, symptom=STALE, needs=leases)
def a_promise_counts_time_before_it_was_asked_for(patches: Patches) -> None:
    """Elapsed ticks are applied after the incoming messages, so they shorten a promise that was just made."""
    original = Driver.run_once
    passed: dict[Driver, int] = {}

    def pass_ticks(self: Driver, ticks: int) -> None:
        passed[self] = passed.get(self, 0) + ticks

    def turn(self: Driver, now_ns: int, wall_ms: int, boot_ns: int) -> None:
        original_pass(self, passed.pop(self, 0))
        original(self, now_ns, wall_ms, boot_ns)

    original_pass = Driver.advance_ticks
    patches.setattr(Driver, "advance_ticks", pass_ticks)
    patches.setattr(Driver, "run_once", turn)


@bug(seeds=200, symptom=STALE, needs=leases)
def a_lease_is_longer_than_the_promise(patches: Patches) -> None:
    def longer(node: Any) -> RaftConfig:
        config = raft_config(node)
        return replace(config, lease_us=config.lease_us * 3)

    patches.setattr(simulated_node, "raft_config", longer)


@bug(seeds=1000, pinned=10, symptom=STALE, needs=leases)
def a_lease_lasts_as_the_leaders_settings_say(patches: Patches) -> None:
    """The leader ignores the settings of the nodes that made the promises, which differ during a rolling change."""
    original, original_answered = Protocol.on_heartbeat, Protocol.on_heartbeat_response

    def on_heartbeat(self: Protocol, heartbeat: Heartbeat) -> None:
        original(self, heartbeat)
        if heartbeat.round == NO_ANSWER:
            return
        answer = self.outbox.pop()
        assert isinstance(answer, HeartbeatResponse)
        self.outbox.append(structs.replace(answer, lease_until_us=answer.lease_until_us and heartbeat.lease_from_us))

    def on_heartbeat_response(self: Protocol, response: HeartbeatResponse) -> None:
        until_us = response.lease_until_us and response.lease_until_us + self.config.lease_us
        original_answered(self, structs.replace(response, lease_until_us=until_us))

    patches.setattr(simulated_cluster, "_RECONFIGURED_EVERY", 1)
    for role in FOLLOWERS:
        patches.setitem(HANDLERS[role], Heartbeat, on_heartbeat)
    patches.setitem(HANDLERS[Role.LEADER], HeartbeatResponse, on_heartbeat_response)


@bug(seeds=300, pinned=4, symptom=STALE, needs=leases)
def a_promise_ends_with_the_connection(patches: Patches) -> None:
    original = ElectionTimer.lost_leader

    def lost_leader(self: ElectionTimer) -> None:
        original(self)
        self._promised_ticks = 0

    patches.setattr(ElectionTimer, "lost_leader", lost_leader)


@bug(seeds=3000, pinned=39, symptom=STALE, needs=leases)
def a_promise_is_forgotten_by_a_restart(patches: Patches) -> None:
    original = ElectionTimer.__init__

    def init(self: ElectionTimer, config: RaftConfig, rng: Any, *, may_have_promised: bool) -> None:  # noqa: ARG001
        original(self, config, rng, may_have_promised=False)

    patches.setattr(ElectionTimer, "__init__", init)


@bug(seeds=100, pinned=5, symptom=STALE, needs=leases)
def a_lease_is_kept_while_leadership_is_handed_over(patches: Patches) -> None:
    def has_lease(self: Protocol) -> bool:
        replication = self.replication
        return replication is not None and self.now_us < replication.promised_us

    patches.setattr(Protocol, "has_lease", property(has_lease))


def _shared_leases(plan: Plan) -> bool:
    return plan.shares_leases


@bug(seeds=200, pinned=5, symptom=STALE, needs=_shared_leases)
def the_api_hears_of_commits_when_its_lease_is_renewed(patches: Patches) -> None:
    original = SharedLease.publish
    published: dict[SharedLease, int] = {}

    def publish(self: SharedLease, until_us: int, index: int, committed: int) -> None:
        if published.get(self) != until_us:
            published[self] = until_us
            original(self, until_us, index, committed)

    patches.setattr(SharedLease, "publish", publish)


@bug(seeds=200, pinned=23, symptom=STALE, needs=_shared_leases)
def the_api_does_not_look_at_the_clock(patches: Patches) -> None:
    original = SharedLease.index
    patches.setattr(SharedLease, "index", lambda self, _now_us: original(self, 0))


@bug(seeds=500, pinned=48, symptom=STALE, needs=_shared_leases)
def the_api_keeps_its_lease_while_leadership_is_handed_over(patches: Patches) -> None:
    original = Protocol.take_lease

    def take_lease(self: Protocol) -> LeaseUpdate:
        if self.replication is None or not self.replication.promised_us:
            return original(self)
        return LeaseUpdate(self.replication.promised_us, self.log.commit_index, None)

    patches.setattr(Protocol, "take_lease", take_lease)


@bug(seeds=500, pinned=22, symptom=STALE, needs=leases)
def a_late_order_to_stand_is_obeyed_in_a_later_term(patches: Patches) -> None:
    original = Protocol._answer_stale

    def answer_stale(self: Protocol, message: Any) -> None:
        if isinstance(message, TimeoutNow) and self.role is Role.FOLLOWER:
            self.on_timeout_now(message)
        original(self, message)

    patches.setattr(Protocol, "_answer_stale", answer_stale)
