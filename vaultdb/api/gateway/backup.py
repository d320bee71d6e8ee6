"""Online backups: a checkpoint of this node's storage, streamed as an uncompressed tar while the node keeps serving.

The tar contains manifest.json, followed by the files that the manifest lists, in that order.

A linearizable read precedes the checkpoint, so the backup includes every write that was acknowledged before the request
began. A stale backup contacts no other node, and contains whatever this node has applied. A checkpoint is a directory
of hard links, checkpoints/backup-<random>-<number>. It belongs to one request, and is deleted when that request ends or
fails. Threads read the disk and the event loop sends, so a slow client does not occupy a thread.

A failure before the transfer starts returns 429 or 503. A later failure closes the connection, so that the body is
shorter than Content-Length. If the client disconnects, the checkpoint is deleted within 30 s.
"""

from __future__ import annotations

import asyncio
import contextlib
import dataclasses
import json
import secrets
import shutil
import tarfile
from collections.abc import AsyncIterator, Callable, Iterator
from concurrent.futures import Executor, Future, ThreadPoolExecutor
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Protocol, TypeVar

from vaultdb import __version__, limits
from vaultdb.api.gateway.ipc.channel import IpcChannel
from vaultdb.api.gateway.ipc.query import IpcQuery
from vaultdb.api.model.results import CheckpointInfo, Fields
from vaultdb.errors import Busy, CorruptData, IoFailed, Unavailable
from vaultdb.runtime import checkpoint, disks
from vaultdb.runtime.checkpoint import MANIFEST_NAME, Manifest, ManifestFile
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns, wall_ms
from vaultdb.runtime.logs import logger
from vaultdb.wire import ipc

T = TypeVar("T")

PREFIX = "backup-"
BACKUPS_MAX = 2
"""The maximum number of concurrent backups on one node. Each uses a thread, and pins files that RocksDB no longer
needs.
"""
CHECKPOINT_TIMEOUT_MS = 600_000
"""The timeout for creating a checkpoint. Storage has to flush, and to read all its files to compute their checksums."""
CHUNK_BYTES = 256 * limits.KIB
SLOW_CLIENT_GRACE_S = 60
"""How long a client may download more slowly than limits.BACKUP_RATE_BYTES_MIN a second before it is cut off."""
SWEEP_INTERVAL_S = 30
"""How often to delete checkpoints that storage finished after their requests had timed out."""

_BLOCK_BYTES = tarfile.BLOCKSIZE
_END_BLOCKS = 2


async def make_checkpoint(storage: IpcChannel, name: str, deadline_ns: int) -> CheckpointInfo:
    """Ask storage for a checkpoint whose directory is called `name` followed by a number. If storage restarts, the
    request is repeated with a new number. Raises Unavailable; an incomplete directory may then be left behind.
    """
    query = IpcQuery(
        deadline_ns, lambda instance_id, batch: ipc.Checkpoint(instance_id, batch, f"{name}-{batch}"), _timed_out
    )
    storage.submit(query)
    reply = await query.future
    if not reply.made:
        raise Unavailable(f"cannot start the backup on this node: {reply.name}")
    return CheckpointInfo(reply.name, reply.index, reply.revision)


def _timed_out(sent: bool) -> ipc.CheckpointReply:
    what = "did not respond in time" if sent else "is not running"
    raise Unavailable(f"cannot start the backup, because this node's storage process {what}; try another node")


class Backup:
    """A backup that is being sent to a client. The caller must `close` it."""

    def __init__(
        self,
        directory: Path,
        manifest: Manifest,
        release: Callable[[], None],
        reserve_bytes: int = 0,
        threads: Executor | None = None,
    ) -> None:
        """`manifest` lists the files to send. `close` calls `release` once, in any thread. The backup is aborted if
        less than `reserve_bytes` are free on the disk. `threads` is the executor for blocking reads.
        """
        self._threads = threads
        self.manifest = manifest
        self._reserve_bytes = reserve_bytes
        self._directory = directory
        self._release: Callable[[], None] | None = release
        self._manifest_bytes = json.dumps(manifest.document(), indent=1).encode()

    @property
    def size_bytes(self) -> int:
        sizes = [len(self._manifest_bytes), *(file.bytes for file in self.manifest.files)]
        blocks = sum(1 + -(-size // _BLOCK_BYTES) for size in sizes)
        return (blocks + _END_BLOCKS) * _BLOCK_BYTES

    def chunks(self) -> Iterator[bytes]:
        """Yield the tar in chunks, reading the disk on demand.

        Raises IoFailed or OSError if a file does not match the manifest, and Unavailable if the client is too slow or
        the disk is nearly full. The chunks sent until then are not a valid backup.
        """
        started_ns = monotonic_ns()
        sent_bytes = 0
        for chunk in self._tar():
            self._check_limits(sent_bytes, (monotonic_ns() - started_ns) / NS_PER_S)
            yield chunk
            sent_bytes += len(chunk)

    async def chunks_from_thread(self) -> AsyncIterator[bytes]:
        """Like `chunks`, but read in a thread, so that the event loop does not block."""
        loop, chunks = asyncio.get_running_loop(), self.chunks()
        while chunk := await loop.run_in_executor(self._threads, next, chunks, b""):
            yield chunk

    def _tar(self) -> Iterator[bytes]:
        yield _tar_header(MANIFEST_NAME, len(self._manifest_bytes))
        yield self._manifest_bytes + _padding(len(self._manifest_bytes))
        for file in self.manifest.files:
            yield _tar_header(file.name, file.bytes)
            yield from self._content(file)
        yield bytes(_END_BLOCKS * _BLOCK_BYTES)

    def close(self) -> None:
        """Release the checkpoint. Idempotent. This accesses the disk."""
        release, self._release = self._release, None
        if release is not None:
            release()

    def _check_limits(self, sent_bytes: int, seconds: float) -> None:
        if seconds > SLOW_CLIENT_GRACE_S and sent_bytes < seconds * limits.BACKUP_RATE_BYTES_MIN:
            raise Unavailable(
                f"the backup was aborted, because the client is too slow: it read only"
                f" {sent_bytes / 2**20:.1f} MiB in {seconds:.0f} s"
            )
        if disks.free_bytes(self._directory) < self._reserve_bytes:
            raise Unavailable(
                "the backup was aborted, because the node's free disk space is below disk.reserve_bytes"
                f" ({self._reserve_bytes / 2**20:,.0f} MiB); free some space, or back up another node"
            )

    def _content(self, file: ManifestFile) -> Iterator[bytes]:
        remaining_bytes = file.bytes
        with (self._directory / file.name).open("rb", buffering=0) as content:
            while remaining_bytes:
                chunk = content.read(min(CHUNK_BYTES, remaining_bytes))
                if not chunk:
                    raise IoFailed(
                        f"the backup failed: the node's file {file.name} is {remaining_bytes} bytes shorter than"
                        " expected; check its disk, or back up another node"
                    )
                remaining_bytes -= len(chunk)
                yield chunk if remaining_bytes else chunk + _padding(file.bytes)


class BackupSource(Protocol):
    """The gateway methods that a backup needs: to create a checkpoint of storage, and to look up the cluster's id."""

    async def checkpoint(self, name: str, timeout_ms: int, *, is_stale: bool) -> CheckpointInfo: ...

    async def members(self, *, is_stale: bool) -> Fields: ...


class BackupManager:
    """Creates backups, and owns a node's backup-* directories. Use it from the event loop; it reads and deletes files
    in its own threads.
    """

    def __init__(self, source: BackupSource, directory: Path, reserve_bytes: int) -> None:
        """`directory` is where storage makes checkpoints. Backups that an earlier process left there are deleted."""
        self._source = source
        self._directory = directory
        self._reserve_bytes = reserve_bytes
        self._names: set[str] = set()
        """The names of the running backups. Threads can share this set because they only use atomic operations on
        it.
        """
        self._threads = ThreadPoolExecutor(BACKUPS_MAX, "backup")
        self._log = logger("api.backup")
        self._sweeping: Future[None] = self._threads.submit(self._delete_leftovers)
        self._sweep_ns = monotonic_ns() + SWEEP_INTERVAL_S * NS_PER_S

    def sweep(self, now_ns: int) -> None:
        """Delete checkpoints that were finished after their requests had timed out. Call this periodically."""
        if now_ns >= self._sweep_ns and self._sweeping.done():
            self._sweep_ns = now_ns + SWEEP_INTERVAL_S * NS_PER_S
            self._sweeping = self._threads.submit(self._delete_leftovers)

    async def begin(self, *, is_stale: bool = False) -> Backup:
        """Create a checkpoint and return its backup. With `is_stale` no leader is needed, and the backup contains
        whatever this node has applied.

        Raises Busy while BACKUPS_MAX backups are running, Unavailable, or another Rejected.
        """
        if len(self._names) >= BACKUPS_MAX:
            raise Busy(f"this node has reached its limit of {BACKUPS_MAX} concurrent backups; try again later")
        name = PREFIX + secrets.token_hex(8)
        self._names.add(name)
        try:
            await self.run(self._delete_leftovers)
            created_checkpoint = await self._source.checkpoint(name, CHECKPOINT_TIMEOUT_MS, is_stale=is_stale)
            members = await self._source.members(is_stale=True)
            return await self.run(partial(self._load, name, created_checkpoint, str(members.get("cluster_id", ""))))
        except BaseException:
            self._release(name)
            raise

    async def run(self, read: Callable[[], T]) -> T:
        """Call a function that blocks on the disk in a worker thread."""
        return await asyncio.get_running_loop().run_in_executor(self._threads, read)

    def close(self) -> None:
        """Wait for pending deletions. Backups that are released after this are deleted by the next api process."""
        self._threads.shutdown(wait=True)

    def _load(self, name: str, created_checkpoint: CheckpointInfo, cluster_id: str) -> Backup:
        directory = self._directory / created_checkpoint.name
        try:
            manifest = checkpoint.load(directory)
        except (OSError, CorruptData) as error:
            raise Unavailable(
                f"cannot read the snapshot taken for this backup: {error}; try again, or back up another node"
            ) from error
        created = datetime.fromtimestamp(wall_ms() // 1000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
        described = dataclasses.replace(manifest, cluster_id=cluster_id, created=created, version=__version__)
        return Backup(directory, described, partial(self._release, name), self._reserve_bytes, self._threads)

    def _release(self, name: str) -> None:
        """Delete the checkpoint directories of a backup in a worker thread, and then stop counting the backup as
        running.
        """

        def delete() -> None:
            self._delete(lambda found: found.startswith(name))
            self._names.discard(name)

        with contextlib.suppress(RuntimeError):  # the threads have been closed
            self._threads.submit(delete)

    def _delete_leftovers(self) -> None:
        """Delete all checkpoints that belong to no running backup. This is safe because a backup's name is registered
        before its directory is created.
        """
        self._delete(lambda found: found.rpartition("-")[0] not in self._names)

    def _delete(self, matches: Callable[[str], bool]) -> None:
        try:
            for path in self._directory.iterdir():
                if path.name.startswith(PREFIX) and matches(path.name):
                    shutil.rmtree(path)
        except FileNotFoundError:  # no checkpoint was ever made here, or storage has just deleted an unfinished one
            return
        except OSError as error:
            self._log.warning("could not delete a checkpoint", error=str(error))


def _tar_header(name: str, size_bytes: int) -> bytes:
    member = tarfile.TarInfo(name)
    member.size = size_bytes
    member.mode = 0o600
    return member.tobuf(tarfile.GNU_FORMAT)  # the only format whose header is always one block


def _padding(size_bytes: int) -> bytes:
    return bytes(-size_bytes % _BLOCK_BYTES)
