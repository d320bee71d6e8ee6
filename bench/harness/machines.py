"""Runs nodes on separate hosts, each with its own small disk, wall clock and uptime.

Unlike its base classes, this cluster is inspected and changed while nodes may be broken, so no method waits for a node
that does not answer. The kernel kills the nodes when the thread that started them ends, and then unmounts their disks.
"""

from __future__ import annotations

import contextlib
import http.client
import json
import shutil
import signal
import subprocess
from collections.abc import Collection, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from bench.harness import deployment, isolation, network, wall_clock
from bench.harness.cluster import ROOT, TIMEOUT_MS
from bench.harness.disks import LoopDisk
from bench.harness.wall_clock import WallClock
from vaultdb.errors import ExitCode, Unavailable, Unknown
from vaultdb.limits import MIB

MEMBERS = 5
SPARES = 2
"""The default number of hosts without a node, for clusters that grow."""
RELEASED = "d98ede6"
"""The commit of release 0.1.0, for upgrades and downgrades that span all releases."""
PREVIOUS_RELEASE = "99db4018"
"""The commit of the latest release, from which every chaos run upgrades."""
DISK_BYTES = 192 * MIB
_NO_RESTART_CODES = {2, ExitCode.USAGE, ExitCode.CORRUPT_DATA, ExitCode.ADDRESS_TAKEN, ExitCode.CONFIG}
"""Exit codes after which packaging/vaultdb.service does not restart a node."""
_BUG = '"ended by a bug"'
_UPTIME_S = 1_000_000
_PROBE_TIMEOUT_S = 1.0
_STOP_S = 3.0


def missing_requirement() -> str | None:
    """Return the reason why this machine cannot run a MachineCluster and its faults, or None if it can."""
    if not Path("/proc/self/ns/time").exists():
        return "no time namespaces here"
    for commit in (RELEASED, PREVIOUS_RELEASE):
        if subprocess.run(["git", "cat-file", "-e", f"{commit}^{{commit}}"], cwd=ROOT, capture_output=True).returncode:
            return f"this repository does not have the commit {commit}"
    return isolation.missing_requirement("strace", "cc") or network.missing_requirement()


class MachineAddress(NamedTuple):
    """The address at which clients reach a member, and the token that they send, if it requires one."""

    host: str
    http: int
    native: int
    token: str = ""


class MachineCluster(deployment.Deployment):
    """A deployment whose disks and clocks can be made to fail.

    Nodes 0 to 4 are the initial members. Hosts are configured by IP address, because clients cannot resolve their
    names.
    """

    def __init__(
        self,
        *,
        spares: int = SPARES,
        disk_bytes: int = DISK_BYTES,
        settings: dict[str, str] | None = None,
        is_secure: bool = False,
    ) -> None:
        """`spares` is the number of additional hosts, which start without a node."""
        self.members = set(range(MEMBERS))
        isolation.keep_mounts_private()
        with contextlib.ExitStack() as cleanup:
            self.loop_disks = [cleanup.enter_context(LoopDisk(disk_bytes)) for _ in range(MEMBERS + spares)]
            library = wall_clock.library(self.loop_disks[0].path.parent)
            self.clocks = [WallClock(disk.path.parent / "clock", library) for disk in self.loop_disks]
            super().__init__(
                MEMBERS + spares,
                MEMBERS,
                disks={machine: disk.path for machine, disk in enumerate(self.loop_disks)},
                settings=settings,
                is_secure=is_secure,
            )
            self._owned = cleanup.pop_all()

    def close(self) -> None:
        for node in list(self._processes):
            self.kill(node)
        super().close()
        self._owned.close()

    def host_of(self, node: int) -> str:
        return self.network.address(self.machine_of(node))

    def addresses(self) -> dict[int, MachineAddress]:
        """Return the addresses of the current members, by node. Some of them may be down."""
        ports = {node: self.ports(node) for node in sorted(self.members)}
        return {
            node: MachineAddress(self.host_of(node), found["http"], found["native"], self.token)
            for node, found in ports.items()
        }

    def previous_release(self) -> Path:
        """Return the path of a checkout of PREVIOUS_RELEASE, extracting it on first use.

        Raises CalledProcessError if this repository does not have the commit.
        """
        program = self.directory / PREVIOUS_RELEASE
        if not program.exists():
            self.install_release(PREVIOUS_RELEASE, ())
        return program

    # Inspecting nodes that may be in any state.

    def is_running(self, node: int) -> bool:
        return node in self._processes and self._processes[node].poll() is None

    def pids(self, node: int) -> dict[str, int]:
        """Return the pids of the node's current processes, by name."""
        if not self.is_running(node):
            return {}
        supervisor = psutil.Process(self._processes[node].pid)
        found = {"supervisor": supervisor.pid}
        with contextlib.suppress(psutil.Error, IndexError):
            for child in supervisor.children():
                found[child.cmdline()[0].rpartition(" ")[2]] = child.pid
        return found

    def probe(self, node: int) -> dict[str, Any] | None:
        """Return the node's /status, or None if it does not answer within a second."""
        if self.is_running(node):
            with contextlib.suppress(Unavailable, Unknown, json.JSONDecodeError, http.client.HTTPException):
                return self.request(node, "GET", "/status", timeout_s=_PROBE_TIMEOUT_S).json
        return None

    def probe_all(self) -> dict[int, dict[str, Any] | None]:
        """Return the status of each member, all requested at the same time."""
        members = sorted(self.members)
        with ThreadPoolExecutor(len(members)) as threads:
            return dict(zip(members, threads.map(self.probe, members), strict=True))

    def leader_now(self) -> int | None:
        """Return the node that reports itself as leader in the highest term, or None."""
        seen = self.probe_all()
        leading = [(found["term"], node) for node, found in seen.items() if found and found["role"] == "leader"]
        return max(leading)[1] if leading else None

    def unready_members(self) -> dict[int, str]:
        """Return the members that do not serve, each with the reason."""
        seen = self.probe_all()
        return {
            node: "does not answer" if found is None else str(found["not_ready_reason"])
            for node, found in seen.items()
            if found is None or not found["ready"]
        }

    def digests(self, *, among: Sequence[int] | None = None, within_ms: float = TIMEOUT_MS) -> dict[str, Any]:
        """Wait until `among` (default: the current members) have the same digest, and return it."""
        return super().digests(among=sorted(self.members) if among is None else among, within_ms=within_ms)

    def bugs(self) -> list[str]:
        """Return the lines in the nodes' logs which report that a process exited because of a bug."""
        logs = {node: (self.directory / f"node{node}.err") for node in range(self.nodes)}
        return [
            f"node{node}: {line}"
            for node, log in logs.items()
            if log.exists()
            for line in log.read_text(encoding="utf-8", errors="replace").splitlines()
            if _BUG in line
        ]

    # Starting and stopping.

    def kill(self, node: int, process: str | None = None) -> None:
        """Kill the node or one of its processes, if it runs."""
        if node in self._processes:
            super().kill(node, process)

    def stop_service(self, node: int) -> None:
        """Stop the node like `systemctl stop`, and kill it if it does not stop in time."""
        if self.is_running(node):
            self._processes[node].send_signal(signal.SIGTERM)
            with contextlib.suppress(subprocess.TimeoutExpired):
                self._processes[node].wait(_STOP_S)
        self.kill(node)

    def revive(self, node: int) -> None:
        """Start the node unless it runs."""
        if not self.is_running(node):
            self.run(node)

    def keep_running(self, *, but: Collection[int]) -> list[str]:
        """Restart nodes that have exited, except those in `but`, as systemd would.

        Return a message, with the node's last output, for each node whose exit code forbids a restart.
        """
        final = []
        for node, process in list(self._processes.items()):
            if node in but:
                continue
            if process.poll() in _NO_RESTART_CODES:
                del self._processes[node]
                final.append(f"node{node} ended with {process.returncode}: {self.last_output(node)}")
            elif process.returncode is not None:
                self.run(node)
        return final

    def empty_disk(self, node: int) -> None:
        """Delete the data of a node that is no longer a member."""
        self.kill(node)
        shutil.rmtree(self.data_of(node), ignore_errors=True)

    def _namespace_prefix(self, node: int) -> list[str]:
        """Return the command prefix for the node's processes. It adds a time namespace with a different uptime for each
        machine, as the monotonic clocks of real machines differ.
        """
        return [
            *super()._namespace_prefix(node),
            "unshare",
            "--time",
            "--monotonic",
            str(self.machine_of(node) * _UPTIME_S),
        ]

    def _environment(self, node: int) -> dict[str, str]:
        """Return the environment for the node's processes. It adds the machine's adjustable wall clock, and enables
        bytecode caching, without which each start would compile all modules.
        """
        clock = self.clocks[self.machine_of(node)].environment
        return {**super()._environment(node), **clock, "PYTHONDONTWRITEBYTECODE": ""}
