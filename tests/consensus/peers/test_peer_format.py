"""Tests that valid peer messages are decoded, and that everything else is rejected."""

from __future__ import annotations

from hashlib import sha256
from typing import Any

import pytest
from msgspec import structs

from bench.load.messages import PEER_ITEMS, SENDER
from vaultdb.consensus.peers import format as peer_format
from vaultdb.consensus.peers.format import Floor, Notice, VersionAnnouncement
from vaultdb.errors import BadRequest
from vaultdb.raft import messages as raft
from vaultdb.raft.messages import KINDS
from vaultdb.wire.codec import pack, unpack

HEAD = [3, *structs.astuple(SENDER)[:-1], 1]


def test_every_raft_message_kind_is_covered() -> None:
    """The exception is InstallSnapshot. It is sent only inside an Offer, because the receiver needs the data first."""
    assert {type(item) for item in PEER_ITEMS} >= set(KINDS) - {raft.InstallSnapshot}
    alone = raft.InstallSnapshot(0, 1, 2, 5, 2, b"membership")
    with pytest.raises(BadRequest):
        peer_format.decode(peer_format.encode(SENDER, 1, [alone]))


def test_every_item_round_trips_with_its_type() -> None:
    frame = peer_format.encode(SENDER, 1, [*PEER_ITEMS])
    assert peer_format.decode(frame) == peer_format.PeerFrame(SENDER, 1, [*PEER_ITEMS])


def test_every_item_has_the_bytes_that_release_0_4_0_sends() -> None:
    items = [item for item in PEER_ITEMS if type(item) is not raft.LongLeaseHeartbeat]
    frame = peer_format.encode(SENDER, 1, [*items, peer_format.SpaceReport(True)])
    assert sha256(frame).hexdigest() == "236df1115ffc855a458a93c359b5f03f4e7ccaee5607771359aff2de11367617"


def test_frames_carry_the_active_version_but_notices_use_the_oldest() -> None:
    newer = structs.replace(SENDER, version=4)
    assert unpack(peer_format.encode(newer, 1, [Floor(2, 100)]))[0] == 4
    for item in (Notice(1, 7, 4, "too old"), VersionAnnouncement("0.1.0", [("peers", 4, 4)])):
        assert unpack(peer_format.encode(newer, 1, [item]))[0] == 3


@pytest.mark.parametrize(
    "envelope",
    [
        [],
        [1, "local", 0, 1, []],
        [2, *HEAD[1:], []],
        [7, *HEAD[1:], []],
        [3, b"local", *HEAD[2:], []],
        [3, "local", None, *HEAD[3:], []],
        [*HEAD, {}],
        [*HEAD, [[]]],
        [*HEAD, [[4, 0, 1, 2]]],
        [*HEAD, [[4, 0, 1, 2, 3, "round", 0]]],
        [*HEAD, [[4, 0, 1, 2, 3, True, 0]]],
        [*HEAD, [[2, 0, 1, 2, 3, 2, 3, [[2, 4, 1]]]]],
        [*HEAD, [[2, 0, 1, 2, 3, 2, 3, [[2, 4, 1, "text"]]]]],
        [*HEAD, [[-1, 0, 1, 2]]],
        [*HEAD, [[99, 0]]],
        [*HEAD, [[32, 2, [[7, 1, 0, b"x"]]]]],
        [*HEAD, [[33, 2, [[7, 1]]]]],
        [*HEAD, [[35, 2, "change", None]]],
        [*HEAD, [[35, 2, b"change", None, False]]],
        [*HEAD, [[35, 2, "change", None, False, 1]]],
        [*HEAD, [[37, 2, 3, "reason", "sentence"]]],
        [*HEAD, [[38, 2, [[1, 2, 3]]]]],
        [*HEAD, [[39, "host", "12000"]]],
        [*HEAD, [[49, "0.1.0", [["peers", 3]]]]],
        [*HEAD, [[49, "0.1.0", {"peers": 3}]]],
        [*HEAD, [[50, 7, [["node0", "key"]]]]],
    ],
)
def test_malformed_frames_are_refused(envelope: list[Any]) -> None:
    with pytest.raises(BadRequest):
        peer_format.decode(pack(envelope))


def test_the_messages_that_version_5_adds_keep_their_bytes() -> None:
    frame = bytes.fromhex("9a05a163a16900010203040193960a0001020304970b000102030405950c00010203")
    assert peer_format.decode(frame).items == [
        raft.LeaseRequest(src=0, dst=1, term=2, heartbeat_us=3, requested_us=4),
        raft.LeaseGrant(src=0, dst=1, term=2, requested_us=3, duration_us=4, index=5),
        raft.LeaseConfirmation(src=0, dst=1, term=2, index=3),
    ]
