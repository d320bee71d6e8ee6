"""The storage process creates complete checkpoints at an exact index, while it keeps serving requests."""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from unittest import mock

import pytest
from msgspec.structs import astuple

from tests.processes import PATIENCE_S, wait_until
from tests.storage.databases import SMALL, FullDisk, entry, open_engine, plenty_of_room
from tests.storage.harness import StorageNode
from vaultdb.errors import CorruptData, IoFailed
from vaultdb.kv import commands
from vaultdb.kv.machine import AppliedPosition
from vaultdb.runtime import checkpoint
from vaultdb.runtime.checkpoint import Manifest, seal
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.storage.db import tuning
from vaultdb.storage.db.disk_space import DiskSpace
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.flusher import Flusher
from vaultdb.storage.integrity.digest import StateDigest
from vaultdb.storage.snapshots import checkpoints
from vaultdb.storage.snapshots.checkpoints import CheckpointMaker, CheckpointRequest, remove_unfinished
from vaultdb.wire import ipc

pytestmark = pytest.mark.sources

NEVER_MS = 3_600_000


class CheckpointHarness:
    """An engine with its flusher and checkpoint maker. The test drives the event loop."""

    def __init__(self, directory: Path, disk_space: DiskSpace) -> None:
        self.directory = directory
        self.engine = open_engine(directory / "db")
        self.flusher = Flusher(self.engine, SMALL, disk_space)
        self.checkpoints = CheckpointMaker(directory / "checkpoints", "local", 3, self.engine, self.flusher, disk_space)
        self.answers: list[ipc.CheckpointReply] = []

    def request(self, name: str, batch: int = 1) -> None:
        self.checkpoints.submit(CheckpointRequest(7, batch, name, self.answers.append))

    def turn(self) -> None:
        self.flusher.poll(monotonic_ns())
        self.checkpoints.advance()

    def turn_until_answered(
        self, answers: int = 1, meanwhile: Callable[[], None] = lambda: None
    ) -> ipc.CheckpointReply:
        def is_answered() -> bool:
            meanwhile()
            self.turn()
            return len(self.answers) >= answers

        wait_until(is_answered, "the checkpoint is answered")
        return self.answers[-1]

    def close(self) -> None:
        self.checkpoints.close()
        self.flusher.abandon()
        self.engine.close()


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[CheckpointHarness]:
    harness = CheckpointHarness(tmp_path, plenty_of_room(tmp_path))
    yield harness
    harness.close()


def names(directory: Path) -> list[str]:
    return sorted(path.name for path in directory.iterdir()) if directory.exists() else []


def test_an_empty_database_has_a_checkpoint_too(harness: CheckpointHarness) -> None:
    harness.request("first")
    assert harness.turn_until_answered() == ipc.CheckpointReply(7, 1, True, "first", 0, 0)
    directory = harness.directory / "checkpoints" / "first"
    checkpoint.verify(directory, checkpoint.load(directory))
    assert directory.parent.stat().st_mode & 0o777 == 0o700, "everybody can read all data"
    copy = open_engine(directory)
    assert copy.position() == AppliedPosition(0, 0, 0)
    copy.close()


def test_the_reported_position_is_exactly_that_of_the_checkpoint(harness: CheckpointHarness) -> None:
    """Writes continue throughout.

    Planted bug: the reply gives the position at which the checkpoint was requested, so entries would be applied twice.
    """
    index = 0

    def write() -> None:
        nonlocal index
        index += 1
        harness.engine.write({b"k%d" % (index % 100): (bytes(500), index)}, AppliedPosition(index, index, index))

    for number in range(5):
        harness.request(f"c{number}", batch=number)
        answer = harness.turn_until_answered(number + 1, write)
        assert (answer.batch, answer.made, answer.name) == (number, True, f"c{number}")
        directory = harness.directory / "checkpoints" / f"c{number}"
        manifest = checkpoint.load(directory)
        checkpoint.verify(directory, manifest)
        assert (manifest.cluster, manifest.node) == ("local", 3)
        copy = open_engine(directory)
        assert copy.position() == AppliedPosition(manifest.index, manifest.revision, manifest.clock_ms)
        assert [manifest.index, manifest.revision] == [answer.index, answer.revision]
        copy.close()
    assert index > 10, "writes went on meanwhile"


@pytest.mark.long
def test_nearly_everything_is_flushed_before_the_loop_blocks(
    harness: CheckpointHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: there is no flush before the checkpoint, which then blocks the event loop to flush the whole
    memtable.
    """
    unflushed: list[int] = []
    make = Engine.checkpoint

    def watched(engine: Engine, path: Path) -> AppliedPosition:
        unflushed.append(engine.memtable_bytes)
        return make(engine, path)

    monkeypatch.setattr(Engine, "checkpoint", watched)
    harness.engine.write({b"%d" % number: (bytes(1_000), 1) for number in range(20_000)}, AppliedPosition(1, 1, 1))
    harness.request("one")
    harness.turn_until_answered()
    assert len(unflushed) == 1
    assert unflushed[0] < 64 * 1024


def test_a_checkpoint_does_not_start_while_it_would_wait_for_compactions(
    harness: CheckpointHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """RocksDB blocks a checkpoint until level 0 has room for another file.

    Planted bug: the process blocks too, is killed for missing its heartbeats, and gets the same request after its
    restart.
    """
    files = tuning.LEVEL0_FILES_SLOW - 1
    monkeypatch.setattr(Engine, "_property", lambda _self, name: files if name == "num-files-at-level0" else 0)
    harness.engine.auto_compaction = True
    harness.engine.write({b"k": (b"v", 1)}, AppliedPosition(1, 1, 1))
    harness.request("one")

    def is_flushed() -> bool:
        harness.turn()
        return harness.flusher.flushed_index == 1

    wait_until(is_flushed, "the flush before it")
    harness.turn()
    assert names(harness.directory / "checkpoints") == []
    files -= 1
    assert harness.turn_until_answered().made


def test_several_are_made_one_after_the_other_and_too_many_are_refused(harness: CheckpointHarness) -> None:
    for number in range(checkpoints._REQUESTS_MAX + 1):
        harness.request(f"c{number}", batch=number)
    assert harness.answers == [
        ipc.CheckpointReply(7, 8, False, "8 checkpoints are already waiting; try again later", 0, 0)
    ]
    harness.turn_until_answered(checkpoints._REQUESTS_MAX + 1)
    assert [[answer.batch, answer.made, answer.name] for answer in harness.answers[1:]] == [
        [number, True, f"c{number}"] for number in range(8)
    ]
    assert names(harness.directory / "checkpoints") == [f"c{number}" for number in range(8)]
    assert harness.checkpoints.statistics()["made_total"] == 8


@pytest.mark.parametrize("name", ["", "..", "../up", "a/b", "a.b", "making.x", "x" * 200])
def test_only_plain_names_are_taken(harness: CheckpointHarness, name: str) -> None:
    harness.request(name)
    assert harness.answers[0].made is False
    assert "not a valid checkpoint name" in harness.answers[0].name
    assert not harness.checkpoints.busy


def test_a_name_is_used_once(harness: CheckpointHarness) -> None:
    harness.request("one")
    harness.turn_until_answered()
    harness.request("one", batch=2)
    assert astuple(harness.turn_until_answered(2))[2:] == (False, "a checkpoint named one already exists", 0, 0)
    checkpoint.load(harness.directory / "checkpoints" / "one")


def test_what_a_predecessor_left_unfinished_is_removed(tmp_path: Path) -> None:
    for name in ("peer-1", "making.peer-2", "making.peer-3.tmp"):
        (tmp_path / name).mkdir()
        (tmp_path / name / "000012.sst").touch()
    remove_unfinished(tmp_path)
    assert names(tmp_path) == ["peer-1"]
    remove_unfinished(tmp_path / "not there")


@pytest.mark.parametrize("error", [IoFailed("No space left on device"), OSError(28, "No space left on device")])
def test_a_failure_is_answered_and_leaves_nothing(
    harness: CheckpointHarness, monkeypatch: pytest.MonkeyPatch, error: Exception
) -> None:
    def fail(_engine: Engine, path: Path) -> AppliedPosition:
        path.mkdir()
        (path / "000012.sst").touch()
        raise error

    with monkeypatch.context() as patch:
        patch.setattr(Engine, "checkpoint", fail)
        harness.request("one")
        answer = harness.turn_until_answered()
    assert answer.made is False
    assert "No space left on device" in answer.name
    assert [answer.index, answer.revision] == [0, 0]
    assert names(harness.directory / "checkpoints") == []
    harness.request("one", batch=2)
    assert harness.turn_until_answered(2).made is True


def test_a_failure_to_seal_is_answered_and_leaves_nothing(
    harness: CheckpointHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_arguments: object) -> None:
        raise OSError(28, "No space left on device", "manifest.json.new")

    with monkeypatch.context() as patch:
        patch.setattr(checkpoint, "write", fail)
        harness.request("one")
        answer = harness.turn_until_answered()
    assert astuple(answer)[2:] == (False, "manifest.json.new: No space left on device", 0, 0)
    assert names(harness.directory / "checkpoints") == []


def test_closing_does_not_wait_for_slow_hashing(harness: CheckpointHarness, monkeypatch: pytest.MonkeyPatch) -> None:
    """A shutdown has a deadline. An abandoned checkpoint has no manifest, and is removed at the next start.

    Planted bug: `close` waits until the checkpoint is sealed.
    """
    hashing, resume = threading.Event(), threading.Event()

    def slow(directory: Path, manifest: Manifest, *, on_bytes: Callable[[int], None]) -> Manifest:
        hashing.set()
        assert resume.wait(PATIENCE_S)
        return seal(directory, manifest, on_bytes=on_bytes)

    monkeypatch.setattr(checkpoints, "seal", slow)
    harness.engine.write({b"a": (b"1", 1)}, AppliedPosition(1, 1, 1))
    harness.request("one")
    while not hashing.is_set():
        harness.turn()
    harness.checkpoints._closed.set()
    resume.set()
    harness.checkpoints.close()
    assert names(harness.directory / "checkpoints") == ["making.one"]
    assert not (harness.directory / "checkpoints" / "making.one" / checkpoint.MANIFEST_NAME).exists()
    remove_unfinished(harness.directory / "checkpoints")
    assert names(harness.directory / "checkpoints") == []


def test_corruption_is_raised_instead_of_reported_as_a_failed_checkpoint(
    harness: CheckpointHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(_engine: Engine, _path: Path) -> AppliedPosition:
        raise CorruptData("000012.sst")

    monkeypatch.setattr(Engine, "checkpoint", fail)
    harness.request("one")
    with pytest.raises(CorruptData):
        harness.turn_until_answered()


def test_without_room_it_is_refused_at_once(tmp_path: Path) -> None:
    harness = CheckpointHarness(tmp_path, FullDisk(tmp_path, 1_000))
    harness.engine.write({b"a": (b"1", 1)}, AppliedPosition(1, 1, 1))
    harness.request("one")
    reason = "free disk space is below disk.reserve_bytes; free some space"
    assert astuple(harness.turn_until_answered())[2:] == (False, reason, 0, 0)
    assert harness.flusher.flushed_index == 0
    harness.close()


# Tests of a real storage process, through its sockets.


@pytest.fixture
def node() -> Iterator[StorageNode]:
    storage = StorageNode(flush_interval_ms=NEVER_MS)
    yield storage
    storage.close()


ENTRIES = [
    entry(commands.put([(b"key%d" % (number % 50), bytes(200))]), stamp_ms=number, origin=1) for number in range(1, 201)
]


@pytest.mark.system
def test_api_and_consensus_can_each_request_a_checkpoint_and_get_a_reply(node: StorageNode) -> None:
    node.start()
    node.consensus.stream(1, ENTRIES[:100])
    node.consensus.expect_applied(100)
    batch = node.api.request(ipc.Checkpoint, "backup-1")
    assert node.api.expect(ipc.CheckpointReply) == [batch, True, "backup-1", 100, 100]
    node.consensus.order(ipc.Checkpoint, 99, 5, "peer-2")
    assert node.consensus.checkpoint_reply() == [True, "peer-2", 100, 100]
    node.consensus.stream(101, ENTRIES[100:])
    node.consensus.expect_applied(200)
    assert node.api.status()["checkpoints"]["made_total"] == 2
    applied, _, keys, hexdigest = digest_of(node.node.checkpoints_dir / "backup-1")
    assert (applied, keys) == (100, 50)
    assert hexdigest == digest_of(node.node.checkpoints_dir / "peer-2")[3]


def digest_of(directory: Path) -> tuple[int, int, int, str]:
    engine = open_engine(directory)
    digest = StateDigest(engine)
    while not digest.advance():
        pass
    engine.close()
    return digest.position.applied_index, digest.position.revision, digest.keys, digest.hexdigest()


@pytest.mark.long
@pytest.mark.system
@pytest.mark.parametrize("step", ["checkpoint.made", "checkpoint.hashed", "checkpoint.sealed", "checkpoint.finished"])
def test_killed_at_any_step_there_is_a_whole_checkpoint_or_none(node: StorageNode, step: str) -> None:
    node.start(dies_at=step)
    node.consensus.stream(1, ENTRIES)
    node.consensus.expect_applied(200)
    node.consensus.order(ipc.Checkpoint, 99, 5, "peer-2")
    assert node.ended()[0] == -signal.SIGKILL
    node.consensus.forget()
    node.start()
    found = names(node.node.checkpoints_dir)
    assert found == (["peer-2"] if step == "checkpoint.finished" else [])
    if found:
        directory = node.node.checkpoints_dir / "peer-2"
        checkpoint.verify(directory, checkpoint.load(directory))


def test_a_checkpoint_is_made_even_if_the_flushes_never_catch_up(harness: CheckpointHarness, monkeypatch) -> None:
    monkeypatch.setattr(Engine, "memtable_bytes", checkpoints._UNFLUSHED_BYTES_MAX + 1)
    with mock.patch.object(harness.flusher, "request_flush", wraps=harness.flusher.request_flush) as request_flush:
        harness.request("busy")
        assert harness.turn_until_answered().made
    assert request_flush.call_count == checkpoints._FLUSHES_MAX
