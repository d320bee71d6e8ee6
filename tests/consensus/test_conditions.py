"""Tests that a lasting condition is logged twice: when it begins, and when it ends."""

from __future__ import annotations

from typing import Any

import pytest
from structlog.testing import capture_logs

from vaultdb.config import LoggingSettings
from vaultdb.consensus.conditions import SUBJECTS_MAX, LoggedCondition
from vaultdb.runtime import logs
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S


@pytest.fixture(autouse=True)
def _all_levels(_quiet_logs: None) -> None:
    logs.configure(LoggingSettings(level="info"))


def test_one_line_when_it_begins_and_one_with_its_duration_when_it_ends() -> None:
    condition = LoggedCondition("it rains", "it is dry", level="error")
    with capture_logs() as lines:
        for second in range(5):
            condition.report(True, second * NS_PER_S, "here", place="here", drops=second)
        condition.report(True, 5 * NS_PER_S, "there", place="there")
        for second in range(6, 9):
            condition.report(False, second * NS_PER_S, "here", drops=0)
    assert lines == [
        line("it rains", "error", place="here", drops=0),
        line("it rains", "error", place="there"),
        line("it is dry", "info", place="here", drops=0, lasted_s=6.0),
    ]


def test_brief_conditions_are_not_logged_and_long_ones_count_from_the_start() -> None:
    condition = LoggedCondition("it rains", "it is dry", grace_ms=2_000)
    with capture_logs() as lines:
        for now_ms, is_active in [
            (0, True),
            (1_900, True),
            (1_950, False),
            (3_000, True),
            (4_999, True),
            (5_000, True),
        ]:
            condition.report(is_active, now_ms * NS_PER_MS)
        condition.report(False, 6_500 * NS_PER_MS)
    assert lines == [line("it rains", "warning"), line("it is dry", "info", lasted_s=3.5)]


def test_a_condition_ends_when_it_is_no_longer_reported() -> None:
    condition = LoggedCondition("it rains", "it is dry")
    with capture_logs() as lines:
        condition.report(True, 0, 1)
        condition.report(True, 0, 2)
        condition.report(True, 8 * NS_PER_S, 2)
        condition.expire(10 * NS_PER_S, 10 * NS_PER_S)
        assert [entry["event"] for entry in lines] == ["it rains", "it rains", "it is dry"]
        condition.retain({1}, 11 * NS_PER_S)
    assert lines[-1]["lasted_s"] == 11.0


def test_the_number_of_logged_subjects_is_bounded() -> None:
    condition = LoggedCondition("it rains", "it is dry")
    with capture_logs() as lines:
        for subject in range(SUBJECTS_MAX + 9):
            condition.report(True, 0, subject)
    assert len(lines) == SUBJECTS_MAX


def line(event: str, level: str, **fields: Any) -> dict[str, Any]:
    return {"component": "consensus", "event": event, "log_level": level, **fields}
