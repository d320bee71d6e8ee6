"""Tests the chart's scripts that decide about the data on a volume, without Kubernetes."""

from __future__ import annotations

import contextlib
import dataclasses
import importlib
import json
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from tests.maintenance.survivors import entry, leave, values_in
from tests.packaging.test_chart import CHART, helm
from vaultdb import config
from vaultdb.config import NodeAddress
from vaultdb.consensus.members import new_log
from vaultdb.consensus.peers.roster import log_id_text, member_of
from vaultdb.errors import Unavailable
from vaultdb.net.tokens import digest_of
from vaultdb.runtime import disks

NODES = [NodeAddress(one, f"node{one}", "127.0.0.1", 11000 + one, 12000 + one, 13000 + one) for one in range(3)]
OURS, OTHER = "a" * 32, "b" * 32

Script = Callable[[str], Any]


@pytest.fixture
def script(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Script:
    """Return a function that imports a script, with `tmp_path` as the volume of vaultdb-2."""
    monkeypatch.syspath_prepend(CHART / "files")
    monkeypatch.setattr("sys.dont_write_bytecode", True)
    monkeypatch.setenv("HOSTNAME", "vaultdb-2")
    monkeypatch.setattr("sys.argv", ["check-volume.py", "vaultdb-client"])
    paths = {name: tmp_path / name.lower() for name in ("KEYS", "RECORDS", "CONFIG", "BACKUP")} | {"DATA": tmp_path}
    paths["RECORDS"].mkdir()
    fields = ("id", "name", "host", "http_port", "peer_port", "native_port")
    tables = ["".join(f"{field} = {json.dumps(getattr(node, field))}\n" for field in fields) for node in NODES]
    paths["CONFIG"].write_text("[[node]]\n".join([f'data_dir = "{tmp_path}"\n', *tables]))

    def load(name: str) -> Any:
        module = importlib.import_module(name)
        for constant, path in paths.items():
            monkeypatch.setattr(module, constant, path, raising=False)
        return module

    load("check-volume")  # restore-volume.py calls it.
    return load


def create_data(volume: Path, node: int, cluster_id: str = OURS, index: int = 5, log_id: int = 1) -> None:
    (directory := volume / f"node{node}").mkdir(parents=True)
    new_log.create_log(directory / "log", "production", node, NODES, cluster_id, index, new_log_id=lambda: log_id)


def record(volume: Path, name: str = "monday", **fields: Any) -> None:
    finished = {"state": "finished", "attempt": 1, "revision": 10, "cluster_id": OURS}
    (volume / "records" / name).write_text(json.dumps(finished | fields))


def directories(volume: Path) -> list[str]:
    return sorted(path.name.partition("-")[0] for path in volume.glob("node*"))


def starts(script: Script, running: str | None, role: str = "learner") -> bool:
    """Return whether node2 may start while the cluster `running`, or none, is behind the Service."""
    check, row = script("check-volume"), {"name": "node2", "role": role, "incarnation": ""}
    with pytest.MonkeyPatch.context() as patch, contextlib.suppress(SystemExit):
        patch.setattr(check, "members", lambda _: running and {"cluster_id": running, "members": [row]})
        check.main()
        return True
    return False


@pytest.mark.parametrize(("cluster_id", "left"), [(OURS, "node2.removed"), (OTHER, "node2"), ("", "node2.old")])
def test_only_data_of_the_running_cluster_is_called_deletable(script, tmp_path, capsys, cluster_id, left):
    create_data(tmp_path, 2, cluster_id or OURS)
    for path in () if cluster_id else tmp_path.glob("node2/log/*"):
        path.write_bytes(b"damaged" * 1000)
    assert starts(script, OURS, "voter") == starts(script, OURS) == (cluster_id != OTHER)
    assert directories(tmp_path) == [left]
    assert ("delete" in capsys.readouterr().out) == (cluster_id == OURS)


@pytest.mark.parametrize("note", ["node2/lock", "node2/restored.json", "node2.rebuild.json", "restored-monday"])
def test_the_data_of_a_replaced_cluster_never_serves_and_is_kept(script, tmp_path, note):
    create_data(tmp_path, 2, OTHER)
    (tmp_path / note).touch()
    record(tmp_path, "sunday", revision=5, cluster_id=OTHER)
    assert starts(script, None)
    record(tmp_path)
    assert not starts(script, None)
    assert not starts(script, OTHER, "voter")
    assert (tmp_path / "node2").exists()
    assert starts(script, OURS)
    assert directories(tmp_path) == ["node2.old"]


def test_an_empty_volume_founds_a_cluster_only_after_the_restore_has_finished(script, tmp_path):
    record(tmp_path, state="committed")
    assert not starts(script, None)
    assert starts(script, OURS)
    record(tmp_path)
    assert starts(script, None)
    create_data(tmp_path, 2, OTHER)
    assert starts(script, None)
    record(tmp_path, "tuesday", revision=20, cluster_id="c" * 32)
    assert not starts(script, None)


@pytest.mark.parametrize(("revision", "is_completed"), [(9, False), (10, True)])
def test_a_record_of_an_earlier_chart_gets_the_id_of_the_restored_cluster(script, monkeypatch, revision, is_completed):
    hooks, patches = script("hooks"), []
    monkeypatch.setattr(hooks, "last_restore", lambda _: ("monday", {"revision": 10}))
    monkeypatch.setattr(hooks, "kubernetes", lambda *request: patches.append(json.loads(request[2]["data"]["monday"])))
    cluster = hooks.Cluster(SimpleNamespace(name="vaultdb", path=lambda *_: ""), config.load(hooks.CONFIG))
    cluster.position = lambda: (OURS, revision)
    cluster._complete_restore_record()
    assert patches == [{"revision": 10, "cluster_id": OURS}] * is_completed


@pytest.mark.sources
def test_the_best_survivor_is_chosen_only_if_the_majority_is_lost(script, tmp_path, monkeypatch):
    job = script("restore")
    monkeypatch.setattr(new_log, "member_of", lambda node: member_of(node)._replace(log_id=log_id_text(1)))

    def best(**of_node0: Any) -> str:
        volumes = {node.name: script("restore-volume").Volume(node.name, "tuesday").begin(1) for node in NODES}
        volumes["node0"].get("end", {}).update(of_node0)
        return job.best_survivor(config.load(job.CONFIG), volumes).name

    with pytest.raises(job.HookFailed, match="no volume has readable data"):
        best()
    create_data(tmp_path, 2, index=9)
    create_data(tmp_path, 0, log_id=2)  # This node has lost its volume, and has copied a part of the log since.
    assert best() == "node2"
    assert best(term=7, index=6) == "node0"
    create_data(tmp_path, 1)
    with pytest.raises(Unavailable, match="recovery is not needed"):
        best()
    with pytest.raises(Unavailable, match="different clusters"):
        best(cluster_id=OTHER)

    record(tmp_path, cluster_id=OTHER)  # The majority of a replaced cluster cannot start, so it needs a recovery.
    assert best() == "node2"
    (tmp_path / "node0").rename(tmp_path / "node0.old")
    create_data(tmp_path, 0, OTHER)
    assert best() == "node0"


@pytest.mark.parametrize(
    ("state", "attempt", "expected"), [("committed", 1, OURS), ("committed", 2, OTHER), ("copying", 1, OTHER)]
)
def test_only_the_data_of_the_committed_attempt_is_used_or_kept(script, tmp_path, state, attempt, expected):
    pod = script("restore-volume")
    create_data(tmp_path, 2, OTHER)
    create_data(pod.Volume("node2", "monday").backup_dir(1).with_name("data"), 2)
    record(tmp_path, state=state, attempt=attempt)
    for _ in range(2):
        assert starts(script, None) == (attempt == 1)
        assert pod.read_log_end(tmp_path / "node2").cluster_id == expected
        assert [pod.read_log_end(path).cluster_id for path in tmp_path.glob("*.old-*")] == [OTHER] * (expected == OURS)
        assert not (tmp_path / "restore").exists()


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


def test_data_is_not_replaced_unless_the_values_allow_it(script, tmp_path):
    job, wanted = script("restore"), {"from": "upload", "at": "", "replaceData": False}
    job.BACKUP.mkdir()
    create_data(tmp_path, 2)
    with waiting_pod(script) as pod:
        with pytest.raises(job.HookFailed, match="data already exists on node2"):
            job.fetch_backup(wanted, None, {"node2": pod})
        assert job.fetch_backup(wanted | {"replaceData": True}, None, {"node2": pod}) == ""


@pytest.mark.sources
def test_a_volume_is_restored_only_if_it_has_room(script, tmp_path, monkeypatch):
    job = script("restore")
    leave(config.load(job.CONFIG), 2, [entry(1), entry(2)], applied=1)
    with waiting_pod(script) as pod:
        pod.begin()
        pod.download()
        monkeypatch.setattr(disks, "free_bytes", lambda _: 100 << 20)
        with pytest.raises(job.HookFailed, match=r"node2: not enough disk space .* 104.0 MiB"):
            pod.make_room(20 << 20)
        pod.make_room(10 << 20)
        restored = pod.restore(1000, keep_tokens=False)
    record(tmp_path, state="committed", attempt=2, cluster_id=restored.cluster_id)
    assert starts(script, None)
    assert directories(tmp_path) == ["node2", "node2.old"]
    assert restored.keys == len(values_in(tmp_path / "node2/db")) == 2


def test_a_volume_that_fills_up_during_the_copy_says_so(script, tmp_path):
    job = script("restore")
    job.BACKUP.mkdir()
    (job.BACKUP / "large.sst").write_bytes(bytes(32 << 20))
    with waiting_pod(script) as pod:
        pod.begin()
        (tmp_path / "restore/monday/2/backup/large.sst").symlink_to("/dev/full")
        with pytest.raises(job.HookFailed, match=r"node2: .*No space left on device"):
            pod.restore(1000, keep_tokens=False)


@pytest.mark.parametrize("position", [(OURS, 9), (OTHER, 10)])
def test_a_cluster_without_the_restored_data_fails_the_restore(script, monkeypatch, position):
    job = script("restore")
    monkeypatch.setattr(job.hooks, "connect", lambda _: SimpleNamespace(position=lambda: position))
    with pytest.raises(job.Unrecoverable, match="does not have the restored data"):
        job.retry(lambda: job.finish(None, {"cluster_id": OURS, "revision": 10}), job.POD_WAIT_S)


def test_a_time_without_a_zone_is_in_utc(script):
    job, moments = script("restore"), []
    try:
        with pytest.MonkeyPatch.context() as patch:
            patch.setenv("TZ", "EST5")
            time.tzset()
            patch.setenv("RELEASE", json.dumps(dict.fromkeys(job.Release.__annotations__)))
            patch.setattr("sys.argv", ["restore.py", "run"])
            for function in ("os.umask", "signal.signal"):
                patch.setattr(function, lambda *_: None)
            patch.setattr(job, "run", lambda _: moments.append(job.MOMENT.convert("2025-12-20T10:32", None, None)))
            job.main()
    finally:
        time.tzset()
    assert [moment.isoformat() for moment in moments] == ["2025-12-20T10:32:00+00:00"]


@pytest.mark.parametrize("name", ["backup.tar", "backup.tar.gz", "backup.tgz"])
def test_a_tar_file_in_an_object_store_must_be_uploaded(script, monkeypatch, name):
    job = script("restore")
    monkeypatch.setattr(job, "open_store", lambda url: SimpleNamespace(location=url, folders=lambda _: []))
    with pytest.raises(job.HookFailed, match=r"names a tar file.*download it.*restore.from=upload"):
        job.fetch_backup({"from": f"s3://bucket/{name}", "at": "", "timeline": ""}, None, {})


def test_no_cluster_is_founded_beside_the_claims_that_have_data(script, monkeypatch):
    checks, release = script("checks"), SimpleNamespace(restore={}, claims=["data-0", "data-1", "data-2"])
    monkeypatch.setattr(checks, "founded_claims", lambda _: {"data-1": "production", "data-2": "production"})
    checks.check_kept_claims(release, 3)
    with pytest.raises(checks.HookFailed, match="only data-1, data-2 are known to have data"):
        checks.check_kept_claims(release, 1)


def test_a_committed_restore_cannot_be_cancelled_even_without_a_stateful_set(script, monkeypatch):
    checks, records = script("checks"), {}
    monkeypatch.setattr(script("kube"), "restore_records", lambda _: records)
    checks.check_restore(SimpleNamespace(restore={}), None)
    records["a"] = {"state": "committed", "revision": 5, "values": {"id": "a"}}
    with pytest.raises(checks.HookFailed, match="the restore a is replacing the data"):
        checks.check_restore(SimpleNamespace(restore={}), None)
    for restore_id in "ab":
        checks.check_restore(SimpleNamespace(restore={"id": restore_id}), None)
    records["b"] = {"state": "finished", "revision": 9}
    checks.check_restore(SimpleNamespace(restore={}), None)
    with pytest.raises(checks.HookFailed, match="b has replaced it"):
        checks.check_restore(SimpleNamespace(restore={"id": "a"}), None)


@pytest.mark.long
@pytest.mark.ci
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


@pytest.mark.parametrize(("present", "index"), [(OURS, 99), (OTHER, 5)])
def test_a_copy_that_an_earlier_chart_has_left_does_not_replace_newer_data(script, tmp_path, present, index):
    create_data(tmp_path / "restore/monday/1/data", 2)
    create_data(tmp_path, 2, present, index=99)
    record(tmp_path)
    assert starts(script, OURS, "voter")
    assert script("check-volume").end_of(tmp_path / "node2").index == index
