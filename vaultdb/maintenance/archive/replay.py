"""Reconstructs the state of a moment from an archive: it chooses a timeline and a base, and replays the log on it.

Besides the errors of reader.py, everything here raises NotFound for a moment that the archive does not cover, and
IoFailed if the local disk fails.
"""

from __future__ import annotations

import dataclasses
import shutil
import tempfile
from collections.abc import Callable, Generator, Iterator
from contextlib import AbstractContextManager, ExitStack, closing, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path

from vaultdb import __version__, limits
from vaultdb.config import StorageSettings
from vaultdb.errors import BadRequest, CorruptData, IoFailed, NotFound
from vaultdb.maintenance import progress
from vaultdb.maintenance.archive import lineage, reader
from vaultdb.maintenance.archive.format import Position
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.maintenance.archive.store import Store, is_tar_url
from vaultdb.maintenance.restore import check_free_space
from vaultdb.runtime import checkpoint, clock
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.storage.snapshots.replay import NO_LIMIT, Replay, Until

Display = Callable[[str, int | None, str], AbstractContextManager[progress.Advance]]
"""A function like `progress.display`, which takes the title, the total and the unit of a step."""
OnDamagedBase = Callable[[CorruptData], None]

_CLOCK_SKEW_MS = 30_000


def until_of(moment: int | datetime | None) -> Until:
    """Return the point at which a replay of the log stops: the revision or time `moment`, or the end of the log if
    `moment` is None. Raises BadRequest.
    """
    if not isinstance(moment, datetime):
        return Until(revision=moment)
    time_ms = round(moment.timestamp() * 1_000_000) // 1000
    if time_ms > clock.wall_ms() + _CLOCK_SKEW_MS:
        raise BadRequest(f"cannot replay the archive up to {time_text(time_ms)}, because that time is in the future")
    return Until(time_ms=time_ms)


def time_text(time_ms: int) -> str:
    """Format a time as local time, in a form that `--at` accepts."""
    return datetime.fromtimestamp(time_ms / 1000, UTC).astimezone().isoformat(timespec="milliseconds")


def moment_text(revision: int, time_ms: int) -> str:
    return f"revision {revision} ({time_text(time_ms)})" if time_ms else f"revision {revision}"


def restorable_timelines(store: Store) -> list[Timeline]:
    """Return the timelines (archived cluster histories) that have a base backup, oldest first. The list is
    never empty.
    """
    found = [timeline for timeline in reader.timelines(store) if timeline.bases()]
    if not found and is_tar_url(store.location):
        raise NotFound(f"{store.location} names a tar file, which cannot be read from an object store; download it")
    if not found:
        raise NotFound(f"{store.location} is not an archive, or has no base backup yet")
    return found


def end_of(timeline: Timeline, base: Position | None = None, until: Until = NO_LIMIT) -> Position:
    """Return the end of the first log segment after the base backup `base` that goes beyond `until`, or the end of the
    log if none does. `base` defaults to the newest base backup.
    """
    end = base or timeline.bases()[-1]
    for segment in timeline.segments(end.index):
        end = reader.latest(end, segment.end)
        if not _is_at_or_before(end, until):
            break
    return end


def choose_timeline(store: Store, until: Until, name: str | None = None) -> Timeline:
    """Return the timeline (archived cluster history) called `name`, or else the timeline that covers `until`. Raises
    BadRequest if several cover it, or if the one that does may not be the cluster that the caller means.
    """
    found = restorable_timelines(store)
    if name is not None:
        if named := [timeline for timeline in found if timeline.name == name]:
            return named[0]
        raise NotFound(
            f"{store.location} has no timeline {name} (available timelines: {', '.join(one.name for one in found)})"
        )
    chosen = _covering_timeline(found, until)
    if until == NO_LIMIT:
        lineage.check_continues(chosen, reader.timelines(store))
    elif until.time_ms is not None:
        lineage.check_continues(chosen, [one for one in found if one.name < chosen.name])
    return chosen


def _covering_timeline(found: list[Timeline], until: Until) -> Timeline:
    if len(found) == 1:
        return found[0]
    firsts = {timeline: timeline.bases()[0] for timeline in found}
    ends = {timeline: end_of(timeline) for timeline in found if _is_at_or_before(firsts[timeline], until)}
    if not ends:
        return min(found, key=lambda timeline: firsts[timeline].time_ms)
    newest = max(reversed(ends), key=lambda timeline: ends[timeline].time_ms)
    if until == NO_LIMIT:  # A trial restore may have outlived its original.
        rivals = [one for one in ends if one.name < newest.name and ends[one].time_ms > firsts[newest].time_ms]
        rivals.append(newest)
    else:
        rivals = [one for one, end in ends.items() if _is_at_or_after(end, until)] or [newest]
        rivals = [one for one in rivals if ends[one] != firsts[one]] or rivals[-1:]  # single backups come last
    if len(rivals) > 1:
        names = " and ".join(timeline.name for timeline in rivals)
        raise BadRequest(f"the timelines {names} overlap; choose one with --timeline (see `vaultdb archive list`)")
    return rivals[0]


@contextmanager
def replayed(
    timeline: Timeline,
    until: Until,
    settings: StorageSettings,
    parent: Path | None = None,
    display: Display = progress.display,
    on_damaged_base: OnDamagedBase | None = None,
) -> Iterator[tuple[Replay, Manifest]]:
    """Yield the state at `until`, and the manifest of its base. Its files are in a temporary directory in `parent`.

    With `on_damaged_base`, a damaged base is reported to it, and an older one is tried. A CorruptData error names the
    missing or damaged objects, and the last moment before them that can be restored.
    """
    faults: list[CorruptData] = []
    reached: Position | None = None
    candidates, postponed = _bases_to_try(timeline, until), set()
    while candidates:
        base = candidates.pop(0)
        if reached is not None and base.index <= reached.index:
            continue  # Its log has the same damage.
        with ExitStack() as cleanup:
            directory = cleanup.enter_context(temporary_directory(parent))
            try:
                check_free_space([directory], size_bytes := timeline.manifest(base).total_bytes)
                with display("base", size_bytes, "bytes") as advance:
                    manifest = timeline.fetch_base(base, directory, advance)
                replay = cleanup.enter_context(closing(Replay(directory, settings, until)))
            except CorruptData as error:
                if on_damaged_base is None:
                    raise
                on_damaged_base(error)
                faults.append(error)
                continue
            if candidates and base not in postponed and None in replay.engine.retention.complete.values():
                # A new rule was still copying values. Only a replay from before the rule recovers all its history.
                postponed.add(base)
                candidates.insert(1, base)
                continue
            try:
                _apply_log(timeline, base, until, replay, display)
            except CorruptData as error:
                faults.append(error)
                reached = Position(replay.position.applied_index, replay.position.revision, replay.time_ms)
                continue
            yield replay, manifest
            return
    advice = "Nothing before the damage can be restored"
    if reached is not None:
        advice = f"The latest restorable point before the damage is {moment_text(reached.revision, reached.time_ms)}"
    raise CorruptData(f"{timeline.store.location}: {'; '.join(map(str, faults))}. {advice}")


def write_backup(
    timeline: Timeline,
    until: Until,
    settings: StorageSettings,
    target: Path,
    display: Display = progress.display,
    on_damaged_base: OnDamagedBase | None = None,
) -> Manifest:
    """Write the state at `until` as an ordinary backup to the new directory `target`, and return its manifest.

    Apart from its files, the manifest depends only on the state. Its `created` is the time of that state. After an
    error, the caller must delete `target`.
    """
    with replayed(timeline, until, settings, target.parent, display, on_damaged_base) as (replay, base):
        index, revision, clock_ms = replay.checkpoint(target)
        created = f"{datetime.fromtimestamp(replay.time_ms // 1000, UTC):%Y-%m-%dT%H:%M:%SZ}"
        manifest = dataclasses.replace(
            base, node=0, index=index, revision=revision, clock_ms=clock_ms,
            created=created if replay.time_ms else base.created, version=__version__,
        )  # fmt: skip
    try:
        with display("checksums", sum(path.stat().st_size for path in target.iterdir()), "bytes") as advance:
            return checkpoint.seal(target, manifest, on_bytes=advance)
    except OSError as error:
        raise IoFailed(f"{error.filename or target}: {error.strerror}") from error


def _bases_to_try(timeline: Timeline, until: Until) -> list[Position]:
    """Return the base backups from which `until` can be reached, in the order in which to try them. The first is the
    newest suitable backup, which leaves the least log to replay.
    """
    bases = timeline.bases()
    usable = [base for base in reversed(bases) if _is_at_or_before(base, until)]
    if not usable:
        first = f"begins at {moment_text(bases[0].revision, bases[0].time_ms)}" if bases else "has no base backup"
        raise NotFound(f"the archive does not go back that far: the timeline {timeline.name} {first}")
    # A base at the revision itself may contain later commands that made no revision, such as a change of a ttl.
    exact = [base for base in usable if base.revision != until.revision]
    return [*exact[:1], *reversed(usable[: len(usable) - len(exact)]), *exact[1:]]


def _apply_log(timeline: Timeline, base: Position, until: Until, replay: Replay, display: Display) -> None:
    end = end_of(timeline, base, until)
    with closing(timeline.entries(base.index)) as batches, display("log", end.index - base.index, "entries") as advance:
        is_done = replay.run((entry for first, payloads in batches for entry in enumerate(payloads, first)), advance)
    if until.time_ms is not None and not replay.time_ms:
        raise NotFound(
            "cannot restore by time: this part of the archive has no timestamps, because it was written before"
            " `vaultdb cluster upgrade` was run; specify a revision instead"
        )
    if until.time_ms is not None:
        with closing(_readable_entries(timeline, replay.position.applied_index, display)) as following:
            if replay.is_ambiguous(until.time_ms, following):
                raise NotFound(
                    f"the state at {time_text(until.time_ms)} is ambiguous, because the leader's clock jumped around"
                    " that time; specify a revision instead. The recorded times suggest revision"
                    f" {replay.position.revision}"
                )
    if is_done:
        return
    index, revision, _ = replay.position
    if replay.time_ms and end.time_ms > replay.time_ms + limits.ARCHIVER_LEASE_MS:
        # Each renewal of the archiver's lease is a log entry, so the clock of the node that it read from was ahead.
        end = end._replace(time_ms=replay.time_ms)
    reached = reader.latest(end, Position(index, revision, replay.time_ms))
    if until != NO_LIMIT and _is_at_or_after(reached, until):
        return
    if (known := max(timeline.bases()[-1:] + timeline.checks()[-1:])).index > index:
        raise CorruptData(
            f"the archived log in {timeline.path('log')} is missing the entries {index + 1} to {known.index}"
        )
    if until != NO_LIMIT:
        last = moment_text(revision, reached.time_ms)
        raise NotFound(f"the archive does not cover that time or revision: the timeline {timeline.name} ends at {last}")


def _readable_entries(timeline: Timeline, index: int, display: Display) -> Generator[tuple[int, bytes], None, None]:
    """Yield (index, payload) for the entries after `index`. Missing and damaged ones are skipped, because they must not
    prevent the restore of an earlier moment.
    """
    with display("clock check", None, "entries") as advance:
        for segment, reading in timeline.read_segments(index):
            with suppress(CorruptData):
                first = max(segment.first_index, index + 1)
                payloads = reading.result()[first - segment.first_index :]
                yield from enumerate(payloads, first)
                index = max(index, segment.end.index)
                advance(len(payloads))


def _is_at_or_before(position: Position, until: Until) -> bool:
    return all(limit is None or value <= limit for value, limit in zip(position, until, strict=True))


def _is_at_or_after(position: Position, until: Until) -> bool:
    return all(limit is None or value >= limit for value, limit in zip(position, until, strict=True))


@contextmanager
def temporary_directory(parent: Path | None) -> Iterator[Path]:
    try:
        directory = Path(tempfile.mkdtemp(prefix="vaultdb-replay-", dir=parent))
    except OSError as error:
        raise IoFailed(f"{parent or tempfile.gettempdir()}: {error.strerror}") from error
    try:
        yield directory
    finally:
        shutil.rmtree(directory, ignore_errors=True)
