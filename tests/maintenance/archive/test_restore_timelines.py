"""A restore does not guess between unrelated timelines, and does not reuse the revisions of any."""

from __future__ import annotations

import re
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.maintenance.archive.test_restore_archive import value_at
from tests.maintenance.archives import START_MS, ArchivedCluster
from tests.maintenance.test_backup import command, config  # noqa: F401
from vaultdb import limits
from vaultdb.errors import BadRequest, NotFound, Unavailable
from vaultdb.kv import commands
from vaultdb.maintenance import stopped_node
from vaultdb.maintenance.archive import lineage, reader, replay
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.maintenance.restore import REVISIONS_BUMP
from vaultdb.storage.snapshots.replay import Until


@pytest.fixture
def archive(tmp_path: Path) -> Path:
    return tmp_path / "archive"


@pytest.fixture(autouse=True)
def first(archive: Path) -> Iterator[ArchivedCluster]:
    with ArchivedCluster.writing(archive, cluster_id="first") as cluster:
        for value in (b"1", b"2", b"3"):
            cluster.write(commands.put([(b"k", value)]))
        yield cluster


def add_cluster(archive: Path, start_s: int, revision: int) -> ArchivedCluster:
    """Add a timeline that sets k to `start_s` five times."""
    with ArchivedCluster.writing(archive, START_MS + 1000 * start_s, revision=revision, cluster_id=str(start_s)) as one:
        for _ in range(5):
            one.write(commands.put([(b"k", b"%d" % start_s)]))
        return one


def next_revision(output: str) -> int:
    return int(re.findall(r"The next revision is (\d+)", output)[0])


@pytest.mark.long
@pytest.mark.parametrize("at", [(), ("--at", replay.time_text(START_MS + 12_000))])
def test_a_start_on_empty_disks_is_not_restored_by_default(archive, first, config, at):  # noqa: F811
    add_cluster(archive, 10, 0)
    done = command(config, "restore", str(archive), *at)
    assert (done.exit_code, "--timeline" in done.output, first.timeline.name in done.output) == (1, True, True)
    done = command(config, "restore", str(archive), "--timeline", first.timeline.name)
    assert "the cluster local (id first) as of 2023-11-14T22:13:23Z, and contains 1 key." in done.output
    assert "tape" not in done.output


def test_an_empty_start_is_recognized_even_if_it_has_more_revisions(archive: Path, first: ArchivedCluster) -> None:
    with ArchivedCluster.writing(archive, 0, revision=50, cluster_id="new") as new:  # its log time is the time of day
        pass
    with pytest.raises(BadRequest, match="have different histories"):
        lineage.check_continues(new.timeline, [first.timeline])


def test_a_restored_cluster_continues_all_earlier_timelines(archive: Path) -> None:
    add_cluster(archive, 10, 0)
    add_cluster(archive, 20, REVISIONS_BUMP)
    assert value_at(archive, Until()) == 20


def test_single_backups_do_not_compete_with_their_cluster(archive: Path, first: ArchivedCluster) -> None:
    TimelineWriter.begin(first.timeline.store).add_base(first.backup())
    assert value_at(archive, Until()) == 3
    first.write(commands.put([(b"k", b"4")]))
    assert value_at(archive, Until()) == 4


def test_a_clock_step_does_not_make_an_old_timeline_the_newest(archive: Path, first: ArchivedCluster) -> None:
    first.behind_ms += 3_600_000
    first.write()
    add_cluster(archive, 10, REVISIONS_BUMP)
    with pytest.raises(BadRequest, match="--timeline"):
        value_at(archive, Until())


@pytest.mark.long
def test_a_successor_that_has_no_base_is_not_ignored(archive, first, config):  # noqa: F811
    shutil.rmtree(add_cluster(archive, 10, REVISIONS_BUMP).directory / "bases")
    assert "--timeline" in command(config, "restore", str(archive)).output
    done = command(config, "restore", str(archive), "--timeline", first.timeline.name)
    assert next_revision(done.output) == 2 * REVISIONS_BUMP + 4


@pytest.mark.long
def test_separate_machines_are_told_which_bump_to_use(archive, config):  # noqa: F811
    add_cluster(archive, 10, REVISIONS_BUMP + 2)
    words = "restore", str(archive), "--at", "2", "--node", "node1"
    for bump in ((), ("--bump-revisions", str(REVISIONS_BUMP + 5))):
        done = command(config, *words, *bump)
        assert (done.exit_code, "--bump-revisions 2000000000 on every machine" in done.output) == (1, True)
    assert next_revision(command(config, *words, "--bump-revisions", "2000000000").output) == 2 * REVISIONS_BUMP + 3


def test_a_single_backup_starts_above_the_configured_archive(archive, first, config):  # noqa: F811
    add_cluster(archive, 10, 5 * REVISIONS_BUMP)
    done = command(config, "restore", str(first.backup()), "--set", f"backup.archive={archive}")
    assert next_revision(done.output) == 6 * REVISIONS_BUMP + 4


def test_a_lost_archive_does_not_prevent_the_restore_of_a_backup(archive, first, config, monkeypatch):  # noqa: F811
    def fail(_store: object) -> None:
        raise Unavailable("the store is down")

    monkeypatch.setattr(reader, "timelines", fail)
    done = command(config, "restore", str(first.backup()), "--set", f"backup.archive={archive}")
    assert (done.exit_code, "the store is down" in done.output, "--bump-revisions" in done.output) == (0, True, True)


@pytest.mark.long
def test_two_restores_of_one_backup_are_different_clusters(first, config):  # noqa: F811
    backup, ids = first.backup(), set()
    for _ in range(2):
        command(config, "restore", str(backup))
        ids |= {one.end.cluster_id for one in stopped_node.find_local(config)[0]}
        shutil.rmtree(config.data_path)
    assert len(ids) == 2


def test_a_restore_warns_about_the_numbers_of_tapes(archive, first, config):  # noqa: F811
    first.write(commands.append(b"orders/", b"buy"))
    assert "their numbers will be assigned again" in command(config, "restore", str(archive)).output


def test_a_fast_clock_on_a_follower_does_not_extend_the_archive(archive: Path, first: ArchivedCluster) -> None:
    last = first.timeline.spans()[-1].last
    first.timeline.add_segment([b""], last._replace(index=last.index + 1, time_ms=last.time_ms + 3_600_000))
    assert value_at(archive, Until(time_ms=last.time_ms)) == 3
    with pytest.raises(NotFound, match="does not cover that time"):
        value_at(archive, Until(time_ms=last.time_ms + 60_000))


@pytest.mark.parametrize(("start_s", "revision"), [(10, REVISIONS_BUMP), (-100, REVISIONS_BUMP), (10, 0)])
def test_a_survivor_is_compared_with_the_timelines_of_other_clusters(archive, first, start_s, revision):
    for _ in range(3):
        first.write(commands.put([(b"k", b"4")]))
    assert lineage.compare_survivor(str(archive), "first", 100) is None
    other = add_cluster(archive, start_s, revision)
    assert f"--timeline {other.timeline.name}" in lineage.compare_survivor(str(archive), "first", 100)


def test_a_survivor_gets_no_warning_only_if_the_archive_covers_its_cluster(archive: Path) -> None:
    add_cluster(archive, 10, REVISIONS_BUMP)
    assert lineage.compare_survivor(str(archive), "10", 100) is None
    assert "2 later log entries" in lineage.compare_survivor(str(archive), "10", 5)
    assert "only other timelines" in lineage.compare_survivor(str(archive), "unknown", 100)
    assert "missing or empty" in lineage.compare_survivor(str(archive / "unmounted"), "10", 100)


def test_the_list_shows_the_cluster_and_the_parent_of_each_timeline(archive, first, config):  # noqa: F811
    with ArchivedCluster.writing(archive, START_MS + 10_000, cluster_id="second") as second:
        names = {limits.TIMELINE_KEY: second.timeline.name, limits.PARENT_TIMELINE_KEY: first.timeline.name}
        puts = [(commands.PUT, key, f"id {name}".encode()) for key, name in names.items()]
        second.write(commands.unchecked_txn([], puts, []))
        second.base()
    output = command(config, "archive", "list", str(archive)).output
    assert "cluster local (id first), no recorded parent" in output
    assert f"cluster local (id second), parent {first.timeline.name}" in output
