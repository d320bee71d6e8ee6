"""Tests of snapshot transfers between two nodes, with real sockets, threads and files."""

from __future__ import annotations

import errno
import os
import random
import threading
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.certificates import security_in
from tests.consensus.snapshot_nodes import RECEIVER, ReceivingNode, SendingNode, introduction, two_nodes, until
from vaultdb import limits
from vaultdb.cluster.provisioning import credentials
from vaultdb.config import Config
from vaultdb.consensus import process
from vaultdb.consensus.peers.format import Fetch
from vaultdb.consensus.process import DataDisk
from vaultdb.consensus.snapshots import fetcher as snapshot_fetcher
from vaultdb.consensus.snapshots import format as snapshot_format
from vaultdb.consensus.snapshots import sender as snapshot_sender
from vaultdb.consensus.snapshots import store as snapshot_store
from vaultdb.consensus.snapshots.format import CHECKPOINT_PREFIX
from vaultdb.errors import BadRequest, CorruptData, IoFailed
from vaultdb.raft.state import Role
from vaultdb.runtime import checkpoint
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

pytestmark = pytest.mark.sources

RNG = random.Random(7)
FILES = {
    "000012.sst": RNG.randbytes(3 * limits.MIB + 17),
    "000013.sst": RNG.randbytes(limits.SNAPSHOT_PIECE_BYTES),
    "CURRENT": b"MANIFEST-000005\n",
    "EMPTY": b"",
}
TOTAL = sum(map(len, FILES.values()))


@pytest.fixture
def config(tmp_path: Path) -> Config:
    return two_nodes(tmp_path)


@pytest.fixture
def sending(config: Config) -> Iterator[SendingNode]:
    node = SendingNode(config)
    yield node
    node.close()


@pytest.fixture
def receiving(config: Config) -> Iterator[ReceivingNode]:
    node = ReceivingNode(config)
    yield node
    node.close()


def offered(sending: SendingNode, receiving: ReceivingNode, index: int = 50, files: dict[str, bytes] = FILES) -> str:
    """Create and offer a snapshot, and return its name. The receiver has not processed the offer yet."""
    until(lambda: RECEIVER in sending.bus.connected, sending, receiving)
    assert sending.snapshots.prepare(RECEIVER)
    path = sending.answer_checkpoint(index, files)
    assert sending.created[-1] == (RECEIVER, index)
    sending.offer()
    return path.name.removeprefix(CHECKPOINT_PREFIX)


def content(path: Path) -> dict[str, bytes]:
    return {file.name: file.read_bytes() for file in path.iterdir() if file.name != checkpoint.MANIFEST_NAME}


def test_the_raft_message_is_delivered_only_after_the_whole_snapshot(
    sending: SendingNode, receiving: ReceivingNode
) -> None:
    name = offered(sending, receiving)
    until(lambda: receiving.messages, sending, receiving)
    assert receiving.names() == [name]
    path = receiving.node.received_dir / name
    assert content(path) == FILES
    checkpoint.verify(path, checkpoint.load(path))
    assert [message.index for message in receiving.messages] == [50]
    assert sending.snapshots.transfers()[0]["bytes_total"] == TOTAL
    assert sending.snapshots.bytes_total == TOTAL, "nothing was sent twice"
    assert receiving.received.install(40, 60)
    assert receiving.to_storage == [ipc.Install(name, 50)]
    assert not receiving.received.install(51, 60)


def test_a_snapshot_is_transferred_between_nodes_with_keys(config: Config, tmp_path: Path) -> None:
    """Planted bug: the dedicated snapshot connection is not encrypted."""
    secure = replace(config, security=security_in(tmp_path / "keys"))
    credentials.generate(secure)
    sending, receiving = SendingNode(secure), ReceivingNode(secure)
    try:
        name = offered(sending, receiving)
        until(lambda: receiving.messages, sending, receiving)
        assert content(receiving.node.received_dir / name) == FILES
    finally:
        receiving.close()
        sending.close()


def test_an_installed_snapshot_is_deleted_on_both_sides(sending: SendingNode, receiving: ReceivingNode) -> None:
    """No files are left behind. Planted bug: also deleting a snapshot that storage has not installed yet."""
    name = offered(sending, receiving)
    until(lambda: receiving.messages, sending, receiving)
    receiving.received.prune(40, 60)
    assert receiving.names() == [name]
    receiving.received.prune(50, 60)
    assert receiving.names() == []
    sending.snapshots.clean_up(sending.now_ns)
    assert sending.snapshots.transfers(), "the receiver has not acknowledged it"
    assert sending.snapshots.needed_index == 50
    sending.raft.progress[RECEIVER].match_index = 50
    sending.now_ns += 2_000_000_000
    sending.snapshots.clean_up(sending.now_ns)
    assert sending.snapshots.needed_index is None
    assert [path.name for path in sending.node.checkpoints_dir.iterdir() if path.suffix != ".gone"] == []


@pytest.mark.parametrize("is_killed", [False, True])
def test_an_interrupted_receiver_resumes(
    sending: SendingNode, receiving: ReceivingNode, config: Config, is_killed: bool
) -> None:
    """A new receiver resumes in the same directory after a clean stop or a kill. Planted bug: starting over."""
    sending.before_piece = lambda fetch: fetch.offset < limits.MIB
    name = offered(sending, receiving)
    until(lambda: receiving.received.transfers() and receiving.received.transfers()[0]["bytes_done"] >= limits.MIB,
          sending, receiving)  # fmt: skip
    assert receiving.names() == [f"{name}.partial"]
    receiving.close()
    sending.before_piece = lambda _fetch: True
    sending.fetches.clear()
    if is_killed:
        (receiving.node.received_dir / f"{name}.partial" / "000012.sst").open("ab").write(b"not synced")
    sent = sending.snapshots.bytes_total
    again = ReceivingNode(config)
    try:
        assert again.names() == [f"{name}.partial"]
        sending.bus.connected.clear()
        until(lambda: RECEIVER in sending.bus.connected, sending, again)
        assert sending.snapshots.prepare(RECEIVER), "the same checkpoint serves again"
        sending.offer()
        until(lambda: again.messages, sending, again)
        assert content(again.node.received_dir / name) == FILES
        if not is_killed:
            assert min(fetch.offset for fetch in sending.fetches if fetch.file == 0) == limits.MIB
            assert sending.snapshots.bytes_total - sent == TOTAL - limits.MIB
    finally:
        again.close()


def test_lost_chunks_are_requested_again(
    sending: SendingNode, receiving: ReceivingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bug: waiting forever for a piece whose request was lost."""
    monkeypatch.setattr("vaultdb.consensus.snapshots.bulk._RETRY_AFTER_NS", 1)
    lost = iter([True] * 5)
    sending.before_piece = lambda fetch: fetch.offset < limits.MIB or not next(lost, False)
    name = offered(sending, receiving)
    until(lambda: receiving.messages, sending, receiving)
    assert content(receiving.node.received_dir / name) == FILES


def test_a_new_offer_replaces_the_previous_one(sending: SendingNode, receiving: ReceivingNode) -> None:
    """The second offer follows quickly, and identical files are not fetched again.

    Planted bug: running two transfers at once.
    """
    sending.before_piece = lambda fetch: fetch.file == 0
    offered(sending, receiving, 50)
    until(lambda: len(sending.fetches) > 13 and receiving.received.transfers()[0]["bytes_done"] > 3 * limits.MIB,
          sending, receiving)  # fmt: skip
    until(lambda: any(fetch.file == 1 for fetch in sending.fetches), sending, receiving)
    sending.log.base_index = 51
    sending.before_piece = lambda _fetch: True
    sent = sending.snapshots.bytes_total
    name = offered(sending, receiving, 70, FILES | {"000014.sst": b"new"})
    until(lambda: receiving.messages, sending, receiving)
    assert [message.index for message in receiving.messages] == [70]
    assert receiving.names() == [name]
    assert content(receiving.node.received_dir / name) == FILES | {"000014.sst": b"new"}
    assert sending.snapshots.bytes_total - sent < TOTAL - 3 * limits.MIB
    assert len(sending.snapshots.transfers()) == 1


def test_nothing_of_a_replaced_offer_is_sent(config: Config) -> None:
    """Planted bug: on a slow link, 2 MiB of obsolete prefetched pieces are sent first."""
    sending, receiving = SendingNode(config, bytes_per_s=4 * limits.MIB), ReceivingNode(config)
    try:
        offered(sending, receiving, 50, {"f": bytes(4 * limits.MIB)})
        until(lambda: len(sending.fetches) >= limits.SNAPSHOT_WINDOW_PIECES, sending, receiving)
        sending.log.base_index = 51
        offered(sending, receiving, 70, {"g": b"new"})
        until(lambda: receiving.messages, sending, receiving)
        assert sending.snapshots.bytes_total < limits.MIB
    finally:
        sending.close()
        receiving.close()


def test_a_repeated_offer_reuses_the_received_snapshot(sending: SendingNode, receiving: ReceivingNode) -> None:
    offered(sending, receiving)
    until(lambda: receiving.messages, sending, receiving)
    sending.fetches.clear()
    sending.offer(term=4)
    until(lambda: len(receiving.messages) == 2, sending, receiving)
    assert receiving.messages[-1].term == 4
    assert sending.fetches == []


def test_a_snapshot_completed_before_a_crash_is_not_fetched_again(
    sending: SendingNode, receiving: ReceivingNode, config: Config
) -> None:
    """The receiver is killed after renaming the snapshot, but before notifying the Raft core.

    Planted bug: deleting the snapshot at startup because it is ahead of the log.
    """
    name = offered(sending, receiving)
    until(lambda: receiving.messages, sending, receiving)
    receiving.close()
    again = ReceivingNode(config)
    try:
        again.received.prune(0, 10)
        assert again.names() == [name]
        sending.fetches.clear()
        sending.bus.connected.clear()
        until(lambda: RECEIVER in sending.bus.connected, sending, again)
        sending.offer()
        until(lambda: again.messages, sending, again)
        assert sending.fetches == []
        sending.log.base_index = 51
        other = offered(sending, again, 70)
        until(lambda: len(again.messages) == 2, sending, again)
        assert again.names() == [other], "what the log did not take is not kept beside the next one"
    finally:
        again.close()


def test_fetching_stops_once_storage_has_caught_up(sending: SendingNode, receiving: ReceivingNode) -> None:
    """This happens if a new leader's log still has the missing entries."""
    sending.before_piece = lambda fetch: fetch.offset < limits.MIB
    offered(sending, receiving)
    until(lambda: sending.fetches and receiving.fetching, sending, receiving)
    receiving.received.prune(49, 60)
    receiving.turn()
    assert receiving.fetching
    receiving.received.prune(50, 60)

    def is_gone() -> bool:
        receiving.received.prune(50, 60)
        return receiving.names() == []

    until(is_gone, receiving)
    assert receiving.messages == []
    assert receiving.received.failure is None


def test_a_received_file_damaged_on_disk_is_fetched_again(sending: SendingNode, receiving: ReceivingNode) -> None:
    """The checksum also covers data that is already on disk. Planted bug: trusting that data."""
    name = offered(sending, receiving)
    partial = receiving.node.received_dir / f"{name}.partial"
    partial.mkdir()
    (partial / "000013.sst").write_bytes(bytes(len(FILES["000013.sst"])))
    until(lambda: receiving.messages, sending, receiving)
    assert content(receiving.node.received_dir / name) == FILES


def test_a_snapshot_damaged_at_the_sender_is_never_accepted(sending: SendingNode, receiving: ReceivingNode) -> None:
    name = offered(sending, receiving)
    (sending.node.checkpoints_dir / f"peer-{name}" / "000012.sst").write_bytes(bytes(len(FILES["000012.sst"])))
    until(lambda: receiving.received.failure, sending, receiving)
    assert receiving.received.failure is not None
    assert "000012.sst" in receiving.received.failure
    assert receiving.messages == []


def test_a_checkpoint_that_was_damaged_since_it_was_made_is_not_offered_again(
    sending: SendingNode, receiving: ReceivingNode
) -> None:
    """A checkpoint shares its files with storage, so the node has to be rebuilt.

    Caught: the checkpoint was kept for the peer that rejected it, and offered forever. A new checkpoint of the same
    damaged files also got valid checksums.
    """
    name = offered(sending, receiving)
    damaged = sending.node.checkpoints_dir / f"peer-{name}"
    (damaged / "000012.sst").write_bytes(bytes(len(FILES["000012.sst"])))
    until(lambda: receiving.received.failure, sending, receiving)

    def names_the_damage() -> bool:
        sending.now_ns += snapshot_sender.IDLE_NS + 2 * NS_PER_S
        try:
            sending.snapshots.clean_up(sending.now_ns)
        except CorruptData as error:
            return "000012.sst is damaged" in str(error)
        return False

    until(names_the_damage, sending, receiving)


def test_an_abort_at_a_file_boundary_leads_to_a_new_checkpoint(sending: SendingNode, receiving: ReceivingNode) -> None:
    """The checkpoint is not damaged. The receiver may simply have been killed at the end of a file."""
    name = offered(sending, receiving)
    until(lambda: receiving.messages, sending, receiving)
    receiving.messages.clear()
    checkpoint_path = sending.node.checkpoints_dir / f"peer-{name}"

    def is_gone() -> bool:
        sending.now_ns += snapshot_sender.IDLE_NS + 2 * NS_PER_S
        sending.snapshots.clean_up(sending.now_ns)
        return not checkpoint_path.exists()

    until(is_gone, sending, receiving)


def test_a_file_that_its_sender_cannot_read_ends_the_transfer(sending: SendingNode, receiving: ReceivingNode) -> None:
    name = offered(sending, receiving)
    (sending.node.checkpoints_dir / f"peer-{name}" / "000012.sst").unlink()
    until(lambda: receiving.received.failure, sending, receiving)
    assert sending.failed == [RECEIVER]
    assert sending.snapshots.transfers() == []


def test_a_disk_without_enough_space_is_left_untouched(sending: SendingNode, config: Config) -> None:
    """The receiver reports the failure without filling the log's disk. Planted bug: fetching until the disk is full."""
    receiving = ReceivingNode(config, reserve_bytes=1 << 60)
    try:
        offered(sending, receiving)
        until(lambda: receiving.received.failure, sending, receiving)
        assert receiving.names() == []
        assert sending.fetches == []
    finally:
        receiving.close()


def test_a_disk_that_fills_up_during_a_transfer_keeps_its_reserve(
    sending: SendingNode, receiving: ReceivingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other processes also write to the disk.

    Planted bug: checking the free space only at the start, and then writing until ENOSPC.
    """
    monkeypatch.setattr(snapshot_fetcher, "_SYNC_BYTES", limits.MIB)
    free = iter([limits.GIB, limits.GIB])
    found = SimpleNamespace(f_frsize=1, f_bavail=0)

    def statvfs(_path: object) -> SimpleNamespace:
        found.f_bavail = next(free, 0)
        return found

    monkeypatch.setattr("vaultdb.consensus.snapshots.fetcher.os.statvfs", statvfs)
    offered(sending, receiving)
    until(lambda: receiving.received.failure, sending, receiving)
    assert sending.snapshots.bytes_total < TOTAL
    assert receiving.names() == [], "the log needs the room"


@pytest.mark.parametrize("failing", ["000012.sst", "received"])
def test_after_a_failed_sync_no_received_data_is_trusted(
    sending: SendingNode, receiving: ReceivingNode, monkeypatch: pytest.MonkeyPatch, failing: str
) -> None:
    """The failed sync is that of a file, or that of the directory after the snapshot was renamed.

    Caught: when the snapshot was offered again, the file already had the right length. It was not rewritten, and its
    second sync succeeded.
    """
    fsync, failures = os.fsync, iter([True])

    def failing_once(fd: int) -> None:
        path = Path(os.readlink(f"/proc/self/fd/{fd}"))
        if path.name == failing and receiving.node.received_dir in (path, *path.parents) and next(failures, False):
            raise OSError(errno.EIO, "Input/output error")
        fsync(fd)

    monkeypatch.setattr(os, "fsync", failing_once)
    name = offered(sending, receiving)
    until(lambda: receiving.received.failure, sending, receiving)
    assert receiving.names() == []
    sent = sending.snapshots.bytes_total
    sending.offer()
    until(lambda: receiving.messages, sending, receiving)
    assert sending.snapshots.bytes_total - sent == TOTAL, "all of it is written again"
    assert content(receiving.node.received_dir / name) == FILES


def test_unsynced_data_is_deleted_before_the_failure_reaches_the_loop(
    sending: SendingNode, receiving: ReceivingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Caught: the event loop deleted the files later. Until then, a newly offered snapshot or a restarted process could
    reuse them.
    """
    fsync = os.fsync

    def failing(fd: int) -> None:
        path = Path(os.readlink(f"/proc/self/fd/{fd}"))
        if receiving.node.received_dir in path.parents and path.suffix == ".sst":
            raise OSError(errno.EIO, "Input/output error")
        fsync(fd)

    monkeypatch.setattr(os, "fsync", failing)
    partial = receiving.node.received_dir / f"{offered(sending, receiving)}.partial"
    until(partial.exists, sending, receiving)
    until(lambda: not partial.exists(), sending)
    assert receiving.received.failure is None


def test_snapshots_received_by_a_previous_process_are_synced_before_use(
    receiving: ReceivingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This covers the directory itself, and a snapshot that was renamed just before the previous process died.

    Caught: the directory entry of `received` was never synced, so a power cut could lose the snapshot on which the log
    was based.
    """
    synced: list[Path] = []
    monkeypatch.setattr(snapshot_store, "sync_directory", synced.append)
    directory = receiving.node.received_dir
    snapshot_store.ReceivedSnapshots(directory)
    assert synced == [directory, directory.parent]


def test_starting_on_a_full_disk_deletes_data_that_can_be_fetched_again(tmp_path: Path) -> None:
    """The files are deleted synchronously, because opening the log may need the space. Complete snapshots are kept."""
    received, checkpoints = tmp_path / "received", tmp_path / "checkpoints"
    for path in (received / "1f-1.partial", received / "1f-2", received / "1f-3.gone",
                 checkpoints / "peer-1f-4", checkpoints / "backup-5"):  # fmt: skip
        path.mkdir(parents=True)
        (path / "file").write_bytes(b"data")
    snapshot_store.free_disk_space(received, checkpoints)
    assert [path.name for path in received.iterdir()] == ["1f-2"]
    assert [path.name for path in checkpoints.iterdir()] == ["backup-5"]
    snapshot_store.free_disk_space(tmp_path / "missing", tmp_path / "missing")


@pytest.mark.parametrize("is_full", [False, True])
def test_a_process_makes_room_before_it_opens_its_log(
    config: Config, monkeypatch: pytest.MonkeyPatch, *, is_full: bool
) -> None:
    """Planted bugs: opening the log first, which fails on a full disk; opening it without heartbeats, so that the
    supervisor kills a process with a large log. In both cases, the process is restarted forever.
    """
    node = config.node(RECEIVER)
    partial = node.received_dir / "1f-1.partial"
    partial.mkdir(parents=True)
    monkeypatch.setattr(DataDisk, "free_bytes", lambda _: config.disk.reserve_bytes - is_full)
    supervision = SupervisorLink(-1, os.getppid())
    seen = []

    def recover(*_: object, heartbeat: object = None) -> None:
        seen.append((partial.exists(), heartbeat))
        raise IoFailed("no space")

    monkeypatch.setattr(process, "WriteAheadLog", recover)
    with pytest.raises(IoFailed, match="no space"):
        process.open_log(node, supervision)
    assert seen == [(not is_full, supervision.heartbeat)]


def test_a_failed_free_space_query_is_an_io_failure(tmp_path: Path) -> None:
    """IoFailed ends the process with the matching exit code. Planted bug: an OSError escapes from the event loop."""
    with pytest.raises(IoFailed, match="cannot determine the free disk space"):
        DataDisk(tmp_path / "missing").free_bytes()


def test_startup_does_not_wait_for_deletions(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Deleting can take longer than the timeout for the first heartbeat. Planted bug: deleting in the constructor."""
    threads = []

    def rmtree(path: Path, _ignore_errors: bool) -> None:
        threads.append((path.name, threading.current_thread() is threading.main_thread()))

    monkeypatch.setattr("vaultdb.consensus.snapshots.store.shutil.rmtree", rmtree)
    for name in ("received/1f-1.gone", "checkpoints/peer-1f-2.gone"):
        (tmp_path / name).mkdir(parents=True)
    snapshot_store.ReceivedSnapshots(tmp_path / "received")
    snapshot_store.clean(tmp_path / "checkpoints", CHECKPOINT_PREFIX)
    until(lambda: len(threads) == 2)
    assert sorted(threads) == [("1f-1.gone", False), ("peer-1f-2.gone", False)]


def test_concurrent_receivers_share_one_checkpoint(sending: SendingNode) -> None:
    assert sending.snapshots.prepare(RECEIVER)
    assert sending.snapshots.prepare(7)
    assert sending.snapshots.needed_index == 0
    sending.answer_checkpoint(50, FILES)
    assert sending.snapshots.prepare(8)
    assert sending.created == [(RECEIVER, 50), (7, 50), (8, 50)]
    assert len(sending.to_storage) == 1
    sending.log.base_index = 51
    assert sending.snapshots.prepare(8), "what the log does not follow any more is of no use"
    assert len(sending.to_storage) == 2


@pytest.mark.long
def test_an_idle_receiver_times_out(sending: SendingNode, receiving: ReceivingNode) -> None:
    sending.before_piece = lambda _fetch: False
    offered(sending, receiving)
    until(lambda: sending.fetches, sending, receiving)
    sending.now_ns += snapshot_sender.IDLE_NS
    sending.snapshots.clean_up(sending.now_ns)
    assert sending.failed == []
    sending.now_ns += 2_000_000_000
    sending.snapshots.clean_up(sending.now_ns)
    assert sending.failed == [RECEIVER]
    assert sending.snapshots.transfers() == []
    sending.now_ns += snapshot_sender.KEEP_NS
    sending.snapshots.clean_up(sending.now_ns)
    sending.before_piece = lambda _fetch: True
    until(lambda: receiving.received.failure, sending, receiving)


def time_out_offer(sending: SendingNode) -> int:
    """Let the receiver's offer time out, and return the backoff in seconds until it can get another one."""
    sending.now_ns += snapshot_sender.IDLE_NS + 2 * NS_PER_S
    failures = len(sending.failed)
    sending.snapshots.clean_up(sending.now_ns)
    assert sending.failed[failures:] == [RECEIVER]
    for seconds in range(1000):
        if sending.snapshots.prepare(RECEIVER):
            return seconds
        sending.now_ns += NS_PER_S
        sending.snapshots.clean_up(sending.now_ns)
    raise AssertionError("it is never offered one again")


def test_a_full_or_slow_peer_is_offered_the_same_checkpoint_with_backoff(sending: SendingNode) -> None:
    """Each checkpoint costs a flush and a read of the whole database.

    Planted bugs: an idle checkpoint is deleted, so a new one is made every minute; there is no backoff; the log is
    retained for a peer that does not fetch.
    """
    assert sending.snapshots.prepare(RECEIVER)
    sending.answer_checkpoint(50, FILES)
    assert [time_out_offer(sending) for _ in range(8)] == [5, 10, 20, 40, 80, 160, 300, 300]
    assert len(sending.to_storage) == 1
    assert sending.snapshots.prepare(7), "the others are served meanwhile"
    sending.raft.progress[7] = SimpleNamespace(match_index=50)
    sending.raft.progress[RECEIVER].match_index = 50
    sending.now_ns += 2 * NS_PER_S
    sending.snapshots.clean_up(sending.now_ns)
    assert sending.snapshots.prepare(RECEIVER)
    sending.answer_checkpoint(60, FILES)
    assert time_out_offer(sending) == 5, "who got one begins anew"


@pytest.mark.parametrize("why", ["log", "role", "time"])
def test_an_unfetched_checkpoint_is_deleted_once_it_is_obsolete(sending: SendingNode, why: str) -> None:
    assert sending.snapshots.prepare(RECEIVER)
    path = sending.answer_checkpoint(50, FILES)
    sending.now_ns += snapshot_sender.IDLE_NS + 2 * NS_PER_S
    sending.snapshots.clean_up(sending.now_ns)
    assert path.exists()
    assert sending.snapshots.needed_index is None, "the log is not held for it"
    if why == "log":
        sending.log.base_index = 51
    elif why == "role":
        sending.raft.role = Role.FOLLOWER
    sending.now_ns += snapshot_sender.KEEP_NS if why == "time" else 2 * NS_PER_S
    sending.snapshots.clean_up(sending.now_ns)
    assert not path.exists()


def test_waiting_for_a_lost_storage_reply_times_out(sending: SendingNode) -> None:
    """Planted bug: there is no timeout, so no peer ever gets a snapshot, and the log is retained indefinitely."""
    assert sending.snapshots.prepare(RECEIVER)
    sending.now_ns += snapshot_sender.CHECKPOINT_TIMEOUT_NS
    sending.snapshots.clean_up(sending.now_ns)
    assert (sending.failed, sending.snapshots.needed_index) == ([], 0)
    sending.now_ns += 2 * NS_PER_S
    sending.snapshots.clean_up(sending.now_ns)
    assert (sending.failed, sending.snapshots.needed_index) == ([RECEIVER], None)
    assert not sending.answer_checkpoint(50, FILES).exists(), "it comes too late"


def test_storage_that_fails_or_is_restarted_is_not_waited_for(sending: SendingNode) -> None:
    sending.snapshots.storage_subscribed()
    assert sending.snapshots.prepare(RECEIVER)
    orphan = sending.node.checkpoints_dir / sending.to_storage[-1].name
    orphan.mkdir(parents=True)
    sending.snapshots.storage_subscribed()
    assert sending.failed == [RECEIVER]
    assert not orphan.exists(), "it was finished, and nobody was told"
    assert not sending.snapshots.prepare(RECEIVER), "it is left in peace for a while"
    sending.now_ns += 10_000_000_000
    assert sending.snapshots.prepare(RECEIVER)
    order = sending.to_storage[-1]
    sending.snapshots.on_checkpoint(order.instance_id, order.batch, False, "no room", 0)
    assert sending.failed == [RECEIVER] * 2
    late = sending.answer_checkpoint(50, FILES)
    assert sending.created == []
    assert not late.exists(), "nobody waits for it any more"


def test_out_of_range_chunk_requests_are_not_served(sending: SendingNode) -> None:
    """The requests are at and just past each limit."""
    assert sending.snapshots.prepare(RECEIVER)
    name = sending.answer_checkpoint(50, FILES).name.removeprefix(CHECKPOINT_PREFIX)
    size, piece = len(FILES["000012.sst"]), limits.SNAPSHOT_PIECE_BYTES
    requester = introduction(RECEIVER, 1)
    past = [(0, size - 5, 6), (0, size, 1), (0, -1, 1), (0, 0, 0), (0, 0, piece + 1), (-1, 0, 1), (len(FILES), 0, 1)]
    for file, offset, length in past:
        sending.snapshots.serve(requester, Fetch(name, file, offset, length))
        assert sending.snapshots.transfers()[0]["bytes_done"] == 0, (file, offset, length)
    sending.snapshots.serve(requester, Fetch("1f-1", 0, 0, 1))
    for offset, length in ((size - 5, 5), (piece, piece)):
        sending.snapshots.serve(requester, Fetch(name, 0, offset, length))
        assert sending.snapshots.transfers()[0]["bytes_done"] == offset


def test_malformed_replies_are_refused() -> None:
    header = snapshot_format.piece_header("1f-1", 0, 0, 7)
    assert snapshot_format.decode_answer([header, b"data"]) == snapshot_format.Piece("1f-1", 0, 0, 7, b"data")
    assert snapshot_format.decode_answer([snapshot_format.gone("1f-1")]) == snapshot_format.SnapshotGone("1f-1")
    for frames in ([], [header], [b""], [b"\x00", b""], [pack([2, 1, "1f-1", 0, 0, 7]), b"data"], [pack([1, 2, 3])]):
        with pytest.raises(BadRequest):
            snapshot_format.decode_answer(frames)


@pytest.mark.parametrize("name", ["", "..", "1f-1/..", "1f", "1F-1", "1f-1.partial", "x" * 200])
def test_an_invalid_name_never_becomes_a_directory(name: str) -> None:
    assert not snapshot_format.is_snapshot_name(name)
    assert snapshot_format.is_snapshot_name(snapshot_format.snapshot_name((1 << 62) - 1, 10**12 - 1))


def test_a_transfer_respects_the_rate_limit(config: Config) -> None:
    """The test sends 4 MiB at 8 MiB/s. Planted bug: no rate limit."""
    sending, receiving = SendingNode(config, bytes_per_s=8 * limits.MIB), ReceivingNode(config)
    try:
        offered(sending, receiving, files={"f": bytes(4 * limits.MIB)})
        begun_ns = monotonic_ns()
        until(lambda: receiving.messages, sending, receiving)
        assert monotonic_ns() - begun_ns > 400_000_000
    finally:
        sending.close()
        receiving.close()
