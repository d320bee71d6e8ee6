"""Tests of point-in-time `restore` from an archive, `archive list` and `archive delete`."""

from __future__ import annotations

import contextlib
import json
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from tests.maintenance.archives import START_MS, ArchivedCluster
from tests.maintenance.test_backup import command, config  # noqa: F401
from tests.storage.databases import SMALL, entry, flip_byte
from vaultdb import limits, versions
from vaultdb.cli import Setting
from vaultdb.cli.admin.archive import delete_timeline, list_archive
from vaultdb.config import Config
from vaultdb.errors import BadRequest, CorruptData, NotFound, Unavailable
from vaultdb.kv import commands
from vaultdb.maintenance import restore
from vaultdb.maintenance.archive import reader, replay
from vaultdb.maintenance.archive.format import Position
from vaultdb.maintenance.archive.store import DirectoryStore, open_store
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.runtime import clock
from vaultdb.runtime.checkpoint import Manifest, seal
from vaultdb.storage.snapshots.inspection import open_read_only
from vaultdb.storage.snapshots.replay import Replay, Until
from vaultdb.wire.codec import pack


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An archive in which revision r sets k to r, and second s ends at revision 2 * s. It has bases at revisions 0 and
    4.
    """
    archive = tmp_path_factory.mktemp("original") / "archive"
    with ArchivedCluster.writing(archive) as cluster:
        for last in (2, 4, 6, 8):
            cluster.write(*((commands.PUT, [b"k", b"%d" % r, limits.TOKENS_KEY, b"{}"]) for r in (last - 1, last)))
            if last == 4:
                cluster.base()
    return archive


@pytest.fixture
def archive(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "archive")


def objects(archive: Path, folder: str) -> list[Path]:
    return sorted(path for path in archive.glob(f"timelines/*/{folder}/**/*") if path.is_file())


def value_at(archive: Path, until: Until) -> int:
    timeline = replay.choose_timeline(open_store(str(archive)), until)
    with replay.replayed(timeline, until, SMALL, archive.parent, on_damaged_base=lambda _: None) as (state, _):
        (found,) = state.engine.read([b"k"])
        return int(found[0]) if found else 0


@pytest.mark.parametrize(
    ("at", "revision"), [((), 8), (("--at", "5"), 5), (("--at", replay.time_text(START_MS + 1_999)), 2)]
)
def test_a_point_in_time_is_restored_like_a_backup(original, config, at, revision):  # noqa: F811
    done = command(config, "restore", str(original), *at, "--node", "node1")
    assert done.exit_code == 0, done.output
    with open_read_only(config.node(1).database_dir) as engine:
        assert engine.read([b"k", limits.TOKENS_KEY]) == [(b"%d" % revision, revision), None]
        assert engine.position().revision == revision + restore.REVISIONS_BUMP
    assert not list(config.data_path.parent.glob("**/vaultdb-replay-*"))


def test_machines_that_replay_the_same_moment_form_one_cluster(original: Path, config: Config, tmp_path: Path) -> None:  # noqa: F811
    (timeline,) = reader.timelines(open_store(str(original)))
    manifests = [replay.write_backup(timeline, Until(revision=5), SMALL, tmp_path / name) for name in "ab"]
    assert len({restore.new_cluster_id(config, manifest, 10) for manifest in manifests}) == 1


def test_no_revision_of_the_archive_is_used_again(original: Path, config: Config) -> None:  # noqa: F811
    done = command(config, "restore", str(original), "--at", "2", "--bump-revisions", "6")
    assert (done.exit_code, "has 6 revisions after" in done.output) == (1, True)


@pytest.mark.parametrize(
    ("until", "phrase"),
    [
        (Until(revision=9), "ends at revision 8"),
        (Until(time_ms=START_MS + 4_001), "ends at revision 8"),
        (Until(time_ms=START_MS - 1), "begins at revision 0"),
    ],
)
def test_a_moment_outside_the_archive_is_refused(original: Path, until: Until, phrase: str) -> None:
    with pytest.raises(NotFound, match=phrase):
        value_at(original, until)


def test_a_time_before_an_upgrade_is_refused(tmp_path: Path) -> None:
    """Planted bug: the replay stops at the first entry that has a time, and so restores the moment of the upgrade."""
    timeline = TimelineWriter.begin(open_store(str(tmp_path / "archive")))
    with contextlib.closing(Replay(tmp_path / "db", SMALL)) as state:
        state.run([(1, entry(commands.put([(b"k", b"1")]), stamp_ms=1_000))])
        state.checkpoint(tmp_path / "base")
    seal(tmp_path / "base", Manifest(cluster="local", node=1, index=1, revision=1, clock_ms=1_000))
    timeline.add_base(tmp_path / "base")
    write = entry(commands.put([(b"k", b"2")]), stamp_ms=3_000)
    log = [write, pack([versions.NEWEST._asdict()]), pack([4_000, [], START_MS])]
    timeline.add_segment(log, Position(4, 2, START_MS + 4_000))
    with pytest.raises(NotFound, match="cannot restore by time"):
        value_at(tmp_path / "archive", Until(time_ms=START_MS + 2_000))
    assert value_at(tmp_path / "archive", Until(time_ms=START_MS + 4_000)) == 2


def test_a_damaged_segment_is_reported_with_the_last_restorable_time(archive: Path) -> None:
    last = objects(archive, "log")[-1]
    flip_byte(last, 100)
    with pytest.raises(CorruptData, match=f"{last.name} is damaged.* before the damage is revision 6 "):
        value_at(archive, Until())
    assert value_at(archive, Until(revision=6)) == 6


def test_a_gap_is_listed_and_only_its_time_range_is_lost(archive: Path) -> None:
    objects(archive, "log")[1].unlink()
    with pytest.raises(CorruptData, match=r"is missing the entries 4 to 4\. .* is revision 2 "):
        value_at(archive, Until(revision=3))
    assert [value_at(archive, Until(revision=revision)) for revision in (2, 4, 7)] == [2, 4, 7]
    (listed,) = json.loads(CliRunner().invoke(list_archive, [str(archive), "--json"], obj=Setting()).output)
    assert [(one["from"]["revision"], one["to"]["revision"]) for one in listed["ranges"]] == [(0, 2), (4, 8)]
    assert "a gap" in CliRunner().invoke(list_archive, [str(archive)], obj=Setting()).output


def test_an_older_base_replaces_a_damaged_one_only_if_the_log_reaches_as_far(archive: Path) -> None:
    flip_byte(objects(archive, "bases")[-1], 100)
    assert value_at(archive, Until()) == 8
    for segment in objects(archive, "log")[1:]:
        segment.unlink()
    with pytest.raises(CorruptData, match=r"bases/.* is damaged.* is missing the entries .* is revision 2 "):
        value_at(archive, Until())


@pytest.mark.parametrize("start_s", [3, 10])
def test_timelines_that_overlap_must_be_chosen_by_name(archive: Path, start_s: int) -> None:
    with ArchivedCluster.writing(archive, START_MS + 1_000 * start_s) as second:
        for _ in range(2):
            second.write(commands.put([(b"k", b"100")]))
    assert value_at(archive, Until(time_ms=START_MS + 2_000)) == value_at(archive, Until(revision=4)) == 4
    with pytest.raises(BadRequest, match="--timeline"):
        value_at(archive, Until())
    with pytest.raises(BadRequest, match="--timeline"):
        value_at(archive, Until(revision=1))
    assert replay.choose_timeline(open_store(str(archive)), Until(), second.timeline.name).name == second.timeline.name


def delete(archive: Path, name: str, *options: str, typed: str = "") -> Result:
    return CliRunner().invoke(delete_timeline, [str(archive), "--timeline", name, *options], typed, obj=Setting())


def test_only_an_abandoned_timeline_is_deleted(archive: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (old,) = reader.timelines(open_store(str(archive)))
    with ArchivedCluster.writing(archive, START_MS + 60_000) as new:
        new.write(commands.put([(b"k", b"100")]))
    before = sorted(archive.rglob("*"))
    with monkeypatch.context() as earlier:
        earlier.setattr(clock, "wall_ms", lambda: START_MS + 302_000)  # its last segment is from second 4
        assert "may be in use" in str(delete(archive, old.name, "--yes").exception)
    assert "the most recent one" in str(delete(archive, new.timeline.name, "--yes").exception)
    assert "has no timeline" in str(delete(archive, "..", "--yes").exception)
    assert "to revision 8" in delete(archive, old.name, typed="n\n").output
    assert sorted(archive.rglob("*")) == before
    assert delete(archive, old.name, typed="y\n").exit_code == 0
    assert sorted(archive.rglob("*")) == [path for path in before if old.name not in path.parts]


def test_an_interrupted_deletion_lists_no_base_and_can_be_repeated(
    archive: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail_at_the_log(store: DirectoryStore, name: str) -> None:
        if "/log/" in name:
            raise Unavailable("the store is down")
        really_delete(store, name)

    (old,) = reader.timelines(open_store(str(archive)))
    ArchivedCluster(archive, START_MS + 60_000).close()
    really_delete = DirectoryStore.delete
    with monkeypatch.context() as outage:
        outage.setattr(DirectoryStore, "delete", fail_at_the_log)
        assert isinstance(delete(archive, old.name, "--yes").exception, Unavailable)
    assert f"{old.name}: no base backup" in CliRunner().invoke(list_archive, [str(archive)], obj=Setting()).output
    assert delete(archive, old.name, "--yes").exit_code == 0
    assert not (archive / old.path()).exists()
