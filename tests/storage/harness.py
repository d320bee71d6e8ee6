"""A real storage process, with fake consensus and api processes that the test controls."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import psutil
import pytest
import zmq
from msgspec.structs import astuple

from vaultdb import config, limits
from vaultdb.runtime import clock, failpoints
from vaultdb.supervisor.ownership import make_private_dir
from vaultdb.wire import ipc
from vaultdb.wire.sockets import bind_router, connect_dealer, try_send

PROJECT = Path(__file__).parents[2]
PATIENCE_MS = 120_000
_POLL_MS = 250
API_INSTANCE = 42
CONFIG = """
data_dir = "{data_dir}"
[disk]
reserve_bytes = {reserve_bytes}
[storage]
cache_bytes = 1048576
memtable_bytes = 1048576
flush_interval_ms = {flush_interval_ms}
scrub_bytes_per_s = {scrub}
[[node]]
id = 0
name = "node0"
host = "127.0.0.1"
http_port = 1
peer_port = 2
native_port = 3
"""


def in_ms(milliseconds: float) -> int:
    return clock.deadline_after_ms(milliseconds)


class ProcessHandle:
    """Holds the storage process that was started last."""

    def __init__(self) -> None:
        self.process: subprocess.Popen[str] | None = None

    def has_ended(self) -> bool:
        return self.process is not None and self.process.poll() is not None

    def ended(self) -> tuple[int, str]:
        """Wait for the process to exit, and return its exit code and its stderr output."""
        assert self.process is not None
        _, written = self.process.communicate(timeout=PATIENCE_MS / 1000)
        return self.process.returncode, written

    def condition(self) -> str:
        if self.process is None:
            return "storage was not started"
        if not self.has_ended():
            return f"storage, pid {self.process.pid}, is {psutil.Process(self.process.pid).status()}"
        code, written = self.ended()
        return f"storage has ended with {code} and wrote:\n{written}"


def receive(socket: zmq.Socket[bytes], what: str, handle: ProcessHandle) -> list[bytes]:
    """Return the next message, even if its sender has since exited. Fail as soon as no message can arrive any more."""
    deadline_ns = in_ms(PATIENCE_MS)
    while not socket.poll(_POLL_MS):
        if handle.has_ended() and not socket.poll(_POLL_MS):
            pytest.fail(f"never came: {what}; {handle.condition()}")
        if clock.ms_until(deadline_ns) <= 0:
            pytest.fail(f"not within {PATIENCE_MS} ms: {what}; {handle.condition()}")
    return socket.recv_multipart()


def _kind_and_fields(frame):
    message = ipc.decode(frame)
    return type(message), *astuple(message)


class FakeConsensus:
    """A fake consensus process: the ROUTER socket to which storage subscribes."""

    def __init__(self, context: zmq.Context[zmq.Socket[bytes]], endpoint: str, handle: ProcessHandle) -> None:
        self.socket = bind_router(context, endpoint)
        self.subscriber = 0
        self.times: list[int] = []
        """[clock_ms, next_due_ms] of the last report."""
        self._handle = handle

    def expect(self, kind: type[ipc.Message]) -> list[int]:
        """Receive the next message, which must be of this kind, and return its [applied_index, flushed_index]."""
        sender, payload = receive(self.socket, f"message {kind} to consensus", self._handle)
        assert sender == ipc.STORAGE
        received, instance_id, *rest = _kind_and_fields(payload)
        assert received == kind, f"message {received} came where {kind} was expected: {rest}"
        if kind == ipc.Subscribe:
            self.subscriber = instance_id
        assert instance_id == self.subscriber
        return self._position(rest)

    def _position(self, reported: list[int]) -> list[int]:
        """Return [applied_index, flushed_index] from a SUBSCRIBE or APPLIED message, and store its times."""
        *position, clock_ms, next_due_ms = reported
        self.times = [clock_ms, next_due_ms]
        return position

    def expect_applied(self, index: int) -> int:
        """Receive APPLIED messages until one reports `index`, and return its flushed index."""
        while True:
            applied, flushed = self.expect(ipc.Applied)
            assert applied <= index
            if applied == index:
                return flushed

    def order(self, kind: type[ipc.Message], *arguments: Any) -> None:
        self.raw(ipc.encode(kind(*arguments)))

    def checkpoint_reply(self) -> list[Any]:
        """Return the fields after kind, instance_id and batch of the next CHECKPOINT_REPLY. Other messages are
        skipped.
        """
        while True:
            _, payload = receive(self.socket, "the answer to a checkpoint", self._handle)
            kind, _, _, *rest = _kind_and_fields(payload)
            if kind == ipc.CheckpointReply:
                return list(rest)

    def expect_subscription(self) -> list[int]:
        """Return the position in the next SUBSCRIBE message. Reports from the previous instance of storage are
        skipped.
        """
        while True:
            _, payload = receive(self.socket, "a subscription", self._handle)
            kind, instance_id, *rest = _kind_and_fields(payload)
            if kind == ipc.Subscribe:
                self.subscriber = instance_id
                return self._position(rest)

    def forget(self) -> None:
        """Discard all messages that have arrived."""
        while self.socket.poll(0):
            self.socket.recv_multipart()

    def stream(self, first_index: int, payloads: list[bytes], instance_id: int | None = None) -> None:
        subscriber = self.subscriber if instance_id is None else instance_id
        self.raw(ipc.encode(ipc.Entries(subscriber, first_index, payloads)))

    def raw(self, *frames: bytes) -> None:
        assert try_send(self.socket, ipc.STORAGE, *frames)


class FakeApi:
    """A fake api process: the DEALER socket that sends requests to storage."""

    def __init__(self, context: zmq.Context[zmq.Socket[bytes]], endpoint: str, handle: ProcessHandle) -> None:
        self.socket = connect_dealer(context, endpoint, ipc.API)
        self.batch = 0
        self._handle = handle

    def raw(self, *frames: bytes) -> None:
        """Send the frames, waiting for the connection if necessary."""
        assert self.socket.poll(PATIENCE_MS, zmq.POLLOUT), "storage does not answer its socket"
        assert try_send(self.socket, *frames)

    def request(self, kind: type[ipc.Message], *arguments: Any) -> int:
        self.batch += 1
        self.raw(ipc.encode(kind(API_INSTANCE, self.batch, *arguments)))
        return self.batch

    def read(self, *keys: bytes, min_index: int = 0, min_revision: int = 0, deadline_ns: int | None = None) -> int:
        return self.request(ipc.Read, min_index, min_revision, deadline_ns or in_ms(PATIENCE_MS), list(keys))

    def expect(self, kind: type[ipc.Message]) -> list[Any]:
        """Receive the next message, which must be of this kind, and return the fields after its kind and instance
        id.
        """
        (payload,) = receive(self.socket, f"message {kind} to the api", self._handle)
        received, instance_id, *rest = _kind_and_fields(payload)
        assert (received, instance_id) == (kind, API_INSTANCE), f"{kind} was expected: {received, instance_id, rest}"
        return list(rest)

    def results(self) -> list[Any]:
        """Return the results in the next RESULTS message."""
        results, _ = self.expect(ipc.Results)
        return list(results)

    def values(self, batch: int) -> list[Any]:
        """Return [applied_index, revision, values] from the reply to the read `batch`."""
        answered, *rest = self.expect(ipc.Values)
        assert answered == batch
        return list(rest)

    def status(self) -> dict[str, Any]:
        batch = self.request(ipc.Status)
        answered, status = self.expect(ipc.Document)
        assert answered == batch
        assert isinstance(status, dict)
        return status

    def digest(self) -> list[Any]:
        """Request a digest, and return [applied_index, revision, keys, hexdigest]."""
        batch = self.request(ipc.Digest)
        answered, *rest = self.expect(ipc.DigestReply)
        assert answered == batch
        return rest


class StorageNode:
    """Owns the directory, the two fakes, and the processes that were started."""

    def __init__(
        self,
        flush_interval_ms: int,
        data_dir: Path | None = None,
        reserve_bytes: int = limits.MIB,
        scrub: int = 1 << 22,
    ) -> None:
        self.directory = Path(tempfile.mkdtemp(prefix="vdb"))
        self.config_path = self.directory / "config.toml"
        settings = CONFIG.format(
            data_dir=data_dir or self.directory / "data",
            flush_interval_ms=flush_interval_ms,
            reserve_bytes=reserve_bytes,
            scrub=scrub,
        )
        self.config_path.write_text(settings, encoding="utf-8")
        self.node = config.load(self.config_path, environment={}).node(0)
        os.close(make_private_dir(self.node.runtime_dir, levels=2))
        self.context: zmq.Context[zmq.Socket[bytes]] = zmq.Context()
        self.handle = ProcessHandle()
        self.consensus = FakeConsensus(self.context, self.node.consensus_endpoint, self.handle)
        self.api = FakeApi(self.context, self.node.storage_endpoint, self.handle)

    @property
    def child(self) -> subprocess.Popen[str] | None:
        return self.handle.process

    def start(self, dies_at: str | None = None) -> list[int]:
        """Start storage, and return [applied_index, flushed_index] from its subscription.

        With `dies_at`, the process kills itself when it reaches that fail point.
        """
        self.launch(dies_at)
        return self.consensus.expect_subscription()

    def launch(self, dies_at: str | None = None) -> None:
        """Start storage without waiting for its subscription."""
        environment = dict(os.environ)
        if dies_at is not None:
            token = self.directory / "fail-point"
            token.touch()
            environment[failpoints.ENVIRONMENT] = f"{dies_at}:{token}"
        command = [sys.executable, "-m", "tests.storage.storage_child", str(self.config_path)]
        self.handle.process = subprocess.Popen(command, cwd=PROJECT, stderr=subprocess.PIPE, text=True, env=environment)

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        """Suspend storage during the block, so that it receives the block's messages together however slowly the test
        runs.
        """
        assert self.child is not None
        process = psutil.Process(self.child.pid)
        process.suspend()
        try:
            yield
        finally:
            process.resume()

    def kill(self) -> None:
        assert self.child is not None
        self.child.kill()
        self.child.communicate()

    def ended(self) -> tuple[int, str]:
        """Wait for storage to exit, on its own or after SIGTERM, and return its exit code and its stderr output."""
        return self.handle.ended()

    def replace_consensus(self) -> None:
        """Simulate a crash and restart of the consensus process."""
        self.consensus.socket.close(0)
        self.consensus = FakeConsensus(self.context, self.node.consensus_endpoint, self.handle)

    def close(self) -> None:
        if self.child is not None and self.child.poll() is None:
            self.kill()
        self.context.destroy(linger=0)
        shutil.rmtree(self.node.runtime_dir.parent, ignore_errors=True)
        shutil.rmtree(self.directory)
