"""A real test node is independent of the project that starts it."""

from __future__ import annotations

from pathlib import Path

import pytest

from vaultdb import Client
from vaultdb.testing import RealNode

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.mark.usefixtures("cold_start")
def test_the_node_does_not_import_the_modules_of_the_project(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "monitor.py").write_text("raise SystemExit('this module belongs to the project')\n")
    monkeypatch.chdir(tmp_path)
    with RealNode() as node, Client(node.address) as client:
        assert client.put("a", b"1") == 1
