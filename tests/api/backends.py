"""The in-memory consensus and storage of `vaultdb.testing`, with a layer that records messages and injects faults."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, cast

from vaultdb.api.model import admin
from vaultdb.config import StorageSettings
from vaultdb.errors import Rejected, Unavailable, VaultError
from vaultdb.kv.commands import Command
from vaultdb.kv.machine import Versioned
from vaultdb.runtime.checkpoint import Manifest, seal
from vaultdb.testing.backends import InMemoryConsensus, InMemoryStorage
from vaultdb.versions import NEWEST
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

CHECKPOINT_FILES = {"000001.sst": b"table", "CURRENT": b"", "MANIFEST-000002": bytes(range(256)) * 2}
_NO_LOOP = cast(Any, None)
_OTHER_NODE = 1


def write_checkpoint(
    directory: Path, files: Mapping[str, bytes] = CHECKPOINT_FILES, index: int = 0, revision: int = 0
) -> Manifest:
    """Create a sealed checkpoint that consists of `files`."""
    directory.mkdir(parents=True)
    for name, content in files.items():
        (directory / name).write_bytes(content)
    return seal(directory, Manifest(cluster="local", node=0, index=index, revision=revision, clock_ms=9))


class _Storage(InMemoryStorage):
    """Storage that needs no event loop, because it finishes each request at once."""

    def advance(self) -> None:
        self._reads.advance(0)
        while self._scheduler.busy:
            self._scheduler.run_slice()


class Backends:
    """Passes the api's messages to in-memory consensus and storage, which reply before the call returns.

    The in-memory backends have no disk and no other members, so the replies about checkpoints, members and the status
    are scripted here. One thread may pass messages while another inspects the data.
    """

    def __init__(self) -> None:
        self.send_from_consensus: Callable[[bytes], None] = lambda _: None
        self.send_from_storage: Callable[[bytes], None] = lambda _: None
        self.checkpoints_dir: Path | None = None
        self._lock = threading.RLock()
        self._opened: tuple[InMemoryConsensus, _Storage] | None = None
        self.reset()

    def reset(self) -> None:
        """Discard the data, the records and the faults."""
        self.close()
        self.in_use = NEWEST
        """The formats that the cluster uses. Set this before the first request."""
        self.clock_ms = 1
        """The log time of the next write."""
        self.queue_is_full = False
        """Whether `ack=queued` has to wait for the commit."""
        self.failure: VaultError | None = None
        """If set, consensus refuses requests with this error, or ignores them if the error is not a rejection."""
        self.linearizable_reads = 0
        self.reads = 0
        self.messages_received = 0
        self.admin_requests: list[tuple[str, Any]] = []
        self.admin_reply: dict[str, Any] = {"leader": 0, "term": 3}
        self.files = dict(CHECKPOINT_FILES)
        """The files of a checkpoint."""
        self.checkpoint_fault = ""
        """If set, the reason why creating a checkpoint fails."""

    def close(self) -> None:
        with self._lock:
            if self._opened is not None:
                self._opened[1].close()
                self._opened = None

    @property
    def data(self) -> dict[bytes, Versioned]:
        """A copy of all keys and their values."""
        with self._lock:
            if self._opened is None:
                return {}
            engine = self._opened[1]._engine
            keys = engine.keys_in(b"", b"", 1 << 30)
            return {key: tuple(value) for key, value in zip(keys, engine.read(keys), strict=True) if value}

    @property
    def revision(self) -> int:
        with self._lock:
            return 0 if self._opened is None else self._opened[1].machine.revision

    @property
    def applied_index(self) -> int:
        """The index of the last log entry. The first entry activates the formats in use."""
        with self._lock:
            return 1 if self._opened is None else self._opened[1].machine.applied_index

    @property
    def proposals(self) -> int:
        """The number of proposals that have been committed."""
        return self.applied_index - 1

    def write(self, command: Command) -> None:
        """Commit a command that another node has proposed."""
        with self._lock:
            self._open()[1].apply(self.clock_ms, [[_OTHER_NODE, 0, 0, pack([[1, command]])]])

    def make_checkpoint(self, directory: Path) -> Manifest:
        return write_checkpoint(directory, self.files, self.applied_index, self.revision)

    def on_consensus_message(self, message: ipc.Message) -> None:
        kind = type(message)
        self.messages_received += 1

        def reply(reply_kind: type[ipc.Message], *values: Any) -> None:
            self.send_from_consensus(ipc.encode(reply_kind(message.instance_id, message.batch, *values)))

        if kind is ipc.Status:
            status = {"role": "leader", "term": 3, "leader": 0, "commit_index": self.applied_index, "peers": []}
            reply(ipc.Document, status | {"log_time_ms": self.clock_ms})
        elif (failure := self.failure) is not None:
            if isinstance(failure, Rejected):
                reply(ipc.Rejected, failure.code, str(failure), failure.retry_after_s)
        elif kind is ipc.Admin:
            operation, argument = message.operation, message.argument
            self.admin_requests.append((operation, argument))
            in_use = {"in_use": self.in_use._asdict()} if operation == admin.VERSIONS else {}
            reply(ipc.Document, {**self.admin_reply, "asked": operation, **in_use})
        elif kind is ipc.Propose and message.queued and not self.queue_is_full:
            with self._lock:  # The results are not sent, because they could overtake QUEUED on the other socket.
                self._open()[1].apply(
                    self.clock_ms, [[_OTHER_NODE, message.instance_id, message.batch, message.payload]]
                )
            reply(ipc.Queued, True)
        else:
            self.linearizable_reads += kind is ipc.ReadIndex
            if kind is ipc.Propose and message.queued:
                reply(ipc.Queued, False)
                message.queued = False
            with self._lock:
                consensus, _ = self._open()
                consensus.clock_ms = self.clock_ms
                consensus._on_message(message)

    def on_storage_message(self, message: ipc.Message) -> None:
        kind = type(message)
        self.messages_received += 1

        def reply(reply_kind: type[ipc.Message], *values: Any) -> None:
            self.send_from_storage(ipc.encode(reply_kind(message.instance_id, message.batch, *values)))

        if kind is ipc.Status:
            status = {"applied_index": self.applied_index, "flushed_index": 0, "revision": self.revision}
            reply(ipc.Document, status)
        elif kind is ipc.Checkpoint and self.checkpoint_fault:
            reply(ipc.CheckpointReply, False, self.checkpoint_fault, 0, 0)
        elif kind is ipc.Checkpoint:
            assert self.checkpoints_dir is not None
            manifest = self.make_checkpoint(self.checkpoints_dir / message.name)
            reply(ipc.CheckpointReply, True, message.name, manifest.index, manifest.revision)
        else:
            self.reads += len(message.keys) if kind is ipc.Read else 0
            with self._lock:
                _, storage = self._open()
                waiting = storage._reads.reads_waiting
                storage._on_message(message)
                if storage._reads.reads_waiting > waiting:  # Nothing times out here, so it would wait forever.
                    reply(ipc.Rejected, Unavailable.code, "this node has not reached that revision", None)

    def _open(self) -> tuple[InMemoryConsensus, _Storage]:
        """Open the database on first use, because that takes longer than most tests, and many never reach it."""
        if self._opened is None:
            storage = _Storage(_NO_LOOP, StorageSettings(), clock=lambda: 0, in_use=self.in_use)
            consensus = InMemoryConsensus(_NO_LOOP, storage, "local", 0)
            storage.link.deliver = lambda frame: self.send_from_storage(frame)
            consensus.link.deliver = lambda frame: self.send_from_consensus(frame)
            self._opened = consensus, storage
        return self._opened
