"""Parses the arguments of --at, --from and --to: a revision or a time."""

from __future__ import annotations

import contextlib
import re
from datetime import UTC, datetime, time, timedelta, tzinfo
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import click

from vaultdb.client.times import utc_of
from vaultdb.errors import BadRequest

_ZONE = re.compile(r"(.*[\dZz]) +([A-Za-z][\w+/-]+)")
_TIME_OF_DAY = re.compile(r"(?:(TODAY|YESTERDAY) +)?(\d{1,2})(:\d\d.*)")
_LEAP_SECOND = re.compile(r"(?<=\d:\d\d:)60(\.\d+)?")


class MomentType(click.ParamType[int | datetime]):
    name = "moment"

    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> int | datetime:
        """Parse a revision, or a time, which is returned in UTC. Raises UsageError."""
        text = str(value).strip()
        if text.isdecimal() and text.isascii():
            return int(text)
        try:
            return utc_of(parse_time(text, datetime.now(UTC)))
        except BadRequest as error:
            self.fail(str(error), param, ctx)
        except ValueError:
            example = "'yesterday 10:32', '10:32 America/New_York' or 2026-12-20T10:32:00Z"
            self.fail(f"{text!r} is neither a revision nor a time, such as {example}", param, ctx)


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
        raise BadRequest("give either an offset or a time zone, not both")
    return parsed if zone is None else parsed.replace(tzinfo=zone)


def _zone(name: str) -> tzinfo:
    """Look up a time zone by name. Abbreviations are rejected: many are ambiguous, and EST would be an hour off in
    summer.
    """
    if name.upper() in ("UTC", "GMT"):
        return UTC
    if "/" in name:
        with contextlib.suppress(ZoneInfoNotFoundError, ValueError, OSError):
            return ZoneInfo(name)
    raise BadRequest(f"{name!r} is not the name of a time zone known here, such as America/New_York or UTC")


MOMENT = MomentType()
