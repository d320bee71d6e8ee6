"""Reloads the configuration when `vaultdb restart` restarts a node under a running launcher."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from vaultdb import config as configuration
from vaultdb.cluster import preflight
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import ConfigInvalid
from vaultdb.net import tokens
from vaultdb.supervisor import memory

_PER_NODE_SECURITY = ("audit_writes", "cut_off_ms", "token_file")
"""The fields of [security] that may change for one node. All others must match the launcher, the monitor and the other
nodes.
"""


def settings_of_command(path: str | None, overrides: Sequence[str]) -> dict[str, Any]:
    """Return this command's configuration options and environment variables, to be sent to the launcher for
    `ConfigSource.reload`.
    """
    variables = {
        name: value
        for name, value in os.environ.items()
        if name.startswith(configuration.ENVIRONMENT_PREFIX) and name != tokens.VARIABLE
    }
    return {"path": path and str(Path(path).absolute()), "overrides": list(overrides), "environment": variables}


@dataclass(frozen=True)
class ConfigSource:
    """The file and the options that a launcher was started with."""

    path: Path
    overrides: tuple[str, ...] = ()
    nodes_max: int | None = None

    def reload(self, running: Config, name: str, settings: Mapping[str, Any]) -> NodeConfig:
        """Load the configuration again, and return that of the node `name`. `settings` are the options and environment
        variables of the restart command, which take precedence over those that the launcher was started with.

        Raises ConfigInvalid if the configuration is invalid, or has changes that need a restart of the whole cluster.
        """
        path = settings["path"] or self.path
        loaded = configuration.load(
            path,
            environment={**os.environ, **settings["environment"]},
            overrides=(*self.overrides, *settings["overrides"]),
            nodes_max=self.nodes_max,
            data_dir=running.data_dir,
        )
        address = next((address for address in loaded.nodes if address.name == name), None)
        if address is None:
            raise ConfigInvalid(str(path), [f"the configuration no longer defines the node {name}"])
        if changed := _cluster_wide_changes(running, loaded):
            advice = "to apply them, stop the cluster and start it again"
            raise ConfigInvalid(str(path), [f"cluster-wide settings have changed ({', '.join(changed)}); {advice}"])
        node = memory.fit_to_memory(loaded, nodes=len(running.nodes)).node(address.id)
        preflight.check_keys(node)
        return node


def _cluster_wide_changes(old: Config, new: Config) -> list[str]:
    """Return the names of the changed settings that cannot be applied to a single node."""
    before = asdict(old.security)
    changed = [
        f"security.{field}"
        for field, value in asdict(new.security).items()
        if value != before[field] and field not in _PER_NODE_SECURITY
    ]
    if new.cluster.name != old.cluster.name:
        changed.append("cluster.name")
    old_addresses = {address.name: address for address in old.nodes}
    return changed + [f"the address of {one.name}" for one in new.nodes if old_addresses.get(one.name, one) != one]


def deferred_changes(running: Config, loaded: Config) -> list[str]:
    """Return the changes that a node's restart does not apply. They take effect at the next `vaultdb start`."""
    changes = ["[monitor]"] if loaded.monitor != running.monitor else []
    if loaded.backup != running.backup and (loaded.backup.archive or running.backup.archive):
        changes.append("[backup] for the archiver")
    if loaded.security.token_file != running.security.token_file:
        changes.append("security.token_file for the monitor")
    return changes + [f"the new node {address.name}" for address in loaded.nodes if address not in running.nodes]
