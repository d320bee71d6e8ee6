"""Moves, deletes and replaces the files of a running cluster, which must keep its data or refuse requests."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster, is_alive, kill_now
from bench.harness.disks import LoopDisk
from tests.processes import wait_until
from tests.system.conftest import secure_in_ci
from vaultdb import config
from vaultdb.cluster import record
from vaultdb.limits import MIB
from vaultdb.supervisor.ownership import lock_holder

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture
def data(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def one(data: Path, is_secure: bool) -> Iterator[LocalCluster]:
    """A single node, which needs nobody's consent to found a cluster."""
    with LocalCluster(1, settings={"data_dir": str(data)}, is_secure=is_secure) as cluster:
        assert cluster.put(0, "order", "17").status == 200
        yield cluster


def wait_for_order(cluster: LocalCluster) -> None:
    wait_until(lambda: cluster.launch("get", "order", is_checked=False).stdout.strip() == "17", "the order is there")


@secure_in_ci
def test_a_node_stops_without_its_log_and_resumes_once_it_is_back(one: LocalCluster, data: Path) -> None:
    loaded, aside = config.load(one.config_path, data_dir=str(data)), data.with_name("aside")
    for name, is_replaced in [("", False), ("node0", True), ("node0/log/0000000000000001.log", False)]:
        launcher = record.find(loaded).launcher
        assert launcher is not None
        (data / name).rename(aside)
        if is_replaced:
            shutil.copytree(aside, data / name)
        wait_until(lambda old=launcher: not old.is_alive(), "the cluster has stopped")
        assert "was moved, deleted or replaced" in one.launch("status", is_checked=False).stdout
        if is_replaced:
            shutil.rmtree(data / name)
        assert not (data / name).exists()
        aside.rename(data / name)
        one.start()
        wait_for_order(one)


@secure_in_ci
def test_the_supervisor_begins_no_second_log(one: LocalCluster, data: Path) -> None:
    pids = one.pids(0)
    with one.paused(0):
        kill_now(pids, "consensus")
        shutil.rmtree(data / "node0/log")
    wait_until(lambda: not is_alive(pids["supervisor"]), "the node has stopped")
    assert not (data / "node0/log").exists()


def test_the_launcher_founds_no_second_cluster(one: LocalCluster, data: Path) -> None:
    one.kill(0)
    shutil.rmtree(data / "node0")
    assert one.launch("restart", "node0", is_checked=False).returncode == 1
    wait_until(lambda: "will not create an empty cluster" in (data / "node0/node0.log").read_text(), "the node waits")
    assert one.launch("put", "order", "18", "--timeout", "1", is_checked=False).returncode != 0


@secure_in_ci
def test_the_cluster_and_its_commands_work_without_the_other_files(one: LocalCluster, data: Path) -> None:
    pids, locks = one.pids(0), (data / "launcher.lock", data / "node0/lock")
    config.load(one.config_path, data_dir=str(data)).runtime_dir.rename(one.directory / "runtime")
    assert "launcher: pid" in one.launch("status").stdout
    for path in (*locks, data / "node0/node0.log"):
        path.unlink()
    wait_until(lambda: all(map(lock_holder, locks)), "the data is locked again")
    assert "was moved or deleted" in one.launch("logs", "node0", is_checked=False).stderr

    (data / "node0/db").rename(data / "db.old")  # The next storage process needs a socket that is gone.
    wait_until(lambda: not is_alive(pids["storage"]), "storage has noticed")
    wait_for_order(one)
    one.restart(0)

    one.config_path.unlink()
    wait_for_order(one)
    assert "The cluster is stopped" in one.launch("stop").stdout


needs_root = pytest.mark.skipif(os.geteuid() != 0, reason="mounting needs root")


@contextlib.contextmanager
def mounted(path: Path, *arguments: str | Path) -> Iterator[None]:
    path.mkdir(exist_ok=True)
    subprocess.run(["mount", *arguments, path], check=True)
    try:
        yield
    finally:
        subprocess.run(["umount", "--lazy", path], check=True)


@needs_root
def test_a_node_stops_under_a_snapshot_and_both_copies_open(tmp_path: Path) -> None:
    """The snapshot has the same inode numbers as the original."""
    with LoopDisk(400 * MIB) as disk, LocalCluster(1, settings={"data_dir": str(disk.path)}) as one:
        assert one.put(0, "order", "17").status == 200
        launcher = record.find(config.load(one.config_path, data_dir=str(disk.path))).launcher
        assert launcher is not None
        subprocess.run(["fsfreeze", "--freeze", disk.path], check=True)
        try:
            subprocess.run(["cp", disk.image, tmp_path / "snapshot"], check=True)
        finally:
            subprocess.run(["fsfreeze", "--unfreeze", disk.path], check=True)
        assert one.put(0, "later", "18").status == 200
        with mounted(disk.path, "-o", "loop", tmp_path / "snapshot"):
            wait_until(lambda: not launcher.is_alive(), "the cluster has stopped")
            one.start()
            wait_for_order(one)
            one.stop()
        one.start()
        assert one.get(0, "later") == "18"


@needs_root
def test_a_log_that_overlayfs_copies_up_is_intact(tmp_path: Path) -> None:
    """A file with a hard link gets a new inode number when it is first opened for writing."""
    top = tmp_path / "layers"
    with mounted(top, "-t", "tmpfs", "tmpfs"), LocalCluster(1, settings={"data_dir": str(top / "data")}) as one:
        assert one.put(0, "order", "17").status == 200
        one.stop()
        subprocess.run(["sh", "-ec", "mv data lower; cp -al lower links; mkdir upper work"], cwd=top, check=True)
        layers = f"lowerdir={top}/lower,upperdir={top}/upper,workdir={top}/work,index=off"
        with mounted(top / "data", "-t", "overlay", "overlay", "-o", layers):
            one.start()
            wait_for_order(one)
            assert "The cluster is stopped" in one.launch("stop").stdout
            assert "was moved" not in (top / "data/node0/node0.log").read_text()
