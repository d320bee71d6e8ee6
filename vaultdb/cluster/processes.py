"""Finds a cluster's processes on this machine through its status files. `ProcessIdentity` guards against reused
pids.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import psutil

from vaultdb.cluster import record, view
from vaultdb.config import NAME_PATTERN, Config, NodeConfig
from vaultdb.runtime import clock
from vaultdb.supervisor import status
from vaultdb.supervisor.identity import ProcessIdentity

_POLL_MS = 50
_RENEWAL_MS = 3_000


def wait_for_status_files(config: Config) -> None:
    """Give a running launcher or supervisor a moment to write its status file, which may just have been deleted."""

    def is_held(lock: Path, title: str) -> bool:
        owner = ProcessIdentity.parse(status.read(lock))
        with contextlib.suppress(psutil.Error):
            return bool(owner and owner.is_alive() and title in " ".join(psutil.Process(owner.pid).cmdline()))
        return False

    nodes, deadline_ns = nodes_with_data(config), clock.deadline_after_ms(_RENEWAL_MS)
    while clock.ms_until(deadline_ns) > 0 and (
        (not record.find(config).launcher and is_held(record.lock_path(config), "vaultdb launcher"))
        or any(not view.read_node_files(one).supervisor and is_held(one.lock_path, " supervisor") for one in nodes)
    ):
        clock.sleep_ms(_POLL_MS)


def of_cluster(cluster: record.RunningCluster) -> list[ProcessIdentity]:
    """Return the running processes of the launcher and of all nodes."""
    found = [cluster.launcher] if cluster.launcher else []
    for address in cluster.config.nodes:
        found += of_node(cluster.config.node(address.id))
    return [identity for identity in found if identity.is_alive()]


def nodes_with_data(config: Config) -> list[NodeConfig]:
    """Return the nodes of `config`, and all others in its data directory, which may be running too.

    The addresses of the others are not known: only their names and paths are valid.
    """
    addresses = {address.name: address for address in config.nodes}
    with contextlib.suppress(OSError):
        for lock in sorted(config.data_path.glob("*/lock")):
            if re.fullmatch(NAME_PATTERN, name := lock.parent.name):
                addresses.setdefault(name, replace(config.nodes[0], name=name))
    return [NodeConfig(config, address) for address in addresses.values()]


def of_node(node: NodeConfig, name: str | None = None) -> list[ProcessIdentity]:
    """Return the node's processes from its status file, the supervisor first, or only the process called `name`.

    The file may be slightly out of date, so without `name` the supervisor's current children are added.
    """
    observed = view.read_node_files(node)
    chosen = [entry for entry in observed.processes if name in (None, entry.get("name"))]
    found = [identity for entry in chosen if (identity := ProcessIdentity.parse(entry)) is not None]
    supervisor = ProcessIdentity.parse(observed.supervisor)
    if name is None and supervisor is not None:
        pids = {identity.pid for identity in found}
        found += [child for child in _children_of(supervisor) if child.pid not in pids]
    return found


def _children_of(parent: ProcessIdentity) -> Iterator[ProcessIdentity]:
    with contextlib.suppress(psutil.Error):
        for child in psutil.Process(parent.pid).children(recursive=True):
            with contextlib.suppress(psutil.Error):
                yield ProcessIdentity.of(child.pid)


def wait_until_gone(identities: list[ProcessIdentity], deadline_ms: float) -> list[ProcessIdentity]:
    """Wait up to `deadline_ms` for the processes to exit, and return those that are still running."""
    deadline_ns = clock.deadline_after_ms(deadline_ms)
    left = [identity for identity in identities if identity.is_alive()]
    while left and clock.ms_until(deadline_ns) > 0:
        clock.sleep_ms(_POLL_MS)
        left = [identity for identity in left if identity.is_alive()]
    return left
