"""Converts local times to UTC without guessing."""

from __future__ import annotations

from datetime import UTC, datetime

from vaultdb.errors import BadRequest
from vaultdb.runtime.clock import wall_ms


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
        raise BadRequest(f"{name} does not exist, because the clocks were set forward then")
    if not time.fold and not trusts_fold and second.timestamp() <= wall_ms() / 1000:
        choices = " or ".join(one.isoformat() for one in shown)
        raise BadRequest(f"{name} occurs twice, because the clocks were set back then; give the offset: {choices}")
    return second if time.fold else first
