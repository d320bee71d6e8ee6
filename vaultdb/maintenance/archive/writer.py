"""Adds bases, log segments and the results of checks to a timeline, and prunes it."""

from __future__ import annotations

import contextlib
import json
from collections.abc import Callable, Iterator, Sequence
from datetime import datetime
from itertools import takewhile
from pathlib import Path

import msgpack

from vaultdb import limits
from vaultdb.errors import CorruptData, IoFailed
from vaultdb.maintenance.archive import format as fmt
from vaultdb.maintenance.archive.format import Position, Segment
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.maintenance.archive.store import Store
from vaultdb.runtime import checkpoint, clock
from vaultdb.storage.snapshots import inspection


class TimelineWriter(Timeline):
    """A timeline that can be changed. Every method raises Unavailable if the store fails, and can then be repeated."""

    @classmethod
    def begin(cls, store: Store) -> TimelineWriter:
        """Return a new timeline. It appears in the store with its first object."""
        return cls(store, fmt.new_timeline_name(clock.wall_ms()))

    def add_base(self, directory: Path, on_bytes: Callable[[int], None] = lambda _: None) -> Position:
        """Upload the backup in `directory` with `add_files`, then add its manifest, and return its position."""
        manifest = self.add_files(directory, on_bytes)
        base = Position(manifest.index, manifest.revision, inspection.recorded_ms(directory))
        self._record_parent(directory)
        self._create(fmt.BASES, fmt.position_name(base), json.dumps(manifest.document(), indent=1).encode())
        return base

    def _record_parent(self, directory: Path) -> None:
        """Record the last other timeline to which the data in `directory` was archived, if there is one."""
        with inspection.open_read_only(directory) as engine:
            rows = engine.read([limits.TIMELINE_KEY, limits.PARENT_TIMELINE_KEY])
        names = (row[0].decode().partition(" ")[2] for row in rows if row)
        if parent := next((name for name in names if name != self.name), None):
            self._create(fmt.PARENT, parent, b"")

    def add_files(self, directory: Path, on_bytes: Callable[[int], None]) -> checkpoint.Manifest:
        """Upload the files of the backup in `directory`, whose checksums the caller has verified.

        Parts that the timeline already has are not sent again. `on_bytes` is called with the size of each part, sent or
        not. Raises CorruptData or IoFailed if the backup cannot be read.
        """
        present = set(self.store.names(self.path(fmt.FILES)))
        try:
            manifest = checkpoint.load(directory)
            for file in manifest.files:
                with (directory / file.name).open("rb") as content:
                    for number, part in enumerate(fmt.part_names(file)):
                        if (name := self.path(fmt.FILES, part)) not in present:
                            content.seek(number * fmt.PART_BYTES)
                            self.store.create(name, content.read(fmt.PART_BYTES))
                        on_bytes(min(fmt.PART_BYTES, file.bytes - number * fmt.PART_BYTES))
        except OSError as error:
            raise IoFailed(f"{error.filename or directory}: {error.strerror}") from error
        return manifest

    def find_missing(self, index: int, listed_index: int = 0) -> str | None:
        """Describe the first thing that is missing for a restore of `index` from the newest base, or return None.

        This reads only the base's manifest and the names of objects. The log before `listed_index` is not checked.
        """
        if not (bases := self.bases()):
            return f"the timeline {self.name} has no base backup"
        try:
            needed = self._parts_of(bases[-1:])
        except CorruptData as error:
            return str(error)
        if missing := needed.difference(self.store.names(self.path(fmt.FILES))):
            return f"{min(missing)} is missing"
        reached = max(bases[-1].index, listed_index - 1)
        for segment in self.segments(reached):
            if segment.first_index <= reached + 1:
                reached = max(reached, segment.end.index)
        return None if reached >= index else f"{self.path(fmt.LOG)} is missing the entry {reached + 1}"

    def add_segment(self, payloads: Sequence[bytes], end: Position) -> None:
        """Upload consecutive log entries as one object. `end` has the index of the last entry, and a revision and time
        up to which the archived log is then complete.
        """
        assert 0 < len(payloads) <= fmt.SEGMENT_ENTRIES_MAX
        self._create(fmt.LOG, fmt.segment_name(Segment(end.index - len(payloads) + 1, end)), msgpack.packb(payloads))

    def add_check(self, checked: Position, digest: str) -> None:
        """Record that the state at `checked.index` was restored at `checked.time_ms`, and had the cluster's hash."""
        self._create(fmt.CHECKS, fmt.position_name(checked), digest.encode())

    def discard_file(self, sha256: str) -> None:
        """Delete a damaged file, so that the next base which contains it sends it again."""
        for name in list(self.store.names(self.path(fmt.FILES))):
            if name.startswith(self.path(fmt.FILES, sha256)):
                self.store.delete(name)

    def prune(self, oldest_ms: int, before_delete: Callable[[], None] = lambda: None) -> int:
        """Delete what is not needed to restore `oldest_ms` or any later time, and return the number of objects.

        The base that passed the last check is always kept, and so is everything after it. No base may be uploaded
        meanwhile, because its files would look unused. `before_delete` can stop the pruning by raising an error.
        """
        count = 0
        for name in self._unneeded(oldest_ms):
            before_delete()
            self.store.delete(name)
            count += 1
        return count

    def taken_ms(self, base: Position) -> int | None:
        """Return the wall-clock time at which a base backup was taken, or None if its manifest is damaged.

        In a cluster that has not been upgraded, `base.time_ms` comes from the clock by which keys expire, which may be
        far behind the wall clock.
        """
        with contextlib.suppress(CorruptData, ValueError):
            return max(base.time_ms, int(datetime.fromisoformat(self.manifest(base).created).timestamp() * 1000))
        return None

    def _unneeded(self, oldest_ms: int) -> Iterator[str]:
        """Yield the names of the objects that pruning deletes. Manifests come first, so that no base backup is listed
        without its files and its log.
        """
        bases, checks = self.bases(), self.checks()
        if not bases or not checks:
            return
        times = [self.taken_ms(base) for base in bases if base.index < checks[-1].index]
        first = max((at for at, time_ms in enumerate(times) if time_ms is not None and time_ms <= oldest_ms), default=0)
        needed = self._parts_of(bases[first:])
        yield from (self.path(fmt.BASES, fmt.position_name(base)) for base in bases[:first])
        yield from [name for name in self.store.names(self.path(fmt.FILES)) if name not in needed]
        for segment in takewhile(lambda segment: segment.first_index <= bases[first].index, self.segments()):
            if segment.end.index <= bases[first].index:
                yield self.path(fmt.LOG, fmt.segment_name(segment))
        yield from (self.path(fmt.CHECKS, fmt.position_name(check)) for check in checks[:-1])

    def _parts_of(self, bases: list[Position]) -> set[str]:
        files = {file for base in bases for file in self.manifest(base).files}
        return {self.path(fmt.FILES, part) for file in files for part in fmt.part_names(file)}

    def _create(self, folder: str, name: str, body: bytes) -> None:
        path = self.path(folder, name)
        self.store.create(path, fmt.encode(path, body))
