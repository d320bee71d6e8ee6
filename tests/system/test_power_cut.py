"""Whole-cluster power cuts on a real file system: a short run of bench/faults/power_cut.py, and of its control."""

from __future__ import annotations

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness import isolation
from bench.harness.cluster import ROOT
from bench.harness.disks import LoopDisk
from bench.harness.isolation import SKIPPED
from tests.system.harnesses import measure
from vaultdb.limits import MIB
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

pytestmark = [pytest.mark.system, pytest.mark.long]

SEED = "7"


def test_nothing_acknowledged_is_lost_in_power_cuts() -> None:
    """All nodes lose power at once, under load and during startup. Every acknowledged
    write survives, no node needs manual repair, and all nodes have the same state.

    Planted bugs: the log is not synced; the log is truncated beyond what RocksDB has flushed.
    """
    assert measure("power-cut", "--cycles", "4", "--nodes", "3", "--seed", SEED).figures["cuts"] >= 4


def test_the_harness_notices_what_is_lost_when_nothing_is_synced() -> None:
    """This is the control: if all log syncs are faked, acknowledged writes are lost, and the harness reports it."""
    assert measure("power-cut", "--control", "--nodes", "3", "--seed", SEED).figures["writes_lost"] > 0


def test_an_interrupted_run_leaves_nothing_behind() -> None:
    """A harness that is terminated in the middle of a cycle leaves no processes, mounts, loop devices or files."""
    process = subprocess.Popen(
        [sys.executable, "-m", "bench", "power-cut", "--nodes", "3", "--seed", SEED],
        cwd=ROOT, stdout=subprocess.PIPE, text=True,
    )  # fmt: skip
    with process, contextlib.ExitStack() as cleanup:
        cleanup.callback(process.kill)
        assert process.stdout is not None
        first = process.stdout.readline()
        if first.startswith("SKIPPED"):
            pytest.skip(first.strip())
        where = process.stdout.readline().removeprefix("data in ").strip()
        process.stdout.readline()  # wait for the first cycle, so that everything is running
        process.send_signal(signal.SIGTERM)
        process.communicate(timeout=60)
    assert process.returncode not in (0, 1, SKIPPED)
    directory = Path(where).parent
    deadline_ns = deadline_after_ms(10_000)
    while left := [what for what in (_mentions(directory), directory.exists()) if what]:
        assert ms_until(deadline_ns) > 0, f"left behind: {left}"
        sleep_ms(50)


def _mentions(directory: Path) -> list[str]:
    """Return the command lines, mounts and loop devices that mention the directory."""
    lines = Path("/proc/self/mounts").read_text(encoding="utf-8").splitlines()
    lines += [backing.read_text(encoding="utf-8") for backing in Path("/sys/block").glob("loop*/loop/backing_file")]
    for process in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            lines.append(process.read_text(encoding="utf-8"))
        except OSError:
            continue
    return [line for line in lines if str(directory) in line]


@pytest.fixture
def disk() -> Iterator[LoopDisk]:
    reason = isolation.missing_requirement()
    if reason is not None:
        pytest.skip(f"NOT TESTED: {reason}")
    with LoopDisk(64 * MIB) as disk:
        yield disk


def test_a_cut_drops_what_was_not_synced_and_nothing_else(disk: LoopDisk) -> None:
    """The power cut harness relies on this behaviour of LoopDisk."""
    for name in ("synced", "unsynced"):
        (disk.path / name).write_bytes(name.encode())
        if name == "synced":
            with open(disk.path / name, "rb") as file:
                os.fsync(file.fileno())
    disk.cut_power()
    with pytest.raises(OSError, match="Input/output error"):
        (disk.path / "later").write_bytes(b"later")
    disk.unmount()
    disk.mount()
    assert (disk.path / "synced").read_bytes() == b"synced"
    assert not (disk.path / "unsynced").exists() or (disk.path / "unsynced").read_bytes() == b""
    assert not (disk.path / "later").exists()
