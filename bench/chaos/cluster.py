"""The cluster under test: five members of VaultDB on separate hosts, with an operator.

with OperatedCluster() as cluster:
    cluster.addresses()                     the addresses of the current members
    with cluster.on_client_host(): ...      open sockets and start processes on a host without a node
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from typing import Any

from bench.chaos.operator import ChaosOperator
from bench.chaos.page_owners import page_faults
from bench.harness.builds import PROGRAM
from bench.harness.cluster import TIMEOUT_MS
from bench.harness.machines import MachineAddress, MachineCluster, missing_requirement
from vaultdb.limits import MIB
from vaultdb.net import tokens
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms
from vaultdb.storage.snapshots.inspection import open_read_only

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


class OperatedCluster(MachineCluster):
    """A cluster on separate hosts into which faults can be injected. A simulated operator restarts its services and
    changes its members. Nodes 0 to 4 are the initial members.
    """

    def __init__(
        self, *, is_new: bool = False, has_tokens: bool = False, settings: dict[str, str] | None = None
    ) -> None:
        """If `is_new` is true, the cluster is created by the code in this checkout. Otherwise an earlier release
        creates it, and the nodes are then upgraded.
        """
        super().__init__(settings=SETTINGS | (settings or {}))
        if has_tokens:
            self.use_root_token(tokens.generate())
        self.is_new = is_new
        self.operator = ChaosOperator(self)
        self.retention_changes = 0
        """The number of requests that changed a retention rule. Each may have created a revision that watchers do not
        see.
        """
        self.lease_holders: set[int] = set()
        """The nodes that have reported a read lease while they were not the leader."""
        self._local_reads: dict[tuple[int, int], int] = {}
        """The number of reads that each api process has answered without asking the leader, as last reported. The key
        is the node and the process's instance id, which changes with each restart.
        """

    def start(self) -> None:
        """Creates the cluster and waits until it serves.

        Unless `is_new` is true, an earlier release creates it and the members are then upgraded. They keep using that
        release's data formats, so they can be downgraded again.
        """
        if self.is_new:
            super().start()
            self.write_configs(self.nodes)
            return
        released = self.released()
        for node in sorted(self.members):
            self.install(node, released)
        super().start()
        for node in sorted(self.members):
            self.stop_service(node)
            self.install(node, PROGRAM)
            self.run(node)
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while (unready := self.unready_members()) and ms_until(deadline_ns) > 0:
            sleep_ms(100)
        if unready:
            raise TimeoutError(f"after the upgrade, some members do not serve: {unready}")
        self.write_configs(self.nodes)  # a node must be in the file before it can be added

    def close(self) -> None:
        self.operator.close()
        super().close()

    def probe(self, node: int) -> dict[str, Any] | None:
        """Returns the node's /status, or None if the node does not answer. Also records whether the node holds a read
        lease, and how many reads it has answered without asking the leader. Released versions report neither.
        """
        status = super().probe(node)
        if status is not None and "api" in status:
            self._local_reads[node, status["api"]["incarnation"]] = status["api"].get("local_reads", 0)
            if status["role"] != "leader" and ((status["consensus"] or {}).get("read_lease") or {}).get("held"):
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
