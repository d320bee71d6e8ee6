"""Lists and reads the timelines of an archive.

Everything here raises Unavailable if the store fails, CorruptData with the name of a missing or damaged object, and
WrongRelease for an object in a newer format.
"""

from __future__ import annotations

import hashlib
import json
import os
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import NamedTuple, TypeVar

import msgpack

from vaultdb.errors import CorruptData, IoFailed, NotFound
from vaultdb.maintenance.archive import format as fmt
from vaultdb.maintenance.archive.format import Position, Segment
from vaultdb.maintenance.archive.store import Store, local_path
from vaultdb.runtime import checkpoint, disks
from vaultdb.runtime.checkpoint import Manifest, ManifestFile

T = TypeVar("T")
R = TypeVar("R")

_REQUESTS_AHEAD = 8
"""The number of requests that are sent at once, to hide the latency of an object store."""


class Span(NamedTuple):
    """A stretch of a cluster's archived history in which every moment can be restored. Between two spans, the archived
    log has a gap.
    """

    first: Position
    last: Position


def is_archive(location: str) -> bool:
    """Return whether `location` names an archive, and not the directory of a single backup."""
    path = local_path(location)
    return path is None or os.path.isdir(path / fmt.TIMELINES)


def timelines(store: Store) -> list[Timeline]:
    """Return the archive's timelines (one history per created or restored cluster) in the order in which they began. A
    timeline that has just begun may have no base backup yet.
    """
    found = [Timeline(store, name) for name in store.folders(fmt.TIMELINES) if fmt.is_timeline_name(name)]
    return [timeline for timeline in found if not store.is_empty(timeline.path())]  # a store may keep empty folders


class Timeline:
    """The archived history of one cluster: its base backups and its log. Nothing is cached, so each call sees what has
    been added since the last.
    """

    def __init__(self, store: Store, name: str) -> None:
        self.store = store
        self.name = name

    def path(self, *parts: str) -> str:
        """Return the full name of a folder or object of this timeline."""
        return "/".join((fmt.TIMELINES, self.name, *parts))

    def bases(self) -> list[Position]:
        """Return the positions of the base backups, oldest first. A base's time is that of its last log entry."""
        return self._positions(fmt.BASES)

    def checks(self) -> list[Position]:
        """Return the positions that were restored and found correct, oldest first, each with the time of the check."""
        return self._positions(fmt.CHECKS)

    def segments(self, after_index: int = 0) -> Iterator[Segment]:
        """Yield the segments that have entries after `after_index`, in the order of their first entries."""
        start = self.path(fmt.LOG, fmt.segment_prefix(max(0, after_index + 1 - fmt.SEGMENT_ENTRIES_MAX)))
        for name in self.store.names(self.path(fmt.LOG), start):
            segment = fmt.parse_segment(name)
            if segment is not None and segment.end.index > after_index:
                yield segment

    def spans(self) -> list[Span]:
        """Return the ranges that can be restored, oldest first. This lists the whole log, but reads no object."""
        bases = self.bases()
        runs: list[Segment] = []
        for segment in self.segments(bases[0].index) if bases else ():
            if runs and segment.first_index <= runs[-1].end.index + 1:
                runs[-1] = Segment(runs[-1].first_index, latest(runs[-1].end, segment.end))
            else:
                runs.append(segment)
        spans: list[Span] = []
        for base in bases:
            ends = [run.end for run in runs if run.first_index - 1 <= base.index <= run.end.index]
            if spans and base.index <= spans[-1].last.index:
                spans[-1] = Span(spans[-1].first, latest(spans[-1].last, base, *ends))
            else:
                spans.append(Span(base, latest(base, *ends)))
        return spans

    def manifest(self, base: Position) -> Manifest:
        return checkpoint.parse(json.loads(self._read_body(self.path(fmt.BASES, fmt.position_name(base)))))

    def last_manifest(self) -> Manifest | None:
        """Return the manifest of the newest base, which identifies the cluster, or None if there is no base."""
        return next(map(self.manifest, self.bases()[-1:]), None)

    def parent(self) -> str | None:
        """Return the name of the timeline whose data this one began with, if that is recorded."""
        return next((name.rpartition("/")[2] for name in self.store.names(self.path(fmt.PARENT))), None)

    def fetch_base(self, base: Position, directory: Path, on_bytes: Callable[[int], None]) -> Manifest:
        """Download a base into the new or empty `directory`, which then is an ordinary backup.

        `on_bytes` is called with the size of each part. If a file is damaged, the error's `about["sha256"]` identifies
        it. Raises IoFailed too. After an error, the caller must delete the directory.
        """
        manifest = self.manifest(base)
        try:
            directory.mkdir(mode=0o700, parents=True, exist_ok=True)
            for file in manifest.files:
                with open(directory / file.name, "xb", opener=disks.open_private) as output:
                    for part in self.read_file(file):
                        output.write(part)
                        on_bytes(len(part))
            checkpoint.write(directory, manifest)
        except OSError as error:
            raise IoFailed(f"{error.filename or directory}: {error.strerror}") from error
        return manifest

    def read_segment(self, segment: Segment) -> list[bytes]:
        """Return the payloads of a segment's entries."""
        payloads: list[bytes] = msgpack.unpackb(self._read_body(self.path(fmt.LOG, fmt.segment_name(segment))))
        return payloads

    def read_segments(self, after_index: int = 0) -> Iterator[tuple[Segment, Future[list[bytes]]]]:
        """Yield each log segment that has entries after `after_index`, together with a future of its entries'
        payloads.
        """
        return run_ahead(self.read_segment, self.segments(after_index))

    def entries(self, after_index: int) -> Generator[tuple[int, list[bytes]], None, None]:
        """Yield (first index, payloads) for all entries after `after_index`, without gaps or repetitions.

        CorruptData is raised only after everything before the missing or damaged entries has been yielded. Close the
        generator if you stop early.
        """
        next_index = after_index + 1
        damage: CorruptData | None = None
        damaged_index = 0
        for segment, reading in self.read_segments(after_index):
            if segment.first_index > next_index:
                missing = f"the entries {next_index} to {segment.first_index - 1}"
                raise damage or CorruptData(f"the archived log in {self.path(fmt.LOG)} is missing {missing}")
            if segment.end.index < next_index:
                continue
            try:
                payloads = reading.result()
            except CorruptData as error:  # An overlapping segment may have the same entries.
                damage, damaged_index = error, max(damaged_index, segment.end.index)
                continue
            yield next_index, payloads[next_index - segment.first_index :]
            next_index = segment.end.index + 1
            if next_index > damaged_index:
                damage = None
        if damage is not None:
            raise damage

    def read_file(self, file: ManifestFile) -> Iterator[bytes]:
        """Yield the parts of a base's file. Its checksum is compared after the last one."""
        digest = hashlib.sha256()
        for name in fmt.part_names(file):
            part = self._read(self.path(fmt.FILES, name))
            digest.update(part)
            yield part
        if digest.hexdigest() != file.sha256:
            message = f"{self.path(fmt.FILES, file.sha256)}.* ({file.name}) is damaged: it does not match its checksum"
            raise CorruptData(message).naming(sha256=file.sha256)

    def _positions(self, folder: str) -> list[Position]:
        return [position for name in self.store.names(self.path(folder)) if (position := fmt.parse_position(name))]

    def _read_body(self, name: str) -> bytes:
        return fmt.decode(name, self._read(name))

    def _read(self, name: str) -> bytes:
        try:
            return self.store.read(name)
        except NotFound as error:
            raise CorruptData(f"the file {name} is missing from the archive") from error


def latest(*positions: Position) -> Position:
    """Return the highest index, revision and time of `positions`."""
    return Position(*map(max, zip(*positions, strict=True)))


def run_ahead(request: Callable[[T], R], items: Iterable[T]) -> Iterator[tuple[T, Future[R]]]:
    """Yield each item with the future of `request(item)`, while the requests for the next few are running."""
    with ThreadPoolExecutor(_REQUESTS_AHEAD, "archive-request") as pool:
        started = ((item, pool.submit(request, item)) for item in items)
        pending = deque(islice(started, _REQUESTS_AHEAD))
        while pending:
            yield pending.popleft()
            pending.extend(islice(started, 1))
