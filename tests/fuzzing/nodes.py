"""Fuzzes the parsers of messages between nodes, and of membership entries in the log."""

from __future__ import annotations

import contextlib
import json

from msgspec import structs
from msgspec.structs import astuple

from bench.load import messages
from tests.fuzzing.target import target
from vaultdb.consensus.members.durable_positions import PositionTable
from vaultdb.consensus.peers import format as peers
from vaultdb.consensus.peers import roster
from vaultdb.consensus.peers.roster import Roster, RosterMember
from vaultdb.consensus.snapshots import format as snapshots
from vaultdb.errors import BadRequest, CorruptData, WrongRelease
from vaultdb.raft import membership
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import Append
from vaultdb.runtime.checkpoint import Manifest, ManifestFile, parse
from vaultdb.versions import FIRST
from vaultdb.wire import ipc
from vaultdb.wire.codec import array_length, pack, unpack

_WORDS = (
    b"\x90",
    b"\x91",
    b"\xc0",
    b"\xc2",
    b"\xc3",
    b"\xdd\xff\xff\xff\xff",
    b"\xa1a",
    b"\xc4\x01a",
    b"\xcf" + b"\xff" * 8,
)


@target(messages.peer_frames(), _WORDS, weight=3)
def peer_frame(frame: bytes) -> None:
    """consensus/peers/format.py: a frame that is read is the same when it is written again; all else is BadRequest."""
    try:
        sender, dst, items = structs.astuple(peers.decode(frame))
    except BadRequest:
        return
    entries = [entry for item in items if isinstance(item, Append) for entry in item.entries]
    assert all([*map(type, structs.astuple(entry))] == [int, int, int, bytes] for entry in entries)
    if items:
        again = peers.decode(peers.encode(sender, dst, items))
        assert (again.dst, again.items) == (dst, items)
        assert structs.replace(again.sender, version=sender.version) == sender


_OF_PROCESSES = (
    ipc.Propose(7, 1, 1 << 60, False, b"proposal"),
    ipc.ReadIndex(7, 1, 1 << 60, -1),
    ipc.Applied(7, 5, 4, 1_790_000_000_000, 0),
    ipc.Entries(7, 6, [b"entry", b""]),
    ipc.Read(7, 1, 0, 0, 1 << 60, [b"key"]),
)


@target([*map(ipc.encode, _OF_PROCESSES)], _WORDS)
def process_frame(frame: bytes) -> None:
    """wire/ipc.py and codec.py: a message between processes has the types of its kind, or is refused."""
    with contextlib.suppress(BadRequest):
        decoded = ipc.decode(frame)
        for example in _OF_PROCESSES:
            if type(decoded) is type(example):
                fields = astuple(decoded)
                assert [*map(type, fields)] == [*map(type, astuple(example))]
                assert type(fields[-1]) is not list or set(map(type, fields[-1])) <= {bytes}
    try:
        message = unpack(frame)
    except BadRequest:
        return
    assert unpack(pack(message)) == message or message != message  # NaN
    assert array_length(frame) == (len(message) if type(message) is list else 0)


_PIECE = snapshots.piece_header("1f-1", 0, 1 << 40, 7)


@target([_PIECE, snapshots.gone("1f-1")], _WORDS)
def snapshot_answer(header: bytes) -> None:
    """consensus/snapshots/format.py: a piece has a whole header, and bytes; all else is BadRequest."""
    for frames in ([header], [header, b"bytes"], [header, b"", b""]):
        with contextlib.suppress(BadRequest):
            answer = snapshots.decode_answer(frames)
            if isinstance(answer, snapshots.Piece):
                again = [snapshots.piece_header(*answer[:4]), answer.data]
                assert snapshots.decode_answer(again) == answer


_MANIFEST = Manifest(
    cluster="local",
    node=3,
    index=7,
    revision=5,
    clock_ms=9,
    files=(ManifestFile("000012.sst", 9, "0" * 64), ManifestFile("a", 0, "f" * 64)),
)


@target(
    [json.dumps(_MANIFEST.document()).encode()], (b"{", b"}", b"[", b"]", b",", b'"', b"null", b"1.0", b"true", b"../")
)
def snapshot_manifest(text: bytes) -> None:
    """runtime/checkpoint.py: a manifest that is read is the same when it is written again; all else is CorruptData."""
    try:
        document = json.loads(text)
    except (ValueError, RecursionError):
        return
    with contextlib.suppress(CorruptData):
        manifest = parse(document)
        assert parse(manifest.document()) == manifest
        assert not [file for file in manifest.files if "/" in file.name or file.name.startswith(".")]


_ROSTER = Roster(
    "c0ffee",
    4,
    {0: RosterMember("node0", "db0", 1, 2, 3, "0a"), 3: RosterMember("node3", "db3", 1, 2, 3, "", ("k", "l"))},
    ("0b",),
)
_MEMBERSHIPS = (
    Membership((0, 1, 2)),
    Membership((0, 1), (0, 2), (3,), (2,), True, roster.render(_ROSTER)),
    Membership((0,), context=roster.render(_ROSTER._replace(versions=FIRST._replace(peers=4)))),
)


@target(
    [*map(membership.encode, _MEMBERSHIPS)], (b"{", b"}", b"[", b"]", b",", b'\\"', b"null", b"1.0", b"true", b"99")
)
def members_in_log(payload: bytes) -> None:
    """raft/membership.py and consensus/peers/roster.py: what is read is the same when it is written again; all else is
    CorruptData, or WrongRelease.
    """
    with contextlib.suppress(CorruptData, WrongRelease):
        found = membership.decode(payload)
        assert membership.decode(membership.encode(found)) == found
        known = roster.parse(found.context)
        assert roster.parse(roster.render(known)) == known
        assert roster.versions_of(found.context) == known.versions


def _positions() -> bytes:
    table = PositionTable()
    table.merge([(1 << 60, 7, 2, 100), (3, 4, 5, 6)])
    return table.notes()


@target([_positions()], _WORDS)
def notes_in_log(notes: bytes) -> None:
    """consensus/members/durable_positions.py: notes of another form are passed over."""
    table = PositionTable(notes)
    assert PositionTable(table.notes()).rows() == table.rows()
