"""Tests the directory of received snapshots."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from vaultdb.consensus.snapshots.store import ReceivedSnapshots
from vaultdb.runtime.checkpoint import Manifest


@pytest.mark.sources
def test_a_snapshot_is_received_after_the_directory_was_deleted(tmp_path: Path) -> None:
    received = ReceivedSnapshots(tmp_path / "received")
    (tmp_path / "received").rmdir()
    assert received.begin("a", Mock(Manifest, index=7, document=dict), last_index=0).is_dir()
