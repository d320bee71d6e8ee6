"""Parses the query parameters that several endpoints share: consistency levels, ranges of keys, revisions and times."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import UTC, datetime, timedelta
from typing import TypeVar

from vaultdb.api.model.levels import (
    DEFAULT,
    LEVELS,
    NO_BOUND,
    REVISION_MAX,
    STALENESS_MS_MAX,
    ConsistencyLevel,
    parse_number,
)
from vaultdb.api.model.ranges import Range, range_from_bounds
from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands
from vaultdb.wire import ipc

T = TypeVar("T")
LEVEL_PARAMETERS: Mapping[str, tuple[str, ...] | None] = {
    "consistency": LEVELS,
    "max_staleness_ms": None,
    "min_revision": None,
}
RANGE_PARAMETERS: dict[str, tuple[str, ...] | None] = {"prefix": None, "start": None, "end": None}
FLAG: tuple[str, ...] = ("true", "false")
"""The allowed values of a boolean parameter."""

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


def parse_level(parameters: Mapping[str, str]) -> ConsistencyLevel:
    """Return the consistency level that the query parameters request. Raises BadRequest if a parameter is missing, or
    does not apply to the level.
    """
    name = parameters.get("consistency", DEFAULT)
    if name == "bounded" and "max_staleness_ms" not in parameters:
        raise BadRequest("consistency=bounded needs max_staleness_ms=")
    if name != "bounded" and "max_staleness_ms" in parameters:
        raise BadRequest("max_staleness_ms belongs to consistency=bounded")
    if name == "session" and "min_revision" not in parameters:
        raise BadRequest("consistency=session needs min_revision=, the revision that the answer must have reached")
    return ConsistencyLevel(
        name,
        optional_number(parameters, "max_staleness_ms", 0, STALENESS_MS_MAX, default=NO_BOUND),
        optional_number(parameters, "min_revision", 0, REVISION_MAX, default=0),
    )


def optional_number(parameters: Mapping[str, str], name: str, lowest: int, highest: int, *, default: T) -> int | T:
    """Like `parse_number`, for a parameter that may be missing."""
    return parse_number(name, parameters[name], lowest, highest) if name in parameters else default


def parse_range(given: Mapping[str, str]) -> Range | None:
    """Return the range that the parameters `prefix`, `start` and `end` select, or None if they are all missing. Raises
    BadRequest, naming the parameter, or TooLarge.
    """
    return range_from_bounds(
        {name: parse_key(name, given[name], may_be_empty=True) for name in RANGE_PARAMETERS if name in given}
    )


def parse_key(name: str, text: str, *, may_be_empty: bool = False) -> bytes:
    """The key in the parameter `name`. Raises BadRequest, naming the parameter, or TooLarge."""
    try:
        key = text.encode()
    except UnicodeEncodeError as error:
        raise BadRequest(f"the parameter {name} is not UTF-8") from error
    if key or not may_be_empty:
        commands.check_key(key)
    return key


def is_set(given: Mapping[str, str], name: str) -> bool:
    return given.get(name, "false") == "true"
