"""Tests that the stream of entries to storage is ordered and bounded, and resumes from storage's position."""

from __future__ import annotations

from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.raft.messages import Entry, EntryKind
from vaultdb.wire import ipc

LOG = [Entry(1, index, EntryKind.NOOP if index == 1 else EntryKind.COMMAND, b"p" * 100) for index in range(1, 101)]


def entries(first: int, bytes_max: int) -> list[Entry]:
    return LOG[first - 1 : first - 1 + max(1, bytes_max // 100)]


class Storage:
    def __init__(self) -> None:
        self.is_there = True
        self.received: list[ipc.Entries] = []

    def send(self, message: bytes) -> bool:
        if self.is_there:
            self.received.append(ipc.decode(message))
        return self.is_there

    @property
    def indexes(self) -> list[int]:
        return [sent.first_index + n for sent in self.received for n in range(len(sent.payloads))]


def test_nothing_is_sent_before_storage_subscribes() -> None:
    storage = Storage()
    stream = StorageStream(storage.send)
    stream.pump(100, entries)
    assert storage.received == []


def test_committed_entries_are_sent_in_order_from_storages_position() -> None:
    storage = Storage()
    stream = StorageStream(storage.send)
    stream.subscribed(9, applied_index=10, flushed_index=5)
    stream.pump(60, entries)
    stream.pump(100, entries)
    assert storage.indexes == list(range(11, 101))
    assert {sent.instance_id for sent in storage.received} == {9}


def test_a_noop_travels_as_an_empty_payload() -> None:
    storage = Storage()
    stream = StorageStream(storage.send)
    stream.subscribed(9, 0, 0)
    stream.pump(2, entries)
    assert [payload for sent in storage.received for payload in sent.payloads][:2] == [b"", b"p" * 100]


def test_the_window_bounds_unapplied_entries_and_reports_reopen_it() -> None:
    """Planted bug: applied messages do not free their bytes in the window, so the stream stalls forever."""
    storage = Storage()
    stream = StorageStream(storage.send, window_bytes=1000)
    stream.subscribed(9, 0, 0)
    stream.pump(100, entries)
    sent = storage.indexes[-1]
    assert 5 <= sent <= 12
    stream.pump(100, entries)
    assert storage.indexes[-1] == sent
    for _ in range(100):
        if storage.indexes[-1] == 100:
            break
        assert stream.applied(9, storage.indexes[-1], 0)
        stream.pump(100, entries)
    assert storage.indexes == list(range(1, 101))


def test_a_restarted_storage_is_served_again_from_its_own_position() -> None:
    storage = Storage()
    stream = StorageStream(storage.send, window_bytes=1000)
    stream.subscribed(9, 0, 0)
    stream.pump(100, entries)
    storage.received.clear()
    stream.subscribed(10, 3, 3)
    assert not stream.applied(9, 50, 50)
    stream.pump(100, entries)
    assert storage.indexes[0] == 4
    assert stream.applied_index == 3


def test_a_failed_send_is_retried() -> None:
    storage = Storage()
    stream = StorageStream(storage.send)
    stream.subscribed(9, 0, 0)
    storage.is_there = False
    stream.pump(100, entries)
    storage.is_there = True
    stream.pump(100, entries)
    assert storage.indexes == list(range(1, 101))


def test_entries_that_storage_already_has_are_not_resent() -> None:
    """After subscribing, storage applied entries that it had received on the old connection.

    Planted bug: streaming from the subscribed index fills the window with entries that storage skips, and the stream
    stalls forever.
    """
    storage = Storage()
    stream = StorageStream(storage.send, window_bytes=1000)
    stream.subscribed(9, applied_index=10, flushed_index=0)
    assert stream.applied(9, 50, 0)
    stream.pump(100, entries)
    assert storage.indexes[0] == 51


def test_nothing_is_sent_during_a_snapshot_install_until_storage_resubscribes() -> None:
    """Planted bug: entries that follow the snapshot are sent to the old state."""
    storage = Storage()
    stream = StorageStream(storage.send)
    stream.subscribed(9, 10, 0)
    stream.reset()
    assert not stream.applied(9, 10, 0)
    stream.pump(100, entries)
    assert storage.received == []
    stream.subscribed(10, 60, 60)
    stream.pump(100, entries)
    assert storage.indexes == list(range(61, 101))
