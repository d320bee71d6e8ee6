"""A small archive that is written without a cluster."""

from __future__ import annotations

import contextlib
import tempfile
from pathlib import Path
from typing import Any

from tests.storage.databases import SMALL, entry, open_engine
from vaultdb import versions
from vaultdb.maintenance.archive.format import Position, new_timeline_name
from vaultdb.maintenance.archive.store import open_store
from vaultdb.maintenance.archive.writer import TimelineWriter
from vaultdb.runtime.checkpoint import Manifest, seal
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.snapshots.replay import Replay
from vaultdb.wire.codec import pack, unpack

START_MS = 1_700_000_000_000


class ArchivedCluster:
    """Writes a timeline with one entry per segment. The entries are one second apart."""

    def __init__(self, archive: Path, start_ms: int = START_MS, revision: int = 0, cluster_id: str = "") -> None:
        """With a `revision`, the cluster begins as if it had been restored."""
        self.timeline = TimelineWriter(open_store(str(archive)), new_timeline_name(start_ms))
        self.directory = archive / self.timeline.path()
        self.behind_ms = start_ms
        """How far log time is behind the wall clock. Changing it steps the clock."""
        self._cluster_id = cluster_id
        self._scratch = Path(tempfile.mkdtemp(dir=archive.parent))
        with contextlib.closing(open_engine(self._scratch / "db")) as engine:
            engine.write({}, engine.position()._replace(revision=revision))
            engine.flush()
        self._replay = Replay(self._scratch / "db", SMALL)
        self._replay.run([(1, pack([versions.NEWEST._asdict()])), (2, pack([0, [], start_ms]))])
        self.base()

    @classmethod
    def writing(cls, archive: Path, start_ms: int = START_MS, **options: Any) -> contextlib.closing[ArchivedCluster]:
        return contextlib.closing(cls(archive, start_ms, **options))

    def write(self, *commands: Any) -> int:
        """Archive an entry, and return its last revision."""
        before = self._replay.position
        payload = pack([*unpack(entry(*commands, stamp_ms=before.clock_ms + 1_000)), self.behind_ms])
        self._replay.run([(before.applied_index + 1, payload)])
        index, revision, _ = self._replay.position
        self.timeline.add_segment([payload], Position(index, revision, self._replay.time_ms))
        return revision

    @property
    def engine(self) -> Engine:
        return self._replay.engine

    def backup(self) -> Path:
        directory = Path(tempfile.mkdtemp(dir=self._scratch)) / "backup"
        index, revision, clock_ms = self._replay.checkpoint(directory)
        origin = Manifest(
            cluster="local", node=1, index=index, revision=revision, clock_ms=clock_ms, cluster_id=self._cluster_id
        )
        seal(directory, origin)
        return directory

    def base(self) -> None:
        self.timeline.add_base(self.backup())

    def close(self) -> None:
        self._replay.close()
