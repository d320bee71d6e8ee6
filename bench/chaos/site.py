"""Runs five members of VaultDB on separate hosts, with an operator. This is the cluster that a nemesis works on.

with Site() as site:
    site.addresses()                    where clients find the members now
    with site.at_clients(): ...         what this thread opens and starts is on a host without a node
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from bench.chaos.operator import Operator
from bench.harness.cluster import ROOT, TIMEOUT_MS
from bench.harness.machines import MachineCluster, MemberAddress, missing_requirement
from vaultdb.limits import MIB
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

__all__ = ["MemberAddress", "Site", "missing_requirement"]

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
"""The log is cut early, so that a node that was away needs a snapshot, and the caches are too small for all data."""


class Site(MachineCluster):
    """Nodes 0 to 4 are the initial members."""

    def __init__(self, *, is_new: bool = False, settings: dict[str, str] | None = None) -> None:
        """Not `is_new`: the cluster is founded with the released version."""
        super().__init__(settings=SETTINGS | (settings or {}))
        self.is_new = is_new
        self.operator = Operator(self)
        self.rules_ordered = 0
        """Each order about a rule of retention may have made a revision, which no watcher is told."""

    def start(self) -> None:
        """Founds the cluster. If that is done with the released version, the members are upgraded afterwards. No newer
        format is in use then, so members can go back to that version.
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
            self.install(node, ROOT)
            self.run(node)
        deadline_ns = deadline_after_ms(TIMEOUT_MS)
        while (ailing := self.unready_members()) and ms_until(deadline_ns) > 0:
            sleep_ms(100)
        if ailing:
            raise TimeoutError(f"after the upgrade, some members do not serve: {ailing}")
        self.write_configs(self.nodes)  # a node must be in the file before it can be added

    def close(self) -> None:
        self.operator.close()
        super().close()

    def power_off(self, node: int) -> None:
        """Kills everything that runs on the node's machine."""
        self.kill(node)
        self.operator.lose_machine(node)

    @property
    def changing(self) -> Collection[int]:
        return self.operator.busy_with

    def tend(self) -> Iterator[str]:
        return self.operator.tend()

    def ailment(self) -> str:
        if not self.operator.settle():
            return "the members are being changed, or have no leader"
        return "; ".join(f"node{node}: {why}" for node, why in self.unready_members().items())

    def complaints(self) -> list[str]:
        return [*self.operator.failures, *self.bugs()]
