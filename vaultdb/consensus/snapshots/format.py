"""Names, and what travels on the bulk connection of a snapshot's transfer.

The receiver connects a DEALER of its own to the sender's ROUTER and asks for pieces of files with FETCH items in
ordinary peer frames (consensus/peers/format.py). Each answer is one message:

    [VERSION, PIECE, snapshot, file, offset, crc32c] [bytes]
        `file`: its position in the manifest; the frame that follows holds the bytes from `offset` on.
    [VERSION, GONE, snapshot]
        The sender does not have that snapshot (any more).

The routing id of the DEALER follows from the receiver's introduction, so no frame needs to name it.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from vaultdb.consensus.peers.format import Sender
from vaultdb.errors import BadRequest
from vaultdb.wire.codec import pack, unpack

VERSION = 1
PIECE = 1
GONE = 2

CHECKPOINT_PREFIX = "peer-"
"""Checkpoints of these names are consensus's, and end with its process."""
_SNAPSHOT = re.compile(r"[0-9a-f]{1,16}-[0-9]{1,12}")


class Piece(NamedTuple):
    snapshot: str
    file: int
    offset: int
    crc: int
    data: bytes


class SnapshotGone(NamedTuple):
    snapshot: str


def snapshot_name(instance_id: int, ticket: int) -> str:
    """Unique: `instance_id` is random per process."""
    return f"{instance_id:x}-{ticket}"


def is_snapshot_name(name: str) -> bool:
    """Safe as the name of a directory."""
    return _SNAPSHOT.fullmatch(name) is not None


def bulk_route(sender: Sender) -> bytes:
    """Where the answers to `sender`'s FETCHes go."""
    return b"bulk-%d-%x" % (sender.src, sender.instance_id)


def piece_header(snapshot: str, file: int, offset: int, crc: int) -> bytes:
    return pack([VERSION, PIECE, snapshot, file, offset, crc])


def gone(snapshot: str) -> bytes:
    return pack([VERSION, GONE, snapshot])


def decode_answer(frames: list[bytes]) -> Piece | SnapshotGone:
    """Raises BadRequest when it fits no format."""
    header = unpack(frames[0]) if frames else None
    match header, frames[1:]:
        case [[version, kind, str(snapshot), int(file), int(offset), int(crc)], [bytes(data)]] if (
            version == VERSION and kind == PIECE
        ):
            return Piece(snapshot, file, offset, crc, data)
        case [[version, kind, str(snapshot)], []] if version == VERSION and kind == GONE:
            return SnapshotGone(snapshot)
        case _:
            raise BadRequest("not an answer on a bulk connection of a version known here")
