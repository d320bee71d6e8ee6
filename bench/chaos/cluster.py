"""The cluster under test: five members of VaultDB on separate hosts, with an operator.

with OperatedCluster() as cluster:
    cluster.addresses()                     the addresses of the current members
    with cluster.on_client_host(): ...      open sockets and start processes on a host without a node
"""

from __future__ import annotations

import contextlib
import json
import threading
from collections.abc import Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from bench.chaos.operator import ChaosOperator
from bench.chaos.page_owners import page_faults
from bench.harness.builds import PROGRAM
from bench.harness.cluster import TIMEOUT_MS
from bench.harness.machines import MachineAddress, MachineCluster, missing_requirement
from vaultdb.errors import Unavailable, Unknown
from vaultdb.limits import MIB
from vaultdb.net import tokens
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns, ms_until, sleep_ms
from vaultdb.storage.snapshots.inspection import open_read_only
from vaultdb.versions import NEWEST

__all__ = ["MachineAddress", "OperatedCluster", "missing_requirement"]

SETTINGS = {
    "log.segment_bytes": "65536",
    "log.retain_bytes": "65536",
    "log.disk_bytes_max": "1048576",
    "disk.reserve_bytes": str(16 * MIB),
    "storage.flush_interval_ms": "500",
    "storage.memtable_bytes": "1048576",
    "storage.cache_bytes": "1048576",
    "api.cache_bytes": "1048576",
}
"""Settings with tiny limits. The log is truncated early, so that a node needs a snapshot after an outage, and the
caches are too small to hold all data.
"""
_SAMPLE_INTERVAL_S = 1.0
_SAMPLE_TIMEOUT_S = 3.0


class OperatedCluster(MachineCluster):
    """A cluster on separate hosts into which faults can be injected. A simulated operator restarts its services and
    changes its members. Nodes 0 to 4 are the initial members.
    """

    def __init__(
        self, *, old_members: Collection[int] = (), has_tokens: bool = False, settings: dict[str, str] | None = None
    ) -> None:
        """`old_members` keep running the previous release when `start` upgrades the others."""
        super().__init__(settings=SETTINGS | (settings or {}))
        if has_tokens:
            self.use_root_token(tokens.generate())
        self._old_members = old_members
        self.is_switched = False
        """Whether the switch to the newest formats has been requested, after which no member may be downgraded."""
        self.operator = ChaosOperator(self)
        self.retention_changes = 0
        """The number of requests that changed a retention rule. Each may have created a revision that watchers do not
        see.
        """
        self.lease_holders: set[int] = set()
        """The nodes that have reported a read lease while they were not the leader. The switch resets it."""
        self.lease_lengths_ms: set[float] = set()
        """The lengths of read leases that the nodes have reported."""
        self.answers_ns: dict[int, list[int]] = {node: [] for node in range(self.nodes)}
        """The times at which `sampling` found each node's processes running."""
        self._local_reads: dict[tuple[int, int], int] = {}
        """The number of reads that each api process has answered without asking the leader, as last reported. The key
        is the node and the process's instance id, which changes with each restart.
        """

    def start(self) -> None:
        """Creates the cluster and waits until it serves.

        The previous release creates it, and the members are then upgraded. They keep using that release's data formats
        until `switch_formats`, so they can be downgraded again.
        """
        for node in sorted(self.members):
            self.install(node, self.previous_release())
        super().start()
        for node in sorted(self.members.difference(self._old_members)):
            self.restart_with(node, PROGRAM)
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while (unready := self.unready_members()) and ms_until(deadline_ns) > 0:
            sleep_ms(100)
        if unready:
            raise TimeoutError(f"after the upgrade, some members do not serve: {unready}")
        self.write_configs(self.nodes)  # a node must be in the file before it can be added

    def restart_with(self, node: int, program: Path) -> None:
        self.stop_service(node)
        self.install(node, program)
        self.run(node)

    def upgrade_members(self) -> list[int]:
        """Restarts the members that still run the previous release with the current code, and returns them."""
        old = [node for node in sorted(self.members) if self.program_of(node) == self.previous_release()]
        for node in old:
            self.restart_with(node, PROGRAM)
        return old

    def switch_formats(self) -> str:
        """Requests the switch to the newest formats. Returns why they are not in use yet, or an empty string."""
        if (leader := self.leader_now()) is None:
            return "there is no leader"
        self.is_switched = True
        self.lease_holders.clear()
        try:
            reply = self.request(leader, "POST", "/cluster/version").json
        except (Unavailable, Unknown) as error:
            return str(error)
        return "" if reply.get("in_use") == NEWEST._asdict() else f"the leader answers {reply}"

    @contextlib.contextmanager
    def sampling(self) -> Iterator[None]:
        """Records every second which nodes run, and the length of their read leases. Each node has its own thread,
        because a paused one must delay neither the other samples nor the faults.
        """
        is_over = threading.Event()

        def sample(node: int) -> None:
            while not is_over.wait(_SAMPLE_INTERVAL_S):
                with contextlib.suppress(Unavailable, Unknown, json.JSONDecodeError):
                    status = self.request(node, "GET", "/status", timeout_s=_SAMPLE_TIMEOUT_S).json
                    if status.get("consensus") and status.get("storage"):
                        self.answers_ns[node].append(monotonic_ns())
                    if length_ms := _read_lease(status).get("lease_ms"):  # Releases up to 0.6.0 do not report it.
                        self.lease_lengths_ms.add(length_ms)

        with ThreadPoolExecutor(self.nodes) as threads:
            samplers = [threads.submit(sample, node) for node in range(self.nodes)]
            try:
                yield
            finally:
                is_over.set()
            for sampler in samplers:
                sampler.result()

    def close(self) -> None:
        self.operator.close()
        super().close()

    def probe(self, node: int) -> dict[str, Any] | None:
        """Returns the node's /status, or None if the node does not answer. Also records whether the node holds a read
        lease, and how many reads it has answered without asking the leader.
        """
        status = super().probe(node)
        if status is not None and "api" in status:
            self._local_reads[node, status["api"]["incarnation"]] = status["api"].get("local_reads", 0)
            if status["role"] != "leader" and _read_lease(status).get("held"):
                self.lease_holders.add(node)
        return status

    @property
    def local_reads(self) -> int:
        """The number of linearizable reads that nodes have answered without asking the leader. It is a lower bound,
        because the reads that a process answers between its last status request and being killed are not counted.
        """
        return sum(self._local_reads.values())

    def power_off(self, node: int) -> None:
        """Kills everything that runs on the node's machine."""
        self.kill(node)
        self.operator.kill_commands_on(node)

    @property
    def changing(self) -> Collection[int]:
        return self.operator.changing_nodes

    def tend(self) -> Iterator[str]:
        return self.operator.tend()

    def unhealthy_reason(self) -> str:
        if not self.operator.settle():
            return "the members are being changed, or have no leader"
        return "; ".join(f"node{node}: {reason}" for node, reason in self.unready_members().items())

    def unexpected_failures(self) -> list[str]:
        return [*self.operator.failures, *self.bugs()]

    def page_faults(self) -> list[str]:
        """Stops one member, and returns a message for the pages in its database that are missing or have no owner."""
        node = min(self.members)
        self.stop_service(node)
        with open_read_only(self.data_of(node) / "db") as engine:
            return page_faults(engine)

    def _environment(self, node: int) -> dict[str, str]:
        """Returns the environment for the node's processes. If the cluster has a root token, it is included for the
        operator's commands.
        """
        return super()._environment(node) | ({tokens.VARIABLE: self.token} if self.token else {})


def _read_lease(status: dict[str, Any]) -> dict[str, Any]:
    return (status.get("consensus") or {}).get("read_lease") or {}
