"""Ranges of keys."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from vaultdb.errors import BadRequest
from vaultdb.kv import commands

PARAMETERS: dict[str, tuple[str, ...] | None] = {"prefix": None, "start": None, "end": None}


class Range(NamedTuple):
    """The keys from `start` up to but not including `end`. An `end` of b"" means no end."""

    start: bytes = b""
    end: bytes = b""

    @staticmethod
    def of_key(key: bytes) -> Range:
        return Range(key, key + b"\x00")

    @staticmethod
    def of_prefix(prefix: bytes) -> Range:
        return Range(prefix, commands.end_of_prefix(prefix))


def parse_range(given: Mapping[str, str]) -> Range | None:
    """Return the range that the parameters `prefix`, `start` and `end` select, or None if they are all missing. Raises
    BadRequest, naming the parameter, or TooLarge.
    """
    return range_from_bounds(
        {name: parse_key(name, given[name], may_be_empty=True) for name in PARAMETERS if name in given}
    )


def range_from_bounds(bounds: Mapping[str, bytes]) -> Range | None:
    """Return the range for a "prefix", or for a "start" and an exclusive "end", either of which may be missing. An
    empty prefix selects every key. Returns None if `bounds` is empty. Raises BadRequest.
    """
    if not bounds:
        return None
    if "prefix" in bounds:
        if len(bounds) > 1:
            raise BadRequest("prefix stands alone: it excludes start and end")
        return Range.of_prefix(bounds["prefix"])
    start, end = bounds.get("start", b""), bounds.get("end", b"")
    if "end" in bounds and start >= end:
        raise BadRequest("the range is empty: start is not before end")
    return Range(start, end)


def parse_key(name: str, text: str, *, may_be_empty: bool = False) -> bytes:
    """The key in the parameter `name`. Raises BadRequest, naming the parameter, or TooLarge."""
    try:
        key = text.encode()
    except UnicodeEncodeError as error:
        raise BadRequest(f"the parameter {name} is not UTF-8") from error
    if key or not may_be_empty:
        commands.check_key(key)
    return key
