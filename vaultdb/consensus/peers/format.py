"""The messages between nodes, format version 6. Version 5 added read leases, and version 6 their variable length.
A node sends one frame per peer and iteration of its loop.

    [version, cluster, cluster_id, src, log_id, instance_id, start_term, start_index, dst, [item, ...]]

Every frame identifies its sender, so a receiver never depends on an earlier frame. consensus/members/admission.py
decides how far the sender is trusted. `version` is the one in use (vaultdb/versions.py). NOTICE and VERSIONS must reach
every release, so each is sent in a separate frame in the first version: a program that does not know the kind then
drops no other item.

An item is an array of its class's tag and its fields. Apart from those of raft/messages.py, the items are

    [FORWARD, term, [[instance_id, batch, queued, PROPOSAL], ...]]
        A follower passes its api's proposals to the leader of `term`, which takes them only in that term.
    [FORWARD_ANSWER, term, [[instance_id, batch, verdict], ...]]
        TAKEN_QUEUED / TAKEN_SYNC answer proposals with `queued`; REFUSED_BUSY, REFUSED_LEADER and REFUSED_FULL mean
        that the log will never hold them.
    [FLOOR, term, index]
        Every member's log holds all entries up to `index`, so no peer will need them again.
    [ADMIN, request, operation, argument, is_retry]
        A follower passes a request of its api about the members to the leader. `request` is unique per sending process.
        `is_retry` means that it was sent before, perhaps to another leader, and may have been executed. A leader
        refuses an unknown operation. With the operation "report", a follower reports how fit it is to lead, and expects
        no reply (consensus/fitness.py). With "unreached", it lists its broken links (members/connectivity.py).
    [ADMIN_ANSWER, request, ok, document or [code, message]]
    [NOTICE, instance_id, index, reason, message]
        This node ignores your process `instance_id`, for this reason, as of the committed membership at `index`.
    [DURABLE_POSITIONS, term, [[log_id, instance_id, term, index], ...]]
        From a leader: up to which position each member's log is known to be durable
        (consensus/members/durable_positions.py).
    [SPACE, has_space]
        Whether the sender's disk has space left; sent on every new connection, after a change and periodically.
    [OFFER, src, dst, term, index, index_term, membership, snapshot, manifest]
        A leader's InstallSnapshot, which is only sent in this form. The snapshot is on the sender's disk, is
        described by its manifest (vaultdb/runtime/checkpoint.py), and is fetched under the name `snapshot`.
    [FETCH, snapshot, file, offset, length]
        On a bulk connection (consensus/snapshots/format.py): a request for one piece of a file.
    [HELLO, host, port]
        Sent on every new connection: the sender's peer address, for receivers whose roster lacks it.
    [VERSIONS, release, [[format, newest, in_use], ...]]
        Sent first on every connection: the newest versions that the sender supports, and those that it knows to be in
        use (0 for the first). A program that does not send it supports the first versions only.
    [PUBLIC_KEYS, index, [[node, key], ...]]
        Since version 4, where nodes have keys: those of the members, as of the committed membership at `index`, and the
        sender's own: the one that it uses, and the one that its file has for its next start
        (consensus/members/key_exchange.py).

The first frame of a connection is preceded by the message part IDENTIFY. Whichever node receives it replies on the same
connection with a frame without items, which shows who listens at that address. This needs no version, because releases
up to 0.5.0 read only the last part of a message, and so do not reply.

Every frame is validated. A malformed one is dropped as a whole, and counted.
"""

from __future__ import annotations

from functools import reduce
from operator import or_
from typing import Any, get_args

import msgspec

from vaultdb import versions
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import Append, InstallSnapshot, Message, NodeId, Record

TAKEN_QUEUED = 0
TAKEN_SYNC = 1
REFUSED_BUSY = 2
REFUSED_LEADER = 3
REFUSED_FULL = 4

IDENTIFY = b"identify"


class Sender(Record, frozen=True):
    """The identity of the process that sends a frame.

    `log_id` identifies its log, which ended at (`start_term`, `start_index`) when the process started. `instance_id` is
    random for each process. `version` is the format version of the frame.
    """

    cluster: str
    cluster_id: str
    src: NodeId
    log_id: int
    instance_id: int
    start_term: int
    start_index: int
    version: int = versions.FIRST.peers


class Forward(Record, frozen=True, tag=32):
    term: int
    proposals: list[tuple[int, int, bool, bytes]]


class ForwardAnswer(Record, frozen=True, tag=33):
    term: int
    verdicts: list[tuple[int, int, int]]


class Floor(Record, frozen=True, tag=34):
    term: int
    floor: int


class Admin(Record, frozen=True, tag=35):
    request: int
    operation: str
    argument: Any
    is_retry: bool


class AdminAnswer(Record, frozen=True, tag=36):
    request: int
    ok: bool
    answer: Any


class Notice(Record, frozen=True, tag=37):
    instance_id: int
    index: int
    reason: int
    message: str


class DurablePositions(Record, frozen=True, tag=38):
    term: int
    rows: list[tuple[int, int, int, int]]


class SpaceReport(Record, frozen=True, tag=48):
    has_space: bool


class Offer(Record, frozen=True, tag=40):
    src: NodeId
    dst: NodeId
    term: int
    index: int
    index_term: int
    membership: bytes
    snapshot: str
    manifest: dict[str, Any]

    @property
    def message(self) -> InstallSnapshot:
        return InstallSnapshot(self.src, self.dst, self.term, self.index, self.index_term, self.membership)


class Fetch(Record, frozen=True, tag=41):
    snapshot: str
    file: int
    offset: int
    length: int


class Hello(Record, frozen=True, tag=39):
    host: str
    port: int


class VersionAnnouncement(Record, frozen=True, tag=49):
    release: str
    formats: list[tuple[str, int, int]]


class PublicKeys(Record, frozen=True, tag=50):
    index: int
    keys: list[tuple[int, str]]


PeerItem = (
    Message
    | Forward
    | ForwardAnswer
    | Floor
    | Admin
    | AdminAnswer
    | Notice
    | DurablePositions
    | SpaceReport
    | Hello
    | VersionAnnouncement
    | PublicKeys
    | Offer
    | Fetch
)

VERSION_INDEPENDENT = frozenset({Notice, VersionAnnouncement})
"""The message types that every release must be able to read.

Each such message is sent in a frame of its own, in the first version of the format.
"""


class PeerFrame(Record, frozen=True):
    """One decoded message from a peer: its sender, its destination and its items."""

    sender: Sender
    dst: NodeId
    items: list[PeerItem]


_OFFERED_FILE_BYTES = 150
_RECEIVED: Any = reduce(or_, (kind for kind in get_args(PeerItem) if kind is not InstallSnapshot))
_decode = msgspec.msgpack.Decoder(tuple[int, str, str, int, int, int, int, int, int, list[_RECEIVED]]).decode
_encode = msgspec.msgpack.encode


def encode(me: Sender, dst: NodeId, items: list[PeerItem]) -> bytes:
    version = versions.FIRST.peers if type(items[0]) in VERSION_INDEPENDENT else me.version
    return _encode(
        (
            version,
            me.cluster,
            me.cluster_id,
            me.src,
            me.log_id,
            me.instance_id,
            me.start_term,
            me.start_index,
            dst,
            items,
        )
    )


def encode_identity(me: Sender, dst: NodeId) -> bytes:
    """Return the reply to IDENTIFY."""
    *fields, _version = msgspec.structs.astuple(me)
    return _encode((versions.FIRST.peers, *fields, dst, []))


def payload_bytes(item: PeerItem) -> int:
    """Return the approximate size of `item`, counting only its payloads."""
    if isinstance(item, Append):
        return sum(len(entry.payload) for entry in item.entries)
    if isinstance(item, Forward):
        return sum(len(payload) for _, _, _, payload in item.proposals)
    if isinstance(item, Offer):
        return _OFFERED_FILE_BYTES * len(item.manifest["files"])
    return 0


def decode(frame: Any) -> PeerFrame:
    """Decode a frame, which may be any buffer. Raises BadRequest if any part of it is malformed."""
    try:
        version, cluster, cluster_id, src, log_id, instance_id, term, index, dst, items = _decode(frame)
    except (msgspec.DecodeError, ValueError, TypeError, RecursionError) as error:
        raise BadRequest(f"received a malformed message from another node: {error}") from error
    if not versions.FIRST.peers <= version <= versions.NEWEST.peers:
        raise BadRequest(
            "cannot decode a message from another node; check that all nodes run compatible VaultDB releases"
        )
    return PeerFrame(Sender(cluster, cluster_id, src, log_id, instance_id, term, index, version), dst, items)
