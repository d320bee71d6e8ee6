"""Parsing of the times that users pass to --at, --from and --to."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime
from itertools import product
from zoneinfo import ZoneInfo

import click
import pytest

from vaultdb import Client
from vaultdb.cli.moments import MOMENT, RANGE_END
from vaultdb.client._core.revisions.history import moment_parameter
from vaultdb.client.times import parse_time, utc_of
from vaultdb.errors import BadRequest
from vaultdb.testing import MemoryNode

NOW = datetime(2026, 12, 21, 2, 0, tzinfo=UTC)
"""It is still 20 December in New York."""


@pytest.fixture(autouse=True)
def _in_berlin() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "Europe/Berlin")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("1:05", "2026-12-21T00:05"),
        ("today 02:05:59", "2026-12-21T01:05:59"),
        ("Yesterday 23:00:01.5", "2026-12-20T22:00:01.5"),
        ("2026-12-20T10:32", "2026-12-20T09:32"),
        ("2026-12-20T10:32:00Z", "2026-12-20T10:32"),
        ("2026-12-20t10:32:00z", "2026-12-20T10:32"),
        ("2016-12-31T23:59:60Z", "2016-12-31T23:59:59.999"),
        ("10:32 America/New_York", "2026-12-20T15:32"),
        ("yesterday 10:32 America/New_York", "2026-12-19T15:32"),
        ("2026-07-01 10:32 America/New_York", "2026-07-01T14:32"),
        ("10:32-05:00", "2026-12-20T15:32"),
        ("1:00 utc", "2026-12-21T01:00"),
        ("2026-10-25T02:30+01:00", "2026-10-25T01:30"),
    ],
)
def test_a_time_is_local_unless_it_has_a_zone(text: str, expected: str) -> None:
    assert utc_of(parse_time(text, NOW)) == datetime.fromisoformat(expected + "Z")


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("24:61", "neither a revision nor a time"),
        ("10:32 America/Gotham", "unknown time zone 'America/Gotham'"),
        ("10:32 EST", "unknown time zone 'EST'"),
        ("10:32Z Europe/Paris", "either an offset or a time zone"),
        ("2025-10-26T02:30", r"occurs twice.*2025-10-26T02:30:00\+02:00 or 2025-10-26T02:30:00\+01:00"),
        ("2026-03-29T02:30", "does not exist"),
        ("2025-11-02 01:30 America/New_York", "occurs twice"),
        ("2026-03-08 02:30 America/New_York", "does not exist"),
        ("0001-01-01T00:00", "out of range"),
    ],
)
def test_a_time_is_never_guessed(text: str, reason: str) -> None:
    with pytest.raises(click.BadParameter, match=reason):
        MOMENT.convert(text, None, None)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("2025-01-31", "2025-01-31T22:59:59.999"),
        ("2025-10-26", "2025-10-26T22:59:59.999"),
        ("2025-01-31 America/New_York", "2025-02-01T04:59:59.999"),
        ("2025-04-05 America/Santiago", "2025-04-06T03:59:59.999"),
        ("2025-01-31T00:00", "2025-01-30T23:00"),
    ],
)
def test_a_date_at_the_end_of_a_range_includes_its_day(text: str, expected: str) -> None:
    assert RANGE_END.convert(text, None, None) == datetime.fromisoformat(expected + "Z")


def test_a_date_is_midnight_elsewhere() -> None:
    assert MOMENT.convert("2025-01-31", None, None) == datetime(2025, 1, 30, 23, tzinfo=UTC)


def test_a_number_is_a_revision() -> None:
    assert MOMENT.convert("17", None, None) == 17


def test_the_client_refuses_a_local_time_that_is_repeated_or_skipped() -> None:
    repeated = datetime(2025, 10, 26, 2, 30)
    assert utc_of(repeated.replace(fold=1)) == datetime(2025, 10, 26, 1, 30, tzinfo=UTC)
    with MemoryNode() as node, Client(node.address) as client:
        with pytest.raises(BadRequest, match="occurs twice"):
            client.at(repeated).get("a")
        for zone, fold in product((None, ZoneInfo("Europe/Paris")), (0, 1)):
            with pytest.raises(BadRequest, match="does not exist"):
                client.diff("a", from_revision=datetime(2025, 3, 30, 2, 30, tzinfo=zone, fold=fold))


@pytest.mark.parametrize("hour", [0, 1])
def test_a_datetime_with_a_zone_is_one_instant_in_the_repeated_hour_too(hour: int) -> None:
    """Both instants are 02:30 in Paris. They differ in `fold`, as the results of `datetime.now(zone)` would."""
    instant = datetime(2025, 10, 26, hour, 30, tzinfo=UTC)
    assert moment_parameter(instant.astimezone(ZoneInfo("Europe/Paris")), "revision", "at") == {
        "at": instant.isoformat()
    }


def test_the_local_time_of_now_works_in_the_first_pass_of_the_repeated_hour(monkeypatch: pytest.MonkeyPatch) -> None:
    now = datetime(2025, 10, 26, 0, 30, tzinfo=UTC)
    monkeypatch.setattr("vaultdb.client.times.wall_ms", lambda: 1000 * int(now.timestamp()))
    assert utc_of(datetime(2025, 10, 26, 2, 30)) == now
