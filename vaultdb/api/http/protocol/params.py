"""Parses the query parameters that several endpoints share: consistency levels, ranges of keys, revisions and times."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta

from vaultdb.api.model.levels import REVISION_MAX, optional_number
from vaultdb.errors import BadRequest, shown
from vaultdb.wire import ipc

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MS = timedelta(milliseconds=1)
_LEAP_SECOND = re.compile(r"(?<=\d\d:\d\d:)60(\.\d+)?")


def parse_time(name: str, text: str) -> int:
    """Parse the RFC 3339 time in the parameter `name` to milliseconds since 1970, rounded down. Raises BadRequest."""
    try:
        found = datetime.fromisoformat(_LEAP_SECOND.sub("59.999", text.upper()))
        if found.tzinfo is None:
            raise ValueError("no offset")
        return (found - _EPOCH) // _MS
    except (ValueError, OverflowError) as error:
        message = f"{name}={shown(text)} is no time such as 2026-12-20T10:32:00Z"
        raise BadRequest(f"{message} (in an address, + is written as %2B)") from error


def parse_revision_or_time(given: Mapping[str, str], revision: str, time: str) -> tuple[int, int | None]:
    """Return (revision, time in ms) from two mutually exclusive parameters. The defaults are ipc.NOW and None. Raises
    BadRequest.
    """
    if time not in given:
        return optional_number(given, revision, 0, REVISION_MAX, default=ipc.NOW), None
    if revision in given:
        raise BadRequest(f"{revision}= and {time}= exclude each other")
    return ipc.NOW, parse_time(time, given[time])


def format_time(time_ms: int) -> str:
    """Format a time as RFC 3339 with milliseconds. Times before 1970 are clamped to that year's start."""
    return (_EPOCH + max(0, time_ms) * _MS).isoformat(timespec="milliseconds").replace("+00:00", "Z")
