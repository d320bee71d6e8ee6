"""Cuts the power of a whole cluster again and again under load. No acknowledged write may be lost.

    python -m bench power-cut [--cycles 100] [--seed S] [--nodes 5] [--store etcd]
    python -m bench power-cut --control [--cycles 10]

The launcher starts all nodes, as a user would, with their data on one ext4 file system in a file. A cut shuts that file
system down at a random moment (EXT4_IOC_SHUTDOWN, journal not flushed), so all nodes lose everything that was not
synced. Then every process is killed with -9, the disk is unmounted and mounted, and the cluster is started again. Cuts
come under load, while the nodes start, right after the leader was killed, and while a node is absent or returning.
Every tenth cycle begins with an empty disk, so that first starts are cut too. Segments, memtables and retained logs are
tiny, so that rotations, flushes, log truncation and snapshots happen all the time. After each start all nodes must come
up without manual help, every acknowledged write must be there, and all nodes must have the same state. The exit status
is 0 only then.

With --control, strace makes the fdatasync of the logs succeed without doing anything. The test must then lose writes,
or else it is useless: exit status 0 means that it did. The control cuts only under plain load, where the nodes usually
lose the same writes, so none notices. After an election or a restart they often lose different amounts, notice it
themselves and refuse to serve, so that the harness never gets to read the keys.

Planted bugs that this test caught: a log that is not synced; a log that is truncated beyond what
RocksDB has flushed. It needs root, loop devices, e2fsprogs and, for the control, strace; otherwise it prints the reason
and exits with status 77. Everything that it starts or mounts ends with it.
"""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from bench.harness import results
from bench.harness.cluster import LocalCluster, kill_now
from bench.harness.disks import LoopDisk
from bench.harness.etcd import EtcdCluster
from bench.harness.etcd import missing_requirement as why_no_etcd
from bench.harness.isolation import SKIPPED, isolated, kill_all, missing_requirement
from bench.harness.results import CampaignResult
from bench.harness.strace import SyscallFault
from bench.load.ledger import Ledger
from bench.load.steady import running
from vaultdb.errors import Unavailable, Unknown
from vaultdb.limits import KIB, MIB
from vaultdb.runtime.clock import NS_PER_MS, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

DISK_BYTES = 1024 * MIB
SETTINGS = {
    "log.segment_bytes": str(64 * KIB),
    "log.memory_bytes": str(64 * KIB),
    "log.retain_bytes": str(64 * KIB),
    "storage.memtable_bytes": str(256 * KIB),
}
"""Settings with tiny limits, so that files are created and closed all the time."""
FLUSH_INTERVALS_MS = (100, 1_000, 10_000)
"""The values of `storage.flush_interval_ms`. Each start of the cluster picks one at random, because frequent and rare
flushes expose different bugs.
"""
UP_WITHIN_MS = 60_000
FRESH_EVERY = 10
_SITUATIONS = ("under load", "under load", "leader killed", "node absent", "node coming back")
_POLL_MS = 10


class StartTimes(NamedTuple):
    """The times from launching the cluster until it served reads."""

    serving_ms: float
    """The time until a linearizable read was answered."""
    all_up_ms: float
    """The time until every node had answered a stale read."""


class RecoveryFailed(Exception):
    """Raised when nodes do not recover without manual help."""


class PowerCuts:
    """Runs cycles of starts and power cuts on one loop disk, which it owns until `close`."""

    def __init__(self, nodes: int, seed: int, *, is_control: bool) -> None:
        self.seed = seed
        self._generator = random.Random(seed)
        self._nodes = nodes
        self._is_control = is_control
        self._disk = LoopDisk(DISK_BYTES)
        self._commands: list[subprocess.Popen[bytes]] = []
        self.directory = self._disk.path.parent
        self._output = self.directory / "launcher.out"
        self.acknowledged = self.unknown = self.reads = 0
        self.snapshots = 0
        """The number of snapshots that nodes received from each other while they recovered."""
        self.states_compared = self.states_differing = 0
        self.cuts = 0
        self.starts: list[StartTimes] = []
        self._set_up()

    def _set_up(self) -> None:
        """Set up a new cluster without data."""
        self._cluster = self._create_cluster(self._disk.path / "cluster")
        self._ledger = Ledger(self._cluster, self._generator, value_bytes_max=2_000)

    def reset_disk(self) -> None:
        """Start again with an empty disk."""
        kill_all()
        self._reap()
        self._disk.unmount()
        self._disk.format(DISK_BYTES)
        self._disk.mount()
        self._set_up()

    def cycle(self, number: int) -> list[str]:
        """Start the cluster, check for lost writes, apply load, and cut the power.

        Returns a message for each violation. Raises RecoveryFailed if the cluster does not come up.
        """
        if number % FRESH_EVERY == 0:
            self.reset_disk()
        if not self._is_control and self._generator.random() < 0.25:
            self._cut_while_starting(number)
        start = self._start_and_wait()
        violations = self._check()
        ledger = self._ledger
        acknowledged, unknown = ledger.acknowledged, ledger.unknown
        what, load_ms = self._load_and_cut()
        print(
            f"cycle {number:3}  up in {start.serving_ms:5.0f} ms, all nodes {start.all_up_ms:5.0f} ms;"
            f" {ledger.acknowledged - acknowledged:5} writes in {load_ms:4.0f} ms,"
            f" {ledger.unknown - unknown:2} unknown; cut {what}",
            flush=True,
        )
        violations += ledger.violations
        ledger.violations = []
        self._tally(acknowledged, unknown)
        return violations

    def finish(self) -> list[str]:
        """Start the cluster once more after the last cut, and check it."""
        self._start_and_wait()
        return self._check()

    def close(self) -> None:
        kill_all()
        self._reap()
        self._disk.close()

    def keep_evidence(self, directory: Path) -> None:
        shutil.copytree(self._disk.path, directory, dirs_exist_ok=True)
        with contextlib.suppress(OSError):
            shutil.copy(self._output, directory)

    def _tally(self, acknowledged: int, unknown: int) -> None:
        self.acknowledged += self._ledger.acknowledged - acknowledged
        self.unknown += self._ledger.unknown - unknown
        self.reads += self._ledger.reads
        self._ledger.reads = 0

    # Cuts.

    def _cut_while_starting(self, number: int) -> None:
        ledger = self._ledger
        acknowledged, unknown = ledger.acknowledged, ledger.unknown
        self._launch()
        with running(ledger), self._power_cut():
            after_ms = self._generator.uniform(100, 3_000)
            sleep_ms(after_ms)
        self._tally(acknowledged, unknown)
        writes = ledger.acknowledged - acknowledged
        print(f"cycle {number:3}  cut {after_ms:.0f} ms after a start, {writes} writes acknowledged", flush=True)

    def _load_and_cut(self) -> tuple[str, float]:
        rng, ledger, cluster = self._generator, self._ledger, self._cluster
        what = rng.choice(_SITUATIONS[:1] if self._is_control else _SITUATIONS)
        began_ns = monotonic_ns()
        with self._fake_syncs(), running(ledger), self._power_cut():
            sleep_ms(rng.uniform(200, 1_500))
            if what == "leader killed":
                self._kill_leader()
                sleep_ms(rng.uniform(0, 800))
            elif what != "under load":
                node = rng.randrange(self._nodes)
                ledger.nodes = [other for other in range(self._nodes) if other != node]
                kill_now(cluster.pids(node))
                sleep_ms(rng.uniform(200, 1_500))
                if what == "node coming back":
                    self._bring_back(node)
                    sleep_ms(rng.uniform(500, 3_000))
        ledger.nodes = list(range(self._nodes))
        return what, (monotonic_ns() - began_ns) / NS_PER_MS

    @contextlib.contextmanager
    def _fake_syncs(self) -> Iterator[None]:
        """In a control run, make the logs' syncs succeed without doing anything, to prove that lost writes are
        detected. Otherwise do nothing.
        """
        with contextlib.ExitStack() as stack:
            for node in range(self._nodes if self._is_control else 0):
                pids = self._cluster.pids(node)
                stack.enter_context(SyscallFault(pids[self._log_writer], "fdatasync", "retval=0"))
            yield

    @contextlib.contextmanager
    def _power_cut(self) -> Iterator[None]:
        """Cut the power at the end of the block, however it ends. Everything else keeps running during the block."""
        try:
            yield
        finally:
            self._disk.cut_power()
            self.cuts += 1
            kill_all()
            self._reap()
            self._disk.unmount()
            self._disk.mount()

    # Differences between the stores.

    _log_writer = "consensus"
    """The process that syncs the log."""

    def _create_cluster(self, directory: Path) -> LocalCluster | EtcdCluster:
        # Keep the monitor's history on another disk. Its syncs would also persist data that the nodes did not sync.
        settings = {"monitor.history_dir": str(self.directory / "monitor.history")}
        if not self._is_control:
            settings |= SETTINGS
        cluster = LocalCluster(self._nodes, settings=settings, directory=directory)
        with open(cluster.config_path, "rb") as file:
            os.fsync(file.fileno())
        return cluster

    def _launch(self) -> None:
        """Start all nodes without waiting for them."""
        interval_ms = self._generator.choice(FLUSH_INTERVALS_MS[-1:] if self._is_control else FLUSH_INTERVALS_MS)
        self._command("start", "--detach", "--set", f"storage.flush_interval_ms={interval_ms}")

    def _bring_back(self, node: int) -> None:
        """Start the node again without waiting for it."""
        self._command("restart", f"node{node}")

    def _command(self, *arguments: str) -> None:
        assert isinstance(self._cluster, LocalCluster)
        command = self._cluster.command(*arguments)
        with open(self._output, "ab") as output:
            self._commands.append(subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output))

    def _kill_leader(self) -> None:
        kill_now(self._cluster.pids(self._cluster.leader()), self._log_writer)

    def _has_failed(self) -> bool:
        """Return whether the most recent launcher command, which starts the nodes, has exited with an error."""
        return self._commands[-1].poll() not in (None, 0)

    def _snapshots_received(self) -> int:
        assert isinstance(self._cluster, LocalCluster), "only VaultDB has these counters"
        counters = [self._cluster.full_status(node)["consensus"]["counters"] for node in range(self._nodes)]
        return sum(counter["snapshots_received_total"] for counter in counters)

    # Starts.

    def _reap(self) -> None:
        for command in self._commands:
            command.wait(10)
        self._commands.clear()

    def _start_and_wait(self) -> StartTimes:
        self._launch()
        began_ns = monotonic_ns()
        deadline_ns = deadline_after_ms(UP_WITHIN_MS)
        serving_ns = 0
        waiting = list(range(self._nodes))
        while waiting or not serving_ns:
            serving_ns = serving_ns or (monotonic_ns() if self._serves(0, "linearizable") else 0)
            waiting = [node for node in waiting if not self._serves(node, "stale")]
            if self._has_failed() or ms_until(deadline_ns) < 0:
                raise RecoveryFailed(f"nodes {waiting} did not come up: {self._last_output()}")
            sleep_ms(_POLL_MS)
        start = StartTimes((serving_ns - began_ns) / NS_PER_MS, (monotonic_ns() - began_ns) / NS_PER_MS)
        self.starts.append(start)
        return start

    def _last_output(self) -> str:
        """Return the last output of the launcher, without the table that it prints first."""
        output = self._output.read_text(encoding="utf-8", errors="replace")
        return output[output.rfind("Error: ") :].strip() if "Error: " in output else output[-500:]

    def _serves(self, node: int, consistency: str) -> bool:
        with contextlib.suppress(Unavailable, Unknown):
            self._cluster.get(node, "ledger/0/0", consistency)
            return True
        return False

    def _check(self) -> list[str]:
        try:
            violations = self._ledger.check()
        except TimeoutError as error:
            raise RecoveryFailed(str(error)) from error
        self.states_compared += 1
        try:
            self._cluster.digests(within_ms=UP_WITHIN_MS)
        except TimeoutError as error:
            self.states_differing += 1
            raise RecoveryFailed(str(error)) from error
        self.snapshots += self._snapshots_received()
        return violations


class EtcdPowerCuts(PowerCuts):
    """Runs the same cycles on etcd, with its default settings."""

    _log_writer = "etcd"

    def _create_cluster(self, directory: Path) -> EtcdCluster:
        return EtcdCluster(self._nodes, directory=directory)

    @property
    def _etcd(self) -> EtcdCluster:
        assert isinstance(self._cluster, EtcdCluster)
        return self._cluster

    def _launch(self) -> None:
        self._etcd.start_members()

    def _bring_back(self, node: int) -> None:
        self._etcd.run(node)

    def _has_failed(self) -> bool:
        return any(self._etcd.has_exited(node) for node in range(self._nodes))

    def _last_output(self) -> str:
        ended = [node for node in range(self._nodes) if self._etcd.has_exited(node)]
        return "; ".join(self._etcd.last_output(node)[-300:] for node in ended)

    def _snapshots_received(self) -> int:
        return 0


def campaign(cuts: PowerCuts, cycles: int, *, is_control: bool, evidence: Path | None) -> CampaignResult:
    """Run the cycles, and return the result.

    After a violation the run continues with an empty disk. The first faulty disk is copied to `evidence`.
    """
    lost: list[str] = []
    failed_recoveries: list[str] = []
    print(f"data in {cuts.directory}", flush=True)
    try:
        for number in range(1, cycles + 2):
            violations, found = len(lost) + len(failed_recoveries), []
            try:
                found = cuts.cycle(number) if number <= cycles else cuts.finish()
            except RecoveryFailed as error:
                print(f"cycle {number:3}  {error}", flush=True)
                failed_recoveries.append(str(error))
            lost += found
            if is_control and lost:
                break
            if len(lost) + len(failed_recoveries) > violations and number <= cycles:
                if evidence is not None and not violations:
                    cuts.keep_evidence(evidence)
                    print(f"the disk is kept in {evidence}")
                cuts.reset_disk()
    finally:
        cuts.close()
    figures = {
        "cuts": cuts.cuts,
        "writes_acknowledged": cuts.acknowledged,
        "writes_unknown": cuts.unknown,
        "writes_lost": len(lost),
        "reads": cuts.reads,
        "manual_repairs": len(failed_recoveries),
        "snapshots_installed": cuts.snapshots,
        "states_compared": cuts.states_compared,
        "states_differing": cuts.states_differing,
        **results.spread("serving_ms", [start.serving_ms for start in cuts.starts]),
        **results.spread("all_up_ms", [start.all_up_ms for start in cuts.starts]),
    }
    if is_control:
        figures |= {"bugs_planted": 1, "bugs_found": min(1, len(lost))}
        return CampaignResult(figures, [] if lost else ["the control lost nothing"], cuts.seed)
    return CampaignResult(figures, lost + failed_recoveries, cuts.seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--cycles", type=int, help="100, with --control 10")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--control", action="store_true", help="fake fsync: writes must be lost")
    parser.add_argument("--store", choices=("vaultdb", "etcd"), default="vaultdb")
    parser.add_argument(
        "--keep", type=Path, metavar="DIR", help="where the disk's content goes when something was lost"
    )
    arguments = results.parse(parser)
    is_etcd = arguments.store == "etcd"
    reason = missing_requirement(*(["strace"] if arguments.control else [])) or (why_no_etcd() if is_etcd else None)
    if reason is not None:
        print(f"SKIPPED, NOT TESTED: {reason}")
        return SKIPPED
    cycles = arguments.cycles or (10 if arguments.control else 100)

    def run() -> int:
        print(f"seed {arguments.seed}", flush=True)
        kind = EtcdPowerCuts if is_etcd else PowerCuts
        cuts = kind(arguments.nodes, arguments.seed, is_control=arguments.control)
        found = campaign(cuts, cycles, is_control=arguments.control, evidence=arguments.keep)
        return results.report(found, arguments.json)

    return isolated(run)
