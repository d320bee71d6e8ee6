"""Rebuilds a node without an operator (`cluster.auto_rebuild`). The node's supervisor calls `replace`, then `rejoin`.

The conditions are stricter than those of `vaultdb rebuild`, because a mistake costs more when no one is watching. A
second voter that is unreachable or behind suggests a problem that a rebuild cannot fix, and so does new data that is
damaged again within a day.

Nodes that report lost data themselves take turns in the order of their ids. Safety does not depend on that order,
because each removal requires a majority of voters that have all data.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from vaultdb.cluster import discovery, view
from vaultdb.config import NodeConfig
from vaultdb.errors import AlreadyOwned, NotRebuilt, Unavailable, VaultError
from vaultdb.health.status_model import Members
from vaultdb.limits import MIB
from vaultdb.maintenance.progress import Advance
from vaultdb.maintenance.rebuild import Document, Notify, Rebuild, RebuildTarget, check_possible
from vaultdb.runtime import clock, disks

INTERVAL_S = 24 * 3600
"""The minimum time between two automatic rebuilds of a node."""
_POLL_MS = 1_000


def replace(node: NodeConfig, cluster: RebuildTarget, notify: Notify) -> None:
    """Move the node's data aside, and add the node to the cluster again as a learner. The node must be stopped.

    Raises NotRebuilt.
    """
    with _as_not_rebuilt():
        _rebuild(node, cluster, notify).replace()


def rejoin(node: NodeConfig, cluster: RebuildTarget, notify: Notify) -> None:
    """Wait until the running node has caught up, and restore its former role. Raises NotRebuilt.

    If a `vaultdb rebuild` command is doing the same, wait for it to finish.
    """
    work = _rebuild(node, cluster, notify)
    is_done = False
    with _as_not_rebuilt():
        while not is_done:
            try:
                work.rejoin(_no_progress)
                is_done = True
            except AlreadyOwned:
                clock.sleep_ms(_POLL_MS)


def _rebuild(node: NodeConfig, cluster: RebuildTarget, notify: Notify) -> Rebuild:
    def check(document: Document, row: Document, *, force: bool) -> None:
        check_possible(document, row, force=force)
        _check_others(node, document, row)
        _check_interval(node)
        _check_space(node)

    return Rebuild(node.config, node.name, cluster, notify, check)


@contextlib.contextmanager
def _as_not_rebuilt() -> Iterator[None]:
    """Convert any VaultError into NotRebuilt."""
    try:
        yield
    except VaultError as error:
        raise NotRebuilt(str(error)) from error


def _check_others(node: NodeConfig, document: Document, row: Document) -> None:
    """Raise Unavailable unless each other voter has caught up or reports lost data, a majority has caught up, it is
    this node's turn, and no membership change is in progress. `document` is the member list, and `row` is the node's
    entry in it.
    """
    voters = {member["id"]: member for member in document["members"] if member["role"] != "learner"}
    addresses = discovery.member_addresses(Members.from_json(document))
    others = [NodeConfig(node.config, one) for one in addresses if one.id != row["id"]]
    lost = {probed.node.id: probed for probed in view.probe_in_parallel(others) if _reports_lost_data(probed)}
    intact = [member for member in voters.values() if member["id"] not in (row["id"], *lost)]
    if unhealthy := [str(one["name"] or one["id"]) for one in intact if not (one["connected"] and one["caught_up"])]:
        raise Unavailable(f"{' and '.join(unhealthy)} must be up and caught up first; the rebuild will then start")
    if len(intact) <= len(voters) // 2:
        raise Unavailable(f"only {len(intact)} of the {len(voters)} voters have their data, which is not a majority")
    for other, probed in lost.items():
        if other < row["id"] and (other in voters or _rebuild_state(probed) == ""):
            raise Unavailable(f"{probed.node.name} has lost data too, and must be rebuilt first")
    if document["joint"] or not document["committed"]:
        raise Unavailable("a membership change is in progress, and must finish before a rebuild")


def _reports_lost_data(probed: view.ProbedNode) -> bool:
    """Only the node's response counts, and not a status file that it has left on this machine."""
    if _rebuild_state(probed) is not None:
        return True
    if probed.status is not None:
        return probed.status.has_lost_data
    return probed.observation.refuses_status and probed.observation.has_lost_data


def _rebuild_state(probed: view.ProbedNode) -> str | None:
    """Return "" if the node responded that it is being rebuilt, the reason if that is blocked, and otherwise None."""
    source = probed.status or (probed.error.observation(probed.node.me) if probed.error else None)
    return next((one.exit_reason or "" for one in source.processes if one.name == "rebuild"), None) if source else None


def _check_interval(node: NodeConfig) -> None:
    """Raise Unavailable if the node was rebuilt within INTERVAL_S. The time of a rebuild is read from the name of the
    directory to which it moved the damaged data.
    """
    names = os.listdir(node.config.data_path)
    found = (re.fullmatch(rf"{re.escape(node.name)}\.damaged-(\d{{1,15}})", name) for name in names)
    last_s = max((int(match[1]) for match in found if match), default=0)
    if 0 <= clock.wall_ms() // 1000 - last_s < INTERVAL_S:
        raise Unavailable("the node was already rebuilt within the last 24 hours, so its disk may be failing")


def _check_space(node: NodeConfig) -> None:
    """Raise Unavailable unless the disk has room for a second copy of the data, because the damaged copy is kept."""
    needed = _size(node.data_dir) + node.config.disk.reserve_bytes
    free = disks.free_bytes(node.config.data_path)
    if free < needed:
        raise Unavailable(
            f"there is not enough disk space for a new copy next to the damaged data ({needed // MIB:,} MiB needed,"
            f" {free // MIB:,} MiB free)"
        )


def _size(directory: Path) -> int:
    """Return the disk space used by all files under `directory`, in bytes."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(OSError):
                total += os.lstat(os.path.join(parent, name)).st_blocks * 512
    return total


@contextlib.contextmanager
def _no_progress(_entries: int) -> Iterator[Advance]:
    """Provide a progress callback that does nothing. `/status` and the health checks already show the node's
    progress.
    """

    def advance(_more: int) -> None: ...

    yield advance
