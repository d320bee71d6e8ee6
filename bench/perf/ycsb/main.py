"""Runs the YCSB workloads on VaultDB, compared with etcd, Redis and Valkey, or with another version of VaultDB.

    python -m bench ycsb --summary
    python -m bench ycsb --features
    python -m bench ycsb [--full] [--rows PATTERN]
    python -m bench ycsb --compare c7fe603 [--rounds 5] [--seconds 3] [--rows PATTERN] [--kept] [--set ...]

All systems run at the same time and are measured in turns, so that changes in the machine's speed affect all of them.
Each has its writes on disk before they count: VaultDB, etcd and Valkey on a majority of five nodes, and Redis on its
single node. Where VaultDB gets HTTP, etcd gets gRPC from the same load generator, with the same number of requests in
flight. They are multiplexed on one connection per node, as etcd's own client does.

--summary measures the main figures on all systems. With --summary or --compare, this checkout's source build is
measured beside the compiled one.

No row depends on those before it: each begins with all records cached on all nodes, and a row without linearizable
reads begins when all read leases have ended. If a request fails or a sampled answer is wrong, no table is printed and
the exit status is 1.
"""

from __future__ import annotations

import argparse
import os
import platform
import re
import shutil
import statistics
import sys
import tempfile
import timeit
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from random import Random

from bench.harness import tables
from bench.harness.builds import PROGRAM, ROOT, checkout
from bench.harness.results import plain_parser
from bench.load.dialects import (
    KEYS_PER_REQUEST,
    KINDS,
    Dialect,
    HttpPostDialect,
    RespDialect,
    WorkloadOperation,
    booking,
    key_of,
    requests,
    value_of,
)
from bench.load.player import CallTape, PlayResult, RequestTape, Tape, TapeCall, TapeRequest, compile_player
from bench.perf.request_cost import CpuUsage
from bench.perf.ycsb import report
from bench.perf.ycsb.report import YcsbRound
from bench.perf.ycsb.rows import BOOKING, FEATURE_ROWS, POST, ROWS, ROWS_FULL, SUMMARY, WORKLOADS, ClientSetup, YcsbRow
from bench.perf.ycsb.systems import SOURCE, VALKEY, SystemUnderTest, etcd, redis, valkey, vaultdb
from vaultdb.cli.data.workloads import INSERT, MODIFY, SCAN, SCANNED_MAX, UPDATE, operation_kinds, record_chooser
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

KEYS, KEYS_FULL = 100_000, 1_000_000
_LOADERS = 8
_SEED = 42
_LEASES_END_MS = 1_500
"""The time after the last linearizable read by which no node holds a read lease."""
ROUND_S = 3.0
"""The default length of a round."""
_FIXED_RATE_S_MIN = 7.0
"""A round at a fixed rate needs this long for the 1,000 writes from which the 99.9th percentile is computed."""
_BOOKINGS_PER_S_MAX = 40_000
"""Determines how many bookings are prepared for a round. If they run out, their replies are reported as wrong."""


def operations(row: YcsbRow, keys: int, new: int) -> list[WorkloadOperation]:
    """Return the sequence of operations that the clients repeat for one benchmark case.

    Each connection gets an equal part of it, and reads only those new records that it has inserted itself. `new` is the
    number of the first new record.
    """
    count = min(keys, KEYS)
    workload, random = WORKLOADS[row.workload], Random(_SEED)
    nexts = operation_kinds(workload, random)
    choose = record_chooser(workload, row.distribution, random)
    each = count // row.setup.connections
    found = []
    for first_new in range(new, new + each * row.setup.connections, each):
        records = keys
        for _ in range(each):
            kind = next(nexts)
            record = records if kind == INSERT else choose(records)
            records += kind == INSERT
            key = key_of(record if record < keys else first_new + record - keys)
            found.append(WorkloadOperation(kind, key, random.randint(1, SCANNED_MAX) if kind == SCAN else 0))
    return found


class YcsbBenchmark:
    """Measures YCSB workloads on several running stores, each of which is loaded with `keys` records."""

    def __init__(
        self,
        player: Path,
        systems: Sequence[SystemUnderTest],
        keys: int,
        seconds: float,
        rounds: int,
        *,
        is_summary: bool = False,
    ) -> None:
        self._is_summary = is_summary
        self._player = player
        self._systems = systems
        self._keys = keys
        self._seconds = seconds
        self._rounds = rounds
        self._new = keys
        """The number of the next new record."""
        self._uncached = {key_of(record) for record in range(keys)}
        """The keys that may have been written since all nodes last read them."""

    def load(self) -> dict[str, PlayResult]:
        """Write every record, many at once."""
        names = [key_of(record) for record in range(self._keys)]
        groups = [names[at : at + KEYS_PER_REQUEST] for at in range(0, self._keys, KEYS_PER_REQUEST)]
        found = {}
        for system in self._systems:
            protocol, ports = next(iter(system.ports.items()))
            dialect = system.dialects[protocol]()
            writes = [TapeRequest(0, dialect.write(group), is_write=True) for group in groups]
            found[system.name] = RequestTape(self._player, dialect.protocol, writes, connections=_LOADERS).play(ports)
        return found

    def _warm_up(self) -> None:
        """Fill the caches by making every VaultDB node read the records that it may not have cached. Each node reads at
        least one record, because a node that has had no readers for a while delays applying writes. Raises OSError if a
        read fails.
        """
        reads = [TapeRequest(0, RespDialect().read(key)) for key in sorted({key_of(0), *self._uncached})]
        tape = RequestTape(self._player, "redis", reads, connections=min(_LOADERS, len(reads)), pipeline=64)
        for port in (port for system in self._systems if system.program for port in system.ports["redis"]):
            if faults := tape.play([port]).faults:
                raise OSError(f"while warming up: {faults[0]}")

    def measure(self, row: YcsbRow, seconds: float = 0.0) -> dict[str, list[YcsbRound]]:
        """Measure one benchmark case several times on each store that supports it, and return the measurements by store
        name. `seconds` overrides the length of a round.
        """
        prepared = operations(row, self._keys, self._new)
        self._new += self._keys
        seconds = seconds or max(self._seconds, _FIXED_RATE_S_MIN if row.setup.rate else 0)
        tapes = [(system, tape) for system in self._systems if (tape := self._tape(row, system, prepared)) is not None]
        found: dict[str, list[YcsbRound]] = {system.name: [] for system, _ in tapes}
        has_new = INSERT in WORKLOADS[row.workload].shares
        if self._uncached:
            for system, _ in tapes:
                system.after_writes()
        self._warm_up()
        self._uncached = {key for kind, key, _ in prepared if kind in (UPDATE, MODIFY)}
        if not row.takes_leases:
            sleep_ms(_LEASES_END_MS)
        for round_number in range(self._rounds):
            begin = 0 if has_new else round_number / self._rounds  # a new record is written before it is read
            if row.workload == BOOKING and round_number:
                fresh = self._bookings(row)  # A fill can be booked only once.
                tapes = [(system, fresh) for system, _ in tapes]
            for system, tape in tapes if round_number % 2 else reversed(tapes):
                protocol = "http" if row.setup.by_client and system.program else self._setup(row, system).protocol
                ports = system.ports[protocol]
                if row.setup.to_leader:
                    ports = [ports[system.leader()]]
                elif row.setup.connections == 1:
                    ports = [ports[system.leader() - 1]]  # This is a follower, if followers take requests.
                before = CpuUsage.of(system.pids)
                played = tape.play(ports, seconds, begin)
                used = CpuUsage.of(system.pids).minus(before)
                found[system.name].append(YcsbRound(played, used.cpu_us / played.answers))
        return found

    def _setup(self, row: YcsbRow, system: SystemUnderTest) -> ClientSetup:
        """Return the clients for a row. In the summary, a store that lacks the row's protocol gets the same number of
        requests in flight over its own.
        """
        setup = row.setup
        if not self._is_summary or setup.protocol in system.dialects:
            return setup
        (protocol,) = system.dialects
        return setup._replace(protocol=protocol, connections=setup.connections * setup.pipeline, pipeline=1)

    def _bookings(self, row: YcsbRow) -> Tape:
        fills = range(self._new, self._new + row.setup.connections + int(self._seconds * _BOOKINGS_PER_S_MAX))
        self._new = fills.stop
        return RequestTape(self._player, "http", map(booking, fills), connections=row.setup.connections)

    def _tape(self, row: YcsbRow, system: SystemUnderTest, prepared: list[WorkloadOperation]) -> Tape | None:
        setup = self._setup(row, system)
        if setup.protocol not in system.dialects or (row.level == "log" and system.program is None):
            return None
        if row.workload == BOOKING:
            return self._bookings(row) if system.program else None  # etcd has no increment
        if system.name == VALKEY and not self._is_summary and not row.needs_waitaof:
            return None  # Without WAITAOF, it would only repeat the figures of Redis.
        if setup.by_client:
            if row.workload == "E" and system.program is None:
                return None  # redis-py has no scan of a range
            calls = [TapeCall(KINDS.index(kind), kind, key, value_of(key), limit) for kind, key, limit in prepared]
            return CallTape(calls, setup.connections, system.program)
        dialect = (
            HttpPostDialect() if row.workload == POST and system.program else system.dialects[setup.protocol](row.level)
        )
        return request_tape(self._player, setup, dialect, prepared)


def request_tape(
    player: Path, setup: ClientSetup, dialect: Dialect, prepared: Sequence[WorkloadOperation]
) -> RequestTape:
    """Encode the operations for the clients that `setup` describes."""
    return RequestTape(
        player, dialect.protocol, requests(prepared, dialect), connections=setup.connections, pipeline=setup.pipeline,
        rate=setup.rate, is_random=setup.is_random, greeting=dialect.greeting,
    )  # fmt: skip


def run(bench: YcsbBenchmark, rows: Sequence[YcsbRow]) -> dict[YcsbRow, dict[str, list[YcsbRound]]]:
    found: dict[YcsbRow, dict[str, list[YcsbRound]]] = {}
    for row in rows:
        found[row] = bench.measure(row)
        rates = ", ".join(f"{name} {report.per_second(rounds):,.0f}/s" for name, rounds in found[row].items())
        print(f"{row.setup.name}: {row}: {rates}", file=sys.stderr, flush=True)
    return found


def conditions(systems: Sequence[SystemUnderTest], keys: int, seconds: float, rounds: int) -> str:
    return (
        f"{', '.join(f'{system.name} {system.version}' for system in systems)}; Python {platform.python_version()};"
        f" {os.cpu_count()} cores shared by all nodes and clients, fdatasync p50 {sync_p50_ms():.2f} ms; {keys:,} keys"
        f" with values of 100 bytes; median of {rounds} rounds of {seconds:g} s."
    )


def load_table(systems: Sequence[SystemUnderTest], loaded: Mapping[str, PlayResult]) -> str:
    """Return a table of the rates at which the keys were loaded. It also records the versions of the other stores."""
    rows = []
    for system in systems:
        name = system.name if system.program else f"{system.name} {system.version}"
        rows.append((name, f"{KEYS_PER_REQUEST * loaded[system.name].per_second:,.0f}"))
    return tables.table(report.LOAD_COLUMNS, rows)


def sync_p50_ms() -> float:
    """Return the median time of 200 fdatasyncs of a 4 KiB append on this disk."""
    durations = []
    with tempfile.NamedTemporaryFile() as file:
        for _ in range(200):
            file.write(b"x" * 4096)
            file.flush()
            begun_ns = monotonic_ns()
            os.fdatasync(file.fileno())
            durations.append((monotonic_ns() - begun_ns) / NS_PER_MS)
    return statistics.median(durations)


def timeit_ms() -> float:
    """Return the speed of a core, as `python3 -m timeit "sum(range(10**6))"` reports it."""
    return min(timeit.repeat("sum(range(10**6))", number=10)) / 10 * 1_000


def start(
    stack: ExitStack, directory: Path, options: argparse.Namespace, rows: Sequence[YcsbRow]
) -> list[SystemUnderTest]:
    """Start VaultDB and the systems that it is compared with, and return them all. Closing `stack` stops them."""
    ours = partial(vaultdb, is_kept=options.kept, settings=dict(setting.split("=", 1) for setting in options.set))
    begun = [ours()]
    if (options.summary or options.compare) and PROGRAM != ROOT:
        begun.append(ours(ROOT, SOURCE))
    if options.features:
        begun += [
            ours(name="a retention rule for all keys", is_kept=True),
            ours(name="Flask instead of the fast path", settings={"api.fast_path": "false"}),
            ours(name="encryption between nodes", is_encrypted=True),
        ]
    elif options.compare:
        begun.append(vaultdb(checkout(options.compare, directory / "other"), options.compare, options.compare))
    elif not options.alone:
        peers = (("http", etcd), ("redis", redis), ("redis", valkey))
        begun += [peer() for protocol, peer in peers if any(row.setup.protocol == protocol for row in rows)]
    systems = []
    for one in begun:
        try:
            systems.append(stack.enter_context(one))
        except FileNotFoundError as error:
            print(f"{error}; it is left out", file=sys.stderr)
    return systems


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=ROUND_S, help=f"of a round; default: {ROUND_S:g}")
    parser.add_argument("--rounds", type=int, help="default: 3, or 5 with --compare")
    parser.add_argument("--keys", type=int, help=f"default: {KEYS:,}")
    selection = parser.add_mutually_exclusive_group()
    selection.add_argument("--summary", action="store_true", help="the main figures")
    selection.add_argument("--features", action="store_true", help="the cost of retention, Flask and encryption")
    selection.add_argument("--full", action="store_true", help=f"all rows, and {KEYS_FULL:,} keys")
    selection.add_argument("--rows", type=re.compile, metavar="PATTERN", help="only these rows, such as '64 .*: A'")
    others = parser.add_mutually_exclusive_group()
    others.add_argument("--compare", metavar="COMMIT", help="another version of VaultDB, instead of the other stores")
    others.add_argument("--alone", action="store_true", help="do not measure the other stores")
    parser.add_argument("--kept", action="store_true", help="this version retains every change of every key")
    parser.add_argument("--set", action="append", default=[], metavar="SECTION.FIELD=VALUE", help="for this version")
    arguments = parser.parse_args()
    if shutil.which("cc") is None:
        parser.error("there is no C compiler (apt install gcc)")
    seconds = arguments.seconds
    rounds = arguments.rounds or (5 if arguments.compare else 3)
    keys = arguments.keys or (KEYS_FULL if arguments.full else KEYS)
    if rounds < 1 or seconds <= 0 or keys < _LOADERS * KEYS_PER_REQUEST:
        parser.error(
            f"--rounds and --seconds must be positive, and --keys must be at least {_LOADERS * KEYS_PER_REQUEST}"
        )
    if not all("=" in setting for setting in arguments.set):
        parser.error("--set takes SECTION.FIELD=VALUE")
    if arguments.features and (arguments.compare or arguments.kept or arguments.set):
        parser.error("--features compares with the default settings, so it excludes --compare, --kept and --set")
    rows: Sequence[YcsbRow] = (*ROWS, *ROWS_FULL) if arguments.full or arguments.rows else ROWS
    rows = tuple(SUMMARY) if arguments.summary else FEATURE_ROWS if arguments.features else rows
    chosen = [row for row in rows if not arguments.rows or arguments.rows.search(f"{row.setup.name}: {row}")]
    if not chosen:
        parser.error("--rows matches none of these:\n" + "\n".join(f"{row.setup.name}: {row}" for row in rows))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="ycsb")))
        systems = start(stack, directory, arguments, chosen)
        bench = YcsbBenchmark(compile_player(directory), systems, keys, seconds, rounds, is_summary=arguments.summary)
        loaded = bench.load()
        found = run(bench, chosen)
        if faults := report.faults(found, loaded):
            print("\n".join(f"WRONG: {fault}" for fault in faults), file=sys.stderr)
            return 1
    names = [system.name for system in systems]
    parts = [conditions(systems, keys, seconds, rounds), load_table(systems, loaded)]
    if arguments.summary:
        parts.append(report.summary(found, names))
    elif arguments.features:
        parts.append(report.features(found, names))
    elif arguments.compare:
        parts += [report.comparison(found, [name, names[-1]]) for name in names[:-1]]
    else:
        parts.append(report.tables(found, names))
    if not arguments.summary:
        parts.append(report.steady_latencies(found))
    print("\n\n".join(filter(None, parts)))
    return 0
