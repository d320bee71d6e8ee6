"""Decides whether a node may be rebuilt without an operator (`cluster.auto_rebuild`), and gives the steps to its
supervisor (supervisor/rebuild.py).

The conditions are stricter than those of the command: a mistake costs more if nobody looks. Two nodes that fail at once
hint at something that a rebuild does not cure, and so does one whose new data is damaged again within a day.
"""

from __future__ import annotations

import contextlib
import os
import re
from collections.abc import Iterator
from pathlib import Path

from vaultdb.config import NodeConfig
from vaultdb.errors import AlreadyOwned, NotRebuilt, Unavailable, VaultError
from vaultdb.limits import MIB
from vaultdb.maintenance.progress import Advance
from vaultdb.maintenance.rebuild import Document, Notify, Rebuild, RebuildTarget, check_possible
from vaultdb.runtime import clock, disks

INTERVAL_S = 24 * 3600
"""Between two rebuilds of a node that nobody asked for."""
_POLL_MS = 1_000


def replace(node: NodeConfig, cluster: RebuildTarget, notify: Notify) -> None:
    """Move the node's data aside, and let the cluster take it in anew. Nothing may run on the data.

    Raises NotRebuilt.
    """
    with _as_not_rebuilt():
        _rebuild(node, cluster, notify).replace()


def rejoin(node: NodeConfig, cluster: RebuildTarget, notify: Notify) -> None:
    """Wait until the running node has all data, and make it what it was. If a command does so, wait for that.

    Raises NotRebuilt.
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
        _check_others(document, row)
        _check_interval(node)
        _check_space(node)

    return Rebuild(node.config, node.name, cluster, notify, check)


@contextlib.contextmanager
def _as_not_rebuilt() -> Iterator[None]:
    try:
        yield
    except VaultError as error:
        raise NotRebuilt(str(error)) from error


def _check_others(document: Document, row: Document) -> None:
    unhealthy = [
        str(member["name"] or member["id"])
        for member in document["members"]
        if member["id"] != row["id"] and not (member["connected"] and member["caught_up"])
    ]
    if unhealthy:
        raise Unavailable(f"{' and '.join(unhealthy)} must be up and caught up first")
    if document["joint"] or not document["committed"]:
        raise Unavailable("the members of the cluster are being changed")


def _check_interval(node: NodeConfig) -> None:
    """The name of the data that was moved aside says when that was."""
    names = os.listdir(node.config.data_path)
    found = (re.fullmatch(rf"{re.escape(node.name)}\.damaged-(\d{{1,15}})", name) for name in names)
    last_s = max((int(match[1]) for match in found if match), default=0)
    if 0 <= clock.wall_ms() // 1000 - last_s < INTERVAL_S:
        raise Unavailable("it was rebuilt within the last 24 hours, so its disk may be failing")


def _check_space(node: NodeConfig) -> None:
    """The damaged data stays, so there must be room for as much again."""
    needed = _size(node.data_dir) + node.config.disk.reserve_bytes
    free = disks.free_bytes(node.config.data_path)
    if free < needed:
        raise Unavailable(
            f"its disk has no room for new data beside the damaged: {free // MIB:,} MiB are free, and"
            f" {needed // MIB:,} MiB are needed"
        )


def _size(directory: Path) -> int:
    """Bytes on disk of all files below it."""
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(OSError):
                total += os.lstat(os.path.join(parent, name)).st_blocks * 512
    return total


@contextlib.contextmanager
def _no_progress(_entries: int) -> Iterator[Advance]:
    """`/status` and the findings show how far the node is."""

    def advance(_more: int) -> None: ...

    yield advance
