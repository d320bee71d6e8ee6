"""Ranges of keys."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from vaultdb.errors import BadRequest, shown
from vaultdb.kv import commands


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


def range_from_bounds(bounds: Mapping[str, bytes]) -> Range | None:
    """Return the range for a "prefix", or for a "start" and an exclusive "end", either of which may be missing. An
    empty prefix selects every key. Returns None if `bounds` is empty. Raises BadRequest.
    """
    if not bounds:
        return None
    if "prefix" in bounds:
        if len(bounds) > 1:
            raise BadRequest("prefix cannot be combined with start or end")
        return Range.of_prefix(bounds["prefix"])
    start, end = bounds.get("start", b""), bounds.get("end", b"")
    if "end" in bounds and start >= end:
        raise BadRequest(f"the range is empty: the start key {shown(start)} must sort before the end key {shown(end)}")
    return Range(start, end)
