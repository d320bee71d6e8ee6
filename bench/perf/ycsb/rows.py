"""Defines the rows that `make bench` measures. Each combines a YCSB workload with a client setup."""

from __future__ import annotations

from typing import NamedTuple

from vaultdb.cli.data import workloads

PUT, POST, BOOKING, FIXED = "PUT", "POST /key", "transaction", "2,000 reads and 200 writes a second"
STEADY = "2,000 reads and 1,000 writes a second"
WORKLOADS = {
    **workloads.WORKLOADS,
    **dict.fromkeys((PUT, POST, BOOKING), workloads.YcsbWorkload({workloads.UPDATE: 1.0})),
    FIXED: workloads.YcsbWorkload({workloads.READ: 2_000 / 2_200, workloads.UPDATE: 200 / 2_200}),
    STEADY: workloads.YcsbWorkload({workloads.READ: 2 / 3, workloads.UPDATE: 1 / 3}),
}
"""The standard YCSB workloads, three that only write (with PUT, with `POST /key`, and with a transaction that books a
fill), and the mixes that are sent at a fixed rate.
"""


class ClientSetup(NamedTuple):
    """The protocol, concurrency and pipelining with which clients send a workload."""

    name: str
    protocol: str
    """The protocol, "http" or "redis". VaultDB speaks both. Its HTTP is compared with etcd's gRPC, and its Redis
    protocol with Redis and Valkey.
    """
    connections: int
    pipeline: int = 1
    by_client: bool = False
    """Whether a Python client is used: VaultDB's, or redis-py."""
    rate: int = 0
    """The requests per second, or 0 for as many as possible."""
    to_leader: bool = False
    """Whether all requests go to the leader, instead of being spread over the nodes."""
    is_random: bool = False
    """Whether the `rate` is sent at random times, with separate connections for reads and writes."""


HTTP = ClientSetup("HTTP, 64 connections", "http", 64)
HTTP_LEADER = ClientSetup("HTTP, 256 connections to the leader", "http", 256, to_leader=True)
HTTP_SINGLE = ClientSetup("HTTP, one connection", "http", 1)
HTTP_STEADY = ClientSetup("HTTP, steady load", "http", 400, rate=2_200, is_random=True)
REDIS = ClientSetup("Redis, 64 connections", "redis", 64)
REDIS_PIPELINED = ClientSetup("Redis, 64 pipelines of 16", "redis", 64, pipeline=16)
CLIENT = ClientSetup("Python, 64 calls in flight", "redis", 64, by_client=True)


class YcsbRow(NamedTuple):
    """One benchmark case, which makes one row of the result table: a workload, and how clients send it."""

    setup: ClientSetup
    workload: str
    level: str = "linearizable"
    """The consistency of reads: "linearizable", "stale", or "log", which goes through the leader's log."""
    distribution: str = "zipfian"
    """How keys are chosen: "zipfian" or "uniform"."""

    @property
    def takes_leases(self) -> bool:
        """Whether the row has linearizable reads, for which VaultDB's nodes take read leases."""
        return self.level == "linearizable" and self.workload not in (PUT, POST, BOOKING)

    @property
    def needs_waitaof(self) -> bool:
        """Whether the row writes over the Redis protocol with our load generator, which can send WAITAOF."""
        return self.setup.protocol == "redis" and not self.setup.by_client and self.workload != "C"

    def __str__(self) -> str:
        level = {"linearizable": "", "stale": ", stale", "log": ", through the log"}[self.level]
        return self.workload + level + {"zipfian": "", "uniform": ", uniform"}[self.distribution]


ROWS = (
    *(YcsbRow(HTTP, name) for name in "ABC"),
    YcsbRow(HTTP, "C", distribution="uniform"),
    YcsbRow(HTTP, "C", "stale"),
    YcsbRow(HTTP, "C", "log"),
    YcsbRow(HTTP, PUT),
    YcsbRow(HTTP_SINGLE, "A"),
    YcsbRow(HTTP_SINGLE, PUT),
    *(YcsbRow(HTTP_LEADER, name) for name in (PUT, POST, BOOKING)),
    *(YcsbRow(REDIS, name) for name in "ABC"),
    *(YcsbRow(REDIS_PIPELINED, name) for name in "ABC"),
    YcsbRow(REDIS_PIPELINED, PUT),
    YcsbRow(REDIS_PIPELINED, "C", distribution="uniform"),
    YcsbRow(REDIS_PIPELINED, "C", "stale"),
    *(YcsbRow(CLIENT, name) for name in "ABC"),
)
PIPELINED_READS, HTTP_READS = (YcsbRow(setup, "C", distribution="uniform") for setup in (REDIS_PIPELINED, HTTP))
PIPELINED_WRITES, HTTP_WRITES, SINGLE_WRITES = (
    YcsbRow(setup, PUT, distribution="uniform") for setup in (REDIS_PIPELINED, HTTP_LEADER, HTTP_SINGLE)
)
STEADY_LOAD = YcsbRow(HTTP_STEADY, FIXED, distribution="uniform")
SUMMARY = {
    PIPELINED_READS: "Reads/s, 64 pipelines of 16",
    HTTP_READS: "Reads/s, 64 connections",
    STEADY_LOAD: "latency (ms), median / p99 / p99.9",
    YcsbRow(HTTP, "A"): "50% reads and 50% writes per second, 64 connections",
    SINGLE_WRITES: "Writes/s, one connection",
    HTTP_WRITES: "Writes/s, 256 connections to the leader",
    PIPELINED_WRITES: "Writes/s, 64 pipelines of 16",
}
"""The rows of the summary table, with their titles. They are measured on all stores, each of which uses its own
protocol if it does not speak that of the row.
"""
FEATURE_ROWS = (YcsbRow(HTTP, "C"), YcsbRow(HTTP, PUT))
"""The reads and the writes with which the cost of optional features is measured."""
ROWS_FULL = (
    *(YcsbRow(HTTP, name) for name in "DEF"),
    *(YcsbRow(REDIS, name) for name in "DF"),  # Redis has no ordered keys to scan
    *(YcsbRow(CLIENT, name) for name in "DEF"),
    STEADY_LOAD,
    YcsbRow(HTTP_STEADY._replace(rate=3_000), STEADY, distribution="uniform"),
)
