"""The current program opens data written by released versions. Nothing is lost, and the three nodes stay consistent."""

from __future__ import annotations

import json
from dataclasses import asdict
from pathlib import Path

import pytest
from click.testing import CliRunner

from bench.harness.cluster import LocalCluster
from tests.patient import PatientCluster
from tests.released import state
from tests.released.documents import Document, differences
from tests.released.releases import NAMES, RELEASES
from vaultdb.cli import Setting, cli
from vaultdb.cluster.joining import JoinedIdentity

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.parametrize("release", RELEASES, ids=NAMES)]


def check_everything(cluster: LocalCluster, expected: Document, keys: dict[str, str]) -> None:
    """Check that every node has exactly `keys`, and that a retry of the recorded idempotent write is not executed
    again. Then check that new writes, including one that depends on an old value, leave all nodes in the same state.
    """
    for node in range(state.NODES):
        assert state.everything(cluster, node) == keys
    once = expected["idempotency_key"]
    replayed = state.write_once(cluster, 1, once)
    assert (replayed.status, replayed.json) == (200, once["answer"])
    assert replayed.headers["idempotent-replayed"] == "true"

    position = cluster.request(2, "POST", "/key/pos/AAPL/increment", b'{"by": 5}')
    assert position.json["value"] == int(bytes.fromhex(keys["pos/AAPL"])) + 5
    assert cluster.put(0, "new", "written").status == 200
    changed = {"new": b"written".hex(), "pos/AAPL": str(position.json["value"]).encode().hex()}
    assert cluster.digests()["keys"] == len(keys) + 1
    assert state.everything(cluster, 1) == keys | changed


def command(*arguments: str) -> str:
    """Run a `vaultdb` command, assert that it succeeds, and return its output."""
    done = CliRunner().invoke(cli, arguments, obj=Setting())
    assert done.exit_code == 0, done.output
    return done.output


def test_a_joined_node_keeps_its_identity(release: Path) -> None:
    written = json.loads((release / state.IDENTITY).read_text())
    known = JoinedIdentity.read(release / state.IDENTITY)
    assert known is not None
    assert list(differences(written, json.loads(json.dumps(asdict(known))) | {"version": written["version"]})) == []


def test_after_a_clean_stop(release: Path, tmp_path: Path) -> None:
    expected = state.expected(release)
    with state.running_on(state.unpack(release, "stopped", tmp_path)) as cluster:
        assert cluster.digests()["digest"] == expected["digest"]["digest"]
        check_everything(cluster, expected, expected["keys"])


def test_after_all_nodes_were_killed(release: Path, tmp_path: Path) -> None:
    """The newest writes exist only in the Raft logs, which the current storage process must replay."""
    expected = state.expected(release)
    with state.running_on(state.unpack(release, "killed", tmp_path)) as cluster:
        check_everything(cluster, expected, expected["keys"] | expected["late"])


def test_a_backup_is_verified_and_restored(release: Path, tmp_path: Path) -> None:
    expected = state.expected(release)
    backup = state.unpack(release, "backup", tmp_path)
    assert expected["digest"]["digest"] in command("backup", "verify", str(backup))
    cluster = PatientCluster(state.NODES)
    command("restore", str(backup), "--config", str(cluster.config_path))
    with cluster:
        check_everything(cluster, expected, expected["keys"])
        assert cluster.put(0, "newer", "1").json["revision"] > expected["digest"]["revision"]
