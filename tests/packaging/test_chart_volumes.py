"""Tests the chart's scripts that decide about the data on a volume, without Kubernetes."""

from __future__ import annotations

import contextlib
import dataclasses
import importlib
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.packaging.test_chart import CHART, helm
from vaultdb.config import NodeAddress
from vaultdb.consensus.members import new_log
from vaultdb.consensus.peers.roster import log_id_text, member_of
from vaultdb.net.tokens import digest_of

NODES = [NodeAddress(one, f"node{one}", "127.0.0.1", 11000 + one, 12000 + one, 13000 + one) for one in range(3)]
OURS, OTHER = "a" * 32, "b" * 32

Script = Callable[[str], Any]


@pytest.fixture
def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Script:
    """Return a function that imports a script, with `tmp_path` as the volume of vaultdb-2."""
    monkeypatch.syspath_prepend(CHART / "files")
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    monkeypatch.setenv("HOSTNAME", "vaultdb-2")

    def load(name: str) -> Any:
        module = importlib.import_module(name)
        for constant, path in {"DATA": tmp_path, "KEYS": tmp_path / "keys", "RECORDS": tmp_path}.items():
            monkeypatch.setattr(module, constant, path, raising=False)
        return module

    return load


def create_data(volume: Path, node: int, cluster_id: str = OURS, index: int = 5, log_id: int = 1) -> None:
    (directory := volume / f"node{node}").mkdir(parents=True)
    new_log.create_log(directory / "log", "production", node, NODES, cluster_id, index, new_log_id=lambda: log_id)


@pytest.mark.parametrize(("cluster_id", "left"), [(OURS, "node2.removed"), (OTHER, "node2"), ("", "node2.old")])
def test_only_data_of_the_running_cluster_is_called_deletable(script, tmp_path, monkeypatch, capsys, cluster_id, left):
    check = script("check-volume")
    create_data(tmp_path, 2, cluster_id or OURS)
    for path in () if cluster_id else tmp_path.glob("node2/log/*"):
        path.write_bytes(b"damaged" * 1000)
    row = {"name": "node2", "role": "learner", "incarnation": ""}
    monkeypatch.setattr(check, "members", lambda _: {"cluster_id": OURS, "members": [row]})
    monkeypatch.setattr("sys.argv", ["check-volume.py", "vaultdb-client"])
    check.main()
    assert [path.name.partition("-")[0] for path in tmp_path.glob("node*")] == [left]
    assert ("delete" in capsys.readouterr().out) == (cluster_id == OURS)


@pytest.mark.sources
def test_the_best_survivor_is_chosen_only_if_the_majority_is_lost(script, tmp_path, monkeypatch):
    job = script("restore")
    monkeypatch.setattr(new_log, "member_of", lambda node: member_of(node)._replace(log_id=log_id_text(1)))

    def volumes() -> dict[str, Any]:
        return {node.name: script("restore-volume").Volume(node.name, "monday").begin(1) for node in NODES}

    with pytest.raises(job.HookFailed, match="no volume has readable data"):
        job.best_survivor(volumes())
    create_data(tmp_path, 2, index=9)
    create_data(tmp_path, 0, log_id=2)  # This node has lost its volume, and has copied a part of the log since.
    assert job.best_survivor(volumes()) == "node2"
    assert job.best_survivor(volumes() | {"node0": volumes()["node0"] | {"position": (7, 6)}}) == "node0"
    create_data(tmp_path, 1)
    with pytest.raises(job.HookFailed, match="recovery is not needed"):
        job.best_survivor(volumes())
    with pytest.raises(job.HookFailed, match="different clusters"):
        job.best_survivor(volumes() | {"node1": volumes()["node1"] | {"cluster_id": OTHER}})


@pytest.mark.parametrize(("committed", "expected"), [(1, OTHER), (2, OURS)])
def test_only_the_data_of_the_committed_attempt_is_used(script, tmp_path, committed, expected):
    pod = script("restore-volume")
    volume = pod.Volume("node2", "monday")
    create_data(tmp_path, 2)
    create_data(volume.backup_dir(1).with_name("data"), 2, OTHER)
    (tmp_path / "monday").write_text('{"state": "copying", "attempt": 1}')
    assert pod.committed_attempt("monday") is None
    for _ in range(2):
        volume.commit(committed)
        assert pod.read_log_end(tmp_path / "node2").cluster_id == expected
        assert [pod.read_log_end(path).cluster_id for path in tmp_path.glob("*.old-*")] == [OURS] * (committed == 1)


@contextlib.contextmanager
def waiting_pod(script: Script, root_sha256: str = "") -> Iterator[Any]:
    """Run the server of node2, and yield a client for attempt 2, which has no token."""
    pod = script("restore-volume")
    with pod.Server(("127.0.0.1", 0), pod.Volume("node2", "monday"), root_sha256) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            node = dataclasses.replace(NODES[2], http_port=server.server_address[1])
            yield script("restore").Pod(node, "monday", 2, "")
        finally:
            server.shutdown()


def test_a_pod_obeys_only_the_latest_job_with_the_root_token(script):
    job = script("restore")
    with waiting_pod(script, digest_of("root")) as pod, pytest.raises(job.HookFailed, match="requires the root token"):
        pod.begin()
    with waiting_pod(script) as pod:
        assert pod.begin() == {}
        with pytest.raises(job.HookFailed, match="another Job has taken over"):
            dataclasses.replace(pod, attempt=1).begin()


def test_data_is_not_replaced_unless_the_values_allow_it(script, tmp_path, monkeypatch):
    job, wanted = script("restore"), {"from": "upload", "at": "", "replaceData": False}
    monkeypatch.setattr(job, "BACKUP", tmp_path)
    create_data(tmp_path, 2)
    with waiting_pod(script) as pod:
        with pytest.raises(job.HookFailed, match="data already exists on node2"):
            job.fetch_backup(wanted, None, {"node2": pod})
        assert job.fetch_backup(wanted | {"replaceData": True}, None, {"node2": pod}) == ""


def test_a_committed_restore_cannot_be_cancelled_even_without_a_stateful_set(script, monkeypatch):
    checks, records = script("checks"), {}
    for module in (checks, script("kube")):
        monkeypatch.setattr(module, "restore_records", lambda _: records)
    checks.check_restore(SimpleNamespace(restore={}), None)
    records["a"] = {"state": "committed", "revision": 5, "values": {"id": "a"}}
    with pytest.raises(checks.HookFailed, match="the restore a is replacing the data"):
        checks.check_restore(SimpleNamespace(restore={}), None)
    for restore_id in "ab":
        checks.check_restore(SimpleNamespace(restore={"id": restore_id}), None)
    records["b"] = {"state": "finished", "revision": 9}
    checks.check_restore(SimpleNamespace(restore={}), None)


@pytest.mark.long
@pytest.mark.parametrize(
    ("restore", "reason"),
    [
        ({"from": "upload"}, "needs both restore.id and restore.from"),
        ({"id": "a"}, "needs both restore.id and restore.from"),
        ({"id": "a", "from": "backup.tar"}, "upload|archive|volumes"),
        ({"id": "a", "from": "volumes", "at": 5}, "restore.at needs an archive"),
        ({"id": "a", "from": "archive"}, "needs archiver.location"),
    ],
    ids=str,
)
def test_an_impossible_restore_is_refused(restore: dict[str, Any], reason: str) -> None:
    assert reason in helm("template", "vaultdb", values={"restore": restore}).stderr
