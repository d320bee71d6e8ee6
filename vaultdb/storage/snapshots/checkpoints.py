"""Creates checkpoints of the database on request.

A checkpoint takes three steps. First, the flusher's thread flushes repeatedly until little is left unflushed. Then the
main loop creates the checkpoint, which blocks the process for a few milliseconds. Finally, a thread hashes its files
and writes the manifest (`seal`). The directory has a temporary name until it is complete.
"""

from __future__ import annotations

import errno
import os
import shutil
import threading
from collections import deque
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

from vaultdb import limits
from vaultdb.errors import IoFailed
from vaultdb.runtime.checkpoint import Manifest, is_plain_name, seal, sync_directory
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.failpoints import reach
from vaultdb.runtime.logs import logger
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher
from vaultdb.wire import ipc

_REQUESTS_MAX = 8
_FLUSHES_MAX = 4
_UNFLUSHED_BYTES_MAX = 2 * limits.MIB
"""The most unflushed data that may remain when a checkpoint is created, because flushing it then blocks the process.
Even an empty memtable takes 1 MiB.
"""
_UNFINISHED_PREFIX = "making."
"""The name prefix of a checkpoint directory that is not complete yet. Processes that request checkpoints delete only
directories with their own name prefix, so they never delete an incomplete checkpoint.
"""


class CheckpointRequest(NamedTuple):
    """The fields of an `ipc.Checkpoint`, and the function that replies to its sender."""

    instance_id: int
    batch: int
    name: str
    reply: ipc.Send


class _PendingFlush(NamedTuple):
    request: CheckpointRequest
    wanted_index: int
    flushes: int


def remove_unfinished(directory: Path) -> None:
    """Delete the unfinished checkpoints of an earlier process."""
    for path in directory.glob(f"{_UNFINISHED_PREFIX}*"):
        shutil.rmtree(path)


class CheckpointMaker:
    """Creates checkpoints in `directory`, one at a time. A failure is reported in the reply, and is not fatal."""

    def __init__(
        self, directory: Path, cluster: str, node_id: int, engine: Engine, flusher: Flusher, disk_space: DiskSpace
    ) -> None:
        self._directory = directory
        self._origin = (cluster, node_id)
        self._engine = engine
        self._flusher = flusher
        self._disk_space = disk_space
        self._log = logger("storage")
        self._pool = ThreadPoolExecutor(max_workers=1, thread_name_prefix="seal")
        self._closed = threading.Event()
        self._waiting: deque[CheckpointRequest] = deque()
        self._flushing: _PendingFlush | None = None
        self._sealing: tuple[CheckpointRequest, Future[Manifest]] | None = None
        self._created = self._failed = 0
        self._freeze_us = 0

    @property
    def busy(self) -> bool:
        return self._flushing is not None or self._sealing is not None or bool(self._waiting)

    def submit(self, request: CheckpointRequest) -> None:
        """Queue the request, or refuse it immediately."""
        if len(self._waiting) >= _REQUESTS_MAX:
            self._refuse(request, f"{_REQUESTS_MAX} checkpoints are already waiting; try again later")
        elif not is_plain_name(request.name) or "." in request.name:
            self._refuse(request, f"{request.name[:100]!r} is not a valid checkpoint name")
        else:
            self._waiting.append(request)

    def advance(self) -> None:
        """Advance the current checkpoint without waiting, or begin the next one. Call this regularly while `busy`,
        after the applied entries have been written.
        """
        if self._sealing is not None:
            if self._sealing[1].done():
                self._answer(*self._sealing)
                self._sealing = None
        elif self._flushing is not None:
            self._check_flush(self._flushing)
        elif self._waiting:
            self._begin(self._waiting.popleft())

    def statistics(self) -> dict[str, int]:
        return {
            "made_total": self._created,
            "failed_total": self._failed,
            "waiting": len(self._waiting) + (self._flushing is not None) + (self._sealing is not None),
            "freeze_us": self._freeze_us,
        }

    def close(self) -> None:
        """Stop without replying. A checkpoint in progress is abandoned, and deleted at the next start."""
        self._closed.set()
        self._pool.shutdown(wait=True, cancel_futures=True)

    def _begin(self, request: CheckpointRequest) -> None:
        if (self._directory / request.name).exists():
            self._refuse(request, f"a checkpoint named {request.name} already exists")
        else:
            self._request_flush(request, flushes=1)

    def _request_flush(self, request: CheckpointRequest, flushes: int) -> None:
        wanted_index = self._engine.position().applied_index
        self._flusher.request_flush(wanted_index)
        self._flushing = _PendingFlush(request, wanted_index, flushes)

    def _check_flush(self, pending: _PendingFlush) -> None:
        if not self._disk_space.has_free_space():
            self._flushing = None
            self._refuse(pending.request, "free disk space is below disk.reserve_bytes; free some space")
        elif self._flusher.flushed_index < pending.wanted_index:
            return
        elif pending.flushes < _FLUSHES_MAX and self._engine.memtable_bytes > _UNFLUSHED_BYTES_MAX:
            self._request_flush(pending.request, pending.flushes + 1)
        elif not self._engine.would_stall_checkpoint:
            self._flushing = None
            self._make(pending.request)

    def _make(self, request: CheckpointRequest) -> None:
        unfinished = self._directory / (_UNFINISHED_PREFIX + request.name)
        started_ns = monotonic_ns()
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            position = self._engine.checkpoint(unfinished)
        except (IoFailed, OSError) as error:
            shutil.rmtree(unfinished, ignore_errors=True)
            self._refuse(request, str(error))
            return
        self._freeze_us = (monotonic_ns() - started_ns) * 1000 // NS_PER_MS
        reach("checkpoint.made")
        cluster, node_id = self._origin
        manifest = Manifest(
            cluster=cluster, node=node_id, index=position.applied_index, revision=position.revision,
            clock_ms=position.clock_ms,
        )  # fmt: skip
        self._sealing = request, self._pool.submit(self._finish, unfinished, self._directory / request.name, manifest)

    def _finish(self, unfinished: Path, path: Path, manifest: Manifest) -> Manifest:
        """Hash the checkpoint's files, write its manifest, and give it its final name. This runs in the worker
        thread.
        """
        sealed = seal(unfinished, manifest, on_bytes=self._abort_if_closed)
        unfinished.rename(path)
        sync_directory(path.parent)
        reach("checkpoint.finished")
        return sealed

    def _abort_if_closed(self, _bytes: int) -> None:
        if self._closed.is_set():
            raise OSError(errno.ECANCELED, os.strerror(errno.ECANCELED))

    def _answer(self, request: CheckpointRequest, sealing: Future[Manifest]) -> None:
        try:
            manifest = sealing.result()
        except OSError as error:
            shutil.rmtree(self._directory / (_UNFINISHED_PREFIX + request.name), ignore_errors=True)
            self._refuse(request, f"{error.filename or self._directory}: {error.strerror}")
            return
        self._created += 1
        self._log.info(
            "checkpoint created", name=request.name, index=manifest.index, bytes=manifest.total_bytes,
            frozen_us=self._freeze_us,
        )  # fmt: skip
        request.reply(
            ipc.CheckpointReply(
                request.instance_id, request.batch, True, request.name, manifest.index, manifest.revision
            )
        )

    def _refuse(self, request: CheckpointRequest, message: str) -> None:
        self._failed += 1
        self._log.warning("could not create a checkpoint", name=request.name[:100], reason=message)
        request.reply(ipc.CheckpointReply(request.instance_id, request.batch, False, message, 0, 0))
