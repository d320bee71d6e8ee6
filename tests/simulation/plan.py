"""The parameters that a seed selects for its run: the cluster size, the fault rates, and very small limits."""

from __future__ import annotations

import random
from dataclasses import dataclass, replace

from vaultdb import limits

QUEUED_SEEDS = 500_000
"""From this seed up to READ_LEASE_SEEDS, the load includes bursts of asynchronous writes."""
READ_LEASE_SEEDS = 1_000_000
"""From this seed on, followers and learners ask for read leases."""
LEASE_LENGTH_SEEDS = 1_500_000
"""From this seed on, leases change their length. Up to READ_PATH_SEEDS, they also do so at random."""
READ_PATH_SEEDS = 2_000_000
"""From this seed on, the nodes run the real gateway, state machine and cache (read_path)."""
STANDBY_SEEDS = 3_000_000
"""From this seed on, the models are used again, and the cluster has sites, spares and leader priorities."""
LINK_SEEDS = 4_000_000
"""From this seed on, addresses are also exchanged, names resolve late, and single links break."""
DISK_LOSS_SEEDS = 4_500_000
"""From this seed on, the cluster is founded, restored or recovered, and loses one disk at any moment."""
SLOW_LINK_SEEDS = 4_750_000
"""From this seed on, some frames are large, and take long to arrive."""
TRANSACTION_SEEDS = 5_000_000
"""Seeds from this one on run Redis clients against three nodes (transactions/), and use no plan."""


@dataclass(frozen=True)
class Plan:
    """The parameters of one run. Probabilities are per event, and durations are in milliseconds."""

    nodes: int
    """The number of initial voters. Their ids start at 0."""
    spares: int
    """The number of additional nodes that may be added later. Their ids follow those of the voters."""
    pre_vote: bool
    leases: bool
    safety_ms: int
    # Network
    is_fifo: bool
    """If true, each link delivers in order and at most once. Otherwise, Raft messages are reordered and duplicated."""
    delay_ms: tuple[float, float]
    loss: float
    duplication: float
    lateness: float
    """The probability that a message is delayed by up to LATE_MS_MAX."""
    full_queue: float
    """The probability that the send queue to a peer is full at the end of a loop iteration."""
    reconnect_ms: tuple[float, float]
    """The interval between two connection attempts."""
    report_probability: float
    """The probability that the transport reports a broken connection promptly."""
    reset_ms: tuple[float, float]
    """The delay of that report when the peer has crashed."""
    # Disk
    sync_ms: tuple[float, float]
    # Process
    turn_ms: tuple[float, float]
    """The duration of a loop iteration. Inputs that arrive meanwhile wait for the next one."""
    stall: float
    """The probability that the process is paused in the middle of a loop iteration."""
    # Storage
    apply_ms: tuple[float, float]
    flush_ms: float
    cut_ms: float
    """The mean time between two log compactions on a node. Only entries that storage has flushed are removed."""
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
    """The mean time for which links stay blocked."""
    change_ms: float
    """Mean time between two membership changes or transfers."""
    loses_disks: bool
    """If true, disks are wiped or replaced by old copies. The voters then change only by the removal of such nodes."""
    # Limits of the core, in bytes
    append_bytes: int
    inflight_bytes: int
    inflight_appends: int
    uncommitted_bytes: int
    memory_bytes: int
    promotion_lag: int
    read_leases: bool = False
    queued_bursts: bool = False
    reports_links: bool = False
    """If false, followers do not tell the leader of their broken links, as in older releases."""
    random_lengths: bool = False
    """If true, the length of leases jumps, and each node has a different limit for it."""
    two_releases: bool = False
    """If true, the nodes with even ids have leases of a fixed length, and the cluster uses the formats of 0.6.0."""
    large_frames: float = 0.0
    """The probability that a frame with a payload is large, and occupies its link for LARGE_FRAME_MS."""

    @property
    def shares_leases(self) -> bool:
        """Whether the api serves reads under the lease in shared memory. Without read leases, only the seeds with the
        most clients do this.
        """
        return self.read_leases or (self.leases and self.clients == 12)

    @staticmethod
    def draw(rng: random.Random, seed: int = 0) -> Plan:
        plan = Plan._draw(rng)
        if seed < READ_LEASE_SEEDS:
            return replace(plan, queued_bursts=seed >= QUEUED_SEEDS)
        # Only nearby nodes get a lease, and leases are so short that faults must be frequent and brief to hit one. Calm
        # runs have few faults apart from the ambushes, which then hit a healthy cluster.
        is_calm = rng.random() < 0.4
        random_lengths = LEASE_LENGTH_SEEDS <= seed < READ_PATH_SEEDS
        return replace(
            plan,
            read_leases=True,
            random_lengths=random_lengths,
            two_releases=random_lengths and seed % 7 == 0,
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
        is_fast = rng.random() < 0.35  # in a fast run, most events fit within one lease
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
            report_probability=rng.choice((0.3, 0.9)),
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
LARGE_FRAME_MS = (200.0, 1_500.0)


def undisturbed(round_trip_ms: float) -> Plan:
    """Return a plan without faults or load, with the given round-trip time between nodes."""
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
        report_probability=1.0,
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
