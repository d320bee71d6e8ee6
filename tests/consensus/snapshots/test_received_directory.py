"""Tests the directory of received snapshots."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from vaultdb.consensus.snapshots.store import ReceivedSnapshots, clean
from vaultdb.errors import IoFailed
from vaultdb.runtime.checkpoint import MANIFEST_NAME, Manifest


@pytest.mark.sources
def test_a_snapshot_is_received_after_the_directory_was_deleted(tmp_path: Path) -> None:
    received = ReceivedSnapshots(tmp_path / "received")
    (tmp_path / "received").rmdir()
    assert received.begin("a", Mock(Manifest, index=7, document=dict), last_index=0).is_dir()


def names(directory: Path) -> list[str]:
    return [path.name for path in directory.iterdir() if path.suffix != ".gone"]


@pytest.mark.parametrize("name", ["a-1", "a-1.partial", "stray"])
def test_a_directory_without_a_manifest_is_deleted_at_startup(tmp_path: Path, name: str) -> None:
    (tmp_path / name).mkdir()
    assert ReceivedSnapshots(tmp_path).sealed == {}
    assert names(tmp_path) == []


def test_a_read_error_deletes_only_partial_snapshots(tmp_path: Path) -> None:
    (tmp_path / "a-1.partial" / MANIFEST_NAME).mkdir(parents=True)
    ReceivedSnapshots(tmp_path)
    (tmp_path / "a-2" / MANIFEST_NAME).mkdir(parents=True)
    with pytest.raises(IoFailed, match="cannot be read"):
        ReceivedSnapshots(tmp_path)
    assert names(tmp_path) == ["a-2"]


def test_an_unusable_directory_is_an_io_error(tmp_path: Path) -> None:
    (tmp_path / "received").touch()
    with pytest.raises(IoFailed, match="received cannot be read"):
        ReceivedSnapshots(tmp_path / "received")


def test_cleaning_keeps_names_with_another_prefix(tmp_path: Path) -> None:
    for name in ("peer-a-1", "backup-1"):
        (tmp_path / name).mkdir()
    clean(tmp_path, "peer-")
    assert names(tmp_path) == ["backup-1"]
