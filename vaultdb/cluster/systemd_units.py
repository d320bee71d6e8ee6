"""Finds the systemd units of the nodes on this machine, so that messages can name the right systemctl command."""

from __future__ import annotations

from vaultdb.cluster import view
from vaultdb.config import Config
from vaultdb.runtime.service import SystemdUnit, unit_of


def of_running(config: Config) -> dict[str, SystemdUnit | None]:
    """Map the name of each node that runs on this machine to its systemd unit, or to None if it has none."""
    observed = view.read_cluster_files(config).nodes
    return {one.node.name: unit_of(one.supervisor["pid"]) for one in observed if one.supervisor is not None}
