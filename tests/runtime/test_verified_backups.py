"""The record of the newest verified backup, which the backup commands write and the nodes read."""

from __future__ import annotations

import asyncio
import errno
import os
from pathlib import Path

import pytest

from vaultdb.api.status.host import LastBackup
from vaultdb.config import BackupSettings
from vaultdb.runtime import verified_backups

OLD, NEW = "2026-01-02T03:04:05Z", "2026-01-03T03:04:05Z"
NEW_MS = 1_767_409_445_000
DAY_MS = 24 * 3600 * 1000


async def backup_status(directory: str) -> object:
    """Return the backup status that a node reports after it has searched `directory`."""
    last = LastBackup(BackupSettings(target_dir=directory), asyncio.get_running_loop())
    last.sweep(1)
    assert last.stats() is None
    await asyncio.get_running_loop().shutdown_default_executor()
    await asyncio.sleep(0.01)
    return last.stats()


def test_the_newest_verified_backup_is_known_while_it_is_there(tmp_path: Path) -> None:
    """Planted bugs: an older backup that is verified later replaces the newest; a deleted backup still counts, or hides
    the previous one.
    """
    assert verified_backups.newest(tmp_path / "none") is None
    assert verified_backups.newest(tmp_path) == (0, None)
    for name, created in (("new", NEW), ("old", OLD)):
        (tmp_path / name).mkdir(mode=0o000)  # A node may be allowed to read only the record.
        verified_backups.record_verified(tmp_path / name, created)
        assert verified_backups.newest(tmp_path) == (NEW_MS, None)
    assert (tmp_path / verified_backups.RECORD_NAME).stat().st_mode & 0o004
    os.rmdir(tmp_path / "new")
    assert verified_backups.newest(tmp_path) == (NEW_MS - DAY_MS, None)
    for damaged in ('{"old": 7}', '{"old": "yesterday"}', "[]", "{"):
        (tmp_path / verified_backups.RECORD_NAME).write_text(damaged)
        assert verified_backups.newest(tmp_path) == (0, None)


def test_a_node_reports_the_newest_backup_without_blocking(tmp_path: Path) -> None:
    """Planted bug: the event loop itself reads the directory, which may hang."""
    (tmp_path / "new").mkdir()
    verified_backups.record_verified(tmp_path / "new", NEW)
    known = {"dir": str(tmp_path), "created_ms": NEW_MS, "age_max_ms": BackupSettings().age_max_ms, "fault": None}
    assert asyncio.run(backup_status(str(tmp_path))) == known
    assert asyncio.run(backup_status(str(tmp_path / "none"))) is None
    assert asyncio.run(backup_status("")) is None


def test_a_node_reports_a_permission_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the error aborts the search, and nothing is ever reported."""

    def refuse(path: Path, *_: object, **__: object) -> None:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES), str(path))

    for name in ("stat", "read_bytes"):
        monkeypatch.setattr(Path, name, refuse)
    known = {"dir": str(tmp_path), "created_ms": 0, "age_max_ms": BackupSettings().age_max_ms}
    assert asyncio.run(backup_status(str(tmp_path))) == known | {"fault": "Permission denied"}
