"""Compares the timelines of an archive: whether one continues another, and which revisions they have used."""

from __future__ import annotations

import contextlib
import shlex
from collections.abc import Callable, Iterable

from vaultdb.errors import BadRequest, ConfigInvalid, CorruptData, Unavailable, VaultError
from vaultdb.maintenance.archive import reader
from vaultdb.maintenance.archive.format import Position, timeline_start_ms
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.maintenance.archive.store import open_store
from vaultdb.maintenance.restore import REVISIONS_BUMP

_DOWNTIME_MS_MIN = 1_000
"""No cluster is restored and started in less time than this."""


def check_continues(timeline: Timeline, others: Iterable[Timeline]) -> None:
    """Raise BadRequest if `timeline` evidently does not continue one of `others`, whose data it may therefore lack."""
    for other in others:
        if other.name != timeline.name and not _may_continue(timeline, other):
            raise BadRequest(
                f"the timelines {timeline.name} (last revision {_end(timeline).revision}) and {other.name} (last"
                f" revision {_end(other).revision}) have different histories, possibly because of a test restore or a"
                " restart on empty disks; choose one with --timeline (see `vaultdb archive list`)"
            )


def choose_bump(
    locations: Iterable[str],
    revision: int,
    given: int | None,
    *,
    must_agree: bool,
    warn: Callable[[str], None],
    source: str = "",
) -> int:
    """Return how much to add to the restored `revision`, so that no revision in the archives at `locations` is reused.

    `given` is the operator's choice, if any. With `must_agree`, other machines have to use the same number, so it does
    not depend on the archives, which may change meanwhile. Raises BadRequest if the number is too small.

    `source` is the archive that the data came from, if any. Any other archive may have been lost with the cluster, so
    a failure to list it is only reported to `warn`.
    """
    highest = revision
    for location in dict.fromkeys(filter(None, [source, *locations])):
        try:
            highest = max([highest, *(_end(one).revision for one in reader.timelines(open_store(location)))])
        except (Unavailable, ConfigInvalid) as error:
            if location == source:
                raise
            warn(
                f"cannot determine which revisions the archive has used: {error}. If this data has been restored"
                " before, use a higher --bump-revisions than you did then."
            )
    later = highest - revision
    # At least half of the default remains for the last writes of a lost cluster, which may not have been archived.
    advised = ((later + REVISIONS_BUMP // 2) // REVISIONS_BUMP + 1) * REVISIONS_BUMP
    if (must_agree and advised != REVISIONS_BUMP) if given is None else given <= later:
        raise BadRequest(
            f"the archive has {later} revisions after the restore point, whose numbers must not be reused; to skip them"
            f" with a safe margin, pass --bump-revisions {advised}" + (" on every machine" if must_agree else "")
        )
    return given or advised


def compare_survivor(location: str, cluster_id: str, index: int) -> str | None:
    """Return a warning unless the archive at `location` can be read, covers the cluster `cluster_id`, and has nothing
    later than a node whose log ends at `index`.
    """
    try:
        ends = {one: _end(one) for one in reader.timelines(open_store(location, patience_ms=0))}
        own = [one for one in ends if (manifest := one.last_manifest()) and manifest.cluster_id == cluster_id]
    except VaultError as error:
        return f"cannot check whether the archive has later writes: {error}."
    if not own:
        found = "has only other timelines (see `vaultdb archive list`)" if ends else "is missing or empty"
        return f"cannot check whether this cluster has archived later writes: the archive {location} {found}."
    began_ms, revision = timeline_start_ms(own[0].name), max(ends[one].revision for one in own)
    for timeline, end in reversed(ends.items()):
        restore = f"`vaultdb restore {shlex.quote(location)} --timeline {timeline.name}`"
        if timeline not in own:
            # A timeline's name has whole seconds. Revisions rise with each restore, even if a clock was wrong.
            has_diverged = end.revision > revision or end.time_ms >= began_ms + 1_000
        elif end.index > index:
            return (
                f"the archive has {end.index - index:,} later log entries, up to revision {end.revision}. To keep"
                f" their writes, run {restore} instead."
            )
        else:  # The cluster's disks were rolled back if an older timeline goes further, but ends earlier.
            has_diverged = any(ends[one].index > end.index and ends[one].time_ms < end.time_ms for one in own)
        if has_diverged:
            return (
                f"the archive has another timeline, up to revision {end.revision}, whose writes this data may lack."
                f" If the cluster has been restored or recovered since, run {restore} instead."
            )
    return None


def _may_continue(timeline: Timeline, other: Timeline) -> bool:
    first, end, bases = timeline.bases()[0], _end(other), other.bases()
    with contextlib.suppress(CorruptData):  # The revisions alone decide if a manifest is damaged.
        manifest = timeline.manifest(first)
        if bases and manifest.cluster_id == other.manifest(bases[-1]).cluster_id:
            if bases == [end]:  # a single backup of the same cluster
                return end.revision <= _end(timeline).revision
        elif bases and first.revision < REVISIONS_BUMP and first.time_ms - manifest.clock_ms < _DOWNTIME_MS_MIN:
            return False  # Log time stands still during a restore, so this cluster began empty.
    return first.revision >= end.revision


def _end(timeline: Timeline) -> Position:
    """Return the highest position that the timeline is known to have reached, even if it cannot be restored."""
    end = reader.latest(Position(0, 0, 0), *timeline.bases()[-1:])
    return reader.latest(end, *timeline.checks(), *(segment.end for segment in timeline.segments(end.index)))
