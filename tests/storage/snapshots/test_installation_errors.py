"""An I/O error during the installation of a snapshot is reported, and loses nothing."""

from __future__ import annotations

import errno
import shutil
from pathlib import Path
from unittest import mock

import pytest

from tests.storage.databases import entry, received_state
from tests.storage.harness import CONFIG
from vaultdb import config
from vaultdb.config import NodeConfig
from vaultdb.errors import IoFailed
from vaultdb.kv.machine import AppliedPosition
from vaultdb.runtime.checkpoint import MANIFEST_NAME, Manifest, load
from vaultdb.storage.snapshots import installation


@pytest.fixture
def node(tmp_path: Path) -> NodeConfig:
    """A node that has received the snapshot s1, which is at index 1."""
    path = tmp_path / "config.toml"
    path.write_text(CONFIG.format(data_dir=tmp_path / "data", reserve_bytes=1 << 20, flush_interval_ms=50, scrub=0))
    node = config.load(path, environment={}).node(0)
    received_state(node.received_dir / "s1", [entry()], scratch=tmp_path / "scratch")
    node.database_dir.mkdir()
    (node.database_dir / "old").touch()
    return node


def make_unreadable(file: Path) -> None:
    file.unlink()
    file.mkdir()


def test_an_unreadable_snapshot_is_not_reported_as_damaged(node: NodeConfig) -> None:
    make_unreadable(node.received_dir / "s1" / MANIFEST_NAME)
    with pytest.raises(IoFailed, match=f"{MANIFEST_NAME}: Is a directory"):
        installation.check(node, "s1", 1)


@pytest.mark.sources
def test_a_snapshot_that_is_removed_during_the_check_is_not_damaged(node: NodeConfig, monkeypatch) -> None:
    def load_and_remove(directory: Path) -> Manifest:
        manifest = load(directory)
        shutil.rmtree(directory)
        return manifest

    monkeypatch.setattr(installation, "load", load_and_remove)
    assert not installation.check(node, "s1", 1)


@pytest.mark.sources
@pytest.mark.parametrize("good_syncs", range(4))
def test_a_failed_sync_leaves_the_old_database_or_the_new(node: NodeConfig, good_syncs: int) -> None:
    expected = {file.name for file in (node.received_dir / "s1" if good_syncs else node.database_dir).iterdir()}
    outcomes = [*[None] * good_syncs, OSError(errno.EIO, "Input/output error")]
    with (
        mock.patch.object(installation, "sync_directory", side_effect=outcomes),
        pytest.raises(IoFailed, match="snapshot: Input/output error"),
    ):
        installation.swap_in(node, "s1", lambda: None)
    installation.recover(node, lambda: None)
    assert {file.name for file in node.database_dir.iterdir()} == expected
    assert not (node.data_dir / "db.replaced").exists()


def test_errors_after_the_swap_name_the_file(node: NodeConfig) -> None:
    installation.swap_in(node, "s1", lambda: None)
    (node.data_dir / "db.replaced").touch()
    with pytest.raises(IoFailed, match="replaced: Not a directory"):
        installation.recover(node, lambda: None)
    make_unreadable(node.database_dir / MANIFEST_NAME)
    with pytest.raises(IoFailed, match=f"{MANIFEST_NAME}: Is a directory"):
        installation.confirm(node.database_dir, AppliedPosition(1, 0, 1))
