"""Tests of the record file that lets commands in other shells find a running cluster."""

from __future__ import annotations

import json
import os
import time
from pathlib import Path

import pytest

from vaultdb import config as configuration
from vaultdb.cluster import record
from vaultdb.config import Config
from vaultdb.supervisor.identity import ProcessIdentity

LOCAL = Path(__file__).parents[2] / "config" / "local.toml"


@pytest.fixture
def started(tmp_path: Path) -> Config:
    config = configuration.load(LOCAL, environment={}, data_dir=str(tmp_path / "data"))
    config.runtime_dir.mkdir(parents=True)
    record.write(config, LOCAL, ProcessIdentity.of(os.getpid()), time.time())
    return config


def test_a_launcher_of_an_earlier_release_is_recognized(started: Config) -> None:
    assert not record.find(started).is_outdated
    path = record.record_path(started)
    written = json.loads(path.read_text())
    del written["data"]
    path.write_text(json.dumps(written))
    assert record.find(started).is_outdated
