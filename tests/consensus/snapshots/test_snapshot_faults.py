"""Tests that invalid offers, damaged data and I/O errors never lead to the installation of a wrong snapshot."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest
from msgspec import structs

from tests.consensus.snapshot_nodes import (
    RECEIVER,
    SENDER,
    TERM,
    ReceivingNode,
    SendingNode,
    introduction,
    two_nodes,
    until,
)
from tests.consensus.snapshots.test_snapshot_transfer import content, offered
from vaultdb.consensus.peers.addresses import PeerAddress
from vaultdb.consensus.peers.format import Offer
from vaultdb.consensus.snapshots.format import CHECKPOINT_PREFIX
from vaultdb.consensus.snapshots.installer import SnapshotInstaller
from vaultdb.consensus.snapshots.verifier import CheckpointVerifier
from vaultdb.errors import BrokenInvariant, IoFailed
from vaultdb.runtime import checkpoint
from vaultdb.runtime.checkpoint import Manifest

pytestmark = pytest.mark.sources

FILES = {"f": b"data"}
MANIFEST = Manifest(cluster="local", node=SENDER, index=50, revision=50, clock_ms=1)
OFFER = Offer(SENDER, RECEIVER, TERM, 50, 1, b"{}", "a-1", MANIFEST.document())


@pytest.fixture
def sending(tmp_path: Path) -> Iterator[SendingNode]:
    node = SendingNode(two_nodes(tmp_path))
    yield node
    node.close()


@pytest.fixture
def receiving(sending: SendingNode) -> Iterator[ReceivingNode]:
    node = ReceivingNode(sending.config)
    yield node
    node.close()


def hand_over(receiving: ReceivingNode, host: str = "127.0.0.1", **changed: Any) -> None:
    address = PeerAddress(host, receiving.node.peers[0].peer_port)
    receiving.received.on_offer(structs.replace(OFFER, **changed), introduction(SENDER, 1), address, receiving.sender)


@pytest.mark.parametrize(
    "changed",
    [
        {"manifest": {}},
        {"manifest": OFFER.manifest | {"cluster": "other"}},
        {"index": 51},
        {"snapshot": "../a-1"},
        {"host": "unresolved.invalid"},
    ],
)
def test_an_unusable_offer_is_ignored(receiving: ReceivingNode, changed: dict[str, Any]) -> None:
    hand_over(receiving, **changed)
    assert (receiving.fetching, receiving.names()) == (False, [])
    hand_over(receiving)
    assert receiving.fetching


def test_a_repeated_offer_does_not_interrupt_the_transfer(
    receiving: ReceivingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    hand_over(receiving)
    monkeypatch.setattr(receiving.received._fetcher, "stop", stop := Mock())
    hand_over(receiving, term=TERM + 1)
    until(lambda: receiving.messages, receiving)
    assert [message.term for message in receiving.messages] == [TERM + 1]
    stop.assert_not_called()


def test_a_transfer_that_cannot_begin_leaves_no_directory(
    receiving: ReceivingNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Caught: each snapshot whose manifest could not be written left a directory behind until the next restart."""
    with monkeypatch.context() as patches:
        patches.setattr(Path, "write_text", Mock(side_effect=OSError(errno.ENOSPC, "No space left on device")))
        hand_over(receiving)
    assert receiving.received.failure == "the snapshot cannot be written: No space left on device"
    assert receiving.names() == []


@pytest.mark.parametrize(
    ("target", "replacement", "failure"),
    [
        ("reader.crc32c", lambda _: 0, "file f was damaged in transit"),
        ("sender.piece_header", lambda *_: b"\x90", "cannot decode the received snapshot data"),
        ("bulk.SILENCE_NS", -1, "timed out: node 0 has sent nothing"),
        ("fetcher.write_all", Mock(side_effect=MemoryError), "unexpected MemoryError"),
    ],
    ids=["damaged", "malformed", "silent", "unexpected"],
)
def test_a_failed_transfer_reports_its_cause(
    sending: SendingNode,
    receiving: ReceivingNode,
    monkeypatch: pytest.MonkeyPatch,
    target: str,
    replacement: object,
    failure: str,
) -> None:
    monkeypatch.setattr(f"vaultdb.consensus.snapshots.{target}", replacement)
    offered(sending, receiving, files=FILES)
    until(lambda: receiving.received.failure or receiving.messages, sending, receiving)
    assert failure in str(receiving.received.failure)
    assert receiving.messages == []


def test_a_partial_file_that_is_too_long_is_fetched_again(sending: SendingNode, receiving: ReceivingNode) -> None:
    name = offered(sending, receiving, files=FILES)
    partial = receiving.node.received_dir / f"{name}.partial"
    partial.mkdir()
    (partial / "f").write_bytes(b"data and more")
    until(lambda: receiving.messages, sending, receiving)
    assert content(receiving.node.received_dir / name) == FILES


def test_a_truncated_checkpoint_is_not_sent(sending: SendingNode, receiving: ReceivingNode) -> None:
    name = offered(sending, receiving, files=FILES)
    (sending.node.checkpoints_dir / (CHECKPOINT_PREFIX + name) / "f").write_bytes(b"da")
    until(lambda: receiving.received.failure, sending, receiving)
    assert (sending.failed, sending.snapshots.bytes_total) == ([RECEIVER], 0)


def test_a_checkpoint_of_another_index_is_not_offered(sending: SendingNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(checkpoint, "load", lambda _: MANIFEST)
    assert sending.snapshots.prepare(RECEIVER)
    assert not sending.answer_checkpoint(51, FILES).exists()
    assert (sending.created, sending.failed) == ([], [RECEIVER])


def test_nothing_is_offered_to_a_disconnected_peer(sending: SendingNode) -> None:
    assert sending.snapshots.prepare(RECEIVER)
    sending.answer_checkpoint(50, FILES)
    assert not sending.snapshots.send(OFFER.message)


def test_a_request_that_storage_did_not_get_retains_no_log(sending: SendingNode) -> None:
    sending.snapshots._send_to_storage = lambda _: False
    assert not sending.snapshots.prepare(RECEIVER)
    assert sending.snapshots.needed_index is None


@pytest.mark.parametrize(("name", "is_kept"), [("backup-1", True), (CHECKPOINT_PREFIX + "a-1", False)])
def test_an_unexpected_checkpoint_is_deleted_only_if_it_was_for_a_peer(
    sending: SendingNode, name: str, is_kept: bool
) -> None:
    path = sending.node.checkpoints_dir / name
    path.mkdir(parents=True)
    sending.snapshots.on_checkpoint(0, 1, True, name, 50)
    assert path.exists() == is_kept


def test_the_verifier_reports_an_io_error(tmp_path: Path) -> None:
    verifier = CheckpointVerifier(tmp_path / "missing", MANIFEST)
    verifier._worker.join()
    with pytest.raises(IoFailed, match="missing: No such file"):
        verifier.is_done()


def test_a_log_that_was_reset_without_a_snapshot_stops_the_node(receiving: ReceivingNode) -> None:
    installer = SnapshotInstaller(Mock(last_index=50), Mock(base_index=50), receiving.received)
    installer.begin(1)
    with pytest.raises(BrokenInvariant, match="after index 50, but no snapshot was received"):
        installer.durable(1)
