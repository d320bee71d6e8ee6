"""Tests of the rules about the archive."""

from __future__ import annotations

from typing import Any

import pytest

from tests.health import builders
from vaultdb.config import BackupSettings, NodeAddress
from vaultdb.consensus.archiving import ArchiverState
from vaultdb.health.node_status import parse_status
from vaultdb.health.observations import ClusterObservation, NodeObservation
from vaultdb.health.rules import archive
from vaultdb.runtime.clock import NS_PER_S

NOW_MS = 1_700_000_000_000
HOUR_MS = 3_600_000
REPORT = {
    "owner": "a",
    "timeline": "t",
    "index": 7,
    "lag_ms": 500,
    "gap_ms": 0,
    "check_fault": None,
    **dict.fromkeys(("active_since_ms", "base_ms", "check_ms"), NOW_MS),
    **dict.fromkeys(("base_interval_ms", "check_interval_ms"), HOUR_MS),
}


def state(report: dict[str, Any] | None, silent_s: int = 0, location: str = "archive") -> ArchiverState:
    """Return the archiver state of a node that started and received `report` `silent_s` seconds ago."""
    state = ArchiverState(BackupSettings(archive=location))
    state.update(0)
    if report is not None:
        state.on_report(REPORT | report, 0)
    state.update(silent_s * NS_PER_S)
    return state


def codes(*states: ArchiverState) -> list[str]:
    nodes = tuple(
        NodeObservation(
            address=NodeAddress(at, f"node{at}", "127.0.0.1", 1, 2, 3),
            status=parse_status({"consensus": {"archive": one.status()}, "api": {"time_ms": NOW_MS}}),
        )
        for at, one in enumerate(states)
    )
    return [finding.code for finding in archive.archive(ClusterObservation(nodes, NOW_MS))]


@pytest.mark.parametrize(
    ("report", "silent_s", "expected"),
    [
        ({}, 1, []),
        (None, 59, []),
        (None, 61, ["archive_lag"]),
        ({}, 61, ["archive_lag"]),
        ({"lag_ms": 61_000}, 0, ["archive_lag"]),
        ({"base_ms": NOW_MS - 3 * HOUR_MS}, 0, ["archive_base"]),
        ({"check_ms": 0}, 0, []),
        ({"check_ms": 0, "active_since_ms": NOW_MS - 3 * HOUR_MS}, 0, ["archive_check"]),
        ({"check_fault": "damaged"}, 0, ["archive_check"]),
        ({"gap_ms": NOW_MS - HOUR_MS}, 0, ["archive_gap"]),
        ({"gap_ms": NOW_MS - 25 * HOUR_MS}, 0, []),
    ],
)
def test_an_outdated_archive_is_a_finding(report: dict[str, Any] | None, silent_s: int, expected: list[str]) -> None:
    assert codes(state(report, silent_s)) == expected


def test_the_newest_report_counts() -> None:
    assert codes(state(None, 100), state({}, 100), state({}, 1)) == []


def test_only_a_configured_node_keeps_the_log_without_a_report() -> None:
    assert [state(None).archived_index, state({}, 7_200).archived_index] == [0, 7]
    assert [state(report, silent_s, "").archived_index for report, silent_s in [(None, 0), ({}, 1), ({}, 7_200)]] == [
        None,
        7,
        None,
    ]


@pytest.mark.parametrize(
    ("report", "expected"),
    [
        ({}, "the archive has all writes up to 2027-01-15T07:57:58Z"),
        (None, "`vaultdb archive list` shows what can be restored"),
        ({"base_ms": 0, "lag_ms": None}, "`vaultdb archive list` shows what can be restored"),
        ({"gap_ms": NOW_MS + 1, "lag_ms": None}, "`vaultdb archive list` shows what can be restored"),
    ],
)
def test_the_last_restorable_time_is_shown_without_a_quorum(report: dict[str, Any] | None, expected: str) -> None:
    consensus = {"archive": state(report, 120).status(), "peers": builders.disconnected_peers(1, 0, 2, 3, 4)}
    survivor = builders.observed(1, builders.answer(1, leader_id=None, leader=None, consensus=consensus))
    found = builders.findings_by_code(survivor, *(builders.observed(i, builders.REFUSED) for i in (0, 2, 3, 4)))
    assert found["no_quorum"].effect.endswith(expected)
    assert found["archive_lag"].effect.endswith(expected)
