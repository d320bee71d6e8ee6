"""Injects disk faults into a real cluster under a steady load of writes. No acknowledged write may be lost.

    python -m bench disk-faults [--rate 100] [--only NAME ...] [--untimed]

strace injects each fault into the log of a consensus process, or into RocksDB's files. After a failed write or sync the
process must exit at once with code 74, without retrying a sync of the log. After a failed read it must exit with code
65, which asks for `rebuild`. A slow disk may change nothing but the speed, and if all disks are slow, no write may be
acknowledged faster than a sync takes. A leader whose disk stalls must hand over within HANDOVER_WITHIN_MS. After each
fault the cluster must serve without manual help, every acknowledged write must be there, and all nodes must have the
same state. The exit status is 0 only then.

Planted bugs that this test caught: a failed sync that is retried; a write that is acknowledged
before its sync; a leader that ignores how long its disk takes. The test needs strace and permission to trace its own
processes; otherwise it prints the reason and exits with status 77.
"""

from __future__ import annotations

import contextlib
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import psutil

from bench.harness import results
from bench.harness.cluster import LocalCluster, kill_now
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult
from bench.harness.strace import SyscallFault, missing_requirement
from bench.load.steady import Writer, lost_writes, running
from vaultdb.consensus.disk_speed import STALLED_MS
from vaultdb.errors import ExitCode, Unavailable, Unknown
from vaultdb.limits import KIB
from vaultdb.runtime.clock import NS_PER_MS, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

HANDOVER_WITHIN_MS = STALLED_MS + 1_000
"""The time limit for another node to become leader after the leader's disk has stalled."""
STALL_TIMEOUT_MS = 25_000
"""The time after which a process with a stalled disk exits. It is long, so that the test can observe the leader handing
over its leadership before the process exits.
"""
SETTINGS = {
    "storage.flush_interval_ms": "1000",
    "log.memory_bytes": str(64 * KIB),
    "log.stall_timeout_ms": str(STALL_TIMEOUT_MS),
}
TIMEOUT_MS = 20_000
"""The time limit for a process to hit an injected fault and exit. A sync is due within two seconds, also in RocksDB,
but the machine may be busy.
"""
SLOW_MS = 200
SLOW_FOR_MS = 5_000
_SETTLE_MS = 1_000
_READS_MAX = 10
_BETWEEN_READS_MS = 1_500
"""The pause between attempts to provoke a read from disk. Several are needed, because the first may be served from
memory.
"""
_POLL_MS = 10


class DiskFaultOutcome(NamedTuple):
    """The measurements and violations of one scenario."""

    exit_code: int | None
    """The exit code of the process into which the fault was injected, or None if it did not exit by itself."""
    gap_ms: float
    """The longest time without an acknowledged write."""
    new_leader_ms: float | None
    """The time from the fault until another node leads, or None if the leader stayed."""
    faults: list[str]
    """A message for each violation."""


class DiskFaultScenarios:
    """Has one method per disk fault. Each starts with a healthy cluster under load, and leaves it healthy."""

    def __init__(self, cluster: LocalCluster, writer: Writer, *, is_timed: bool) -> None:
        """With `is_timed`, exceeding a documented time limit counts as a violation."""
        self._cluster = cluster
        self._writer = writer
        self._is_timed = is_timed

    def sync_fails_on_follower(self) -> DiskFaultOutcome:
        return self._fail_log_call(self._follower(), "fdatasync", "error=EIO:when=1")

    def sync_fails_on_leader(self) -> DiskFaultOutcome:
        return self._fail_log_call(self._cluster.leader(), "fdatasync", "error=EIO:when=1")

    def no_space_on_follower(self) -> DiskFaultOutcome:
        return self._fail_log_call(self._follower(), "write,pwrite64", "error=ENOSPC:when=1")

    def no_space_on_leader(self) -> DiskFaultOutcome:
        return self._fail_log_call(self._cluster.leader(), "write,pwrite64", "error=ENOSPC:when=1")

    def sync_fails_in_storage(self) -> DiskFaultOutcome:
        node = self._follower()
        with SyscallFault(self._cluster.pids(node)["storage"], "fsync,fdatasync", "error=EIO:when=1") as injection:
            began_ns = monotonic_ns()
            _wait(lambda: not psutil.pid_exists(injection.pid), TIMEOUT_MS)
            gap_ms = self._gap_since(monotonic_ns(), began_ns)
        return DiskFaultOutcome(
            injection.exit_code, gap_ms, None, self._await_recovery() + _check_exit_code(ExitCode.IO_FAILED, injection)
        )

    def database_cannot_be_read(self) -> DiskFaultOutcome:
        node = self._follower()

        def read_all() -> None:
            self._cluster.request(node, "GET", "/digest")

        return self._fail_reads(node, "storage", read_all)

    def log_cannot_be_read(self) -> DiskFaultOutcome:
        node = self._follower()

        def make_it_replay() -> None:
            """Write more than the log keeps in memory, and kill storage before RocksDB has flushed it.

            Consensus must then read the entries from disk to send them again.
            """
            for number in range(20):
                self._cluster.put(node, f"replayed/{number}", "v" * 16 * KIB)
            kill_now(self._cluster.pids(node), "storage")

        return self._fail_reads(node, "consensus", make_it_replay)

    def _fail_reads(self, node: int, process: str, read: Callable[[], None]) -> DiskFaultOutcome:
        """Make a process's reads fail. The node must stay down until it is rebuilt, while the others keep serving."""
        began_ns = monotonic_ns()
        with SyscallFault(self._cluster.pids(node)[process], "pread64", "error=EIO") as injection:
            for _ in range(_READS_MAX):
                with contextlib.suppress(Unavailable, Unknown, TimeoutError):  # the process may exit during the request
                    read()
                if _wait(lambda: not psutil.pid_exists(injection.pid), _BETWEEN_READS_MS):
                    break
            gap_ms = self._gap_since(monotonic_ns(), began_ns)
        faults = _check_exit_code(ExitCode.CORRUPT_DATA, injection)
        self._cluster.launch("rebuild", f"node{node}", "--discard")
        return DiskFaultOutcome(injection.exit_code, gap_ms, None, faults + self._await_recovery())

    def slow_everywhere(self) -> DiskFaultOutcome:
        """Slow down all disks. A write is acknowledged only after a sync on a majority, with or without the leader, so
        none may be faster than a sync.
        """
        with contextlib.ExitStack() as stack:
            for node in range(self._cluster.nodes):
                stack.enter_context(self._injection(node, "fdatasync", f"delay_enter={SLOW_MS * 1000}"))
            began_ns = monotonic_ns()
            sleep_ms(SLOW_FOR_MS)
            _wait(lambda: self._writer.has_succeeded(began_ns), TIMEOUT_MS)
            times = [(ended - begun) / NS_PER_MS for begun, ended in list(self._writer.times) if begun >= began_ns]
            gap_ms = self._gap_since(monotonic_ns(), began_ns)
        faults = self._await_recovery()
        if not times:
            faults.append("no write was acknowledged")
        elif min(times) < SLOW_MS:
            faults.append(f"a write was acknowledged after {min(times):.0f} ms, before any sync could have ended")
        return DiskFaultOutcome(None, gap_ms, None, faults)

    def slow_follower(self) -> DiskFaultOutcome:
        return self._slow_down(self._follower())

    def slow_leader(self) -> DiskFaultOutcome:
        return self._slow_down(self._cluster.leader())

    def stalled_leader(self) -> DiskFaultOutcome:
        """Stall the leader's disk for 30 s."""
        leader = self._cluster.leader()
        began_ns = monotonic_ns()
        with self._injection(leader, "fdatasync", "delay_enter=30000000:when=1") as injection:
            new_leader_ms = self._new_leader_ms(leader, began_ns, TIMEOUT_MS)
            gap_ms = self._gap_since(monotonic_ns(), began_ns)
        faults = self._await_recovery()
        if new_leader_ms is None:
            faults.append(f"no other node led within {TIMEOUT_MS} ms")
        elif self._is_timed and new_leader_ms > HANDOVER_WITHIN_MS:
            faults.append(f"another node led after {new_leader_ms} ms; {HANDOVER_WITHIN_MS} are stated")
        return DiskFaultOutcome(injection.exit_code, gap_ms, new_leader_ms, faults)

    def _fail_log_call(self, node: int, call: str, fault: str) -> DiskFaultOutcome:
        was_leader = self._cluster.leader() == node
        began_ns = monotonic_ns()
        with self._injection(node, call, fault) as injection:
            _wait(lambda: not psutil.pid_exists(injection.pid), TIMEOUT_MS)
            new_leader_ms = self._new_leader_ms(node, began_ns, TIMEOUT_MS) if was_leader else None
            gap_ms = self._gap_since(monotonic_ns(), began_ns)
        faults = self._await_recovery() + _check_exit_code(ExitCode.IO_FAILED, injection)
        if injection.calls_after_the_first_fault:
            faults.append(f"it went on after the failure: {injection.calls_after_the_first_fault[:3]}")
        return DiskFaultOutcome(injection.exit_code, gap_ms, new_leader_ms, faults)

    def _slow_down(self, node: int) -> DiskFaultOutcome:
        leader = self._cluster.leader()
        began_ns = monotonic_ns()
        with self._injection(node, "fdatasync", f"delay_enter={SLOW_MS * 1000}") as injection:
            sleep_ms(SLOW_FOR_MS)
            gap_ms = self._gap_since(monotonic_ns(), began_ns)
            now_leads = self._cluster.leader()
        faults = self._await_recovery()
        if self._is_timed and gap_ms > SLOW_FOR_MS / 2:
            faults.append(f"no write was acknowledged for {gap_ms:.0f} ms")
        if injection.exit_code is not None:
            faults.append(f"the process ended with {injection.exit_code}")
        return DiskFaultOutcome(injection.exit_code, gap_ms, None if now_leads == leader else gap_ms, faults)

    def _injection(self, node: int, call: str, fault: str) -> SyscallFault:
        """Return a context manager that injects `fault` into the system call `call` on the node's newest log segment.
        It is limited to that file, because the consensus process also writes to sockets and event descriptors.
        """
        segments = sorted((self._cluster.directory / f"node{node}" / "log").glob("*.log"))
        return SyscallFault(self._cluster.pids(node)["consensus"], call, fault, path=segments[-1])

    def _follower(self) -> int:
        return (self._cluster.leader() + 1) % self._cluster.nodes

    def _new_leader_ms(self, but: int, since_ns: int, within_ms: float) -> float | None:
        others = [node for node in range(self._cluster.nodes) if node != but]
        try:
            self._cluster.leader(but=but, among=others, within_ms=within_ms)
        except TimeoutError:
            return None
        return (monotonic_ns() - since_ns) / NS_PER_MS

    def _gap_since(self, now_ns: int, since_ns: int) -> float:
        """Wait for a request that starts after `now_ns` to succeed. Return the longest gap in writes since
        `since_ns`.
        """
        _wait(lambda: self._writer.has_succeeded(now_ns), 10_000)
        return self._writer.longest_gap_ms(since_ns, monotonic_ns())

    def _await_recovery(self) -> list[str]:
        """Wait until every node accepts writes again. Return a message for each node that does not."""
        cluster = self._cluster
        waiting = [node for node in range(cluster.nodes) if not _wait(partial(self._accepts_write, node), 20_000)]
        return [f"node{node} did not take writes again within 20 s" for node in waiting]

    def _accepts_write(self, node: int) -> bool:
        with contextlib.suppress(Unavailable, Unknown):
            return self._cluster.put(node, "aftermath", "1").status == 200
        return False


SCENARIOS: dict[str, tuple[str, Callable[[DiskFaultScenarios], DiskFaultOutcome]]] = {
    "eio-follower": ("fdatasync fails once (EIO) on a follower", DiskFaultScenarios.sync_fails_on_follower),
    "eio-leader": ("fdatasync fails once (EIO) on the leader", DiskFaultScenarios.sync_fails_on_leader),
    "enospc-follower": ("write fails once (ENOSPC) on a follower", DiskFaultScenarios.no_space_on_follower),
    "enospc-leader": ("write fails once (ENOSPC) on the leader", DiskFaultScenarios.no_space_on_leader),
    "eio-storage": ("a sync of RocksDB fails once (EIO)", DiskFaultScenarios.sync_fails_in_storage),
    "unreadable-database": ("a database cannot be read (EIO)", DiskFaultScenarios.database_cannot_be_read),
    "unreadable-log": ("a log cannot be read (EIO)", DiskFaultScenarios.log_cannot_be_read),
    "slow-everywhere": (f"fdatasync takes {SLOW_MS} ms on all nodes", DiskFaultScenarios.slow_everywhere),
    "slow-follower": (f"fdatasync takes {SLOW_MS} ms on a follower", DiskFaultScenarios.slow_follower),
    "slow-leader": (f"fdatasync takes {SLOW_MS} ms on the leader", DiskFaultScenarios.slow_leader),
    "stalled-leader": ("fdatasync takes 30 s on the leader", DiskFaultScenarios.stalled_leader),
}


SOLE_NODE = "sole-node"


def sole_node() -> list[str]:
    """Check that with a single node no write is acknowledged by the process whose sync failed."""
    with LocalCluster(1) as cluster:
        cluster.leader()
        pid = cluster.pids(0)["consensus"]
        segments = sorted((cluster.directory / "node0" / "log").glob("*.log"))
        faults = []
        with SyscallFault(pid, "fdatasync", "error=EIO:when=1", path=segments[-1]) as injection:
            with contextlib.suppress(Unavailable, Unknown):
                reply = cluster.put(0, "sole", "1")
                if reply.status == 200 and psutil.pid_exists(pid):
                    faults.append("a write was acknowledged after its sync had failed")
            _wait(lambda: not psutil.pid_exists(pid), TIMEOUT_MS)
        faults += _check_exit_code(ExitCode.IO_FAILED, injection)
        if not _wait(lambda: cluster.put(0, "sole", "2").status == 200, TIMEOUT_MS):
            faults.append("the node takes no writes after its restart")
    return faults


def _check_exit_code(expected: ExitCode, injection: SyscallFault) -> list[str]:
    if injection.exit_code == expected:
        return []
    return [f"the process ended with {injection.exit_code}, not with {int(expected)}"]


def _wait(condition: Callable[[], bool], within_ms: float) -> bool:
    deadline_ns = deadline_after_ms(within_ms)
    while not condition():
        if ms_until(deadline_ns) < 0:
            return False
        sleep_ms(_POLL_MS)
    return True


def campaign(names: list[str], rate: float, nodes: int = 5, *, is_timed: bool = True) -> CampaignResult:
    violations: list[str] = []
    gaps_ms: list[float] = []
    with LocalCluster(nodes, settings=SETTINGS) as cluster:
        writer = Writer(cluster, rate)
        with running(writer):
            for name in names:
                sleep_ms(_SETTLE_MS)
                description, scenario = SCENARIOS[name]
                outcome = scenario(DiskFaultScenarios(cluster, writer, is_timed=is_timed))
                violations += [f"{description}: {fault}" for fault in outcome.faults]
                gaps_ms.append(outcome.gap_ms)
                _print(description, outcome)
        violations += cluster.differing_states()
        lost = lost_writes(cluster, writer)
    violations += [f"{key} was acknowledged and is not there" for key in lost]
    figures = {
        "faults": len(names),
        "writes_acknowledged": len(writer.acknowledged),
        "writes_lost": len(lost),
        **results.spread("gap_ms", gaps_ms),
    }
    return CampaignResult(figures, violations)


def _print(description: str, outcome: DiskFaultOutcome) -> None:
    ended = "lived on" if outcome.exit_code is None else f"ended with {outcome.exit_code}"
    leads = "same leader" if outcome.new_leader_ms is None else f"other leader after {outcome.new_leader_ms:5.0f} ms"
    print(f"{description:42}  {ended:13}  longest gap {outcome.gap_ms:5.0f} ms, {leads}", flush=True)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--rate", type=float, default=100.0, help="writes begun per second")
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--untimed", action="store_true", help="do not judge how long things take: the machine is busy")
    parser.add_argument("--only", nargs="+", choices=[*SCENARIOS, SOLE_NODE], default=[*SCENARIOS, SOLE_NODE])
    arguments = results.parse(parser)
    reason = missing_requirement()
    if reason is not None:
        print(f"SKIPPED, NOT TESTED: {reason}")
        return SKIPPED
    figures: Counter[str] = Counter()
    violations: list[str] = []
    if SOLE_NODE in arguments.only:
        violations += [f"fdatasync fails once (EIO) on a sole node: {fault}" for fault in sole_node()]
        figures["faults"] += 1
    names = [name for name in SCENARIOS if name in arguments.only]
    if names:
        found = campaign(names, arguments.rate, arguments.nodes, is_timed=not arguments.untimed)
        figures.update(found.figures)
        violations += found.faults
    return results.report(CampaignResult(figures, violations), arguments.json)
