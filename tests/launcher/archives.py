"""A small archive that is written without a cluster."""

from __future__ import annotations

import contextlib
import tempfile
from pathlib import Path
from typing import Any

from tests.storage.databases import SMALL, entry
from vaultdb import versions
from vaultdb.maintenance.archive.format import Position, new_timeline_name
from vaultdb.maintenance.archive.store import open_store
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.runtime.checkpoint import Manifest, seal
from vaultdb.storage.snapshots.replay import Replay
from vaultdb.wire.codec import pack, unpack

START_MS = 1_700_000_000_000


class ArchivedCluster:
    """Writes a timeline with one entry per segment. The entries are one second apart."""

    def __init__(self, archive: Path, start_ms: int = START_MS) -> None:
        self.timeline = TimelineWriter(open_store(str(archive)), new_timeline_name(start_ms))
        self.directory = archive / self.timeline.path()
        self._start_ms = start_ms
        self._scratch = Path(tempfile.mkdtemp(dir=archive.parent))
        self._replay = Replay(self._scratch / "db", SMALL)
        self._replay.run([(1, pack([versions.NEWEST._asdict()])), (2, pack([0, [], start_ms]))])
        self.base()

    @classmethod
    def writing(cls, archive: Path, start_ms: int = START_MS) -> contextlib.closing[ArchivedCluster]:
        return contextlib.closing(cls(archive, start_ms))

    def write(self, *commands: Any) -> int:
        """Archive an entry, and return its last revision."""
        before = self._replay.position
        payload = pack([*unpack(entry(*commands, stamp_ms=before.clock_ms + 1_000)), self._start_ms])
        self._replay.run([(before.applied_index + 1, payload)])
        index, revision, _ = self._replay.position
        self.timeline.add_segment([payload], Position(index, revision, self._replay.time_ms))
        return revision

    def base(self) -> None:
        directory = self._scratch / str(self._replay.position.applied_index)
        index, revision, clock_ms = self._replay.checkpoint(directory)
        seal(directory, Manifest(cluster="local", node=1, index=index, revision=revision, clock_ms=clock_ms))
        self.timeline.add_base(directory)

    def close(self) -> None:
        self._replay.close()
