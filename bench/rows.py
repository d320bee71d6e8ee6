"""The rows of `make bench`: a YCSB workload, and the way in which clients send it."""

from __future__ import annotations

from typing import NamedTuple

from vaultdb.cli import workloads

PUT, POST = "PUT", "POST /key"
WORKLOADS = workloads.WORKLOADS | dict.fromkeys((PUT, POST), workloads.Workload({workloads.UPDATE: 1.0}))
"""Those of YCSB, and updates alone, in VaultDB's two forms."""


class Way(NamedTuple):
    """A way for users to reach the store."""

    name: str
    protocol: str
    """The protocol of the store that VaultDB is compared with. VaultDB supports all of them."""
    connections: int
    pipeline: int = 1
    by_client: bool = False
    """Whether a Python client is used: VaultDB's, or redis-py."""


HTTP = Way("HTTP, 64 connections", "http", 64)
HTTP_FEW = Way("HTTP, 32 connections", "http", 32)
HTTP_MANY = Way("HTTP, 128 connections", "http", 128)
HTTP_LONE = Way("HTTP, one connection", "http", 1)
REDIS = Way("Redis' protocol, 64 connections", "redis", 64)
REDIS_PIPELINED = Way("Redis' protocol, 64 connections, 16 commands pipelined", "redis", 64, pipeline=16)
CLIENT = Way("Python clients, 64 calls open", "redis", 64, by_client=True)


class Row(NamedTuple):
    way: Way
    workload: str
    level: str = "linearizable"
    """The consistency of reads: "linearizable", "stale", or "log", which goes through the leader's log."""
    distribution: str = "zipfian"
    """"zipfian", "uniform", or "once", with which no record is read twice."""

    def __str__(self) -> str:
        level = {"linearizable": "", "stale": ", stale", "log": ", through the log"}[self.level]
        return self.workload + level + {"zipfian": "", "uniform": ", uniform", "once": ", cold"}[self.distribution]


COLD = Row(HTTP, "C", distribution="once")
"""Measured first, before any node has read a record."""
ROWS = (
    *(Row(HTTP, name) for name in "ABC"),
    Row(HTTP, "C", distribution="uniform"),
    Row(HTTP, "C", "stale"),
    Row(HTTP, "C", "log"),
    Row(HTTP_LONE, "A"),
    *(Row(REDIS, name) for name in "ABC"),
    *(Row(REDIS_PIPELINED, name) for name in "ABC"),
    Row(REDIS_PIPELINED, "C", distribution="uniform"),
    Row(REDIS_PIPELINED, "C", "stale"),
    *(Row(CLIENT, name) for name in "ABC"),
)
ROWS_FULL = (
    *(Row(HTTP, name) for name in "DEF"),
    Row(HTTP, PUT),
    *(
        Row(way, *what)
        for way in (HTTP_FEW, HTTP_MANY)
        for what in (["A"], ["B"], ["C"], ["C", "stale"], [PUT], [POST])
    ),
    Row(HTTP_LONE, PUT),
    *(Row(REDIS, name) for name in "DF"),  # Redis has no ordered keys to scan
    *(Row(CLIENT, name) for name in "DEF"),
)
