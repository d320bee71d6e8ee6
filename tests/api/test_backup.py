"""Backups over HTTP: a backup is complete or visibly truncated, and leaves no files behind, whatever the client
does.
"""

from __future__ import annotations

import asyncio
import contextlib
import io
import json
import shutil
import socket
import subprocess
import tarfile
from collections.abc import Coroutine, Iterator
from pathlib import Path
from typing import Any

import pytest
from werkzeug.test import EnvironBuilder

from tests.api.backends import write_checkpoint
from tests.api.conversation import MemoryConnection, SlowTransport, turns
from tests.api.frontends import BlockingService, Frontend, handler_of
from tests.api.links import ScriptedNode, failure_of, scripted, turn
from tests.api.node import LoopNode
from tests.api.server import ApiServer
from tests.processes import PATIENCE_S, wait_until
from vaultdb import limits
from vaultdb.api.flask_app import create_app
from vaultdb.api.gateway import backup as backups
from vaultdb.api.gateway.backup import Backup, BackupManager
from vaultdb.api.model.results import CheckpointInfo
from vaultdb.errors import Busy, IoFailed, Unavailable
from vaultdb.runtime import checkpoint
from vaultdb.runtime.checkpoint import Manifest
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.wire import ipc

# The tar archive.


def test_a_backup_is_a_tar_that_begins_with_its_manifest(frontend: Frontend, tmp_path: Path) -> None:
    """Promise: tar(1) alone extracts a directory that passes verification, and Content-Length is the archive's size."""
    frontend.request("PUT", "/key/k", body=b"v")
    reply = frontend.request("POST", "/cluster/backup")
    assert reply.status == 200
    assert reply.headers["content-type"] == "application/x-tar"
    assert reply.headers["content-disposition"] == 'attachment; filename="vaultdb-local-1.tar"'
    assert (reply.headers["vaultdb-revision"], reply.headers["vaultdb-applied-index"]) == ("1", "2")
    assert int(reply.headers["content-length"]) == len(reply.body)
    with tarfile.open(fileobj=io.BytesIO(reply.body)) as tar:
        assert tar.getnames() == ["manifest.json", *sorted(frontend.backends.files)]
    subprocess.run(["tar", "-x", "-C", tmp_path], input=reply.body, check=True)
    manifest = checkpoint.load(tmp_path)
    checkpoint.verify(tmp_path, manifest)
    assert (manifest.index, manifest.revision, manifest.clock_ms) == (2, 1, 9)


@pytest.mark.repeats("fake_frontend")
@pytest.mark.parametrize("size_bytes", [1, 511, 512, 513, backups.CHUNK_BYTES, backups.CHUNK_BYTES + 1])
def test_files_of_every_size_are_padded_right(fake_frontend: Frontend, size_bytes: int) -> None:
    fake_frontend.backends.files = {"000001.sst": b"x" * size_bytes, "CURRENT": b"y"}
    reply = fake_frontend.request("POST", "/cluster/backup")
    assert int(reply.headers["content-length"]) == len(reply.body)
    with tarfile.open(fileobj=io.BytesIO(reply.body)) as tar:
        content = tar.extractfile("000001.sst")
        assert content is not None
        assert content.read() == b"x" * size_bytes


def test_sizes_beyond_the_limit_of_the_old_tar_format() -> None:
    """A file of 64 GiB has a header of one block like any other."""
    huge = checkpoint.ManifestFile("000001.sst", 1 << 36, "0" * 64)
    manifest = Manifest(cluster="local", node=0, index=1, revision=1, clock_ms=1, files=(huge,))
    assert Backup(Path("/"), manifest, lambda: None).size_bytes % tarfile.BLOCKSIZE == 0
    header = backups._tar_header(huge.name, huge.bytes)
    assert len(header) == tarfile.BLOCKSIZE
    assert tarfile.TarInfo.frombuf(header, "utf-8", "strict").size == 1 << 36


# Rejected requests.


@pytest.mark.parametrize(
    ("method", "target", "headers", "body", "status", "phrase"),
    [
        ("POST", "/cluster/backup?now=1", {}, b"", 400, "the valid parameters are consistency"),
        ("POST", "/cluster/backup?consistency=session", {}, b"", 400, "must be 'linearizable' or 'stale'"),
        ("POST", "/cluster/backup", {}, b"{}", 400, "this request takes no body"),
        ("POST", "/cluster/backup", {"Sec-Fetch-Site": "cross-site"}, b"", 403, "another site"),
        ("POST", "/cluster/backup", {"Idempotency-Key": "1"}, b"", 501, "Idempotency-Key"),
        ("POST", "/cluster/backup/", {}, b"", 404, "no such route"),
        ("GET", "/cluster/backup", {}, b"", 405, "POST"),
        ("DELETE", "/cluster/backup", {}, b"", 405, "POST"),
    ],
)
def test_invalid_requests_are_refused(
    frontend: Frontend, method: str, target: str, headers: dict[str, str], body: bytes, status: int, phrase: str
) -> None:
    reply = frontend.request(method, target, headers, body)
    assert reply.status == status
    assert phrase in reply.json["detail"]


def test_options_names_the_method(frontend: Frontend) -> None:
    reply = frontend.request("OPTIONS", "/cluster/backup")
    assert (reply.status, reply.headers["allow"]) == (204, "OPTIONS, POST")


def test_errors_before_the_stream_are_problem_documents(fake_frontend: Frontend) -> None:
    fake_frontend.backends.failure = Busy("limit of 2 concurrent backups")
    reply = fake_frontend.request("POST", "/cluster/backup")
    assert (reply.status, reply.json["detail"]) == (429, "limit of 2 concurrent backups")
    assert "retry-after" in reply.headers


def test_a_stale_backup_needs_no_leader(fake_frontend: Frontend) -> None:
    fake_frontend.backends.failure = Unavailable("no leader")
    assert fake_frontend.request("POST", "/cluster/backup").status == 503
    assert fake_frontend.request("POST", "/cluster/backup?consistency=linearizable").status == 503
    assert fake_frontend.request("POST", "/cluster/backup?consistency=stale").status == 200


# The checkpoint request to storage.


async def ask(node: ScriptedNode, name: str = "backup-x", *, is_stale: bool = False) -> asyncio.Task[CheckpointInfo]:
    task = asyncio.ensure_future(node.gateway.checkpoint(name, 60_000, is_stale=is_stale))
    await turn()
    return task


async def confirm(node: ScriptedNode, index: int) -> None:
    """Complete the linearizable read that precedes the checkpoint."""
    number, *_ = node.consensus.take(ipc.ReadIndex)
    node.consensus.send(ipc.ReadState, number, index)
    await turn()
    number, min_index, *_ = node.storage.take(ipc.Read)
    assert min_index == index, "the read did not wait for the confirmed index"
    node.storage.send(ipc.Values, number, index, 5, [None])
    await turn()


@scripted
async def test_the_checkpoint_is_asked_for_after_a_confirmed_read(node: ScriptedNode) -> None:
    """Promise: the backup contains every write that was acknowledged before the request.

    Planted bug: the checkpoint is requested without a linearizable read first.
    """
    task = await ask(node)
    assert node.storage.sent == []
    await confirm(node, 7)
    number, name = node.storage.take(ipc.Checkpoint)
    assert name.startswith("backup-x-")
    node.storage.send(ipc.CheckpointReply, number, True, name, 8, 6)
    assert await task == CheckpointInfo(name, 8, 6)


@scripted
async def test_a_stale_backup_contacts_only_storage(node: ScriptedNode) -> None:
    """Promise: a stale backup works without a quorum."""
    task = await ask(node, is_stale=True)
    assert node.consensus.sent == []
    number, name = node.storage.take(ipc.Checkpoint)
    node.storage.send(ipc.CheckpointReply, number, True, name, 8, 6)
    assert await task == CheckpointInfo(name, 8, 6)


@scripted
async def test_an_older_state_than_was_confirmed_is_refused(node: ScriptedNode) -> None:
    """Storage died after the read, and restarted with an older state.

    Planted bug: the checkpoint's index is not compared with the read index.
    """
    task = await ask(node)
    await confirm(node, 7)
    number, name = node.storage.take(ipc.Checkpoint)
    node.storage.send(ipc.CheckpointReply, number, True, name, 6, 5)
    assert isinstance(await failure_of(task), Unavailable)


@scripted
async def test_a_failed_checkpoint_says_why(node: ScriptedNode) -> None:
    task = await ask(node)
    await confirm(node, 7)
    number, _ = node.storage.take(ipc.Checkpoint)
    node.storage.send(ipc.CheckpointReply, number, False, "the disk is full", 0, 0)
    assert "the disk is full" in str(await failure_of(task))


@scripted
async def test_a_new_storage_process_gets_a_new_checkpoint_name(node: ScriptedNode) -> None:
    task = await ask(node)
    await confirm(node, 7)
    _, first = node.storage.take(ipc.Checkpoint)
    node.storage.die()
    node.storage.come_back()
    number, second = node.storage.take(ipc.Checkpoint)
    assert second.startswith("backup-x-")
    assert second != first
    node.storage.send(ipc.CheckpointReply, number, True, second, 7, 5)
    assert (await task).name == second


@scripted
async def test_without_an_answer_of_storage_it_is_unavailable(node: ScriptedNode) -> None:
    task = await ask(node)
    await confirm(node, 7)
    node.storage.take(ipc.Checkpoint)
    node.later(61_000)
    assert isinstance(await failure_of(task), Unavailable)


@scripted
async def test_a_stray_answer_is_counted(node: ScriptedNode) -> None:
    node.storage.send(ipc.CheckpointReply, 99, True, "backup-y-99", 7, 5)
    assert node.counters.stray == 1


# The checkpoint directories.


class Source:
    """A fake gateway that creates its checkpoints in `directory`."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.failure: Exception | None = None

    async def checkpoint(self, name: str, timeout_ms: int, *, is_stale: bool) -> CheckpointInfo:  # noqa: ARG002
        backup = write_checkpoint(self.directory / f"{name}-1")
        if self.failure is not None:
            raise self.failure
        return CheckpointInfo(f"{name}-1", backup.index, backup.revision)

    async def members(self, *, is_stale: bool) -> dict[str, Any]:
        assert is_stale
        return {"cluster_id": "ab" * 16}


@pytest.fixture
def source(tmp_path: Path) -> Source:
    return Source(tmp_path / "checkpoints")


def run(coroutine: Coroutine[Any, Any, None]) -> None:
    asyncio.run(coroutine)


def names_in(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir())


def wait_until_only(directory: Path, *names: str) -> None:
    wait_until(lambda: names_in(directory) == sorted(names), f"{directory} holds {names} only")


def test_the_manifest_records_its_origin(source: Source) -> None:
    async def test() -> None:
        backup = await BackupManager(source, source.directory, 0).begin()
        assert backup.manifest.cluster_id == "ab" * 16
        assert backup.manifest.created.endswith("Z")
        assert backup.manifest.version
        backup.close()

    run(test())


def test_two_backups_at_a_time_and_deleting_the_directory_frees_a_slot(source: Source) -> None:
    async def test() -> None:
        owner = BackupManager(source, source.directory, 0)
        first, second = await owner.begin(), await owner.begin()
        with pytest.raises(Busy):
            await owner.begin()
        first.close()
        first.close()
        wait_until(lambda: len(names_in(source.directory)) == 1, "its directory is deleted")
        wait_until(lambda: len(owner._names) == 1, "its place is free")
        third = await owner.begin()
        assert b"".join(third.chunks())
        third.close()
        second.close()
        owner.close()
        assert names_in(source.directory) == []

    run(test())


def test_startup_deletes_leftovers_but_not_unrelated_files(source: Source) -> None:
    for name in ("backup-0123-4", "peer-2", "making.backup-77-1"):
        write_checkpoint(source.directory / name)

    async def test() -> None:
        owner = BackupManager(source, source.directory, 0)
        wait_until_only(source.directory, "peer-2", "making.backup-77-1")
        backup = await owner.begin()
        # Storage finished this checkpoint after its request had timed out.
        write_checkpoint(source.directory / "backup-late-9")
        other = await owner.begin()
        assert "backup-late-9" not in names_in(source.directory)
        assert len(names_in(source.directory)) == 4
        backup.close()
        other.close()
        owner.close()
        assert names_in(source.directory) == ["making.backup-77-1", "peer-2"]

    run(test())


@pytest.mark.parametrize("fault", ["the source fails", "no manifest", "a damaged manifest"])
def test_nothing_is_left_of_a_backup_that_could_not_begin(source: Source, fault: str) -> None:
    class Faulty(Source):
        async def checkpoint(self, name: str, timeout_ms: int, *, is_stale: bool) -> CheckpointInfo:
            backup = await super().checkpoint(name, timeout_ms, is_stale=is_stale)
            manifest = self.directory / backup.name / "manifest.json"
            manifest.unlink() if fault == "no manifest" else manifest.write_text("{}")
            return backup

    async def test() -> None:
        faulty = Source(source.directory) if fault == "the source fails" else Faulty(source.directory)
        faulty.failure = Unavailable("no leader") if fault == "the source fails" else None
        owner = BackupManager(faulty, source.directory, 0)
        with pytest.raises(Unavailable):
            await owner.begin()
        owner.close()
        assert names_in(source.directory) == []
        assert not owner._names

    run(test())


def test_an_abandoned_checkpoint_is_deleted_soon_after_it_finishes(source: Source) -> None:
    """Promise: an abandoned checkpoint is deleted soon, and not only at the next backup, which may be a day later.

    Planted bug: only `begin` looks for leftover checkpoints.
    """

    async def test() -> None:
        began_ns, interval_ns = monotonic_ns(), backups.SWEEP_INTERVAL_S * NS_PER_S
        owner = BackupManager(source, source.directory, 0)
        owner._sweeping.result()
        backup = await owner.begin()
        write_checkpoint(source.directory / "backup-late-9")
        owner.sweep(began_ns + interval_ns - NS_PER_S)
        assert len(names_in(source.directory)) == 2
        owner.sweep(monotonic_ns() + interval_ns)
        wait_until(lambda: len(names_in(source.directory)) == 1, "it is deleted")
        assert "backup-late-9" not in names_in(source.directory)
        backup.close()
        owner.close()

    assert backups.SWEEP_INTERVAL_S < 60
    run(test())


def test_without_any_checkpoint_there_is_nothing_to_delete(tmp_path: Path) -> None:
    BackupManager(Source(tmp_path), tmp_path / "checkpoints", 0).close()


# The stream.


def sealed(directory: Path, size_bytes: int) -> tuple[Manifest, list[str]]:
    return write_checkpoint(directory, {"000001.sst": b"x" * size_bytes}), []


def test_a_truncated_file_is_not_padded(tmp_path: Path) -> None:
    """Promise: a file that is shorter than its manifest entry causes an error, instead of being padded."""
    manifest, _ = sealed(tmp_path / "made", 5_000)
    (tmp_path / "made" / "000001.sst").write_bytes(b"x" * 4_999)
    with pytest.raises(IoFailed, match="1 bytes shorter"):
        b"".join(Backup(tmp_path / "made", manifest, lambda: None).chunks())


@pytest.mark.long
@pytest.mark.parametrize(
    ("rate_bytes_per_s", "is_sent"), [(2 * limits.MIB, True), (limits.BACKUP_RATE_BYTES_MIN // 2, False)]
)
def test_a_very_slow_client_is_dropped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rate_bytes_per_s: int, is_sent: bool
) -> None:
    """Promise: a client cannot keep a checkpoint forever by reading very slowly.

    Planted bug: the stream continues for as long as the client reads anything.
    """
    seconds = 0.0
    monkeypatch.setattr(backups, "monotonic_ns", lambda: int(seconds * NS_PER_S))
    monkeypatch.setattr(backups, "SLOW_CLIENT_GRACE_S", 3)
    monkeypatch.setattr(backups, "CHUNK_BYTES", limits.MIB // 5)
    manifest, _ = sealed(tmp_path / "made", 8 * limits.MIB)
    sent_bytes = 0
    with contextlib.nullcontext() if is_sent else pytest.raises(Unavailable, match="too slow: it read only"):
        for chunk in Backup(tmp_path / "made", manifest, lambda: None).chunks():
            sent_bytes += len(chunk)
            seconds = sent_bytes / rate_bytes_per_s
    assert is_sent or backups.SLOW_CLIENT_GRACE_S <= seconds < backups.SLOW_CLIENT_GRACE_S + 0.5


def test_a_full_disk_ends_it(tmp_path: Path) -> None:
    """Promise: a backup is aborted, which frees its checkpoint, when the node runs low on disk space."""
    manifest, _ = sealed(tmp_path / "made", 5_000)
    chunks = Backup(tmp_path / "made", manifest, lambda: None, reserve_bytes=1 << 60).chunks()
    with pytest.raises(Unavailable, match=r"disk\.reserve_bytes"):
        next(chunks)


BACKUP = b"POST /cluster/backup HTTP/1.1\r\nHost: x\r\n\r\n"


class TruncatingNode(LoopNode):
    """A node that overwrites the only file of its checkpoint, and records when the backup is closed."""

    def __init__(self, content: bytes, directory: Path) -> None:
        super().__init__()
        self.content = content
        self.directory = directory
        self.is_released = False

    async def backup(self, *, is_stale: bool) -> Backup:  # noqa: ARG002
        manifest = write_checkpoint(self.directory, {"000001.sst": self.content})
        (self.directory / "000001.sst").write_bytes(b"short")
        return Backup(self.directory, manifest, self._on_release)

    def _on_release(self) -> None:
        self.is_released = True


def test_a_broken_read_leaves_the_response_incomplete(tmp_path: Path) -> None:
    """The server closes the connection before it has sent Content-Length bytes, and releases the checkpoint."""
    node = TruncatingNode(b"x" * 5_000, tmp_path / "made")

    async def scenario() -> bytes:
        handler = handler_of(node)
        with MemoryConnection(handler.handle) as conversation:
            conversation.send(BACKUP)
            await asyncio.wait_for(conversation.client.ended.wait(), PATIENCE_S)
            return conversation.client.received

    head, _, body = asyncio.run(scenario()).partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 ")
    length = int(head.partition(b"content-length: ")[2].split()[0])
    assert 0 < len(body) < length
    assert node.is_released


@pytest.mark.parametrize("ending", ["whole", "gone", "never read", "broken"])
def test_flask_always_releases_the_checkpoint(tmp_path: Path, ending: str) -> None:
    """Promise: the checkpoint is released under any WSGI server, since it must call close() on the response (PEP
    3333).
    """
    node = TruncatingNode(b"short" if ending != "broken" else b"x" * 5_000, tmp_path / "made")
    environ = EnvironBuilder("/cluster/backup", method="POST").get_environ()
    chunks = create_app(BlockingService(node))(environ, lambda *_: lambda _data: None)
    assert not node.is_released
    try:
        if ending == "gone":
            assert next(iter(chunks))
        elif ending != "never read":
            with pytest.raises(IoFailed) if ending == "broken" else contextlib.nullcontext():
                b"".join(chunks)
    finally:
        chunks.close()  # type: ignore[attr-defined]
    assert node.is_released


def test_a_client_disconnect_cancels_the_checkpoint_in_progress() -> None:
    """Planted bug: an abandoned checkpoint continues for many minutes, and occupies one of the two backup slots."""
    ended: list[str] = []

    class Slow(LoopNode):
        async def backup(self, *, is_stale: bool) -> Backup:  # noqa: ARG002
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                ended.append("cancelled")
                raise
            raise AssertionError

    async def scenario() -> None:
        handler = handler_of(Slow())
        with MemoryConnection(handler.handle) as conversation:
            conversation.send(BACKUP)
            await turns()
            assert ended == []
        await turns()
        assert (ended, conversation.client.received) == (["cancelled"], b"")

    asyncio.run(scenario())


def test_nothing_is_read_for_a_client_that_is_gone() -> None:
    """Planted bug: the backup is read to the end after its client has disconnected."""
    read: list[int] = []

    class Counting(LoopNode):
        async def backup(self, *, is_stale: bool) -> Backup:
            created = await super().backup(is_stale=is_stale)
            chunks = created.chunks
            created.chunks = lambda: (read.append(len(chunk)) or chunk for chunk in chunks())  # type: ignore[method-assign, func-returns-value]
            return created

    async def scenario() -> None:
        client = SlowTransport()
        node = Counting()
        node.backends.files = {"000001.sst": bytes(64 * backups.CHUNK_BYTES)}
        handler = handler_of(node)
        with MemoryConnection(handler.handle, client=client) as conversation:
            conversation.send(BACKUP)
            for _ in range(8):
                assert await asyncio.wait_for(client.take(), PATIENCE_S)
        await turns()
        await handler.drain()

    asyncio.run(scenario())
    assert 7 <= len(read) <= 10


@pytest.mark.system
class TestRealServer:
    @pytest.fixture
    def own(self, request: pytest.FixtureRequest) -> Iterator[ApiServer]:
        """A test may pass settings as the fixture's parameter."""
        server = ApiServer(**getattr(request, "param", {}))
        server.backends.files = {"000001.sst": bytes(32 * limits.MIB)}  # This exceeds any socket buffer.
        try:
            yield server.wait_until_up()
        finally:
            server.close()

    def begin(self, server: ApiServer) -> socket.socket:
        client = server.connect()
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 * limits.KIB)
        client.sendall(b"POST /cluster/backup HTTP/1.1\r\nHost: x\r\n\r\n")
        assert client.recv(1_000).startswith(b"HTTP/1.1 200")
        assert len(names_in(server.node.checkpoints_dir)) >= 1
        return client

    def test_a_client_that_vanishes_leaves_nothing_behind(self, own: ApiServer) -> None:
        self.begin(own).close()
        wait_until_only(own.node.checkpoints_dir)

    def test_a_client_that_does_not_read_does_not_delay_others(self, own: ApiServer) -> None:
        """Promise: memory is limited to the connection's buffer, and the event loop is not blocked."""
        with self.begin(own), self.begin(own):
            refused = own.request("POST", "/cluster/backup")
            assert (refused.status, refused.json["code"]) == (429, "busy")
            assert own.request("GET", "/health/live").status == 200
            assert own.request("GET", "/key/k").status == 404

    @pytest.mark.parametrize("own", [{"body_timeout_ms": 3_000}], indirect=True, ids=["3 s"])
    def test_a_client_that_does_not_read_is_cut_off(self, own: ApiServer) -> None:
        with self.begin(own), self.begin(own):
            wait_until_only(own.node.checkpoints_dir)
        own.backends.reset()  # The next backup is small, so that its client is not cut off too.
        wait_until(lambda: own.request("POST", "/cluster/backup").status == 200, "the places are free again")

    def test_a_shutdown_ends_the_backup_and_leaves_no_checkpoint(self, own: ApiServer) -> None:
        with self.begin(own):
            assert own.stop() == 0
        wait_until_only(own.node.checkpoints_dir)

    def test_without_a_checkpoint_the_answer_says_why(self, own: ApiServer) -> None:
        own.backends.checkpoint_fault = "less than 64 MiB are free on the disk"
        reply = own.request("POST", "/cluster/backup")
        assert reply.status == 503
        assert "less than 64 MiB are free" in json.loads(reply.body)["detail"]
        shutil.rmtree(own.node.checkpoints_dir, ignore_errors=True)
