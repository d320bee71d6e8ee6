"""Tests of the archiver with real nodes: archiving to a directory, and to an S3 server while processes are killed."""

from __future__ import annotations

import contextlib
import os
import random
import shutil
import subprocess
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from bench.harness.cluster import LocalCluster, kill_now, wait_until
from tests.patient import PatientCluster
from tests.system.s3_server import S3Server, find_weed
from vaultdb.config import StorageSettings
from vaultdb.errors import VaultError
from vaultdb.maintenance.archive import deletion, reader, replay
from vaultdb.maintenance.archive.store import open_store
from vaultdb.storage.snapshots.replay import Until

pytestmark = [pytest.mark.system, pytest.mark.long]

HOUR_MS = 3_600_000
PATIENCE_MS = 300_000
KEYS = [f"k{number}" for number in range(20)]


def report_of(cluster: LocalCluster, node: int = 0) -> dict[str, Any]:
    return (cluster.full_status(node)["consensus"].get("archive") or {}).get("report") or {}


def wait_for_report(cluster: LocalCluster, field: str, at_least: int = 1) -> None:
    wait_until(lambda: report_of(cluster).get(field, 0) >= at_least, f"{field} is {at_least}", PATIENCE_MS, 200)


def wait_for_metric(cluster: LocalCluster, text: bytes) -> None:
    """Poll the metrics until they contain `text`. A node omits the metrics of a process that is slow to respond."""
    wait_until(lambda: text in cluster.request(0, "GET", "/metrics").body, f"the metrics contain {text!r}", poll_ms=200)


def test_the_launcher_keeps_an_archive_and_a_restore_begins_a_timeline(tmp_path: Path) -> None:
    archive = tmp_path / "archive"
    with PatientCluster(1, settings={"backup.archive": str(archive)}) as cluster:
        assert cluster.put(0, "price", "100").status == 200
        wait_for_report(cluster, "check_ms")
        wait_for_metric(cluster, b"vaultdb_archive_check_time_seconds 1.")
        assert cluster.put(0, "price", "101").status == 200
        wait_for_report(cluster, "index", cluster.full_status(0)["commit_index"])
        before = report_of(cluster)
        cluster.stop()
        shutil.rmtree(cluster.directory / "node0")
        cluster.launch("restore", str(archive))
        cluster.start()
        assert cluster.get(0, "price") == "101"
        assert cluster.request(0, "PUT", "/cluster/archiver?owner=a&timeline=../b").status == 400
        cluster.request(0, "DELETE", f"/cluster/archiver?owner={before['owner']}")  # the lease was restored too
        wait_for_report(cluster, "active_since_ms")
        assert report_of(cluster)["timeline"] != before["timeline"]


def test_one_right_suffices_and_a_long_absence_leaves_a_gap(tmp_path: Path) -> None:
    sizes = {"log.segment_bytes": "65536", "log.retain_bytes": "262144", "storage.flush_interval_ms": "100"}
    with PatientCluster(1, settings=sizes, is_secure=True) as cluster:
        created = cluster.request(0, "POST", "/auth/tokens", b'{"name": "archiver", "may": ["archive"]}').json
        command = cluster.command("archive", "--set", f"backup.archive={tmp_path}")

        def archive_until(field: str) -> None:
            with subprocess.Popen(command, env=os.environ | {"VAULTDB_TOKEN": created["token"]}) as archiver:
                try:
                    wait_for_report(cluster, field)
                finally:
                    archiver.terminate()
            assert archiver.returncode == 0

        def is_cut() -> bool:
            cluster.put(0, "large", "x" * 50_000)
            return cluster.request(0, "GET", f"/cluster/log?after={archived}").status == 410

        archive_until("check_ms")
        archived = cluster.full_status(0)["commit_index"]
        wait_until(is_cut, "the log is cut", PATIENCE_MS, 100)
        archive_until("gap_ms")
        wait_for_metric(cluster, b'code="archive_gap"')
        assert "has a gap" in cluster.launch("backup", "verify", str(tmp_path), is_checked=False).stderr


def archived_revision(archive: Path, scratch: Path) -> int:
    (timeline,) = reader.timelines(open_store(str(archive)))
    with replay.replayed(timeline, Until(), StorageSettings(), scratch) as (restored, _):
        return restored.position.revision


def test_a_stop_under_load_archives_every_acknowledged_write(tmp_path: Path) -> None:
    archive, stop = tmp_path / "archive", threading.Event()
    revisions: list[int] = []

    def write(node: int) -> None:
        while not stop.wait(0.002):
            with contextlib.suppress(VaultError, OSError):
                if (reply := cluster.put(node, "price", "1")).status == 200:
                    revisions.append(reply.json["revision"])

    with LocalCluster(3, settings={"backup.archive": str(archive)}) as cluster, ThreadPoolExecutor(3) as pool:
        wait_for_report(cluster, "check_ms")
        idle_from = report_of(cluster)["index"] + 1
        wait_for_report(cluster, "index", idle_from + 1)
        (timeline,) = reader.timelines(open_store(str(archive)))
        assert min(len(entry) for _, batch in timeline.entries(idle_from) for entry in batch) < 100  # a renewal
        writers = pool.map(write, range(3))
        try:
            wait_until(lambda: len(revisions) > 20, "writes are acknowledged", PATIENCE_MS)
            cluster.stop()
        finally:
            stop.set()
        list(writers)
        assert archived_revision(archive, tmp_path) >= max(revisions)
        assert len(timeline.bases()) == 1

        cluster.start()
        wait_for_report(cluster, "base_ms")
        assert report_of(cluster)["timeline"] == timeline.name
        archive.rename(tmp_path / "unmounted")
        archive.touch()
        assert "The archive may be missing the last writes" in cluster.launch("stop").stderr
        archive.unlink()
        cluster.launch("archive", "--stopped")
        assert archived_revision(archive, tmp_path) >= max(revisions)


def test_the_archiver_reads_from_a_learner_while_it_is_up(tmp_path: Path) -> None:
    with PatientCluster(3) as cluster:
        demote = b'{"changes": [{"change": "demote", "id": 2}]}'
        assert cluster.request(0, "POST", "/cluster/members", demote).status == 200
        command = cluster.command("archive", "--set", f"backup.archive={tmp_path}")
        refused = subprocess.run([*command, "--node=node9"], capture_output=True, text=True, check=False, timeout=300)
        assert (refused.returncode, "there is no node 'node9'" in refused.stderr) == (2, True)
        with subprocess.Popen([*command, "--node=node2"], stderr=subprocess.PIPE, text=True) as archiver:
            try:
                wait_for_report(cluster, "check_ms")
                cluster.launch("kill", "node2")
                revision = cluster.put(0, "price", "1").json["revision"]
            finally:
                archiver.terminate()
            assert "reading from another node" in archiver.communicate()[1]
    (timeline,) = reader.timelines(open_store(str(tmp_path)))
    assert (timeline.manifest(timeline.bases()[0]).node, archiver.returncode) == (2, 0)
    assert archived_revision(tmp_path, tmp_path) >= revision


class Write(NamedTuple):
    revision: int
    key: str
    value: bytes | None
    ttl_hours: int


def write_until(cluster: LocalCluster, writer: int, records: list[Write], stop: threading.Event) -> None:
    """Put and delete keys. Each write is retried under its idempotency key until its revision is known."""
    chance = random.Random(writer)
    for number in count():
        if stop.wait(0.1):
            return
        key, hours = chance.choice(KEYS), chance.choice([0, 0, 10, 20])
        value = None if chance.random() < 0.2 else b"%d-%d" % (writer, number)
        path = f"/key/{key}" + (f"?ttl_ms={hours * HOUR_MS}" if value and hours else "")

        def is_done(request: tuple[str, str, bytes | None] = ("PUT" if value else "DELETE", path, value)) -> bool:
            reply = cluster.request(chance.randrange(3), *request, {"Idempotency-Key": f"{writer}-{number}"})  # noqa: B023
            if reply.status == 200 and reply.json.get("deleted") != 0:
                records.append(Write(reply.json["revision"], key, value, hours))  # noqa: B023
            return reply.status in (200, 404)

        wait_until(is_done, "a write is acknowledged", PATIENCE_MS, 100)


@pytest.fixture
def s3(tmp_path_factory: pytest.TempPathFactory, monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Server]:
    if (program := find_weed()) is None:
        pytest.skip("archives are NOT tested against S3; `make test-release` installs SeaweedFS")
    server = S3Server(program, tmp_path_factory.mktemp("s3"))
    for name, value in server.environment.items():
        monkeypatch.setenv(name, value)
    try:
        server.start()
        yield server
    finally:
        server.kill()


@pytest.mark.timeout(1_500)
def test_every_revision_survives_kills_of_the_archiver_the_leader_and_s3(s3: S3Server, tmp_path: Path) -> None:
    url, stop = "s3://backups/desk", threading.Event()
    records: list[Write] = []
    store = open_store(url)
    assert (store.create("a/b", b"1"), store.create("a/b", b"2"), store.read("a/b")) == (True, False, b"1")
    with LocalCluster(3) as cluster, contextlib.ExitStack() as cleanup:

        def start_archiver() -> subprocess.Popen[bytes]:
            archiver = subprocess.Popen(cluster.command("archive", "--set", f"backup.archive={url}"))
            cleanup.callback(archiver.wait)
            cleanup.callback(archiver.kill)
            return archiver

        def wait_for_writes() -> None:
            wanted = len(records) + 15
            wait_until(lambda: len(records) >= wanted, "more writes", PATIENCE_MS)

        def wait_for_archive() -> None:
            wait_for_writes()
            wait_for_report(cluster, "index", max(cluster.full_status(node)["commit_index"] for node in range(3)))

        archiver = start_archiver()
        wait_for_report(cluster, "check_ms")
        pool = cleanup.enter_context(ThreadPoolExecutor(2))
        cleanup.callback(stop.set)
        writers = [pool.submit(write_until, cluster, writer, records, stop) for writer in range(2)]
        wait_for_archive()

        archiver.kill()
        start_archiver()
        wait_for_archive()

        leader = cluster.leader_of_all()
        kill_now(cluster.pids(leader))
        wait_for_writes()
        wait_until(lambda: cluster.launch("restart", f"node{leader}"), "the node is back", PATIENCE_MS, 1_000)
        cluster.leader_of_all()
        wait_for_archive()

        s3.kill()
        wait_for_writes()
        s3.start()
        stop.set()
        for writer in writers:
            writer.result()
        wait_for_report(cluster, "index", max(cluster.full_status(node)["commit_index"] for node in range(3)))
        wait_until(lambda: cluster.launch("backup", "s3://backups/once"), "a backup", PATIENCE_MS, 1_000)
        assert "is intact" in cluster.launch("backup", "verify", "s3://backups/once").stdout

    (timeline,) = reader.timelines(store)
    assert len(timeline.spans()) == 1
    records.sort()
    for revision in [*random.Random(1).sample([write.revision for write in records], 19), records[-1].revision]:
        last = {write.key: write for write in records if write.revision <= revision}
        expected = {key: (write.value, write.revision, write.ttl_hours) for key, write in last.items() if write.value}
        with replay.replayed(timeline, Until(revision=revision), StorageSettings(), tmp_path) as (restored, _):
            now_ms = restored.position.clock_ms
            found = {
                key: (*stored[:2], round((stored[2] - now_ms) / HOUR_MS) if len(stored) == 4 else 0)
                for key, stored in zip(KEYS, restored.engine.read([key.encode() for key in KEYS]), strict=True)
                if stored is not None
            }
        assert found == expected, f"at revision {revision}"
    deletion.delete_timeline(timeline, lambda _: None)
    assert reader.timelines(store) == []
