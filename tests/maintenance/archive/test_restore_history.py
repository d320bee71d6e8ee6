"""A restore has the changes that retention rules kept, and the checks fail if a part of an archive is missing."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.maintenance.archive.test_restore_archive import objects
from tests.maintenance.archives import START_MS, ArchivedCluster
from tests.maintenance.test_backup import command, config  # noqa: F401
from tests.storage.databases import SMALL
from vaultdb import limits
from vaultdb.config import Config
from vaultdb.errors import CorruptData
from vaultdb.kv import commands
from vaultdb.kv.encoding.retention import PrefixRule, encode_rules
from vaultdb.maintenance.archive import check, replay
from vaultdb.storage.db.layout import COMPLETE_KEY, retained_key
from vaultdb.storage.history.key_history import KeyHistory
from vaultdb.storage.history.prune_job import PruneJob
from vaultdb.storage.history.purge_job import PurgeJob
from vaultdb.storage.snapshots import replay as storage_replay
from vaultdb.wire.codec import pack

KEY = b"risk/A"


def put(value: int) -> Any:
    return commands.put([(KEY, b"%d" % value)])


def rules(*given: PrefixRule) -> Any:
    return commands.PUT, [limits.RETENTION_KEY, encode_rules(given)]


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ArchivedCluster]:
    """A cluster that set a rule at revision 2, after its base backup. Every other revision r sets KEY to r."""
    with ArchivedCluster.writing(tmp_path / "archive") as cluster:
        for one in (put(1), rules(PrefixRule(b"risk/")), put(3), put(4), put(5)):
            cluster.write(one)
        yield cluster


def restored_values(cluster: ArchivedCluster) -> list[int]:
    with replay.replayed(cluster.timeline, storage_replay.NO_LIMIT, SMALL) as (state, _):
        view = state.engine.view_with_history()
        changes, _ = KeyHistory(view).changes(KEY, state.position.revision, 100, limits.MIB)
        view.close()
    return [int(change.value) for change in changes]


def finish(job: PruneJob | PurgeJob) -> None:
    assert any(job.advance() for _ in range(100))


def test_a_rule_that_is_newer_than_the_base_keeps_its_history(cluster: ArchivedCluster) -> None:
    assert restored_values(cluster) == [5, 4, 3, 1]


def test_a_rule_that_was_removed_and_set_again_starts_again(cluster: ArchivedCluster) -> None:
    for one in (rules(), put(7), put(8), rules(PrefixRule(b"risk/")), put(10)):
        cluster.write(one)
    assert restored_values(cluster) == [10, 8]


def test_a_base_that_was_taken_while_a_rule_started_is_the_last_resort(
    cluster: ArchivedCluster, tmp_path: Path
) -> None:
    cluster.engine.amend({COMPLETE_KEY: pack({b"risk/": None})})
    cluster.base()
    cluster.write(put(6))
    assert restored_values(cluster) == [6, 5, 4, 3, 1]
    objects(tmp_path / "archive", "log")[0].unlink()
    assert restored_values(cluster) == [6, 5]


@pytest.mark.sources
def test_the_check_finds_a_rule_that_the_replay_did_not_start(
    cluster: ArchivedCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    check.compare_history_here(cluster.timeline, cluster.backup(), SMALL, tmp_path)
    monkeypatch.setattr(storage_replay, "complete_rules", lambda *_: None)
    with pytest.raises(CorruptData, match="requires all changes since revision 2"):
        check.compare_history_here(cluster.timeline, cluster.backup(), SMALL, tmp_path)


@pytest.mark.long
@pytest.mark.parametrize(("revision", "stored"), [(1, None), (4, None), (4, pack([0, b"wrong"]))])
def test_the_checks_find_a_change_that_a_base_lacks(cluster, config, tmp_path, revision, stored):  # noqa: F811
    intact = cluster.backup()
    cluster.engine.amend({retained_key(KEY, revision): stored})
    cluster.base()
    with pytest.raises(CorruptData, match=f"the change at revision {revision}"):
        check.compare_history(config, cluster.timeline, intact, tmp_path, threading.Event())
    for location in () if stored else (tmp_path / "archive", cluster.backup()):
        done = command(config, "backup", "verify", str(location))
        assert (done.exit_code, "is missing 1 of the history records" in done.output) == (1, True)


@pytest.mark.repeats("is_base_ahead")
@pytest.mark.parametrize("is_base_ahead", [False, True])
@pytest.mark.parametrize(
    "change",
    [
        rules(PrefixRule(b"risk/", count=2)),
        rules(PrefixRule(b"risk/", age_ms=2_000)),
        rules(PrefixRule(b"other/")),
        (commands.PUT, [limits.PURGE_KEY, KEY]),
    ],
    ids=["count", "age", "removal", "purge"],
)
def test_the_check_allows_nodes_to_prune_at_different_times(
    cluster: ArchivedCluster, tmp_path: Path, change: Any, is_base_ahead: bool
) -> None:
    cluster.write(change)
    unpruned, rows = cluster.backup(), cluster.engine.retention.extent.rows
    finish(PurgeJob(cluster.engine) if cluster.engine.purges else PruneJob(cluster.engine))
    assert cluster.engine.retention.extent.rows < rows
    if is_base_ahead:
        cluster.base()
    check.compare_history_here(cluster.timeline, unpruned if is_base_ahead else cluster.backup(), SMALL, tmp_path)


def test_verify_fails_without_any_one_segment(cluster: ArchivedCluster, config: Config, tmp_path: Path) -> None:  # noqa: F811
    archive = tmp_path / "archive"
    cluster.base()
    for value in (6, 7):
        cluster.write(put(value))
    assert command(config, "backup", "verify", str(archive)).exit_code == 0
    for segment in objects(archive, "log")[:-1]:  # Without its last segment, an archive merely ends earlier.
        segment.rename(tmp_path / "aside")
        done = command(config, "backup", "verify", str(archive))
        assert (done.exit_code, "intact" in done.output) == (1, False)
        (tmp_path / "aside").rename(segment)


def test_verify_reports_a_timeline_without_a_base_and_continues(cluster, config, tmp_path):  # noqa: F811
    objects(tmp_path / "archive", "bases")[0].unlink()
    ArchivedCluster(tmp_path / "archive", START_MS + 60_000).close()
    done = command(config, "backup", "verify", str(tmp_path / "archive"))
    assert (done.exit_code, done.output.count("is intact")) == (1, 1)
    assert f"{cluster.timeline.name} has no base backup" in done.output
