"""Simulates a whole cluster for one seed, first with faults and then without."""

from __future__ import annotations

import random
from collections import Counter
from dataclasses import replace
from functools import lru_cache
from unittest.mock import patch

from bench.checkers.linearizability import Verdict, partition, search
from bench.checkers.shrink import counterexample
from bench.checkers.timeline import render
from tests.simulation.changes import Administrator
from tests.simulation.checkers import (
    Checks,
    CommitSafety,
    ElectionSafety,
    FreshReads,
    Ledger,
    LogMatching,
    LogTimes,
    TruthfulDurability,
    Violation,
)
from tests.simulation.clients import Client, Numbers
from tests.simulation.history import HistoryChecker, Operation
from tests.simulation.lease_ambushes import LeaseAmbushes
from tests.simulation.leases import ReadLeaseChecker
from tests.simulation.liveness import Liveness
from tests.simulation.nemesis import Nemesis
from tests.simulation.network import Network
from tests.simulation.node import Member
from tests.simulation.plan import LEASE_LENGTH_SEEDS, Plan
from tests.simulation.queued_writes import send_bursts
from tests.simulation.snapshots import Transfers
from tests.simulation.world import World
from vaultdb import versions
from vaultdb.config import ApiSettings, Config, NodeAddress, NodeConfig, RaftSettings
from vaultdb.raft.messages import LongLeaseHeartbeat, NodeId
from vaultdb.raft.state import RaftConfig, lease_us_max
from vaultdb.runtime.clock import NS_PER_MS

LEADER_WAIT_MS = 700
REQUEST_TIMEOUT_MS = 2_000
_RECONFIGURED_EVERY = 7
"""One in this many seeds simulates a rolling change of the lease settings."""


@lru_cache
def address(node: NodeId) -> NodeAddress:
    return NodeAddress(
        id=node,
        name=f"node{node}",
        host="127.0.0.1",
        http_port=1000 + node,
        peer_port=2000 + node,
        native_port=3000 + node,
    )


@lru_cache
def configuration(first: int, joining: NodeId | None, raft: RaftSettings) -> Config:
    """Return a configuration with `first` initial members, and optionally a node that joins later."""
    nodes = [*range(first), joining] if joining is not None else [*range(first)]
    return Config(
        nodes=tuple(address(node) for node in nodes),
        data_dir="/nowhere",
        raft=raft,
        api=ApiSettings(leader_wait_ms=LEADER_WAIT_MS, request_timeout_ms=REQUEST_TIMEOUT_MS),
    )


def _reconfigured(config: RaftConfig, rng: random.Random) -> RaftConfig:
    """Simulate a rolling change of settings, by choosing a new duration of lease promises at each start of a node."""
    promise_ticks = rng.choice((3, config.election_ticks_min))
    tick_us = RaftSettings().tick_ms * 1_000
    return replace(config, promise_ticks=promise_ticks, lease_us=lease_us_max(promise_ticks, tick_us))


class Cluster:
    """Runs one seed. `run` raises Violation, or any exception from a driver or core."""

    def __init__(
        self,
        seed: int,
        *,
        keep_all: bool = False,
        ttl_ms: int = 0,
        is_read: bool = True,
        plan: Plan | None = None,
        raft: RaftSettings | None = None,
    ) -> None:
        """Set up the cluster.

        If `ttl_ms` is set, every write expires after that time, which makes the leader append entries for the expiry.
        If `is_read` is false, the drivers assume that there are no readers, and pass commits to storage in delayed
        batches. `plan` replaces the seed's random plan, and `raft` replaces the default settings.
        """
        self.seed = seed
        self.ttl_ms = ttl_ms
        self.is_read = is_read
        self.world = World(seed, keep_all=keep_all)
        self.plan = plan or Plan.draw(self.world.rng, seed)
        self._raft = raft or RaftSettings(pre_vote=self.plan.pre_vote, leases=self.plan.leases)
        self._operator = random.Random(seed) if self.plan.leases and (seed + 1) % _RECONFIGURED_EVERY == 0 else None
        self.network = Network(self.world, self.plan)
        self.members: dict[NodeId, Member] = {}
        self.checks = Checks(
            ElectionSafety(),
            LogMatching(),
            CommitSafety(self.members),
            TruthfulDurability(),
            FreshReads(),
            Ledger(LogTimes()),
        )
        self.read_leases = ReadLeaseChecker(self.checks)
        self.network.on_sent = self._sent
        self.transfers = Transfers(self.world, self.members, lambda src, dst: (src, dst) not in self.network.blocked)
        self.snapshots_installed = self.writes_collected = self.long_leases = 0
        for node in range(self.plan.nodes):
            self._add(self._config(None).node(node))
        for node in range(self.plan.nodes, self.plan.nodes + self.plan.spares):
            self._add(self._config(node).node(node, joins=True))
        self.history: list[Operation] = []
        self.history_checker = HistoryChecker()
        self.numbers = Numbers()
        self.clients = [self.client(number) for number in range(self.plan.clients)]
        self.nemesis = Nemesis(self)
        self.network.on_late_order = self.nemesis.ambushes.on_late_order
        self._lease_ambushes = LeaseAmbushes(self)
        self.administrator = Administrator(self)
        self.keys = self.undecided_keys = 0

    def _config(self, joining: NodeId | None) -> Config:
        return configuration(self.plan.nodes, joining, self._raft)

    def _add(self, node: NodeConfig) -> None:
        self.members[node.id] = self.network.endpoints[node.id] = Member(node, self)

    def client(self, number: int) -> Client:
        return Client(
            number,
            self.world,
            self.plan,
            self.servers,
            self.history_checker,
            self.history,
            self.numbers,
        )

    def limited(self, config: RaftConfig) -> RaftConfig:
        """Apply the plan's limits to the configuration of a node that is starting."""
        plan = self.plan
        if self._operator is not None:
            config = _reconfigured(config, self._operator)
        if self.seed < LEASE_LENGTH_SEEDS or (plan.two_releases and config.id % 2 == 0):
            config = replace(config, promise_ticks_max=0)
        elif plan.random_lengths:
            config = replace(config, promise_ticks_max=self.world.rng.choice((0, 15, 30, 100, 100)))
        return replace(
            config,
            append_bytes_max=plan.append_bytes,
            inflight_bytes_max=plan.inflight_bytes,
            inflight_appends_max=plan.inflight_appends,
            uncommitted_bytes_max=plan.uncommitted_bytes,
            log_memory_bytes=plan.memory_bytes,
            promotion_lag_max=plan.promotion_lag,
        )

    def run(self) -> None:
        previous = versions.NEWEST._replace(peers=versions.PEERS_WITH_READ_LEASES)
        with patch.object(versions, "NEWEST", previous if self.plan.two_releases else versions.NEWEST):
            self._run()

    def _run(self) -> None:
        self.world.note(f"plan {self.plan}")
        self._start_nodes()
        for client in self.clients:
            client.begin()
        if self.plan.queued_bursts:
            send_bursts(self)
        self.nemesis.begin()
        self.administrator.begin()
        self.world.run_until(self.plan.safety_ms * NS_PER_MS)
        self._heal()
        self._check_liveness()
        self._check_history()

    def _start_nodes(self) -> None:
        for node in range(self.plan.nodes):
            self.members[node].start()

    def _check_liveness(self) -> None:
        Liveness(self).check()

    def restart(self, member: Member) -> None:
        if not member.is_up:
            member.start()

    def servers(self) -> list[Member]:
        """Return the nodes that clients may contact: usually the members known to a leader, and occasionally all
        nodes.
        """
        members = list(self.members.values())
        known = {node for member in members if member.is_leader for node in member.raft.membership.nodes}
        if not known or self.world.chance(0.03):
            return members
        return [self.members[node] for node in sorted(known)]

    def unstarted_nodes(self) -> list[NodeId]:
        return [node for node, member in self.members.items() if not member.incarnation]

    def _sent(self, src: NodeId, item: object) -> None:
        member = self.members[src]
        if isinstance(item, LongLeaseHeartbeat):
            self.long_leases += 1
            if self.plan.two_releases:
                raise Violation(f"n{src} asked for a long lease, for which the previous release drops the whole frame")
        if not member.is_lost:
            self.checks.elections.on_sent(item)
        self.checks.durability.on_sent(item, member.disk)
        self.nemesis.ambushes.on_sent(member, item)
        if self.plan.read_leases:
            self._lease_ambushes.on_sent(member, item)

    def _heal(self) -> None:
        self.world.note("everything heals")
        self.nemesis.is_over = self.administrator.is_over = True
        self.administrator.remove_the_lost()
        self.network.is_hostile = self.transfers.is_hostile = False
        self.network.heal_links()
        for client in self.clients:
            client.is_stopped = True
        for member in self.members.values():
            member.paused_until_ns = 0
            member.storage.stalled_until_ns = 0
            member.pace.slowness = 1.0
            if member.is_up:
                member.writer.release()
            elif member.incarnation:
                member.start()

    def _check_history(self) -> None:
        histories = partition(self.history)
        self.keys = len(histories)
        for operations in histories:
            verdict = search(operations)
            self.undecided_keys += verdict is Verdict.UNDECIDED
            if verdict is Verdict.NOT_LINEARIZABLE:
                raise Violation(render(counterexample(operations)))

    def figures(self) -> Counter[str]:
        """Return the run's statistics for the summary."""
        checks = self.checks
        return (
            Counter(
                {
                    "events": self.world.events_total,
                    "simulated_ns": self.world.now_ns,
                    "terms_led": checks.elections.terms_led,
                    "entries": checks.commits.commit_index,
                    "commands": checks.ledger.commands,
                    "writes_collected": self.writes_collected,
                    "due_entries": checks.times.empty_entries,
                    "expired": max(member.storage.state.expired for member in self.members.values()),
                    "reads_confirmed": checks.reads.confirmed,
                    "reads_by_lease": checks.reads.by_lease,
                    "reads_without_question": sum(m.api.leased_total for m in self.members.values() if m.incarnation),
                    "reads_by_marks": checks.reads.by_marks,
                    "long_leases": self.long_leases,
                    "operations": len(self.history),
                    "answered": sum(operation.returned_ns is not None for operation in self.history),
                    "crashes": sum(member.incarnation - 1 for member in self.members.values()),
                    "logs_cut": sum(member.disk.image.base_index > 0 for member in self.members.values()),
                    "snapshots_installed": self.snapshots_installed,
                    "messages": self.network.sent_total,
                    "large_frames": self.network.large_total,
                    "keys": self.keys,
                    "undecided_keys": self.undecided_keys,
                }
            )
            + Counter({f"fault_{name}": count for name, count in self.nemesis.counts.items()})
            + Counter(self.administrator.counts)
        )
