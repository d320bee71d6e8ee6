"""Tests of scheduling the steps of a rebuild."""

from __future__ import annotations

from pathlib import Path

import pytest

from vaultdb.config import Config, NodeAddress, NodeConfig
from vaultdb.errors import ExitCode
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.supervisor.policy import RestartPolicy
from vaultdb.supervisor.rebuild import RebuildScheduler
from vaultdb.supervisor.slot import REBUILD, ProcessMain, ProcessSlot

NOW_NS = 1_000 * NS_PER_S


def replace(_node: NodeConfig, _supervision: SupervisorLink) -> int:
    raise NotImplementedError


def rejoin(_node: NodeConfig, _supervision: SupervisorLink) -> int:
    raise NotImplementedError


@pytest.fixture
def node(tmp_path: Path) -> NodeConfig:
    return Config(nodes=(NodeAddress(0, "node0", "127.0.0.1", 1, 2, 3),), data_dir=str(tmp_path)).node(0)


def make_scheduler(node: NodeConfig) -> tuple[RebuildScheduler, ProcessSlot]:
    slot = ProcessSlot(REBUILD, rejoin, RestartPolicy(REBUILD, node.config.supervisor))
    return RebuildScheduler(node, slot, replace, rejoin), slot


def state_of(slot: ProcessSlot) -> tuple[ProcessMain, int | None]:
    return slot.main, slot.restart_at_ns


def test_the_data_is_replaced_and_then_the_node_rejoins(node: NodeConfig) -> None:
    rebuilding, slot = make_scheduler(node)
    assert not slot.is_needed
    rebuilding.begin("record 17 is damaged", NOW_NS)
    assert state_of(slot) == (replace, NOW_NS)
    assert slot.is_needed
    slot.restart_at_ns = None
    assert rebuilding.ended(ExitCode.CLEAN, NOW_NS), "the others start from nothing"
    assert state_of(slot) == (rejoin, NOW_NS)
    slot.restart_at_ns = None
    assert not rebuilding.ended(ExitCode.CLEAN, NOW_NS)
    assert slot.restart_at_ns is None
    assert not slot.is_needed


@pytest.mark.parametrize("exit_code", [ExitCode.UNAVAILABLE, ExitCode.BROKEN_INVARIANT, -9])
def test_a_rebuild_that_is_not_possible_yet_is_retried_later(node: NodeConfig, exit_code: int) -> None:
    """Planted bug: the processes start although the data was not replaced."""
    rebuilding, slot = make_scheduler(node)
    rebuilding.begin(None, NOW_NS)
    slot.restart_at_ns = None
    assert not rebuilding.ended(exit_code, NOW_NS)
    assert slot.main is replace
    assert slot.restart_at_ns is not None
    assert slot.restart_at_ns > NOW_NS


def test_new_data_that_is_damaged_too_is_not_replaced_at_once(node: NodeConfig) -> None:
    """Planted bug: if a disk corrupts everything, the other nodes copy all their data to it again and again."""
    rebuilding, slot = make_scheduler(node)
    rebuilding.begin(None, NOW_NS)
    rebuilding.ended(ExitCode.CLEAN, NOW_NS)
    rebuilding.begin(None, NOW_NS)
    assert slot.restart_at_ns is not None
    assert slot.restart_at_ns > NOW_NS


def test_an_interrupted_rebuild_resumes(node: NodeConfig) -> None:
    rebuilding, slot = make_scheduler(node)
    rebuilding.resume(NOW_NS)
    assert slot.restart_at_ns is None, "nothing was begun"
    node.rebuild_path.touch()
    rebuilding.resume(NOW_NS)
    assert state_of(slot) == (rejoin, NOW_NS)
