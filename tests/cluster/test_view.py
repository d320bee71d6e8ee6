"""Tests of how a node's status files are combined with its HTTP response."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.health.builders import answer
from vaultdb.cluster import defaults, view
from vaultdb.errors import ExitCode
from vaultdb.health.no_answer import NoAnswer
from vaultdb.supervisor import status


@pytest.fixture
def directory(monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    """A temporary directory whose path, unlike `tmp_path`, is short enough for Unix sockets."""
    with tempfile.TemporaryDirectory(prefix="vdb") as path:
        monkeypatch.setattr(tempfile, "tempdir", path)
        yield Path(path)


@pytest.mark.parametrize("state", ["down", "refuses", "answers"])
def test_an_old_failure_counts_only_for_a_node_that_is_down(
    directory: Path, monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    """The node may have been repaired and started by another user, so `rebuild` must not be advised."""
    node = defaults.load(data_dir=str(directory / "data")).node(1)
    node.runtime_dir.mkdir(parents=True)
    status.write(node.supervisor_status_path, {"state": "failed", "exit_code": ExitCode.CORRUPT_DATA})

    def fetch(*_: object) -> dict[str, object]:
        if state == "answers":
            return answer(1)
        raise NoAnswer("there is no report", refused=state == "down", status=0 if state == "down" else 503)

    monkeypatch.setattr(view, "fetch", fetch)
    assert view.probe_node(node).observation.has_lost_data == (state == "down")
