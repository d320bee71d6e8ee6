"""The examples in the docstrings of vaultdb/raft run, and the names in docs/internals/raft.md exist."""

from __future__ import annotations

import doctest
import re
from pathlib import Path

import pytest

import vaultdb.raft
from vaultdb.raft import membership, progress, quorum, state
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import RaftConfig

PAGE = Path(__file__).parents[2] / "docs/internals/raft.md"


@pytest.mark.sources
def test_the_examples_run() -> None:
    results = [doctest.testmod(module) for module in (quorum, membership, progress)]
    assert sum(result.attempted for result in results) > 15
    assert sum(result.failed for result in results) == 0


@pytest.mark.sources
def test_every_call_of_the_interface_is_documented() -> None:
    public = {name: value for name, value in vars(RaftNode).items() if callable(value) and not name.startswith("_")}
    assert len(public) > 15
    assert [name for name, method in public.items() if not method.__doc__] == []


@pytest.mark.sources
def test_the_documented_settings_exist() -> None:
    page = PAGE.read_text(encoding="utf-8")
    settings = set(re.findall(r"`(\w+_(?:ticks|bytes|appends|lag)_\w+)`", page))
    assert "promotion_lag_max" in settings
    assert settings <= {*RaftConfig.__slots__}
    assert f"{100 - state.CLOCK_DRIFT_PERCENT}%" in page


def test_the_documented_modules_exist() -> None:
    folder = Path(vaultdb.raft.__path__[0])
    table = PAGE.read_text(encoding="utf-8").split("## Sources")[1].split("\n## ")[0]
    named = {name for row in table.splitlines() for name in re.findall(r"`(\w+)`", row.rpartition(" | ")[2])}
    assert named == {path.stem for path in folder.glob("*.py")} - {"__init__", "messages", "state"}
