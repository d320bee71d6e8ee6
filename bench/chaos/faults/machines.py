"""Faults of a machine's disk, power or clock. Each node writes only to a disk of its own."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from pathlib import Path

from bench.chaos.faults.registry import ALL, FOLLOWER, LEADER, TWO, Scene, fault
from bench.harness.strace import SyscallFault
from vaultdb.errors import Unavailable
from vaultdb.limits import MIB

_SYNCS = "fsync,fdatasync"
_FILLER = "filler"


@fault(LEADER, FOLLOWER, lasts_s=(2.0, 8.0))
def slow_disk(scene: Scene) -> Iterator[str]:
    delay_ms = scene.rng.choice((20, 200, 1_000))
    with contextlib.ExitStack() as injections:
        for pid in _writers(scene):
            injections.enter_context(SyscallFault(pid, _SYNCS, f"delay_enter={delay_ms * 1000}"))
        yield f"each sync of the disk takes {delay_ms} ms more"


@fault(LEADER, FOLLOWER, lasts_s=(2.0, 6.0))
def failing_disk(scene: Scene) -> Iterator[str]:
    """Makes one sync fail. The process exits, and reads the disk again when it restarts."""
    pid = scene.rng.choice(_writers(scene))
    with SyscallFault(pid, _SYNCS, "error=EIO:when=1"):
        yield "a sync of the disk fails with EIO"


def _writers(scene: Scene) -> list[int]:
    """Returns the pids of the processes that write to the disk. Raises Unavailable if none of them runs."""
    found = [
        pids[name] for pids in map(scene.vaultdb.pids, scene.nodes) for name in ("consensus", "storage") if name in pids
    ]
    if not found:
        raise Unavailable("nothing runs there")
    return found


@fault(LEADER, FOLLOWER, lasts_s=(2.0, 10.0))
def full_disk(scene: Scene) -> Iterator[str]:
    """Fills the disk up to the reserve that a node keeps for itself, or to the last block."""
    left_bytes = scene.rng.choice((0, 8 * MIB))
    disks = [scene.vaultdb.disk_of(scene.vaultdb.machine_of(node)) for node in scene.nodes]
    try:
        for disk in disks:
            _fill(disk / _FILLER, left_bytes)
        yield f"the disk is full but for {left_bytes // MIB} MiB"
    finally:
        for disk in disks:
            with contextlib.suppress(OSError):  # the power is off; the fault that restores it deletes the file
                (disk / _FILLER).unlink(missing_ok=True)


def _fill(path: Path, left_bytes: int) -> None:
    free = os.statvfs(path.parent)
    with path.open("wb") as file:
        try:
            os.posix_fallocate(file.fileno(), 0, max(1, free.f_bavail * free.f_frsize - left_bytes))
        except OSError as error:
            if error.errno != errno.ENOSPC:  # the node took the space first; the disk is full either way
                raise


@fault(LEADER, FOLLOWER, TWO, ALL, lasts_s=(0.2, 4.0))
def power_cut(scene: Scene) -> Iterator[str]:
    """Cuts the power. Writes that were not synced are lost."""
    disks = [scene.vaultdb.loop_disks[scene.vaultdb.machine_of(node)] for node in scene.nodes]
    for disk in disks:
        disk.cut_power()
    for node in scene.nodes:
        scene.vaultdb.power_off(node)
    yield "power cut"
    for node, disk in zip(scene.nodes, disks, strict=True):
        scene.vaultdb.power_off(node)  # another fault, or the operator, may have started something there
        disk.unmount()
        disk.mount()
        (disk.path / _FILLER).unlink(missing_ok=True)
    for node in scene.nodes:
        scene.vaultdb.revive(node)


@fault(LEADER, FOLLOWER, TWO, lasts_s=(1.0, 10.0), takes_out=False)
def jumping_clock(scene: Scene) -> Iterator[str]:
    ahead_s = scene.rng.choice((-1, 1)) * scene.rng.choice((0.5, 60.0, 3_600.0, 86_400.0))
    clocks = [scene.vaultdb.clocks[scene.vaultdb.machine_of(node)] for node in scene.nodes]
    for clock in clocks:
        clock.set_ahead(ahead_s)
    yield f"the wall clock jumps by {ahead_s:+.1f} s"
    for clock in clocks:
        clock.set_ahead(0.0)
