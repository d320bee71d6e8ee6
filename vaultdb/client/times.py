"""Parses times, and converts local times to UTC without guessing."""

from __future__ import annotations

import contextlib
import re
from datetime import UTC, date, datetime, time, timedelta, tzinfo

from vaultdb.errors import BadRequest
from vaultdb.runtime.clock import wall_ms

EXAMPLES = "'yesterday 10:32', '10:32 America/New_York' or 2026-12-20T10:32:00Z"
_ZONE = re.compile(r"(.*[\dZz]) +([A-Za-z][\w+/-]+)")
_TIME_OF_DAY = re.compile(r"(?:(TODAY|YESTERDAY) +)?(\d{1,2})(:\d\d.*)")
_LEAP_SECOND = re.compile(r"(?<=\d:\d\d:)60(\.\d+)?")


def resolved(moment: int | datetime | time | str) -> int | datetime:
    """Convert a time to a datetime in UTC, and return a revision unchanged. Raises BadRequest."""
    if isinstance(moment, str):
        if not moment.strip().isdecimal():  # Digits could be a revision, a date or a time of day.
            with contextlib.suppress(ValueError):
                return utc_of(parse_time(moment.strip(), datetime.now(UTC)))
        raise BadRequest(f"invalid time {moment!r}; specify a time such as {EXAMPLES}, or pass a revision as an int")
    if isinstance(moment, time):
        moment = datetime.combine(datetime.now(moment.tzinfo), moment)
    if not isinstance(moment, datetime):
        return moment
    try:  # A subclass, such as the Timestamp of pandas, may have different rules for time zones.
        plain = datetime.combine(moment.date(), moment.timetz())
    except ValueError as error:
        raise BadRequest(f"{moment!r} is not a valid date and time") from error
    return utc_of(plain, trusts_fold=plain.tzinfo is not None)


def inclusive_end(moment: int | datetime | time | str) -> int | datetime | None:
    """Like `resolved`, for the end of a range. A date without a time includes that whole day. For the current day, the
    result is None, which leaves the range open.
    """
    start = resolved(moment)
    if not isinstance(moment, str) or not isinstance(start, datetime):
        return start
    named = _ZONE.fullmatch(moment.strip())
    try:
        day = date.fromisoformat(named[1] if named else moment.strip())
    except ValueError:
        return start
    now = datetime.now(UTC)
    if start > now:
        return start
    end = utc_of(datetime.combine(day, time(23, 59, 59, 999_000, fold=1), _zone(named[2]) if named else None))
    return end if end < now else None


def parse_time(text: str, now: datetime) -> datetime:
    """Parse a time. It is local unless it has a zone or an offset, which also decides which day is today.

    Raises ValueError, or BadRequest for a wrong zone.
    """
    zone = None
    if named := _ZONE.fullmatch(text):
        text, zone = named[1], _zone(named[2])
    text = _LEAP_SECOND.sub("59.999", text.upper())
    if found := _TIME_OF_DAY.fullmatch(text):
        of_day = time.fromisoformat(found[2].zfill(2) + found[3])
        today = now.astimezone(zone or of_day.tzinfo).date()
        parsed = datetime.combine(today - timedelta(days=found[1] == "YESTERDAY"), of_day)
    else:
        parsed = datetime.fromisoformat(text)
    if zone is not None and parsed.tzinfo is not None:
        raise BadRequest("a time can have either an offset or a time zone, but not both")
    return parsed if zone is None else parsed.replace(tzinfo=zone)


def _zone(name: str) -> tzinfo:
    """Look up a time zone by name. Abbreviations are rejected: many are ambiguous, and EST would be an hour off in
    summer.
    """
    if name.upper() in ("UTC", "GMT"):
        return UTC
    if "/" in name:
        from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # imported late, because few programs need it

        with contextlib.suppress(ZoneInfoNotFoundError, ValueError, OSError):
            return ZoneInfo(name)
    raise BadRequest(f"unknown time zone {name!r}; use a name such as America/New_York or UTC")


def utc_of(time: datetime, *, trusts_fold: bool = False) -> datetime:
    """Convert a time to UTC. A time without a zone is local.

    Raises BadRequest for a time that a daylight saving change skips or repeats. However, `fold=1` selects the second
    occurrence of a repeated time. The default `fold=0` selects the first if `trusts_fold` is set, or if the second is
    still in the future.
    """
    try:
        first, second = (time.replace(fold=fold).astimezone(UTC) for fold in (0, 1))
        if first == second:
            return first
        shown = [one.astimezone(time.tzinfo) for one in (first, second)]
    except (ValueError, OverflowError) as error:
        raise BadRequest(f"the time {time.isoformat()} is out of range") from error
    wall = time.replace(tzinfo=None)
    name = f"{wall.isoformat(' ')} ({time.tzinfo or 'local time'})"
    if shown[0].replace(tzinfo=None) != wall:
        raise BadRequest(f"the time {name} does not exist, because it is skipped when the clocks go forward")
    if not time.fold and not trusts_fold and second.timestamp() <= wall_ms() / 1000:
        choices = " or ".join(one.isoformat() for one in shown)
        raise BadRequest(
            f"the time {name} occurs twice, because the clocks were set back; specify the UTC offset: {choices}"
        )
    return second if time.fold else first
