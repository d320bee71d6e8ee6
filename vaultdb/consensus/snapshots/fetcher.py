"""A thread that fetches one snapshot from a peer, over a separate connection.

It requests up to `SNAPSHOT_WINDOW_PIECES` pieces ahead, so the sender never sends more than the receiver can take.
After a broken connection or a crash, it resumes where the file on disk ends. Files are fetched in the order of the
manifest. Each complete file, including any part from an earlier attempt, is verified against its SHA-256.
"""

from __future__ import annotations

import errno
import hashlib
import os
import threading
from pathlib import Path
from typing import NamedTuple

from vaultdb import limits
from vaultdb.consensus.mailbox import Mailbox
from vaultdb.consensus.snapshots.bulk import BulkConnection, BulkFailed, FetchStopped, SnapshotSource
from vaultdb.consensus.snapshots.store import ReceivedSnapshots
from vaultdb.runtime.checkpoint import ManifestFile
from vaultdb.runtime.disks import free_bytes, write_all
from vaultdb.runtime.failpoints import reach
from vaultdb.wire import sockets

_TRIES = 2
"""How often each file is tried. A second try is needed if the part kept from an earlier transfer was damaged."""
_SYNC_BYTES = 8 * limits.MIB
"""Files are synced every this many bytes, because one large sync would delay the syncs of the write-ahead log."""
_JOIN_TIMEOUT_S = 2.0


class FetchResult(NamedTuple):
    """The result of a SnapshotFetcher, which is posted when its thread ends."""

    snapshot: str
    failure: str | None = None
    is_unusable: bool = False
    """Whether the received files must be discarded, because the disk is full or a write failed.

    After a failed sync, the next one succeeds without writing anything, so the files cannot be trusted.
    """
    was_stopped: bool = False


class SnapshotFetcher:
    """Fetches one snapshot in a thread, and posts a FetchResult to `results`. The event loop calls its methods."""

    def __init__(
        self,
        context: sockets.Context,
        source: SnapshotSource,
        path: Path,
        states: ReceivedSnapshots,
        reserve_bytes: int,
        results: Mailbox[FetchResult],
    ) -> None:
        """Start the thread. It writes to the directory `path`, which may hold files from an earlier attempt.

        The transfer fails if it would leave less than `reserve_bytes` free.
        """
        self.source = source
        self.bytes_done = 0
        """The bytes of the snapshot that are on disk, verified or not."""
        self._context = context
        self._path = path
        self._states = states
        self._reserve_bytes = reserve_bytes
        self._results = results
        self._stopping = threading.Event()
        self._stop_fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._worker = threading.Thread(target=self._run, name="snapshot-fetcher", daemon=True)
        self._worker.start()

    def stop(self) -> None:
        """Ask the thread to stop. It posts its FetchResult shortly."""
        self._stopping.set()
        os.eventfd_write(self._stop_fd, 1)

    def close(self) -> None:
        """Wait up to _JOIN_TIMEOUT_S for the thread to end. Call this after its result has arrived, or after `stop`.

        The wait is limited because the thread may be in a sync, which cannot be interrupted.
        """
        self._worker.join(_JOIN_TIMEOUT_S)
        if not self._worker.is_alive():
            os.close(self._stop_fd)

    def _run(self) -> None:
        snapshot = self.source.snapshot
        try:
            self._fetch()
            result = FetchResult(snapshot)
        except FetchStopped:
            result = FetchResult(snapshot, "the snapshot transfer was stopped", was_stopped=True)
        except BulkFailed as error:
            result = FetchResult(snapshot, str(error))
        except OSError as error:
            self._states.discard(snapshot)  # now, so that no later transfer or process reuses the files
            result = FetchResult(snapshot, f"the snapshot cannot be written: {error.strerror}", is_unusable=True)
        except Exception as error:  # noqa: BLE001 - the loop must hear of whatever ends this thread
            result = FetchResult(snapshot, f"unexpected {type(error).__name__}: {error}")
        self._results.put(result)

    def _fetch(self) -> None:
        source, path = self.source, self._path
        self._check_disk_space(source.manifest.total_bytes - sum(file.stat().st_size for file in path.iterdir()))
        with BulkConnection(self._context, source, self._stop_fd) as bulk:
            for number, file in enumerate(source.manifest.files):
                before = self.bytes_done
                for _ in range(_TRIES):
                    self._fetch_file(bulk, number, file, path / file.name)
                    if self._sha256(path / file.name) == file.sha256:
                        break
                    (path / file.name).unlink()
                    self.bytes_done = before
                else:
                    raise BulkFailed(
                        f"the checksum of the received file {file.name} does not match the snapshot's manifest"
                    )
                reach("snapshot.received.file")
        self._states.complete(source.snapshot)

    def _check_disk_space(self, missing_bytes: int) -> None:
        """Raises OSError when `missing_bytes` more would not leave the reserve free."""
        free = free_bytes(self._path)
        if free - missing_bytes < self._reserve_bytes:
            raise OSError(
                errno.ENOSPC,
                f"not enough disk space ({(missing_bytes + self._reserve_bytes) >> 20} MiB needed, including"
                f" disk.reserve_bytes; {free >> 20} MiB free)",
            )

    def _fetch_file(self, bulk: BulkConnection, number: int, file: ManifestFile, path: Path) -> None:
        """Fetch the missing part of `file` to `path`, and sync it."""
        before = self.bytes_done
        fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            done = os.fstat(fd).st_size
            if done > file.bytes:
                os.ftruncate(fd, 0)
                done = 0
            self.bytes_done = before + done
            unsynced = 0
            for piece in bulk.pieces(number, done, file.bytes):
                self._check_stop()
                write_all(fd, piece.data, piece.offset)
                self.bytes_done += len(piece.data)
                unsynced += len(piece.data)
                if unsynced >= _SYNC_BYTES:
                    os.fdatasync(fd)
                    unsynced = 0
                    self._check_disk_space(0)  # others write to the disk too
            os.fsync(fd)
        finally:
            os.close(fd)

    def _sha256(self, path: Path) -> str:
        digest = hashlib.sha256()
        buffer = memoryview(bytearray(limits.MIB))
        with path.open("rb", buffering=0) as file:
            while length := file.readinto(buffer):
                self._check_stop()
                digest.update(buffer[:length])
        return digest.hexdigest()

    def _check_stop(self) -> None:
        if self._stopping.is_set():
            raise FetchStopped
