"""The report of what takes up a node's disk."""

from __future__ import annotations

import contextlib
from pathlib import Path

import pytest

from tests.storage.databases import open_engine, plenty_of_room
from tests.storage.harness import CONFIG
from vaultdb import config
from vaultdb.kv.machine import AppliedPosition
from vaultdb.storage.db import key_count
from vaultdb.storage.db.disk_usage import disk_usage
from vaultdb.wire import ipc


def test_linked_files_count_once_and_estimates_are_labelled(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(key_count, "SAMPLE_MAX", 1)
    path = tmp_path / "config.toml"
    path.write_text(CONFIG.format(data_dir=tmp_path / "data", reserve_bytes=1 << 20, flush_interval_ms=50, scrub=0))
    node = config.load(path, environment={}).node(0)
    node.checkpoints_dir.mkdir(parents=True)
    (node.checkpoints_dir / "own").write_bytes(bytes(7))
    with contextlib.closing(open_engine(node.database_dir)) as engine:
        (node.checkpoints_dir / "linked").hardlink_to(node.database_dir / "CURRENT")
        engine.write({b"a": (b"", 1), b"b": (b"", 1)}, AppliedPosition(1, 1, 0))
        for is_complete, accuracy in ((True, ipc.ESTIMATE), (False, ipc.AT_LEAST)):
            engine.key_count.is_complete = is_complete
            report = disk_usage(node, engine, plenty_of_room(tmp_path))
            assert (report["snapshot_bytes"], report["data_accuracy"]) == (7, accuracy)
