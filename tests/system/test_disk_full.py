"""Tests of a full disk under a real cluster: writes are refused, and the node stays up and recovers by itself."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import ROOT, LocalCluster
from tests.processes import PATIENCE_S
from tests.system.test_five_nodes import wait_until
from vaultdb import limits
from vaultdb.errors import ExitCode
from vaultdb.runtime.clock import sleep_ms

pytestmark = [pytest.mark.system, pytest.mark.long]

DISK_BYTES = 96 * limits.MIB
BALLAST_BYTES = 48 * limits.MIB
RESERVE_BYTES = 16 * limits.MIB
VALUE_BYTES = 64 * limits.KIB
WRITES_MAX = 3 * DISK_BYTES // VALUE_BYTES
WITHIN_MS = 1_000 * PATIENCE_S
SETTINGS = {
    "disk.reserve_bytes": str(RESERVE_BYTES),
    "storage.flush_interval_ms": "300",
    "supervisor.crash_loop_restarts": "2",
}
"""Frequent flushes expose any code that cannot handle a full disk."""


class SmallDisk:
    """A dedicated tmpfs, with a ballast file that can be deleted to free space."""

    def __init__(self, path: Path, ballast_bytes: int = BALLAST_BYTES) -> None:
        """Mount the tmpfs. If that is not permitted, remove the directory and raise RuntimeError."""
        self.path = path
        self._ballast = path / "ballast"
        self._filler = path / "filler"
        path.mkdir(parents=True, exist_ok=True)
        mounted = subprocess.run(
            ["mount", "-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", str(path)], capture_output=True, text=True
        )
        if mounted.returncode != 0:
            path.rmdir()
            raise RuntimeError(mounted.stderr.strip())
        self._ballast.write_bytes(b"\1" * ballast_bytes)

    def fill(self) -> None:
        """Use up all remaining blocks."""
        with open(self._filler, "wb", buffering=0) as file:
            try:
                while file.write(b"\1" * limits.KIB):
                    pass
            except OSError:
                return

    def make_room(self) -> None:
        self._ballast.unlink(missing_ok=True)
        self._filler.unlink(missing_ok=True)

    def close(self) -> None:
        subprocess.run(["umount", "--lazy", str(self.path)], check=True)
        self.path.rmdir()


def small_disk(path: Path, ballast_bytes: int = BALLAST_BYTES) -> SmallDisk:
    try:
        return SmallDisk(path, ballast_bytes)
    except RuntimeError as error:
        pytest.skip(f"NOT TESTED: a full disk needs the privilege to mount a tmpfs: {error}")


@pytest.fixture
def disk() -> Iterator[SmallDisk]:
    disk = small_disk(Path(tempfile.mkdtemp(prefix="vdb")))
    yield disk
    disk.close()


def value_of(number: int) -> str:
    return f"{number:08}" * (VALUE_BYTES // 8)


def write_until_refused(cluster: LocalCluster) -> dict[str, int]:
    """Write to the nodes in turn until one reports a full disk, and return the acknowledged writes."""
    acknowledged: dict[str, int] = {}
    for number in range(WRITES_MAX):
        reply = cluster.put(number % cluster.nodes, f"fill/{number}", value_of(number))
        if reply.status == 507:
            assert reply.headers["retry-after"] == "5"
            assert reply.json["title"] == "insufficient storage"
            return acknowledged
        assert reply.status == 200, reply
        acknowledged[f"fill/{number}"] = number
    raise AssertionError(f"{WRITES_MAX} writes of {VALUE_BYTES} bytes did not fill {DISK_BYTES} bytes")


def all_pids(cluster: LocalCluster) -> list[dict[str, int]]:
    return [cluster.pids(node) for node in range(cluster.nodes)]


def without_storage(pids: list[dict[str, int]]) -> list[dict[str, int]]:
    """Omit the storage pids, which may change: a flush that is running when the disk fills up fails, and storage must
    then reopen its database once there is space.
    """
    return [{name: pid for name, pid in node.items() if name != "storage"} for node in pids]


def test_a_full_disk_is_survived(disk: SmallDisk) -> None:
    """Three nodes share a disk that is filled completely, first by their own writes and then by another program.

    Writes are refused with 507, linearizable and stale reads continue, and no process exits. Once space is freed,
    writes succeed again without an operator. No acknowledged write is lost, and the replicas are equal.

    Planted bugs: the log sink raises an exception; a flush is attempted without free space, so storage exits.
    """
    with LocalCluster(3, settings=SETTINGS, directory=disk.path / "cluster") as cluster:
        before = all_pids(cluster)
        acknowledged = write_until_refused(cluster)
        assert len(acknowledged) > 50, f"only {len(acknowledged)} writes were acknowledged: the run is void"
        refused = [507] * 3
        # Each node checks the free space on its own. One that has not checked yet could accept a write that never fits.
        wait_until(
            lambda: [cluster.put(node, "full", "1").status for node in range(3)] == refused, "refusals", WITHIN_MS
        )
        disk.fill()
        for turn in range(30):
            assert [cluster.put(node, "full", "1").status for node in range(3)] == refused
            key, number = list(acknowledged.items())[turn]
            for node in range(3):
                assert cluster.get(node, key, "stale") == value_of(number)
                assert cluster.get(node, key) == value_of(number)
            sleep_ms(50)
        wait_until(lambda: "The disk of node0 is full" in cluster.launch("status", is_checked=False).stdout, "a report")
        assert all_pids(cluster) == before
        disk.make_room()
        wait_until(lambda: all(cluster.put(node, "after", "2").status == 200 for node in range(3)), "all", WITHIN_MS)
        assert without_storage(all_pids(cluster)) == without_storage(before)
        lost = [key for key, number in acknowledged.items() if cluster.get(1, key) != value_of(number)]
        assert not lost, f"{len(lost)} of {len(acknowledged)} acknowledged writes are lost: {lost[:5]}"
        assert cluster.digests()["keys"] >= len(acknowledged)


def test_a_leader_with_a_full_disk_transfers_leadership() -> None:
    """Each of three nodes has its own disk, and the leader's fills up. Another node takes over, and all writes through
    the other nodes succeed. Once space is freed, the node catches up and accepts writes again by itself.

    Planted bug: a node does not report its full disk to its peers, so leadership keeps rotating.
    """
    directory = Path(tempfile.mkdtemp(prefix="vdb"))
    with contextlib.ExitStack() as stack:
        stack.callback(shutil.rmtree, directory, ignore_errors=True)
        disks = []
        for node in range(3):
            disks.append(small_disk(directory / f"node{node}", limits.MIB))
            stack.callback(disks[-1].close)
        with LocalCluster(3, settings=SETTINGS, directory=directory) as cluster:
            before = all_pids(cluster)
            full = cluster.leader()
            others = [node for node in range(3) if node != full]
            disks[full].fill()
            wait_until(lambda: cluster.put(full, "k", "v").status == 507, "a refusal", WITHIN_MS)
            cluster.leader(but=full, among=others)
            for number in range(50):
                assert cluster.put(others[number % 2], f"k{number}", "v").status == 200
            assert cluster.leader() in others
            assert cluster.request(full, "GET", "/key/k?consistency=stale").status in (200, 404)
            wait_until(
                lambda: "has stopped replicating" in cluster.request(full, "GET", "/key/k49").body.decode(),
                "the node says why it cannot answer",
                WITHIN_MS,
            )
            wait_until(lambda: not cluster.status(full)["ready"], "it is not up", WITHIN_MS)
            assert all_pids(cluster) == before
            disks[full].make_room()
            wait_until(lambda: cluster.put(full, "k", "v").status == 200, "a write through it", WITHIN_MS)
            assert cluster.get(full, "k49") == "v"
            assert without_storage(all_pids(cluster)) == without_storage(before)
            cluster.digests()


def test_starting_on_a_full_disk_reports_a_one_line_error(disk: SmallDisk) -> None:
    """`start` exits with 1, `node` with 74; both name the path and the cause."""
    cluster = LocalCluster(1, directory=disk.path / "cluster")
    disk.fill()
    for command, code in ((["start", "--detach"], 1), (["start"], 1), (["node", "--id", "0"], ExitCode.IO_FAILED)):
        done = subprocess.run(
            [sys.executable, str(ROOT / "launcher.py"), *command, "--config", str(cluster.config_path)],
            capture_output=True, text=True, timeout=4 * PATIENCE_S, env=dict(os.environ),
        )  # fmt: skip
        assert done.returncode == code, done.stderr
        assert done.stderr.startswith(f"Error: {cluster.directory}")
        assert ": No space left on device" in done.stderr
        assert done.stderr.count("\n") == 1
