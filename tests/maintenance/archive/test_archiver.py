"""Tests of the archiver against an in-memory cluster, and of the archive's store and format."""

from __future__ import annotations

import contextlib
import dataclasses
import io
import shutil
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any, cast
from unittest.mock import Mock

import pytest

from tests.storage.databases import SMALL, entry
from vaultdb import config, limits, versions
from vaultdb.api.gateway.backup import Backup
from vaultdb.cluster import defaults
from vaultdb.errors import Compacted, ConfigInvalid, CorruptData, Unavailable, WrongRelease
from vaultdb.kv import commands
from vaultdb.maintenance.archive import check, verification
from vaultdb.maintenance.archive import format as fmt
from vaultdb.maintenance.archive.archiver import Archiver
from vaultdb.maintenance.archive.format import Position
from vaultdb.maintenance.archive.source import LogPage, StateHash
from vaultdb.maintenance.archive.store import DirectoryStore, open_store
from vaultdb.maintenance.archive.upkeep import Upkeep
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.runtime import clock
from vaultdb.runtime.checkpoint import Manifest, seal
from vaultdb.storage.integrity.digest import StateDigest
from vaultdb.storage.snapshots.replay import Replay
from vaultdb.wire.codec import pack

pytestmark = pytest.mark.sources

HOUR_MS = 3_600_000


class Stream(io.BytesIO):
    length = 0


class RecordingStore(DirectoryStore):
    def __init__(self, root: Path) -> None:
        super().__init__(root)
        self.sent: list[str] = []
        self.refused = "nothing"

    def create(self, name: str, content: bytes) -> bool:
        if self.refused in name:
            raise Unavailable("the store is down")
        self.sent.append(name)
        return super().create(name, content)


class Cluster:
    """Implements ClusterSource with a real state machine and a clock that the test controls."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = RecordingStore(directory / "archive")
        self.now_ms = 1_700_000_000_000
        self.state = Replay(directory / "db", SMALL)
        self.log = [pack([versions.NEWEST._asdict()])]
        self.state.run([(1, self.log[0])])
        self.cut = self.backups = 0
        self.holder: str | None = None
        self.timeline_name: str | None = None
        self.write()

    def write(self, count: int = 1, command: Any = None) -> None:
        for _ in range(count):
            self.now_ms += 1
            self.log.append(entry(command or commands.put([(b"k%d" % len(self.log), b"v")]), stamp_ms=self.now_ms))
            self.state.run([(len(self.log), self.log[-1])])

    @property
    def timeline(self) -> TimelineWriter:
        assert self.timeline_name is not None
        return TimelineWriter(self.store, self.timeline_name)

    def claim(self, owner: str, new_timeline: str, abandon: str | None) -> tuple[str | None, str | None]:
        self.holder = self.holder or owner
        if self.holder == owner and self.timeline_name in (None, abandon):
            self.timeline_name = new_timeline
        return self.holder, self.timeline_name if self.holder == owner else None

    def read_log(self, after: int | None) -> LogPage:
        if after is not None and after < self.cut:
            raise Compacted("cut")
        head = Position(len(self.log), self.state.position.revision, self.now_ms)
        return LogPage([] if after is None else self.log[after : after + 3], head, self.timeline_name, "id")

    def backup(self, _node_id: int | None) -> Stream:
        self.backups += 1
        directory = self.directory / f"checkpoint{self.backups}"
        index, revision, clock_ms = self.state.checkpoint(directory)
        created = datetime.fromtimestamp(self.now_ms // 1000, UTC).isoformat()
        manifest = Manifest(
            cluster="c", node=0, index=index, revision=revision, clock_ms=clock_ms, cluster_id="id", created=created
        )
        stream = Stream(b"".join(Backup(directory, seal(directory, manifest), lambda: None).chunks()))
        stream.length = len(stream.getvalue())
        return stream

    def state_hash(self) -> StateHash:
        digest = StateDigest(self.state.engine)
        while not digest.advance():
            pass
        return StateHash(len(self.log), digest.position.revision, digest.hexdigest(), "node0")


class SteppedArchiver(Archiver):
    """An archiver without threads."""

    def __init__(self, cluster: Cluster) -> None:
        settings = config.load(defaults.LOCAL, environment={}, data_dir=str(cluster.directory))
        super().__init__(dataclasses.replace(settings, storage=SMALL), cast(Any, cluster), cluster.store)

    def start_upkeep(self, upkeep: Upkeep) -> None:
        pass

    def work(self) -> dict[str, Any]:
        """Run all work that is due, and return the archiver's report."""
        for _ in range(8):
            self.step()
            if self.activity is not None:
                self.activity.upkeep.step()
        return self.report() or {}


@pytest.fixture
def cluster(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    cluster = Cluster(tmp_path)
    monkeypatch.setattr(clock, "wall_ms", lambda: cluster.now_ms)
    monkeypatch.setattr(clock, "monotonic_ns", lambda: cluster.now_ms * clock.NS_PER_MS)
    monkeypatch.setattr(clock, "deadline_after_ms", lambda ms: (cluster.now_ms + ms) * clock.NS_PER_MS)
    monkeypatch.setattr(limits, "ARCHIVER_LEASE_MS", 1_000 * HOUR_MS)
    monkeypatch.setattr("vaultdb.maintenance.archive.archiver._RENEW_MS", 0)
    monkeypatch.setattr(
        check,
        "restored_state",
        lambda _, timeline, index, scratch, __: check.restored_state_here(timeline, index, SMALL, scratch),
    )
    with contextlib.closing(cluster.state):
        yield cluster


def spans(cluster: Cluster) -> list[tuple[int, int]]:
    return [(span.first.index, span.last.index) for span in cluster.timeline.spans()]


def test_a_successor_continues_the_log_without_a_new_base(cluster: Cluster) -> None:
    first, second = SteppedArchiver(cluster), SteppedArchiver(cluster)
    report = first.work()
    assert (report["base_ms"], report["check_ms"], report["lag_ms"]) == (cluster.now_ms, cluster.now_ms, 0)
    cluster.write(10)
    assert second.work() == {}
    first.work()
    cluster.write(5)
    cluster.holder = None
    assert second.work()["check_ms"] == report["check_ms"]
    assert first.work() == {}
    assert (spans(cluster), cluster.backups) == ([(2, 17)], 1)
    assert [one for _, batch in cluster.timeline.entries(2) for one in batch] == cluster.log[2:]


def test_nothing_is_lost_while_the_store_is_down(cluster: Cluster) -> None:
    archiver = SteppedArchiver(cluster)
    archiver.work()
    cluster.store.refused = "/log/"
    cluster.write(4)
    report = archiver.work()
    assert (report["index"], report["lag_ms"], report["log_fault"]) == (2, 4, "the store is down")
    cluster.store.refused = "nothing"
    assert archiver.work()["log_fault"] is None
    assert spans(cluster) == [(2, 6)]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_a_gap_is_shown_and_followed_by_a_base(cluster: Cluster, is_replaced: bool) -> None:
    archiver = SteppedArchiver(cluster)
    archiver.work()
    cluster.write(5)
    cluster.cut = 4
    if is_replaced:
        cluster.holder, archiver = None, SteppedArchiver(cluster)
    assert archiver.work()["gap_ms"] == cluster.now_ms
    assert spans(cluster) == [(2, 2), (7, 7)]


def test_an_interrupted_base_is_not_listed_and_no_file_is_sent_twice(cluster: Cluster) -> None:
    archiver = SteppedArchiver(cluster)
    cluster.store.refused = "/bases/"
    assert archiver.work()["lag_ms"] is None
    assert spans(cluster) == []
    cluster.store.refused = "nothing"
    cluster.now_ms += 2_000
    archiver.work()
    assert (spans(cluster), cluster.backups) == ([(2, 2)], 2)
    assert len(cluster.store.sent) == len(set(cluster.store.sent))


def test_pruning_keeps_what_the_oldest_kept_time_needs(cluster: Cluster) -> None:
    archiver = SteppedArchiver(cluster)
    archiver.work()
    for days in (3, 3, 5):
        cluster.now_ms += days * 24 * HOUR_MS
        cluster.write(2)
        archiver.work()
    timeline = cluster.timeline
    assert [base.index for base in timeline.bases()] == [4, 6, 8]  # the first is eight days old
    assert [segment.first_index for segment in timeline.segments()] == [5, 7]
    assert len(timeline.checks()) == 1
    needed = {
        part for base in timeline.bases() for file in timeline.manifest(base).files for part in fmt.part_names(file)
    }
    assert {name.rpartition("/")[2] for name in cluster.store.names(timeline.path(fmt.FILES))} == needed
    assert verification.verify_timeline(timeline)[1].digest == cluster.state_hash().digest


def test_pruning_does_not_take_log_time_for_the_age_of_a_base(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A cluster that has not been upgraded records no times, and its log time may be far behind."""
    monkeypatch.setattr("vaultdb.storage.snapshots.inspection.recorded_ms", lambda _: 1)
    archiver = SteppedArchiver(cluster)
    for _ in range(3):
        cluster.now_ms += 7 * HOUR_MS
        cluster.write()
        archiver.work()
    assert [base.index for base in cluster.timeline.bases()] == [3, 4, 5]


def test_a_full_store_is_pruned_up_to_the_last_verified_base(cluster: Cluster) -> None:
    archiver = SteppedArchiver(cluster)
    for _ in range(3):
        cluster.now_ms += 7 * HOUR_MS
        cluster.write()
        archiver.work()
    cluster.now_ms += 30 * 24 * HOUR_MS
    cluster.store.refused, cluster.holder = "timelines", None
    SteppedArchiver(cluster).work()
    assert [base.index for base in cluster.timeline.bases()] == [4, 5]


@pytest.mark.parametrize("damaged", ["files", "log", "entry"])
def test_the_check_finds_damage_and_a_new_base_mends_it(cluster: Cluster, damaged: str) -> None:
    archiver = SteppedArchiver(cluster)
    passed_ms = archiver.work()["check_ms"]
    cluster.write()
    if damaged == "entry":
        cluster.log[-1] = entry(commands.put([(b"other", b"v")]), stamp_ms=cluster.now_ms)
    archiver.work()
    if damaged != "entry":
        name = next(cluster.store.names(cluster.timeline.path(damaged)))
        path = cluster.directory / "archive" / name
        path.write_bytes(path.read_bytes()[:-1] + b"?")
        with pytest.raises(CorruptData, match=name.removesuffix(".0")):
            verification.verify_timeline(cluster.timeline)
    cluster.now_ms += 5 * HOUR_MS
    report = archiver.work()
    assert ("state hash" if damaged == "entry" else "is damaged") in report["check_fault"]
    assert (report["check_ms"], cluster.backups) == (passed_ms, 2)
    cluster.now_ms += 2_000
    report = archiver.work()
    assert (report["check_ms"], report["check_fault"]) == (cluster.now_ms, None)


def test_a_cluster_whose_disks_were_rolled_back_gets_a_new_timeline(cluster: Cluster) -> None:
    archiver = SteppedArchiver(cluster)
    archiver.work()
    cluster.write()
    before = archiver.work()["timeline"]
    cluster.log[-1], cluster.holder = b"", None
    assert SteppedArchiver(cluster).work()["timeline"] != before


def test_a_rollback_is_also_found_by_an_archiver_that_kept_running(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(*_: object) -> None:
        raise Unavailable("no node answers")

    archiver = SteppedArchiver(cluster)
    archiver.work()
    cluster.write()
    before = archiver.work()["timeline"]
    with monkeypatch.context() as outage:
        outage.setattr(cluster, "claim", refuse)
        archiver.step()
    cluster.log[-1] = b""
    assert archiver.work()["timeline"] != before


@pytest.mark.repeats("lost")
@pytest.mark.parametrize("lost", ["", "bases", "files", "log"])
def test_missing_objects_are_reported_and_replaced_before_the_next_check(cluster: Cluster, lost: str) -> None:
    archiver = SteppedArchiver(cluster)
    archiver.work()
    cluster.write()
    archiver.work()
    shutil.rmtree(cluster.directory / "archive" / cluster.timeline.path(lost))
    cluster.store.refused = "/bases/"
    cluster.now_ms += 20_000
    cluster.write()
    report = archiver.work()
    assert (report["lag_ms"], report["gap_ms"]) == (None, cluster.now_ms)
    assert cluster.timeline.name in report["check_fault"]
    assert not archiver.drain()
    cluster.store.refused = "nothing"
    cluster.now_ms += 2_000
    report = archiver.work()
    assert (report["lag_ms"], report["check_ms"], report["check_fault"]) == (2_000, cluster.now_ms, None)


def test_files_that_a_successor_pruned_during_a_pause_are_sent_again(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = cluster.store.create

    def create_and_lose_the_first(name: str, content: bytes) -> bool:
        if len(cluster.store.sent) == 1:
            cluster.store.delete(cluster.store.sent[0])
        return create(name, content)

    monkeypatch.setattr(cluster.store, "create", create_and_lose_the_first)
    assert SteppedArchiver(cluster).work()["check_ms"] == cluster.now_ms
    assert cluster.backups == 1


def test_pruning_ends_if_the_lease_has_lapsed_even_if_it_was_regained(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    archiver, deleted = SteppedArchiver(cluster), []
    archiver.work()

    def pause(name: str) -> None:
        deleted.append(name)
        cluster.now_ms += limits.ARCHIVER_LEASE_MS
        archiver.step()

    for name in ("a.0", "b.0"):
        cluster.store.create(cluster.timeline.path(fmt.FILES, name), b"")
    monkeypatch.setattr(cluster.store, "delete", pause)
    cluster.now_ms += 5 * HOUR_MS
    assert archiver.activity is not None
    for _ in ("audit", "check"):
        archiver.activity.upkeep.step()
    assert len(deleted) == 1


def test_an_idle_log_is_uploaded_rarely_and_a_write_at_once(cluster: Cluster) -> None:
    archiver = SteppedArchiver(cluster)
    archiver.work()
    cluster.now_ms += 60_000
    for _ in range(39):
        cluster.now_ms += 2_999
        cluster.write(command=commands.lease_keep(1))
        assert archiver.work()["lag_ms"] <= 20_000
    assert len(list(cluster.timeline.segments())) == 6
    cluster.write(command=commands.lease_grant(1, 1_000))  # a change without a revision
    archiver.step()
    assert [one for _, batch in cluster.timeline.entries(2) for one in batch] == cluster.log[2:]


def test_a_stopping_archiver_ships_its_whole_backlog(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("vaultdb.maintenance.archive.shipper.SEGMENT_BYTES", 1)
    archiver = SteppedArchiver(cluster)
    archiver.work()
    cluster.write(20)
    assert archiver.drain()
    assert spans(cluster) == [(2, 22)]


def test_the_check_fails_if_retained_history_differs(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(check, "restored_state", lambda *_: check.RestoredState(cluster.state_hash().digest, True))
    monkeypatch.setattr(check, "compare_history", Mock(side_effect=CorruptData("a change is missing")))
    report = SteppedArchiver(cluster).work()
    assert (report["check_ms"], report["check_fault"]) == (0, "a change is missing")


def test_reports_continue_without_a_quorum(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    archiver = SteppedArchiver(cluster)
    archiver.work()
    monkeypatch.setattr(cluster, "claim", Mock(side_effect=Unavailable("no leader")))
    cluster.now_ms += limits.ARCHIVER_LEASE_MS
    assert archiver.work()["lag_ms"] == limits.ARCHIVER_LEASE_MS


def test_overlapping_segments_are_read_once(tmp_path: Path) -> None:
    timeline = TimelineWriter.begin(DirectoryStore(tmp_path))
    for first, last in [(9_998, 10_001), (9_999, 10_000), (10_000, 10_003), (10_006, 10_006)]:
        timeline.add_segment([b"%d" % index for index in range(first, last + 1)], Position(last, 0, 0))
    entries = timeline.entries(9_998)
    assert [next(entries), next(entries)] == [(9_999, [b"9999", b"10000", b"10001"]), (10_002, [b"10002", b"10003"])]
    with pytest.raises(CorruptData, match="is missing the entries 10004 to 10005"):
        next(entries)


def test_an_object_is_never_replaced(tmp_path: Path) -> None:
    store = open_store(f"file://{tmp_path}")
    assert (store.create("a/b", b"1"), store.create("a/b", b"2"), store.read("a/b")) == (True, False, b"1")


def test_the_format_is_versioned_and_binds_an_object_to_its_name() -> None:
    content = fmt.encode("a", b"b")
    assert content == b"vaultdb-archive 1 7e18f737311b2dc3b2f269dd78396b0351f14fb66efa879f768cb23181883c78\nb"
    with pytest.raises(CorruptData):
        fmt.decode("other", content)
    with pytest.raises(WrongRelease):
        fmt.decode("a", content.replace(b" 1 ", b" 2 "))


@pytest.mark.parametrize("url", ["ftp://host/a", "s3://me:secret@bucket/a", "s3://", "s3://b/a?secret", "file://a"])
def test_a_wrong_url_is_refused_without_showing_secrets(url: str) -> None:
    with pytest.raises(ConfigInvalid) as refused:
        open_store(url)
    assert "secret" not in str(refused.value)


def test_the_reported_time_is_one_that_can_be_restored(cluster: Cluster) -> None:
    archiver = SteppedArchiver(cluster)
    archiver.work()
    cluster.write()
    archiver.work()
    cluster.now_ms += 2_000
    assert cluster.now_ms - archiver.work()["lag_ms"] == cluster.timeline.spans()[-1].last.time_ms


def test_a_successor_reports_a_base_that_has_lost_its_files(cluster: Cluster) -> None:
    SteppedArchiver(cluster).work()
    shutil.rmtree(cluster.directory / "archive" / cluster.timeline.path("files"))
    cluster.holder, cluster.store.refused = None, "/files/"
    cluster.now_ms += 2_000
    report = SteppedArchiver(cluster).work()
    assert (report["lag_ms"], report["gap_ms"]) == (None, cluster.now_ms)
