"""Performs an operator's tasks on a cluster under a steady load. No request may fail, and no write may be lost.

    python -m bench operations [--rate 100] [--quick]

Five machines (network namespaces) run a cluster as docs/operating/operations.md describes, and everything is done with
the commands on that page. Meanwhile clients send equal numbers of writes and linearizable reads to all members in turn,
and try the next member if one refuses or does not answer. A request has failed if no member executed it within 10 s.
The longest gap is the longest time in which no request succeeded. The time of the slowest request includes all of its
attempts. A write is lost if it was acknowledged and a scan after the step does not show it. The exit status is 0 only
if nothing is lost, and no request failed except while the majority was lost. It needs root, iproute2, nftables and
e2fsprogs.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

from bench.harness import network, tables
from bench.harness.cluster import DEFAULT_PORTS, ROOT, wait_until
from bench.harness.deployment import Deployment
from bench.harness.disks import LoopDisk
from bench.harness.isolation import SKIPPED
from bench.harness.machines import RELEASED
from bench.harness.results import plain_parser
from bench.load.steady import Reader, Writer, longest_gap_ms, running, slowest_ms
from vaultdb.errors import Unavailable
from vaultdb.limits import MIB
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, sleep_ms

FOUNDERS = 5
GROWN = 7
KEPT = 3
SPARE = 7
"""The number of the spare machine, which replaces a machine that has lost its power."""
SMALL_DISK = 2
"""The machine whose disk fills up."""
DISK_BYTES = 1_024 * MIB
SETTLE_MS = 1_000
"""How long the measurement continues after an operator's task, since the task's effects may come a little later."""
OUTAGE_MS = 3_000
"""How long a fault lasts before the operator reacts."""
INVALID_CONFIG = 2
"""Exit status of a command with an invalid configuration."""
_POLL_MS = 50
_SCAN = "/keys?prefix=write/"
_SCAN_HEADERS = {"Accept": "application/x-ndjson"}
_SCAN_TIMEOUT_S = 300


class StepResult(NamedTuple):
    """The measurements of one operator task, such as a rolling restart. They make one row of the printed table."""

    step: str
    took_s: float
    failed: int
    gap_ms: float
    slowest_ms: float
    lost: int

    def __str__(self) -> str:
        gap, slowest = f"{self.gap_ms:,.0f}", f"{self.slowest_ms:,.0f}"
        return tables.row((self.step, f"{self.took_s:.0f}", gap, slowest, self.failed, self.lost))


COLUMNS = ("step", "duration (s)", "gap (ms)", "slowest request (ms)", "failed requests", "lost writes")


class OperatorRun:
    """Performs an operator's tasks, one per method, on a cluster under load. Each task leaves the cluster healthy."""

    def __init__(self, cluster: Deployment, rate: float) -> None:
        self.cluster = cluster
        self.members = list(range(FOUNDERS))
        self.writer = Writer(cluster, rate, avoids_failed_nodes=True)
        self.reader = Reader(cluster, rate, self.writer, avoids_failed_nodes=True)
        self.loads = (self.writer, self.reader)
        self.use_members(self.members)
        self.rows: list[StepResult] = []
        self.unavoidable = 0
        """The number of requests that failed while the cluster had no majority."""

    # Measuring.

    @contextlib.contextmanager
    def step(self, what: str) -> Iterator[None]:
        begun_ns, failed = monotonic_ns(), self.failed
        yield
        sleep_ms(SETTLE_MS)
        ended_ns = monotonic_ns()
        gap_ms, slowest = longest_gap_ms(self.loads, begun_ns, ended_ns), slowest_ms(self.loads, begun_ns, ended_ns)
        took_s = (ended_ns - begun_ns) / NS_PER_S
        self.rows.append(StepResult(what, took_s, self.failed - failed, gap_ms, slowest, len(self.lost())))
        print(self.rows[-1], flush=True)

    @property
    def failed(self) -> int:
        return self.writer.given_up + self.reader.given_up + self.reader.stale

    def lost(self) -> list[str]:
        """Return the keys whose writes were acknowledged so far, but which a scan does not show with the written
        value.
        """
        acknowledged = dict(self.writer.acknowledged)
        found = _rows(self.cluster.request(self.members[0], "GET", _SCAN, headers=_SCAN_HEADERS).body)
        return [key for key, value in acknowledged.items() if found.get(key) != value]

    def use_members(self, members: Sequence[int]) -> None:
        """Direct the loads to these nodes from now on."""
        self.members = list(members)
        for load in self.loads:
            load.set_members(members)

    # The steps.

    def upgrade(self) -> None:
        """Upgrade from the released program to this one, downgrade again, and upgrade once more."""
        released = self.cluster.program_of(0)
        for what, program in (
            ("Rolling upgrade", ROOT),
            ("Rolling downgrade", released),
            ("Second rolling upgrade", ROOT),
        ):
            with self.step(what):
                leader = self.cluster.leader(among=self.members)
                for node in [*(node for node in self.members if node != leader), leader]:
                    self.cluster.terminate(node)
                    self.cluster.install(node, program)
                    self.cluster.run(node)
                    self.cluster.wait_until_healthy(node)

    def undisturbed(self) -> None:
        with self.step("Baseline (no maintenance)"):
            sleep_ms(OUTAGE_MS)

    def rolling_restart(self) -> None:
        with self.step("Rolling restart"):
            for node in self.members:
                self.cluster.restart_service(node)
                self.cluster.wait_until_healthy(node)

    def dead_host(self) -> None:
        """Cut the power of the leader's host. Its connections go silent without being closed."""
        cluster = self.cluster
        cluster.cli(0, "transfer", "node4")
        with self.step("Power failure on the leader's host"):
            cluster.cut_power(4)
            sleep_ms(OUTAGE_MS)
            cluster.cli(0, "status")

    def replacement(self) -> None:
        """Replace the dead machine by a new one with an empty disk and the same name."""
        cluster = self.cluster
        with self.step("Replacing the failed host"):
            cluster.move(4, SPARE)
            cluster.rebuild(4)
            cluster.wait_until_healthy(0)

    def grow(self) -> None:
        cluster, new = self.cluster, range(FOUNDERS, GROWN)
        with self.step(f"Scaling up to {GROWN} nodes"):
            cluster.write_configs(GROWN)
            for node in new:
                cluster.run(node)
                cluster.cli(node, "add", f"node{node}")
            self.use_members([*self.members, *new])
            cluster.wait_until_healthy(0)

    def shrink(self) -> None:
        cluster = self.cluster
        with self.step(f"Scaling down to {KEPT} nodes"):
            leaving = self.members[KEPT:]
            self.use_members(self.members[:KEPT])
            for node in leaving:
                cluster.cli(0, "remove", f"node{node}")
                cluster.cli(node, "stop")
            cluster.wait_until_healthy(0)

    def backup_and_restore(self) -> None:
        """Make a backup and restore it on a separate machine, as a cluster of one node."""
        cluster, copy = self.cluster, self.cluster.directory / "backup"
        trial, data = ("--config", str(ROOT / "config" / "single.toml")), ("--data", str(cluster.directory / "trial"))
        with self.step("Backup and test restore"):
            acknowledged = dict(self.writer.acknowledged)
            cluster.cli(0, "backup", str(copy))
            cluster.vaultdb(5, "backup", "verify", str(copy))
            cluster.vaultdb(5, "restore", str(copy), *trial, *data)
            cluster.vaultdb(5, "start", "--detach", *trial, *data)
            restored = _rows(self._scan_restored(5))
            cluster.vaultdb(5, "stop", *trial, *data)
            missing = [key for key, value in acknowledged.items() if restored.get(key) != value]
            if missing:
                raise Unavailable(f"the backup lacks {len(missing)} writes that were acknowledged before it")

    def _scan_restored(self, machine: int) -> bytes:
        """Return all writes, read from the restored node on the loopback interface of that machine."""
        connection = http.client.HTTPConnection("127.0.0.1", DEFAULT_PORTS["http"], timeout=_SCAN_TIMEOUT_S)
        with contextlib.closing(connection):
            with self.cluster.network.inside(machine):
                connection.connect()
            connection.request("GET", _SCAN, headers=_SCAN_HEADERS)
            return connection.getresponse().read()

    def invalid_config(self) -> None:
        """Put a mistake into the new configuration file. The first host to get it stays down until it is corrected."""
        cluster, file = self.cluster, self.cluster.config_of(1)
        with self.step("Invalid configuration file on one node"):
            right = file.read_text(encoding="utf-8")
            file.write_text(right.replace("heartbeat_ms = 100", 'heartbeat_ms = "often"'), encoding="utf-8")
            cluster.restart_service(1)
            status = cluster.wait_for_exit(1)
            if status != INVALID_CONFIG:
                raise Unavailable(f"the node ended with {status}: {cluster.last_output(1)}")
            file.write_text(right, encoding="utf-8")
            cluster.run(1)
            cluster.wait_until_healthy(1)

    def full_disk(self) -> None:
        cluster = self.cluster
        filling = cluster.disk_of(SMALL_DISK) / "filler"
        with self.step("Full disk on one node"):
            with filling.open("wb") as file:
                free = os.statvfs(cluster.disk_of(SMALL_DISK))
                os.posix_fallocate(file.fileno(), 0, free.f_bavail * free.f_frsize - 48 * MIB)
            wait_until(
                lambda: "is full" in cluster.cli(0, "health", "--all", is_checked=False).stdout,
                "the full disk is reported",
                poll_ms=_POLL_MS,
            )
            sleep_ms(OUTAGE_MS)
            filling.unlink()
            cluster.wait_until_healthy(0)

    def lost_quorum(self) -> None:
        """Destroy all hosts but one, one after another, and recover the cluster from the survivor.

        The survivor has every acknowledged write, because after the second to last loss each write needed all remaining
        nodes.
        """
        cluster, (survivor, *others) = self.cluster, self.members
        machines = cluster.free_machines(self.members)
        failed = self.failed
        with self.step(f"Losing {len(others)} of {len(self.members)} hosts and running `recover`"):
            for node in others:
                cluster.cut_power(node)
                if node != others[-1]:
                    self.writer.wait_for_success(monotonic_ns())
            cluster.terminate(survivor)
            cluster.cli(survivor, "recover", "--from", str(cluster.data_of(survivor)), "--yes")
            cluster.run(survivor)
            for node, machine in zip(others, machines, strict=False):
                cluster.move(node, machine)
                cluster.run(node)
                cluster.cli(node, "add", f"node{node}")
            cluster.wait_until_healthy(survivor)
        self.unavoidable += self.failed - failed


def _rows(stream: bytes) -> dict[str, str]:
    """Return the keys and values in the response to a scan. Raises Unavailable if the response is incomplete."""
    _, *rows, last = [json.loads(line) for line in stream.splitlines()]
    if "count" not in last:
        raise Unavailable(f"the scan is not whole: {last}")
    return {row["key"]: row["value"] for row in rows}


STEPS: list[Callable[[OperatorRun], None]] = [
    OperatorRun.undisturbed,
    OperatorRun.upgrade,
    OperatorRun.rolling_restart,
    OperatorRun.dead_host,
    OperatorRun.replacement,
    OperatorRun.grow,
    OperatorRun.shrink,
    OperatorRun.backup_and_restore,
    OperatorRun.invalid_config,
    OperatorRun.full_disk,
    OperatorRun.lost_quorum,
]
QUICK: list[Callable[[OperatorRun], None]] = [
    OperatorRun.rolling_restart,
    OperatorRun.dead_host,
    OperatorRun.replacement,
    OperatorRun.invalid_config,
]


def run(steps: Sequence[Callable[[OperatorRun], None]], rate: float) -> OperatorRun:
    """Start a cluster and perform the operator's tasks in `steps` on it, under load. An exception in a task ends the
    run.
    """
    with contextlib.ExitStack() as owned:
        disks = {SMALL_DISK: owned.enter_context(LoopDisk(DISK_BYTES)).path} if OperatorRun.full_disk in steps else {}
        cluster = Deployment(SPARE + 1, FOUNDERS, disks=disks)
        if OperatorRun.upgrade in steps:
            cluster.install_release(RELEASED, range(FOUNDERS))
        owned.enter_context(cluster)
        cluster.wait_until_healthy(0)
        operator = OperatorRun(cluster, rate)
        print(tables.table(COLUMNS))
        with contextlib.ExitStack() as load:
            with cluster.on_client_host():  # the load's thread inherits this network namespace
                load.enter_context(running(*operator.loads))
            sleep_ms(SETTLE_MS)
            for step in steps:
                step(operator)
        return operator


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--rate", type=float, default=100.0, help="writes begun per second, and as many reads")
    parser.add_argument("--quick", action="store_true", help="only some of the steps")
    arguments = parser.parse_args()
    if reason := network.missing_requirement():
        print(f"NOT RUN: {reason}", file=sys.stderr)
        return SKIPPED
    operator = run(QUICK if arguments.quick else STEPS, arguments.rate)
    failed, lost = operator.failed - operator.unavoidable, sum(row.lost for row in operator.rows)
    print(
        f"{len(operator.writer.times):,} writes and {len(operator.reader.times):,} reads succeeded,"
        f" {failed} requests failed ({operator.unavoidable} more without a majority), {lost} writes LOST;"
        f" tries of unknown outcome: {operator.writer.unknown + operator.reader.unknown}"
    )
    return 1 if failed or lost else 0
