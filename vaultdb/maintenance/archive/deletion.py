"""Deletes a timeline that is no longer needed, for `vaultdb archive delete`.

An archiver prunes only its own timeline. It cannot tell whether another one is abandoned, or is the last copy of a lost
cluster, so that decision is left to the operator.
"""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.errors import BadRequest, NotFound
from vaultdb.maintenance.archive import format as fmt
from vaultdb.maintenance.archive import reader, replay
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.maintenance.archive.store import Store
from vaultdb.runtime import clock

_QUIET_MINUTES = 5
"""How long a timeline must have been unused. An active archiver adds a segment several times a minute."""


def deletable_timeline(store: Store, name: str) -> Timeline:
    """Return the timeline called `name`. Raises NotFound, or BadRequest if a cluster may depend on it."""
    found = {timeline.name: timeline for timeline in reader.timelines(store)}
    if (timeline := found.get(name)) is None:
        raise NotFound(f"{store.location} has no timeline {name} (available timelines: {', '.join(found) or 'none'})")
    ends_ms = {one: replay.end_of(one).time_ms for one in found.values() if one.bases()}
    end_ms = ends_ms.get(timeline) or max((segment.end.time_ms for segment in timeline.segments()), default=0)
    if max(end_ms, fmt.timeline_start_ms(name)) > clock.wall_ms() - _QUIET_MINUTES * 60_000:
        raise BadRequest(
            f"cannot delete the timeline {name}: it was active within the last {_QUIET_MINUTES} minutes, and may be in"
            " use"
        )
    if timeline is max(reversed(ends_ms), key=ends_ms.__getitem__, default=None):
        raise BadRequest(f"cannot delete the timeline {name}: it is the most recent one in the archive")
    return timeline


def delete_timeline(timeline: Timeline, on_objects: Callable[[int], None]) -> None:
    """Delete all objects of a timeline. Raises Unavailable, and can then be repeated.

    The manifests are deleted first, so that no base is listed without its files and its log.
    """
    store = timeline.store
    for folder in (timeline.path(fmt.BASES), timeline.path()):
        for _, deleting in reader.run_ahead(store.delete, store.names(folder)):
            deleting.result()
            on_objects(1)
