"""Checks whether the disk damaged a checkpoint after its files got their checksums.

The files are hard links to storage's own, so the same damage is in the database. The next checkpoint would compute its
checksums from the damaged files, and they would match.
"""

from __future__ import annotations

import threading
from pathlib import Path

from vaultdb.errors import CorruptData, Fatal, IoFailed
from vaultdb.runtime import checkpoint
from vaultdb.runtime.checkpoint import Manifest


class CheckpointVerifier:
    """Verifies the checksums of a checkpoint in a daemon thread, which starts immediately."""

    def __init__(self, path: Path, manifest: Manifest) -> None:
        self._path, self._manifest = path, manifest
        self._failure: Fatal | None = None
        self._worker = threading.Thread(target=self._run, name="snapshot-examiner", daemon=True)
        self._worker.start()

    def is_done(self) -> bool:
        """Return whether verification has finished. Raises CorruptData, naming the damaged file, or IoFailed."""
        if self._worker.is_alive():
            return False
        if self._failure is not None:
            raise self._failure
        return True

    def _run(self) -> None:
        try:
            checkpoint.verify(self._path, self._manifest)
        except CorruptData as error:
            self._failure = error
        except OSError as error:
            self._failure = IoFailed(f"{error.filename or self._path}: {error.strerror}")
