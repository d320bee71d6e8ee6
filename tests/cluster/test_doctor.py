"""Tests of `doctor`, which finds problems on a machine before a node runs there."""

from __future__ import annotations

import json
import os
import platform
import pwd
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner

from tests.cluster.cli_under_test import parts
from tests.cluster.conftest import LaunchedCluster
from tests.cluster.fake_nodes import FakeNode, membership, run_here
from vaultdb import config as configuration
from vaultdb.cli import Setting, cli
from vaultdb.cluster import doctor, view
from vaultdb.config import Config
from vaultdb.supervisor import memory, open_files
from vaultdb.supervisor.ownership import DataLock

Checks = dict[str, dict[str, Any]]
Examine = Callable[..., tuple[int, Checks]]
NOBODY = 65_534


@pytest.fixture
def config(cluster: LaunchedCluster, monkeypatch: pytest.MonkeyPatch) -> Config:
    monkeypatch.setattr(tempfile, "tempdir", str(cluster.directory))
    monkeypatch.setenv("XDG_CACHE_HOME", str(cluster.directory / "cache"))
    monkeypatch.setattr(view, "PARALLEL_TIMEOUT_S", 30.0)
    monkeypatch.setattr(doctor, "sync_ms", lambda _: 1.0)
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    return configuration.load(cluster.directory / "config.toml", environment={})


@pytest.fixture
def run_doctor(cluster: LaunchedCluster, config: Config) -> Examine:
    """A function that runs `doctor`, and returns the exit status and the checks by name."""
    assert config.nodes
    setting = Setting(cluster.directory / "config.toml", lambda: parts(cluster.directory))

    def call(*arguments: str) -> tuple[int, Checks]:
        result = CliRunner().invoke(cli, ["doctor", "--json", *arguments], obj=setting, prog_name="launcher.py")
        return result.exit_code, {check["name"]: check for check in json.loads(result.stdout)["checks"]}

    return call


@contextmanager
def closed(cluster: LaunchedCluster, path: Path) -> Iterator[None]:
    """Deny this process access to `path`, as if it belonged to another user."""
    mode = path.stat().st_mode
    path.chmod(0o000)
    cluster.directory.chmod(0o755)
    if os.getuid() == 0:
        os.seteuid(NOBODY)
    try:
        yield
    finally:
        os.seteuid(os.getuid())
        path.chmod(mode)


def test_a_fully_equipped_machine_passes(cluster: LaunchedCluster, config: Config) -> None:
    """Promise: each check prints one line, and no files are left behind."""
    assert config.nodes
    before = sorted(cluster.directory.rglob("*"))
    setting = Setting(cluster.directory / "config.toml", lambda: parts(cluster.directory))
    result = CliRunner().invoke(cli, ["doctor"], obj=setting, prog_name="launcher.py")
    assert result.exit_code == 0, result.output
    lines = result.stdout.splitlines()
    assert len(lines) == 10
    assert "ok       ports          free for node0, node1, node2" in lines
    assert sorted(cluster.directory.rglob("*")) == before


def test_a_sync_is_measured_and_leaves_nothing(tmp_path: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: the writes are not synced; the test file is left behind if the command is killed."""
    synced: list[list[str]] = []
    fdatasync = os.fdatasync

    def recording_fdatasync(fd: int) -> None:
        synced.append(os.listdir(tmp_path))
        fdatasync(fd)

    monkeypatch.setattr(os, "fdatasync", recording_fdatasync)
    assert doctor.sync_ms(tmp_path) > 0
    assert synced == [[]] * doctor.SYNCS


def test_each_problem_is_reported_with_a_remedy(
    config: Config, run_doctor: Examine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Promise: only errors change the exit status."""
    monkeypatch.setattr(doctor, "sync_ms", lambda _: 250.0)
    monkeypatch.setattr(memory, "_limits", lambda _: iter([1 << 27]))
    monkeypatch.setattr(open_files, "_INTERNAL_FILES", 1 << 40)
    status, checks = run_doctor()
    assert status == 0
    warnings = {name: check["text"] for name, check in checks.items() if check["verdict"] == "warning"}
    assert warnings.keys() == {"disk speed", "memory", "open files"}
    assert warnings["disk speed"].startswith("The disk of node")
    assert "takes 250 ms per sync" in warnings["disk speed"]
    assert checks["open files"]["command"] is None, "no unit runs the node"
    assert "dmesg" in checks["disk speed"]["command"]
    with socket.create_server(("127.0.0.1", config.nodes[1].http_port)):
        status, checks = run_doctor()
        assert (status, checks["ports"]["verdict"]) == (1, "error")
        assert f"{config.nodes[1].http_address} (node1 http): Address already in use by" in checks["ports"]["text"]
        assert run_doctor("node0")[0] == 0
    assert run_doctor("--set", "disk.reserve_bytes=17_000_000_000_000")[1]["disk space"]["verdict"] == "error"


def test_a_configuration_that_cannot_be_used_is_an_error(run_doctor: Examine) -> None:
    status, checks = run_doctor("--set", "raft.tick_ms=0")
    assert (status, [*checks]) == (1, ["configuration"])
    assert "raft.tick_ms" in checks["configuration"]["text"]
    missing = ("--set", "security.cert_file=/none.crt", "--set", "security.key_file=/none.key")
    status, checks = run_doctor(*missing)
    assert (status, checks["keys"]["verdict"]) == (1, "error")
    assert "/none.crt" in checks["keys"]["text"]
    assert checks["certificates"]["verdict"] == "warning", "they were not read, so nobody knows who accepts them"


def test_clocks_and_releases_are_compared_with_the_other_nodes(config: Config, run_doctor: Examine) -> None:
    run_here(config, 1)
    _, checks = run_doctor("node0")
    assert checks["clocks"]["verdict"] == "warning"
    assert "not compared" in checks["clocks"]["text"]
    with closing(FakeNode(config.nodes[1], membership(config.nodes))) as other:
        other.status["version"] = "0.0.1"
        _, checks = run_doctor("node0")
        assert [checks["clocks"][field] for field in ("verdict", "command", "host")] == ["ok", None, None]
        assert checks["release"]["text"].startswith("node1 runs 0.0.1, but ")
        other.status["api"] = {"time_ms": 1_000}
        _, checks = run_doctor("node0")
        assert checks["clocks"]["verdict"] == "warning"
        assert "behind" in checks["clocks"]["text"]


def test_a_node_of_another_user_is_not_mistaken_for_stopped(
    cluster: LaunchedCluster, config: Config, run_doctor: Examine
) -> None:
    """Planted bug: the node's own ports are reported as taken."""
    node = config.node(1)
    lock = DataLock.acquire(node.lock_path)
    try:
        with socket.create_server(("127.0.0.1", node.me.http_port)), closed(cluster, node.lock_path):
            _, checks = run_doctor("node1")
    finally:
        lock.release()
    owner = pwd.getpwuid(os.getuid()).pw_name
    assert checks["ports"]["verdict"] == "warning"
    assert (
        checks["ports"]["text"] == f"this user cannot determine the state of node1; run this check as the user {owner}"
    )
    assert checks["ports"]["command"].startswith(f"sudo -u {owner} ")


def test_an_inaccessible_data_directory_is_reported_as_a_check(
    cluster: LaunchedCluster, config: Config, run_doctor: Examine
) -> None:
    """Planted bug: the permission error aborts the whole command."""
    config.data_path.mkdir()
    with closed(cluster, config.data_path):
        status, checks = run_doctor()
    assert (status, checks["data"]["verdict"]) == (1, "error")
    assert checks["data"]["text"].startswith(
        f"{config.data_path} cannot be read: Permission denied; run this check as "
    )
    assert checks["data"]["command"].startswith("sudo -u ")
    assert {"configuration", "memory", "release"} < checks.keys()


def test_arm_without_fences_is_mentioned(run_doctor: Examine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("vaultdb.wire.ordering.fence", None)
    monkeypatch.setattr(platform, "machine", lambda: "aarch64")
    status, checks = run_doctor()
    assert (status, checks["processor"]["verdict"]) == (0, "warning")
    assert checks["processor"]["text"].startswith("aarch64 needs libatomic1")


def test_a_missing_directory_of_backups_is_reported(cluster: LaunchedCluster, run_doctor: Examine) -> None:
    setting = ("--set", f"backup.target_dir={cluster.directory}/my backups/daily")
    check = run_doctor(*setting)[1]["backups"]
    assert (check["verdict"], "does not exist" in check["text"]) == ("warning", True)
    subprocess.run(["sh", "-c", check["command"]], check=True)
    assert run_doctor(*setting)[1]["backups"]["verdict"] == "ok"
    check = run_doctor("--set", f"backup.target_dir={cluster.directory}/config.toml")[1]["backups"]
    assert (check["verdict"], "Not a directory" in check["text"]) == ("warning", True)
    subprocess.run(["sh", "-c", check["command"]], check=True, capture_output=True)


def test_an_inaccessible_backup_directory_is_reported(
    cluster: LaunchedCluster, config: Config, run_doctor: Examine
) -> None:
    """Planted bug: only this user's permissions are checked, and the error that a running node reports is ignored."""
    directory = cluster.directory / "kept" / "backups"
    directory.mkdir(parents=True)
    setting = ("--set", f"backup.target_dir={directory}")
    assert run_doctor(*setting)[1]["backups"]["verdict"] == "ok"
    with closed(cluster, directory.parent):
        status, checks = run_doctor(*setting)
    assert (status, checks["backups"]["verdict"]) == (0, "warning")
    assert f"{directory} cannot be read: Permission denied" in checks["backups"]["text"]
    run_here(config, 1)
    with closing(FakeNode(config.nodes[1], membership(config.nodes))) as node:
        backup = {"dir": str(directory), "created_ms": 0, "age_max_ms": 1, "fault": "Permission denied"}
        node.status["api"] = {"machine": {"backup": backup}}
        assert run_doctor("node1", *setting)[1]["backups"]["verdict"] == "warning"
