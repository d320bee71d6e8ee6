"""Measures the promised rates and latencies, with the load generator and the client setups of the YCSB benchmark."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple

import psutil

from bench.faults.process_kills import PROCESSES, wait_until_served
from bench.harness.builds import PROGRAM
from bench.harness.cluster import LocalCluster, wait_until
from bench.load.dialects import (
    KEYS_PER_REQUEST,
    KINDS,
    Dialect,
    HttpDialect,
    HttpQueuedDialect,
    RespDialect,
    WorkloadOperation,
    key_of,
)
from bench.load.player import PlayResult, RequestTape, TapeRequest, compile_player
from bench.perf.ycsb.main import KEYS, operations, request_tape
from bench.perf.ycsb.rows import (
    FIXED,
    HTTP,
    HTTP_SINGLE,
    HTTP_STEADY,
    HTTP_WRITES,
    PIPELINED_READS,
    PIPELINED_WRITES,
    PUT,
    REDIS_PIPELINED,
    SINGLE_WRITES,
    STEADY_LOAD,
    ClientSetup,
    YcsbRow,
)
from bench.perf.ycsb.systems import KEEP_UNUSED_CONNECTIONS
from bench.promises.report import MissingTool, Overloaded, Result, Violation
from bench.promises.safety import verify_overwrites
from vaultdb.cli.data.workloads import READ, UPDATE
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

READS = "C"
"""The YCSB workload that only reads."""
RATE_S, SINGLE_S, STEADY_S = 4.0, 2.0, 8.0
"""The durations of a full load of reads, of one client's load, and of the steady load."""
WRITE_RATE_S = 12.0
"""The duration of a full load of writes: the default `storage.flush_interval_ms`, and time for the flush itself."""
_SINGLE_UNCACHED_READS = 2_000
_UNSERVED = re.compile(r"[\d,]+ requests failed: (HTTP/1.1 (429|503|504)|-(TRYAGAIN|CLUSTERDOWN|UNKNOWN (?!internal)))")

_WRITES, _CACHED, _WRITE = "10,000 writes a second", "A cached read under 1 ms", "A write within 15 ms"
_UNCACHED, _FOLLOWERS = "A read from RocksDB under 2 ms", "Follower reads give 15 times the throughput"
_SINGLE, _STEADY = "one client: at a follower", "steady load: 2,000 reads and 200 writes a second"
ROWS = (
    (_WRITES, "asynchronous: 256 connections to the leader"),
    (_WRITES, "pipelined: committed, 64 pipelines of 16"),
    (_WRITES, "one at a time: committed, 256 connections to the leader"),
    ("150,000 reads a second", "pipelined: linearizable, 64 pipelines of 16 to five nodes"),
    (_FOLLOWERS, "one at a time: 64 connections, against reads through the leader's log"),
    (_FOLLOWERS, "pipelined: 64 pipelines of 16, against reads through the leader's log"),
    *((promise, load) for promise in (_CACHED, _UNCACHED, _WRITE) for load in (_SINGLE, _STEADY)),
)


class Measurement(NamedTuple):
    """The result of one load, from which all tables take their figures."""

    played: PlayResult
    cpu_us: list[list[float]]
    """For each node, beginning with the leader, the CPU time per request of each of PROCESSES."""
    flushes: float
    """The number of flushes per node during a full load of writes, or 0 for other loads."""


def duration_s(load: YcsbRow) -> float:
    if load.setup.rate:
        return STEADY_S
    if load.setup.connections == 1:
        return SINGLE_S
    return WRITE_RATE_S if load.workload == PUT else RATE_S


class LoadedCluster:
    """Fills a running cluster with KEYS keys, and sends it loads. These may raise Violation or Overloaded."""

    def __init__(self, cluster: LocalCluster, player: Path) -> None:
        self.cluster = cluster
        self._player = player
        self.keys = [key_of(record) for record in range(KEYS)]
        self.workloads = {
            name: operations(YcsbRow(HTTP_SINGLE, name, distribution="uniform"), KEYS, KEYS)
            for name in (READS, PUT, FIXED)
        }
        groups = (self.keys[at : at + KEYS_PER_REQUEST] for at in range(0, KEYS, KEYS_PER_REQUEST))
        writes = [TapeRequest(0, HttpDialect().write(group)) for group in groups]
        self.play(HTTP, RequestTape(player, "http", writes, connections=8), 0)
        self.applied_revision()

    def followers(self) -> list[int]:
        return sorted(set(range(self.cluster.nodes)) - {self.cluster.leader()})

    def applied_revision(self) -> int:
        """Wait until every node has applied all acknowledged writes, and return the revision."""
        for node in range(self.cluster.nodes):
            wait_until_served(self.cluster, node)
        return int(self.cluster.full_status(0)["revision"])

    def storage_figures(self, name: str) -> list[Any]:
        """Return a field of the storage process's status for each node."""
        return [self.cluster.full_status(node)["storage"][name] for node in range(self.cluster.nodes)]

    def flushes(self) -> int:
        return sum(counters["flushes_total"] for counters in self.storage_figures("counters"))

    def wait_until_flushed(self) -> None:
        """Wait until every node has flushed the writes that have been applied so far."""
        index = max(self.storage_figures("applied_index"))
        wait_until(lambda: min(self.storage_figures("flushed_index")) >= index, "all nodes flush", poll_ms=200)

    def tape(
        self, setup: ClientSetup, work: str | list[WorkloadOperation], dialect: Dialect | None = None
    ) -> RequestTape:
        """Encode `work`, which is the name of a workload or a list of operations."""
        dialect = dialect or (HttpDialect() if setup.protocol == "http" else RespDialect())
        return request_tape(self._player, setup, dialect, self.workloads[work] if isinstance(work, str) else work)

    def play(self, setup: ClientSetup, tape: RequestTape, seconds: float, nodes: Sequence[int] = ()) -> PlayResult:
        """Send the tape to `nodes`. By default, a single client uses a follower, and others do as `setup` says."""
        if setup.to_leader:
            nodes = [self.cluster.leader()]
        elif not nodes:
            nodes = self.followers() if setup.connections == 1 else range(self.cluster.nodes)
        port = "http" if setup.protocol == "http" else "native"
        played = tape.play([self.cluster.ports(node)[port] for node in nodes], seconds)
        if wrong := [fault for fault in played.faults if not _UNSERVED.match(fault)]:
            raise Violation(wrong[0])
        if played.faults:
            self.applied_revision()  # The cluster must recover.
            raise Overloaded(f"{played.faults[0].partition(':')[0]} ({_busy(played)})")
        return played

    def run(self, setup: ClientSetup, work: str | list[WorkloadOperation], seconds: float) -> PlayResult:
        return self.play(setup, self.tape(setup, work), seconds)

    def measure(self, load: YcsbRow, dialect: Dialect | None = None, seconds: float = 0.0) -> Measurement:
        """Send a load for `seconds`, or for its usual duration."""
        work = load.workload if load.distribution == "uniform" else operations(load, KEYS, KEYS)
        tape, seconds = self.tape(load.setup, work, dialect), seconds or duration_s(load)
        if is_write_rate := load in (HTTP_WRITES, PIPELINED_WRITES):
            self.wait_until_flushed()
        nodes = [self.cluster.pids(node) for node in (self.cluster.leader(), *self.followers())]
        before_s = {pid: _cpu_s(pid) for pids in nodes for pid in pids.values()}
        if is_write_rate:
            played, flushes = self._write(load.setup, tape, seconds, is_queued=isinstance(dialect, HttpQueuedDialect))
        else:
            played, flushes = self.play(load.setup, tape, seconds), 0.0
        cost_us = {pid: 1e6 * (_cpu_s(pid) - used_s) / played.answers for pid, used_s in before_s.items()}
        return Measurement(played, [[cost_us[pids[name]] for name in PROCESSES] for pids in nodes], flushes)

    def _write(
        self, setup: ClientSetup, tape: RequestTape, seconds: float, *, is_queued: bool
    ) -> tuple[PlayResult, float]:
        """Count the writes by the revisions that they add, over the time until all nodes have applied them. Return
        that result, and the number of flushes per node.
        """
        term, flushes = self.cluster.full_status(0)["term"], self.flushes()
        before, begun_ns = self.applied_revision(), monotonic_ns()
        played = self.play(setup, tape, seconds)
        acknowledged, applied = played.answers, self.applied_revision() - before
        seconds = (monotonic_ns() - begun_ns) / NS_PER_S
        flushes = self.flushes() - flushes
        # Asynchronous writes are guaranteed only as long as the leader stays the same.
        may_differ = is_queued and self.cluster.full_status(0)["term"] != term
        if applied != acknowledged and not may_differ:
            raise Violation(f"{acknowledged:,} writes were acknowledged, but {applied:,} were applied")
        kinds = {kind: times._replace(answered=applied) for kind, times in played.kinds.items()}
        return played._replace(kinds=kinds, seconds=seconds), flushes / self.cluster.nodes


def _cpu_s(pid: int) -> float:
    try:
        return sum(psutil.Process(pid).cpu_times()[:2])
    except psutil.NoSuchProcess as error:
        raise ProcessLookupError("a node's process has exited under the load") from error


@contextmanager
def loaded_cluster(program: Path = PROGRAM) -> Iterator[LoadedCluster]:
    """Compile the load generator, and run five nodes with data. Raises MissingTool without a working compiler."""
    with TemporaryDirectory(prefix="vdb") as directory:
        try:
            player = compile_player(Path(directory))
        except (OSError, subprocess.CalledProcessError) as error:
            raise MissingTool("needs a C compiler (apt install gcc)") from error
        with LocalCluster(program=program, settings=KEEP_UNUSED_CONNECTIONS) as cluster:
            yield LoadedCluster(cluster, player)


def measure(measured: dict[YcsbRow, Measurement] | None = None) -> Iterator[Result]:
    """Yield the result of each of ROWS. The loads that other tables show too are added to `measured`."""
    shared = {} if measured is None else measured

    def record(load: YcsbRow) -> Measurement:
        shared[load] = loaded.measure(load)
        return shared[load]

    with loaded_cluster() as loaded:
        yield _write_rate(loaded.measure(HTTP_WRITES, HttpQueuedDialect()))
        yield _write_rate(record(PIPELINED_WRITES))
        yield _write_rate(record(HTTP_WRITES))
        reads = record(PIPELINED_READS).played
        verify_overwrites(loaded.cluster, range(loaded.cluster.nodes))  # The loads never change a key's value.
        yield _rate(reads.per_second, 150_000, _busy(reads))
        yield _follower_reads(loaded, HTTP, HttpDialect("log"))
        yield _follower_reads(loaded, REDIS_PIPELINED, RespDialect("log"))
        yield _latency(loaded.run(HTTP_SINGLE, READS, SINGLE_S), READ, 1)
        steady = record(STEADY_LOAD).played
        yield _latency(steady, READ, 1)
        single_writes = record(SINGLE_WRITES).played  # The scrubber is still on.
        yield from _uncached_reads(loaded)
        yield _latency(single_writes, UPDATE, 15)
        yield _latency(steady, UPDATE, 15)


def _write_rate(writes: Measurement) -> Result:
    return _rate(writes.played.per_second, 10_000, f"{writes.flushes:.1f} flushes per node, {_busy(writes.played)}")


def _follower_reads(loaded: LoadedCluster, setup: ClientSetup, through_log: Dialect) -> Result:
    plays = (
        loaded.play(setup, loaded.tape(setup, READS), RATE_S, loaded.followers()),
        loaded.play(setup, loaded.tape(setup, READS, through_log), RATE_S, [loaded.cluster.leader()]),
    )
    local, logged = (played.per_second for played in plays)
    if not logged:
        return Result(f"no reply in time ({_busy(*plays)})", is_met=False)
    details = f"{local:,.0f}/s against {logged:,.0f}/s, {_busy(*plays)}"
    return Result(f"{local / logged:.1f} times ({details})", local >= 15 * logged)


def _uncached_reads(loaded: LoadedCluster) -> Iterator[Result]:
    """Restart the nodes, which empties their caches and memtables, and then use no key twice.

    The scrubber is off from then on, because it would fill the caches again.
    """
    cluster = loaded.cluster
    cluster.stop()
    with cluster.config_path.open("a", encoding="utf-8") as config:
        config.write("[storage]\nscrub_bytes_per_s = 0\n")
    cluster.start()
    loaded.applied_revision()

    def cache_misses() -> int:
        return sum(cache["misses"] for cache in loaded.storage_figures("cache"))

    first, others = loaded.keys[:_SINGLE_UNCACHED_READS], loaded.keys[_SINGLE_UNCACHED_READS:]
    single = [WorkloadOperation(READ, key) for key in first]
    steady = [WorkloadOperation(one.kind, key) for one, key in zip(loaded.workloads[FIXED], others, strict=False)]
    for setup, work, seconds in ((HTTP_SINGLE, single, 0.0), (HTTP_STEADY, steady, STEADY_S)):
        revision, misses = loaded.applied_revision(), cache_misses()
        played = loaded.run(setup, work, seconds)
        misses = cache_misses() - misses
        reads = played.answers - (loaded.applied_revision() - revision)
        if misses < reads:
            yield Result(f"invalid (only {misses:,} of {reads:,} reads missed the cache)", is_met=False)
        else:
            yield _latency(played, READ, 2)


def _rate(per_second: float, promised: int, details: str) -> Result:
    return Result(f"{int(per_second):,}/s ({details})", per_second >= promised)


def _latency(played: PlayResult, kind: str, promised_ms: float) -> Result:
    if (times := played.kinds.get(KINDS.index(kind))) is None:
        return Result(f"no reply in time ({_busy(played)})", is_met=False)
    return Result(f"{times.p50_ms:.2f} ms (p99 {times.p99_ms:.1f} ms, {_busy(played)})", times.p50_ms < promised_ms)


def _busy(*plays: PlayResult) -> str:
    return f"cores {' and '.join(f'{played.busy:.0%}' for played in plays)} busy"
