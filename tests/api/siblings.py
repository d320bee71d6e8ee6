"""Fakes for the api's sibling processes: an in-memory store, and the ROUTER sockets of consensus and storage.

To run them in a separate process, use `python -m tests.api.siblings CONSENSUS_ENDPOINT STORAGE_ENDPOINT`.
"""

from __future__ import annotations

import hashlib
import sys
import threading
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Any

import zmq

from tests.kv.memory_store import MemoryStore
from tests.processes import PATIENCE_S
from vaultdb.api.model.results import Digest
from vaultdb.errors import Rejected, VaultError
from vaultdb.kv.machine import StateMachine, Versioned
from vaultdb.runtime.checkpoint import Manifest, seal
from vaultdb.versions import NEWEST
from vaultdb.wire import ipc, sockets
from vaultdb.wire.codec import pack, unpack


class MachineStore:
    """The real state machine over an in-memory store. Every write is committed immediately.

    If `failure` is set, requests that need consensus fail with it. `queue_is_full` makes `ack=queued` wait for the
    commit. `clock_ms` is the log time of the next write.
    """

    in_use = NEWEST

    def __init__(self) -> None:
        self.reset()

    def reset(self) -> None:
        self._memory = MemoryStore(self.in_use)
        self._machine = StateMachine(self._memory)
        self.clock_ms = 1
        self.queue_is_full = False
        self.failure: VaultError | None = None
        self.linearizable_reads = 0
        self.reads = 0
        self.administered: list[tuple[str, Any]] = []
        self.files = {"000001.sst": b"table", "CURRENT": b"", "MANIFEST-000002": bytes(range(256)) * 2}
        """The files of a checkpoint."""
        self.checkpoint_fault = ""
        """If set, the reason why creating a checkpoint fails."""

    @property
    def memory(self) -> MemoryStore:
        return self._memory

    @property
    def data(self) -> dict[bytes, Versioned]:
        return self._memory.data

    @property
    def revision(self) -> int:
        return self._machine.revision

    @property
    def applied(self) -> int:
        return self._machine.applied_index

    def apply(self, requests: list[Any]) -> list[Any]:
        """Apply the requests of a PROPOSAL, each as its own log entry, and return their results."""
        results: list[Any] = []
        for request in requests:
            self._machine.begin(self._machine.applied_index + 1, self.clock_ms)
            results += self._machine.apply(unpack(pack([request])))
            self._machine.write()
        return results

    def administer(self, operation: str, argument: Any) -> dict[str, Any]:
        """Record an admin request, and return a document that describes it."""
        self.administered.append((operation, argument))
        in_use = {"in_use": NEWEST._asdict()} if operation == "versions" else {}
        return {"leader": 0, "term": 3, "asked": operation, **in_use}

    def make_checkpoint(self, directory: Path) -> Manifest:
        directory.mkdir(parents=True)
        for name, content in self.files.items():
            (directory / name).write_bytes(content)
        position = Manifest(cluster="local", node=0, index=self.applied, revision=self.revision, clock_ms=9)
        return seal(directory, position)

    def digest(self) -> Digest:
        digest = hashlib.blake2b(repr(sorted(self.data.items())).encode(), digest_size=16).hexdigest()
        return Digest(self.applied, self.revision, len(self.data), digest)


class FakeSiblings:
    """Fake consensus and storage processes that share one store."""

    def __init__(
        self, consensus_endpoint: str, storage_endpoint: str, store: MachineStore, checkpoints: Path | None = None
    ) -> None:
        self.store = store
        self._checkpoints = checkpoints
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.consensus = sockets.bind_router(self.context, consensus_endpoint)
        self.storage = sockets.bind_router(self.context, storage_endpoint)
        self._kept: deque[tuple[zmq.Socket[bytes], bytes]] = deque()
        """Replies that are held until the api connects to their socket, as the real storage process holds them."""

    def serve(self, stopping: Callable[[], bool]) -> None:
        poller = zmq.Poller()
        poller.register(self.consensus, zmq.POLLIN)
        poller.register(self.storage, zmq.POLLIN)
        while not stopping():
            while self._kept and sockets.try_send(self._kept[0][0], ipc.API, self._kept[0][1]):
                self._kept.popleft()
            for socket, _ in poller.poll(100):
                answer = self._on_consensus if socket is self.consensus else self._on_storage
                for _, frame in sockets.drain(socket):
                    answer(unpack(frame))
        self.context.destroy(linger=0)

    def _on_consensus(self, message: list[Any]) -> None:
        kind, instance_id, batch, *rest = message
        failure = self.store.failure
        if kind in (ipc.PROPOSE, ipc.READ_INDEX, ipc.ADMIN) and failure is not None:
            if isinstance(failure, Rejected):
                output = (failure.code, str(failure), failure.retry_after_s)
                self._to_api(self.consensus, ipc.REJECTED, instance_id, batch, *output)
        elif kind == ipc.PROPOSE:
            _, queued, payload = rest
            if queued:
                self._to_api(self.consensus, ipc.QUEUED, instance_id, batch, not self.store.queue_is_full)
            if not queued or self.store.queue_is_full:
                self._to_api(self.storage, ipc.RESULTS, instance_id, self.store.apply(unpack(payload)))
        elif kind == ipc.READ_INDEX:
            self.store.linearizable_reads += 1
            self._to_api(self.consensus, ipc.READ_STATE, instance_id, batch, self.store.applied)
        elif kind == ipc.ADMIN:
            self._to_api(self.consensus, ipc.ADMIN_DONE, instance_id, batch, self.store.administer(*rest[1:]))
        elif kind == ipc.STATUS:
            fields = {"role": "leader", "term": 3, "leader": 0, "commit_index": self.store.applied, "peers": []}
            fields["log_time_ms"] = self.store.clock_ms
            self._to_api(self.consensus, ipc.STATUS_REPLY, instance_id, batch, fields)

    def _on_storage(self, message: list[Any]) -> None:
        kind, instance_id, batch, *rest = message
        store = self.store
        if kind == ipc.READ:
            store.reads += len(rest[3])
            values = store.memory.read(rest[3])
            self._to_api(self.storage, ipc.VALUES, instance_id, batch, store.applied, store.revision, values)
        elif kind == ipc.SCAN:  # Every range is empty here. For real scans, see ranges.py.
            self._to_api(
                self.storage, ipc.PAGE, instance_id, batch, store.applied, store.revision, 0, [], False, 0, b""
            )
        elif kind == ipc.HISTORY_QUERY:
            busy: list[Any] = [ipc.BUSY_VIEWS, [], None]
            self._to_api(self.storage, ipc.HISTORY_REPLY, instance_id, batch, store.applied, store.revision, *busy)
        elif kind == ipc.STATUS:
            fields = {"applied_index": store.applied, "flushed_index": 0, "revision": store.revision}
            self._to_api(self.storage, ipc.STATUS_REPLY, instance_id, batch, fields)
        elif kind in (ipc.USAGE, ipc.DISK):
            self._to_api(self.storage, ipc.REJECTED, instance_id, batch, "unavailable", "there is no disk here", None)
        elif kind == ipc.DIGEST:
            self._to_api(self.storage, ipc.DIGEST_REPLY, instance_id, batch, *store.digest())
        elif kind == ipc.CHECKPOINT and store.checkpoint_fault:
            self._to_api(self.storage, ipc.CHECKPOINT_REPLY, instance_id, batch, False, store.checkpoint_fault, 0, 0)
        elif kind == ipc.CHECKPOINT:
            assert self._checkpoints is not None
            made = store.make_checkpoint(self._checkpoints / rest[0])
            self._to_api(
                self.storage, ipc.CHECKPOINT_REPLY, instance_id, batch, True, rest[0], made.index, made.revision
            )

    def _to_api(self, router: zmq.Socket[bytes], *message: Any) -> None:
        frame = pack(message)
        if self._kept or not sockets.try_send(router, ipc.API, frame):
            self._kept.append((router, frame))


class SiblingsThread:
    """Runs the fake siblings in a thread of the test process, so that a test can inspect their store."""

    def __init__(
        self,
        consensus_endpoint: str,
        storage_endpoint: str,
        checkpoints: Path | None = None,
        store: MachineStore | None = None,
    ) -> None:
        """Pass the `store` of an earlier instance to keep its data."""
        self.store = store or MachineStore()
        self._stop = threading.Event()
        siblings = FakeSiblings(consensus_endpoint, storage_endpoint, self.store, checkpoints)
        self._thread = threading.Thread(target=siblings.serve, args=(self._stop.is_set,), daemon=True)
        self._thread.start()

    def close(self) -> None:
        self._stop.set()
        self._thread.join(PATIENCE_S)
        assert not self._thread.is_alive()


if __name__ == "__main__":
    FakeSiblings(sys.argv[1], sys.argv[2], MachineStore()).serve(lambda: False)
