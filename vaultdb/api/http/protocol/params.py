"""Times of day in requests and answers: RFC 3339, to the millisecond. And earlier states, named by revision or time.
Pure.
"""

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
    """The time in the parameter `name`, in whole ms since 1970, rounded down. Raises BadRequest."""
    try:
        found = datetime.fromisoformat(_LEAP_SECOND.sub("59.999", text.upper()))
        if found.tzinfo is None:
            raise ValueError("no offset")
        return (found - _EPOCH) // _MS
    except (ValueError, OverflowError) as error:
        message = f"{name}={shown(text)} is no time such as 2026-12-20T10:32:00Z"
        raise BadRequest(f"{message} (in an address, + is written as %2B)") from error


def parse_revision_or_time(given: Mapping[str, str], revision: str, time: str) -> tuple[int, int | None]:
    """The revision or the time in ms that one of these parameters names. Raises BadRequest."""
    if time not in given:
        return optional_number(given, revision, 0, REVISION_MAX, default=ipc.NOW), None
    if revision in given:
        raise BadRequest(f"{revision}= and {time}= exclude each other")
    return ipc.NOW, parse_time(time, given[time])


def format_time(time_ms: int) -> str:
    """Of times before 1970, that year's beginning: nothing was recorded then."""
    return (_EPOCH + max(0, time_ms) * _MS).isoformat(timespec="milliseconds").replace("+00:00", "Z")
