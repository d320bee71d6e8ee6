"""Writes and reads cluster.json in the runtime directory, by which commands in other shells find the running
launcher.
"""

from __future__ import annotations

import contextlib
import dataclasses
import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from vaultdb.cluster.nearby_data import LAUNCHER_LOCK
from vaultdb.config import ClusterSettings, Config, NodeAddress, SecuritySettings, runtime_root
from vaultdb.supervisor import status
from vaultdb.supervisor.identity import ProcessIdentity

_MONITOR_FIELDS = ("host", "port", "poll_ms")
"""The monitor settings that are written to cluster.json. Alert receivers are left out, because no other command needs
them.
"""


_NAME = "cluster.json"


def runtime_dir(config: Config) -> Path:
    """Return the launcher's runtime directory, even if the launcher runs with another TMPDIR or as another user.

    The lock file in the data directory identifies the launcher's process, and the runtime directory is among the files
    that this process holds open.
    """
    default_dir = config.runtime_dir
    owner = ProcessIdentity.parse(status.read(lock_path(config)))
    if owner is not None and owner.is_alive():
        with contextlib.suppress(OSError):
            for opened in Path(f"/proc/{owner.pid}/fd").iterdir():
                with contextlib.suppress(OSError):  # closed meanwhile
                    if Path(os.readlink(opened)).name == default_dir.name:
                        return default_dir if default_dir.exists() and default_dir.samefile(opened) else opened
    return default_dir


def record_path(config: Config) -> Path:
    return runtime_dir(config) / _NAME


def lock_path(config: Config) -> Path:
    """Return the file that a launcher locks while it runs on this data directory."""
    return config.data_path / LAUNCHER_LOCK


def write(config: Config, config_path: Path, identity: ProcessIdentity, started_at: float) -> None:
    status.write(
        record_path(config),
        {
            **identity.record(),
            "started_at": started_at,
            "config": str(config_path),
            "nodes": [dataclasses.asdict(address) for address in config.nodes],
            "monitor": {name: getattr(config.monitor, name) for name in _MONITOR_FIELDS},
            "data": str(config.data_path),
            "name": config.cluster.name,
            "security": dataclasses.asdict(config.security),
        },
    )


@dataclass(frozen=True)
class RunningCluster:
    """The configuration that a cluster was started with, and its launcher if that is running."""

    config: Config
    launcher: ProcessIdentity | None
    started_at: float | None = None
    is_outdated: bool = False
    """True if the launcher is from an older release, which does not reload the configuration when it restarts a
    node.
    """


def find(config: Config) -> RunningCluster:
    """Return the cluster that runs on the data directory of `config`. It may have been started with other nodes and
    ports.
    """
    found = status.read(record_path(config))
    identity = ProcessIdentity.parse(found)
    if found is None or identity is None or not identity.is_alive():
        return RunningCluster(config, None)
    try:
        return RunningCluster(_as_recorded(config, found), identity, float(found["started_at"]), "data" not in found)
    except (KeyError, TypeError, ValueError):  # written by another release, so fall back to `config`
        return RunningCluster(config, identity)


def launched_node_names(config: Config) -> set[str]:
    """Return the names of the nodes that are run by a launcher on this machine."""
    cluster = find(config)
    return {address.name for address in cluster.config.nodes} if cluster.launcher else set()


def config_started_with(path: Path, data_dir: str | None) -> Config | None:
    """Return the settings that commands need for the running cluster that was started with the missing file `path`."""
    found = [one for one in _started_with(path) if "security" in one and data_dir in (None, one["data"])]
    if len(found) != 1:
        return None
    (one,) = found
    nodes = tuple(NodeAddress(**node) for node in one["nodes"])
    security = SecuritySettings(**one["security"] | {"audit_writes": ()})
    return Config(nodes, one["data"], ClusterSettings(name=one["name"]), security=security)


def data_dirs_started_with(path: Path) -> list[str]:
    """Return the data directories of this user's running launchers that were started with the file `path`."""
    return [one["data"] for one in _started_with(path)]


def _started_with(path: Path) -> list[dict[str, Any]]:
    return [one for one in _running() if os.path.realpath(one["config"]) == os.path.realpath(path)]


def data_dirs_on_ports_of(config: Config) -> list[str]:
    """Return the data directories of this user's running launchers that use an HTTP address of `config`."""
    wanted = {(address.host, address.http_port) for address in config.nodes}
    return [one["data"] for one in _running() if wanted & {(n["host"], n["http_port"]) for n in one["nodes"]}]


def _running() -> list[dict[str, Any]]:
    """Return the records of this user's running launchers, except those of releases that omit the data directory."""
    records = (status.read(found) or {} for found in sorted(runtime_root().glob(f"*/{_NAME}")))
    return [
        found
        for found in records
        if "data" in found and (launcher := ProcessIdentity.parse(found)) is not None and launcher.is_alive()
    ]


def _as_recorded(config: Config, found: dict[str, Any]) -> Config:
    return dataclasses.replace(
        config,
        nodes=tuple(NodeAddress(**node) for node in found["nodes"]),
        monitor=dataclasses.replace(config.monitor, **found["monitor"]),
    )
