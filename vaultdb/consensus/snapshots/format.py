"""The names of snapshots, and the messages on the bulk connection over which one is transferred.

The receiver connects a separate DEALER to the sender's ROUTER, and requests pieces of files with FETCH items in
ordinary peer frames (consensus/peers/format.py). Each reply is one message:

    [VERSION, PIECE, snapshot, file, offset, crc32c] [bytes]
        `file` is its position in the manifest. The second frame holds the bytes from `offset` on.
    [VERSION, GONE, snapshot]
        The sender does not have that snapshot, or no longer has it.

The DEALER's routing id is derived from the receiver's identity, so no frame needs to contain it.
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
"""Checkpoints with this prefix belong to the consensus process, and are deleted when it restarts."""
_SNAPSHOT = re.compile(r"[0-9a-f]{1,16}-[0-9]{1,12}")


class Piece(NamedTuple):
    """A range of bytes from one file of a snapshot, as sent to the node that fetches the snapshot."""

    snapshot: str
    file: int
    offset: int
    crc: int
    data: bytes


class SnapshotGone(NamedTuple):
    """The reply to a request for a snapshot that the sender does not have."""

    snapshot: str


def snapshot_name(instance_id: int, ticket: int) -> str:
    """Return a name for a snapshot. It is unique because `instance_id` is random for each process."""
    return f"{instance_id:x}-{ticket}"


def is_snapshot_name(name: str) -> bool:
    """Return whether `name` is a valid snapshot name, which is safe to use as a directory name."""
    return _SNAPSHOT.fullmatch(name) is not None


def bulk_route(sender: Sender) -> bytes:
    """Return the routing id of the connection on which the FETCH requests of `sender` are answered."""
    return b"bulk-%d-%x" % (sender.src, sender.instance_id)


def piece_header(snapshot: str, file: int, offset: int, crc: int) -> bytes:
    return pack([VERSION, PIECE, snapshot, file, offset, crc])


def gone(snapshot: str) -> bytes:
    return pack([VERSION, GONE, snapshot])


def decode_answer(frames: list[bytes]) -> Piece | SnapshotGone:
    """Decode the reply to a request for a piece of a snapshot. Raises BadRequest if it is malformed."""
    header = unpack(frames[0]) if frames else None
    match header, frames[1:]:
        case [[version, kind, str(snapshot), int(file), int(offset), int(crc)], [bytes(data)]] if (
            version == VERSION and kind == PIECE
        ):
            return Piece(snapshot, file, offset, crc, data)
        case [[version, kind, str(snapshot)], []] if version == VERSION and kind == GONE:
            return SnapshotGone(snapshot)
        case _:
            raise BadRequest(
                "cannot decode the received snapshot data; check that all nodes run compatible VaultDB releases"
            )
