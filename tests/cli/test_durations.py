"""Durations on the command line."""

from __future__ import annotations

import click
import pytest

from vaultdb.cli.durations import Duration, format_duration
from vaultdb.health.findings import duration


@pytest.mark.parametrize("seconds", [1, 45, 205, 7_500, 12 * 86_400 + 7 * 3_600, 1_825 * 86_400])
def test_every_printed_duration_can_be_typed(seconds: int) -> None:
    for text in (duration(seconds), format_duration(seconds)):
        assert Duration(None).convert(text, None, None) == seconds


@pytest.mark.parametrize(
    ("unit", "text", "seconds"),
    [("s", "1.5", 1.5), ("s", "1m500ms", 60.5), ("s", "1.5 h", 5_400), ("d", "2", 172_800), ("d", "12h", 43_200)],
)
def test_a_plain_number_has_the_unit_of_its_option(unit: str, text: str, seconds: float) -> None:
    assert Duration(unit).convert(text, None, None) == seconds


@pytest.mark.parametrize("text", ["", "2", "2x", "h", "-2h", "1m1h", "²h"])
def test_anything_else_is_refused(text: str) -> None:
    with pytest.raises(click.BadParameter, match="is not a duration; use a value such as"):
        Duration(None).convert(text, None, None)


@pytest.mark.parametrize("text", ["0", "0s", "-1", "nan", "inf"])
def test_a_duration_is_positive_and_finite(text: str) -> None:
    with pytest.raises(click.BadParameter):
        Duration().convert(text, None, None)
