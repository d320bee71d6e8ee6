"""Tests of how a node's status files are combined with its HTTP response."""

from __future__ import annotations

import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest
from rich.text import Text

from tests.health.builders import answer
from tests.monitor.fakes import member, with_members
from vaultdb.cluster import defaults, discovery, tables, view
from vaultdb.config import with_nodes
from vaultdb.errors import ExitCode
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.node_status import parse_status
from vaultdb.net import known_members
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

    def fetch(*_: object) -> object:
        if state == "answers":
            return parse_status(answer(1))
        raise NoAnswer("there is no report", refused=state == "down", status=0 if state == "down" else 503)

    monkeypatch.setattr(view, "fetch", fetch)
    assert view.probe_node(node).observation.has_lost_data == (state == "down")


def test_the_table_tells_learners_from_voters_and_a_refusal_from_an_outage(directory: Path) -> None:
    config = defaults.load(data_dir=str(directory / "data"))
    members = member(0), member(1, role="learner"), member(2, role="learner"), member(3), member(4)
    nodes = [view.ProbedNode(config.node(i), parse_status(with_members(answer(i), *members)), None) for i in range(2)]
    nodes += [
        view.ProbedNode(config.node(i), None, None, error=NoAnswer("", status=code))
        for i, code in ((2, 0), (3, 401), (4, 503))
    ]
    roles = [Text.from_markup(cell).plain for cell in tables.nodes(view.ClusterView(nodes)).columns[2].cells]
    assert roles == ["leader", "learner", "learner, down", "token refused", "no report"]


@pytest.mark.parametrize(("state", "role"), [("stopping", "stopping"), ("running", "no answer")])
def test_a_local_node_without_a_report_keeps_its_released_role(directory: Path, state: str, role: str) -> None:
    node = defaults.load(data_dir=str(directory / "data")).node(0)
    assert view.ProbedNode(node, None, {"state": state}, error=NoAnswer("", status=503)).to_json()["role"] == role


def test_remembered_members_are_not_used_for_another_cluster_with_the_same_name(directory, monkeypatch):
    """Copies of production.toml have the same name and data directory. No request leaves this test."""
    local = defaults.load(data_dir=str(directory / "data"))
    live, staging, moved = (
        with_nodes(local, [replace(local.nodes[0], host=f"{name}.invalid")], "the test")
        for name in ("live", "staging", "moved")
    )
    joined, asked = replace(local.nodes[1], host="joined.invalid"), set()

    def fetch(node, *_):
        asked.add(node.me)
        raise NoAnswer("", refused=True)

    monkeypatch.setattr(view, "fetch", fetch)
    known_members.save(live, live.history_path, moved.nodes)
    known_members.save(moved, live.history_path, [joined])  # A monitor starts with the members that it has found.
    discovery.discover(staging)
    assert asked == {*staging.nodes}
    discovery.discover(live)
    assert joined in asked
