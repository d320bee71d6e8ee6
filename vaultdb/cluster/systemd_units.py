"""Which systemd unit keeps a node of this machine, for sentences that name the command that an operator needs."""

from __future__ import annotations

from vaultdb.cluster import view
from vaultdb.config import Config
from vaultdb.runtime.service import SystemdUnit, unit_of


def of_running(config: Config) -> dict[str, SystemdUnit | None]:
    """The names of the nodes that run on this machine, each with the unit that keeps it, if one does."""
    observed = view.read_cluster_files(config).nodes
    return {one.node.name: unit_of(one.supervisor["pid"]) for one in observed if one.supervisor is not None}
