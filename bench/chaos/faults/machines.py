"""Faults of a machine's disk, power or clock. Each node writes only to a disk of its own."""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from pathlib import Path

from bench.chaos.faults.registry import ALL, FOLLOWER, LEADER, TWO, FaultScope, fault
from bench.harness.strace import SyscallFault
from vaultdb.errors import Unavailable
from vaultdb.limits import MIB

_SYNCS = "fsync,fdatasync"
_FILLER = "filler"


@fault(LEADER, FOLLOWER, lasts_s=(2.0, 8.0))
def slow_disk(scope: FaultScope) -> Iterator[str]:
    delay_ms = scope.rng.choice((20, 200, 1_000))
    with contextlib.ExitStack() as injections:
        for pid in _writer_pids(scope):
            injections.enter_context(SyscallFault(pid, _SYNCS, f"delay_enter={delay_ms * 1000}"))
        yield f"each sync of the disk takes {delay_ms} ms more"


@fault(LEADER, FOLLOWER, lasts_s=(2.0, 6.0))
def failing_disk(scope: FaultScope) -> Iterator[str]:
    """Makes one sync fail. The process exits, and reads the disk again when it restarts."""
    pid = scope.rng.choice(_writer_pids(scope))
    with SyscallFault(pid, _SYNCS, "error=EIO:when=1"):
        yield "a sync of the disk fails with EIO"


def _writer_pids(scope: FaultScope) -> list[int]:
    """Returns the pids of the processes that write to the disk. Raises Unavailable if none of them runs."""
    writer_pids = [
        pids[name] for pids in map(scope.vaultdb.pids, scope.nodes) for name in ("consensus", "storage") if name in pids
    ]
    if not writer_pids:
        raise Unavailable("nothing runs there")
    return writer_pids


@fault(LEADER, FOLLOWER, lasts_s=(2.0, 10.0))
def full_disk(scope: FaultScope) -> Iterator[str]:
    """Fills the disk, either completely or until less is free than the node keeps in reserve (`disk.reserve_bytes`)."""
    left_bytes = scope.rng.choice((0, 8 * MIB))
    disks = [scope.vaultdb.disk_of(scope.vaultdb.machine_of(node)) for node in scope.nodes]
    try:
        for disk in disks:
            _fill(disk / _FILLER, left_bytes)
        yield f"the disk is full but for {left_bytes // MIB} MiB"
    finally:
        for disk in disks:
            with contextlib.suppress(OSError):  # the power is off; `power_cut` deletes the file later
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
def power_cut(scope: FaultScope) -> Iterator[str]:
    """Cuts the power. Writes that were not synced are lost."""
    disks = [scope.vaultdb.loop_disks[scope.vaultdb.machine_of(node)] for node in scope.nodes]
    for disk in disks:
        disk.cut_power()
    for node in scope.nodes:
        scope.vaultdb.power_off(node)
    yield "power cut"
    for node, disk in zip(scope.nodes, disks, strict=True):
        scope.vaultdb.power_off(node)  # another fault, or the operator, may have started something there
        disk.unmount()
        disk.mount()
        (disk.path / _FILLER).unlink(missing_ok=True)
    for node in scope.nodes:
        scope.vaultdb.revive(node)


@fault(LEADER, FOLLOWER, TWO, lasts_s=(1.0, 10.0), disables_nodes=False)
def jumping_clock(scope: FaultScope) -> Iterator[str]:
    ahead_s = scope.rng.choice((-1, 1)) * scope.rng.choice((0.5, 60.0, 3_600.0, 86_400.0))
    clocks = [scope.vaultdb.clocks[scope.vaultdb.machine_of(node)] for node in scope.nodes]
    for clock in clocks:
        clock.set_ahead(ahead_s)
    yield f"the wall clock jumps by {ahead_s:+.1f} s"
    for clock in clocks:
        clock.set_ahead(0.0)
