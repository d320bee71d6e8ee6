"""Times of day in requests and answers: RFC 3339, to the millisecond. And earlier states, named by revision or time.
Pure.
"""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime

from vaultdb.api.requests.levels import REVISION_MAX, number_in
from vaultdb.clock import NS_PER_MS, NS_PER_S
from vaultdb.errors import BadRequest, shown
from vaultdb.wire import ipc

_MS_PER_S = NS_PER_S // NS_PER_MS


def time_of(name: str, text: str) -> int:
    """The time in the parameter `name`, in ms since 1970. Raises BadRequest."""
    try:
        found = datetime.fromisoformat(text)
        if found.tzinfo is None:
            raise ValueError("no offset")
        return round(found.timestamp() * _MS_PER_S)
    except (ValueError, OverflowError) as error:
        sentence = f"{name}={shown(text)} is no time such as 2026-12-20T10:32:00Z"
        raise BadRequest(f"{sentence} (in an address, + is written as %2B)") from error


def state_in(given: Mapping[str, str], revision: str, time: str) -> tuple[int, int | None]:
    """The revision or the time in ms that one of these parameters names. Raises BadRequest."""
    if time not in given:
        return number_in(given, revision, 0, REVISION_MAX, default=ipc.NOW), None
    if revision in given:
        raise BadRequest(f"{revision}= and {time}= exclude each other")
    return ipc.NOW, time_of(time, given[time])


def text_of(time_ms: int) -> str:
    """Of times before 1970, that year's beginning: nothing was recorded then."""
    return (
        datetime.fromtimestamp(max(0, time_ms) / _MS_PER_S, UTC)
        .isoformat(timespec="milliseconds")
        .replace("+00:00", "Z")
    )
