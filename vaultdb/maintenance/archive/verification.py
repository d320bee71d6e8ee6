"""Verifies everything in a timeline, for `vaultdb backup verify`."""

from __future__ import annotations

from itertools import pairwise

from vaultdb.config import StorageSettings
from vaultdb.errors import CorruptData
from vaultdb.maintenance import progress, verify
from vaultdb.maintenance.archive import replay
from vaultdb.maintenance.archive.reader import Timeline
from vaultdb.runtime.checkpoint import Manifest, ManifestFile
from vaultdb.storage.snapshots.inspection import DatabaseSummary
from vaultdb.storage.snapshots.replay import NO_LIMIT

_FAULTS_SHOWN = 20


def verify_timeline(timeline: Timeline) -> tuple[Manifest, DatabaseSummary]:
    """Compare every object with its checksum, then restore the latest state and read all its keys.

    Raises CorruptData, which lists the missing and damaged objects, or another error of replay.py.
    """
    if faults := [*_base_faults(timeline), *_log_faults(timeline), *_missing_parts(timeline)]:
        more = f"; and {len(faults) - _FAULTS_SHOWN} more" if len(faults) > _FAULTS_SHOWN else ""
        raise CorruptData(f"{timeline.store.location}: {'; '.join(faults[:_FAULTS_SHOWN])}{more}")
    with replay.temporary_directory(None) as scratch:
        manifest = replay.write_backup(timeline, NO_LIMIT, StorageSettings(), scratch / "state")
        found = verify.read_all(scratch / "state", manifest)
    verify.check_history(f"{timeline.store.location}: {timeline.path()}", found)
    return manifest, found


def _missing_parts(timeline: Timeline) -> list[str]:
    if not (spans := timeline.spans()):
        return [f"{timeline.path()} has no base backup, so it cannot be restored"]
    return [
        f"{timeline.path('log')} has a gap between the revisions {before.last.revision} and {after.first.revision}"
        for before, after in pairwise(spans)
    ]


def _base_faults(timeline: Timeline) -> list[str]:
    faults = []
    files: dict[str, ManifestFile] = {}
    for base in timeline.bases():
        try:
            files |= {file.sha256: file for file in timeline.manifest(base).files}
        except CorruptData as error:
            faults.append(str(error))
    with progress.display("base backup checksums", sum(file.bytes for file in files.values())) as advance:
        for file in files.values():
            try:
                for part in timeline.read_file(file):
                    advance(len(part))
            except CorruptData as error:
                faults.append(str(error))
    return faults


def _log_faults(timeline: Timeline) -> list[str]:
    faults = []
    with progress.display("log checksums", None, "entries") as advance:
        for _, reading in timeline.read_segments():
            try:
                advance(len(reading.result()))
            except CorruptData as error:
                faults.append(str(error))
    return faults
