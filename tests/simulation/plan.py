"""What a seed chose for its run: how many nodes, how hostile a world, how tiny the limits."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from vaultdb import limits

READ_LEASE_SEEDS = 1_000_000
"""From this seed on, followers and learners ask for read leases."""
READ_PATH_SEEDS = 2_000_000
"""From this seed on, the nodes run the real gateway, state machine and cache (read_path)."""


@dataclass(frozen=True)
class Plan:
    """Probabilities are per event; durations in milliseconds."""

    nodes: int
    """Voters at the start; ids from 0."""
    spares: int
    """Members to come: nodes with the ids that follow, which nobody has invited yet."""
    pre_vote: bool
    leases: bool
    safety_ms: int
    # Network
    is_fifo: bool
    """Messages of one link arrive in order and once, as on a connection; else Raft's are shuffled and doubled too."""
    delay_ms: tuple[float, float]
    loss: float
    duplication: float
    lateness: float
    """That a message takes up to LATE_MS_MAX."""
    full_queue: float
    """That the send queue to a peer is full at the end of a turn."""
    reconnect_ms: tuple[float, float]
    """From one attempt to connect to the next."""
    is_told: float
    """That the transport tells of a broken connection soon."""
    reset_ms: tuple[float, float]
    """Until it does so, where the other end has died."""
    # Disk
    sync_ms: tuple[float, float]
    # Process
    turn_ms: tuple[float, float]
    """How long a turn of the loop takes: what arrives meanwhile is for the next."""
    stall: float
    """That a turn stops in its middle for a while."""
    # Storage
    apply_ms: tuple[float, float]
    flush_ms: float
    cut_ms: float
    """Mean time between two log cuts of a node, below what its storage has flushed."""
    # Load
    clients: int
    keys: int
    think_ms: float
    reads: float
    queued: float
    # Faults
    fault_ms: float
    """Mean time between two faults."""
    partition_ms: float
    """Mean time that blocked links stay so."""
    change_ms: float
    """Mean time between two membership changes or transfers."""
    loses_disks: bool
    """Disks are wiped and old copies put back; then nobody changes the voters, but to remove who is lost."""
    # Limits of the core, in bytes
    append_bytes: int
    inflight_bytes: int
    inflight_appends: int
    uncommitted_bytes: int
    memory_bytes: int
    promotion_lag: int
    read_leases: bool = False

    @property
    def shares_leases(self) -> bool:
        """The leader's api answers reads by the lease that it is shown. In the seeds with most clients."""
        return self.read_leases or (self.leases and self.clients == 12)

    @staticmethod
    def draw(rng: random.Random, seed: int = 0) -> Plan:
        plan = Plan._draw(rng)
        if seed < READ_LEASE_SEEDS:
            return plan
        # Only near nodes get a lease, and a lease ends so soon that faults must be frequent and quick to meet one. In
        # calm runs there are hardly any faults but the ambushes, which then meet a healthy cluster.
        is_calm = rng.random() < 0.4
        return replace(
            plan,
            read_leases=True,
            leases=True,
            pre_vote=rng.random() < 0.6,
            safety_ms=4_000,
            delay_ms=rng.choice(((0.1, 1.0), (0.1, 1.0), (0.5, 5.0))),
            reconnect_ms=(1.0, 8.0),
            sync_ms=rng.choice(((0.1, 1.0), (0.1, 1.0), (1.0, 12.0))),
            turn_ms=(0.02, 0.2),
            clients=4,
            keys=4,
            reads=rng.choice((0.5, 0.8, 0.98)),
            fault_ms=4_000.0 if is_calm else rng.choice((250.0, 500.0)),
            partition_ms=200.0,
            change_ms=4_000.0 if is_calm else rng.choice((250.0, 1000.0)),
        )

    @staticmethod
    def _draw(rng: random.Random) -> Plan:
        append_bytes = rng.choice((40, 100, 400))
        is_fast = rng.random() < 0.35  # then most happens within a lease
        return Plan(
            nodes=rng.choice((3, 3, 5)),
            spares=rng.choice((1, 3, 6)),
            pre_vote=rng.random() < 0.85,
            leases=rng.random() < 0.8,
            safety_ms=rng.choice((8_000, 12_000)),
            is_fifo=rng.random() < 0.4,
            delay_ms=(0.1, 1.0) if is_fast else rng.choice(((0.1, 1.0), (0.5, 8.0), (2.0, 40.0))),
            loss=rng.choice((0.0, 0.01, 0.08)),
            duplication=rng.choice((0.0, 0.02, 0.1)),
            lateness=rng.choice((0.0, 0.005, 0.02)),
            full_queue=rng.choice((0.0, 0.0, 0.01)),
            reconnect_ms=(1.0, 8.0) if is_fast else (5.0, 60.0),
            is_told=rng.choice((0.3, 0.9)),
            reset_ms=(0.1, 5.0),
            sync_ms=(0.1, 1.0) if is_fast else rng.choice(((0.1, 1.0), (1.0, 12.0), (1.0, 60.0))),
            turn_ms=(0.02, 0.2) if is_fast else rng.choice(((0.02, 0.2), (0.1, 3.0))),
            stall=rng.choice((0.0, 0.0005, 0.002)),
            apply_ms=rng.choice(((0.1, 2.0), (1.0, 30.0))),
            flush_ms=rng.choice((60.0, 400.0)),
            cut_ms=rng.choice((250.0, 1000.0, 4000.0)),
            clients=rng.choice((4, 8, 12)),
            keys=rng.choice((1, 2, 4)),
            think_ms=rng.choice((5.0, 40.0)),
            reads=rng.choice((0.3, 0.6, 0.8, 0.98)),
            queued=rng.choice((0.0, 0.1)),
            fault_ms=rng.choice((250.0, 600.0, 1500.0)),
            partition_ms=rng.choice((200.0, 800.0)),
            change_ms=rng.choice((100.0, 250.0, 1000.0)),
            loses_disks=rng.random() < 0.25,
            append_bytes=append_bytes,
            inflight_bytes=append_bytes * rng.choice((2, 6)),
            inflight_appends=rng.choice((2, 8)),
            uncommitted_bytes=rng.choice((400, 2000)),
            memory_bytes=rng.choice((100, 600)),
            promotion_lag=rng.choice((1, 20)),
        )


LATE_MS_MAX = 1_500


def undisturbed(round_trip_ms: float) -> Plan:
    """Everything is in order, but the nodes are so far apart."""
    delay_ms = (0.475 * round_trip_ms, 0.525 * round_trip_ms)
    return Plan(
        nodes=5,
        spares=0,
        pre_vote=True,
        leases=True,
        safety_ms=0,
        is_fifo=True,
        delay_ms=delay_ms,
        loss=0.0,
        duplication=0.0,
        lateness=0.0,
        full_queue=0.0,
        reconnect_ms=(5.0, 60.0),
        is_told=1.0,
        reset_ms=delay_ms,
        sync_ms=(0.2, 2.0),
        turn_ms=(0.1, 0.5),
        stall=0.0,
        apply_ms=(0.1, 2.0),
        flush_ms=400.0,
        cut_ms=4_000.0,
        clients=0,
        keys=1,
        think_ms=1.0,
        reads=0.0,
        queued=0.0,
        fault_ms=1.0,
        partition_ms=1.0,
        change_ms=1.0,
        loses_disks=False,
        append_bytes=limits.APPEND_BYTES_MAX,
        inflight_bytes=limits.INFLIGHT_BYTES_MAX,
        inflight_appends=limits.INFLIGHT_APPENDS_MAX,
        uncommitted_bytes=limits.UNCOMMITTED_BYTES_MAX,
        memory_bytes=limits.MIB,
        promotion_lag=64,
    )
