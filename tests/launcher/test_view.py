"""How the files of a node and its answer are combined."""

from __future__ import annotations

import tempfile
from pathlib import Path

import pytest

from tests.health.seen import answer
from vaultdb.cluster import defaults, view
from vaultdb.errors import ExitCode, Unavailable
from vaultdb.supervisor import status


@pytest.mark.parametrize("state", ["down", "refuses", "answers"])
def test_an_old_failure_counts_only_for_a_node_that_is_down(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, state: str
) -> None:
    """The node may have been repaired and started by another user, so `rebuild` must not be advised."""
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    node = defaults.load(data_dir=str(tmp_path / "data")).node(1)
    node.runtime_dir.mkdir(parents=True)
    status.write(node.supervisor_status_path, {"state": "failed", "exit_code": ExitCode.CORRUPT_DATA})

    def fetch(*_: object) -> dict[str, object]:
        if state == "answers":
            return answer(1)
        raise Unavailable("there is no report") from (ConnectionRefusedError() if state == "down" else None)

    monkeypatch.setattr(view, "fetch", fetch)
    assert view.look_at_node(node).has_lost_data == (state == "down")
