"""A received snapshot replaces the database atomically."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.storage.databases import entry, open_engine, received_state, sst_files
from tests.storage.harness import PATIENCE_MS, StorageNode
from vaultdb.errors import CorruptData, ExitCode
from vaultdb.kv import commands
from vaultdb.kv.machine import AppliedPosition
from vaultdb.runtime.checkpoint import MANIFEST_NAME
from vaultdb.storage.snapshots import installation
from vaultdb.wire import ipc

NEVER_MS = 3_600_000
ENTRIES = [
    entry(
        commands.put([(b"key%03d" % (number % 97), b"value%d" % number)]),
        commands.delete([b"key%03d" % (number % 13)]),
        stamp_ms=number,
        origin=1,
    )
    for number in range(400)
]
RECEIVED_INDEX = 300
STEPS = ["install.begun", "install.moved_away", "install.moved_in", "install.durable", "install.deleting",
         "install.deleted", "install.confirmed"]  # fmt: skip


@pytest.fixture
def node() -> Iterator[StorageNode]:
    storage = StorageNode(flush_interval_ms=NEVER_MS)
    yield storage
    storage.close()


def receive_state(node: StorageNode, name: str = "s1") -> None:
    received_state(node.node.received_dir / name, ENTRIES[:RECEIVED_INDEX], scratch=node.directory / f"scratch-{name}")


def apply(node: StorageNode, first: int, last: int) -> None:
    node.consensus.stream(first, ENTRIES[first - 1 : last])
    node.consensus.expect_applied(last)


def leftovers(node: StorageNode) -> list[str]:
    """Return the names of the files that an installation has left behind in the data directory."""
    found = {path.name for path in node.node.data_dir.iterdir()} - {"db", "received", "log", "lock"}
    received = {path.name for path in node.node.received_dir.iterdir()}
    return sorted(found | received | {name for name in (MANIFEST_NAME,) if (node.node.database_dir / name).exists()})


@pytest.fixture(scope="module")
def reference_digest() -> Iterator[list[object]]:
    """The digest of a replica that has applied every entry and never installed a snapshot."""
    storage = StorageNode(flush_interval_ms=NEVER_MS)
    try:
        storage.start()
        apply(storage, 1, len(ENTRIES))
        yield storage.api.digest()
    finally:
        storage.close()


@pytest.mark.system
def test_a_replica_that_was_given_a_state_equals_one_that_was_not(
    node: StorageNode, reference_digest: list[object]
) -> None:
    """The process keeps running, but replaces its engine, cache and sockets, so previously cached values are not
    served.

    Planted bug: the cache is kept, so key080 is returned with its old value.
    """
    node.start()
    apply(node, 1, 100)
    before = node.api.values(node.api.read(b"key080"))
    receive_state(node)
    assert node.child is not None
    pid = node.child.pid
    node.consensus.order(ipc.Install, "s1", RECEIVED_INDEX)
    assert node.consensus.expect_subscription() == [RECEIVED_INDEX, RECEIVED_INDEX]
    assert (node.child.pid, node.child.poll()) == (pid, None)
    after = node.api.values(node.api.read(b"key080"))
    assert (before[0], after[0]) == (100, RECEIVED_INDEX)
    assert before[2] != after[2]
    apply(node, RECEIVED_INDEX + 1, len(ENTRIES))
    assert node.api.digest() == reference_digest
    assert leftovers(node) == []
    node.kill()
    assert node.start() == [RECEIVED_INDEX, RECEIVED_INDEX]


@pytest.mark.system
@pytest.mark.parametrize("index", [RECEIVED_INDEX, 100])
def test_a_state_that_is_not_ahead_changes_nothing(node: StorageNode, index: int) -> None:
    node.start()
    apply(node, 1, RECEIVED_INDEX)
    node.consensus.order(ipc.Install, "is-not-even-there", index)
    assert node.consensus.expect_subscription() == [RECEIVED_INDEX, 0]
    assert node.api.values(node.api.read(b"nothing")) == [RECEIVED_INDEX, node.api.status()["revision"], [None]]


@pytest.mark.long
@pytest.mark.system
@pytest.mark.parametrize("step", STEPS)
def test_killed_at_any_step_it_comes_up_with_the_old_state_or_the_new(
    node: StorageNode, step: str, reference_digest: list[object]
) -> None:
    """In either case, the state is complete, the subscription reports its index, and the replica reaches the same final
    state. Only the received snapshot may be left over, if it was not installed. Consensus then requests the
    installation again.
    """
    node.start(dies_at=step)
    apply(node, 1, 100)
    receive_state(node)
    node.consensus.order(ipc.Install, "s1", RECEIVED_INDEX)
    assert node.ended()[0] == -signal.SIGKILL
    node.consensus.forget()
    applied, flushed = node.start()
    assert applied == flushed
    assert applied in (100, RECEIVED_INDEX), "RocksDB flushes what it closes"
    if applied != RECEIVED_INDEX:
        assert step in ("install.begun", "install.moved_away")
        assert leftovers(node) == ["s1"]
        node.consensus.order(ipc.Install, "s1", RECEIVED_INDEX)
        assert node.consensus.expect_subscription() == [RECEIVED_INDEX, RECEIVED_INDEX]
    assert leftovers(node) == []
    apply(node, RECEIVED_INDEX + 1, len(ENTRIES))
    assert node.api.digest() == reference_digest


@pytest.mark.long
@pytest.mark.system
def test_killed_while_the_old_state_is_put_back(node: StorageNode) -> None:
    """The process crashes twice, the second time while it recovers from the first crash."""
    node.start(dies_at="install.durable")
    apply(node, 1, 100)
    receive_state(node)
    node.consensus.order(ipc.Install, "s1", RECEIVED_INDEX)
    assert node.ended()[0] == -signal.SIGKILL
    node.consensus.forget()
    node.launch(dies_at="install.deleting")
    assert node.ended()[0] == -signal.SIGKILL
    node.consensus.forget()
    assert node.start() == [RECEIVED_INDEX, RECEIVED_INDEX]
    assert leftovers(node) == []


@pytest.mark.long
@pytest.mark.system
def test_two_states_one_after_the_other(node: StorageNode, reference_digest: list[object]) -> None:
    node.start()
    receive_state(node)
    received_state(node.node.received_dir / "s2", ENTRIES, scratch=node.directory / "scratch-s2")
    node.consensus.order(ipc.Install, "s1", RECEIVED_INDEX)
    assert node.consensus.expect_subscription()[0] == RECEIVED_INDEX
    node.consensus.order(ipc.Install, "s2", len(ENTRIES))
    assert node.consensus.expect_subscription()[0] == len(ENTRIES)
    assert node.api.digest() == reference_digest
    assert leftovers(node) == []


@pytest.mark.long
@pytest.mark.system
def test_waiting_requests_are_resent_after_an_installation(node: StorageNode) -> None:
    """The api loses its connection, as in a restart of storage, and resends its request. No request is answered
    twice.
    """
    node.start()
    node.api.read(b"key080", min_index=RECEIVED_INDEX)
    assert node.api.status()["counters"]["reads_waiting"] == 1
    monitor = node.api.socket.get_monitor_socket()
    receive_state(node)
    node.consensus.order(ipc.Install, "s1", RECEIVED_INDEX)
    assert node.consensus.expect_subscription()[0] == RECEIVED_INDEX
    assert monitor.poll(PATIENCE_MS), "the connection breaks"
    assert node.api.values(node.api.read(b"key080", min_index=RECEIVED_INDEX))[0] == RECEIVED_INDEX
    node.api.socket.disable_monitor()


@pytest.mark.long
@pytest.mark.system
@pytest.mark.parametrize("damage", ["no manifest", "no file", "short file", "another index", "outside"])
def test_an_invalid_received_state_is_refused_and_the_database_is_kept(node: StorageNode, damage: str) -> None:
    node.start()
    apply(node, 1, 10)
    receive_state(node)
    directory = node.node.received_dir / "s1"
    name, index = "s1", RECEIVED_INDEX
    if damage == "no manifest":
        (directory / MANIFEST_NAME).unlink()
    elif damage == "no file":
        sst_files(directory)[0].unlink()
    elif damage == "short file":
        sst_files(directory)[0].write_bytes(b"1")
    elif damage == "another index":
        index += 1
    else:
        name = "../received/s1"
    node.consensus.order(ipc.Install, name, index)
    code, written = node.ended()
    assert code == ExitCode.CORRUPT_DATA, written
    node.consensus.forget()
    assert node.start()[0] in (0, 10)


@pytest.mark.long
@pytest.mark.system
def test_a_state_that_is_not_there_any_more_is_asked_for_again(node: StorageNode) -> None:
    """By the time the INSTALL message arrived, consensus had replaced or removed the snapshot. Storage subscribes again
    so that consensus can decide anew, but only a limited number of times.

    Planted bug: this is treated as damage, so the node stays down until it is rebuilt.
    """
    node.start()
    apply(node, 1, 10)
    node.consensus.order(ipc.Install, "s0", RECEIVED_INDEX)
    assert node.consensus.expect_subscription()[0] == 10
    receive_state(node)
    node.consensus.order(ipc.Install, "s1", RECEIVED_INDEX)
    assert node.consensus.expect_subscription()[0] == RECEIVED_INDEX
    for _ in range(30):
        node.consensus.order(ipc.Install, "s2", RECEIVED_INDEX + 1)
    code, written = node.ended()
    assert code == ExitCode.CORRUPT_DATA, written
    assert "it is missing" in written


def test_a_state_that_is_not_what_its_manifest_says_is_noticed(tmp_path: Path) -> None:
    """Planted bug: the position is not compared with the manifest, so the entries after the manifest's index would be
    applied to a different state.
    """
    received_state(tmp_path / "db", ENTRIES[:5], scratch=tmp_path / "scratch")
    engine = open_engine(tmp_path / "db")
    position = engine.position()
    with pytest.raises(CorruptData, match="its manifest says"):
        installation.confirm(tmp_path / "db", position._replace(applied_index=4))
    installation.confirm(tmp_path / "db", position)
    installation.confirm(tmp_path / "db", AppliedPosition(9, 9, 9))  # Once confirmed, any position is accepted.
    engine.close()


def test_a_manifest_left_in_a_database_is_harmless(tmp_path: Path) -> None:
    received_state(tmp_path / "db", ENTRIES[:50], scratch=tmp_path / "scratch")
    for _ in range(2):
        engine = open_engine(tmp_path / "db")
        assert engine.position().applied_index == 50
        engine.write({b"more": (b"1" * 100_000, 99)}, engine.position())
        engine.flush()
        engine.close()
        assert (tmp_path / "db" / MANIFEST_NAME).exists()
