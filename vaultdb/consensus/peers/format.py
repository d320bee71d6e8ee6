"""The messages between nodes, format version 5, which adds the messages about read leases to format version 4.
A node sends one frame per peer and iteration of its loop.

    [version, cluster, cluster_id, src, log_id, instance_id, start_term, start_index, dst, [item, ...]]

Every frame identifies its sender, so a receiver never depends on an earlier frame. consensus/members/admission.py
decides how far the sender is trusted. `version` is the one in use (vaultdb/versions.py). NOTICE and VERSIONS must reach
every release, so each is sent in a separate frame in the first version: a program that does not know the kind then
drops no other item.

An item is a Raft message, `[position in raft.messages.KINDS, field, ...]`. The other items are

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
        no reply (consensus/fitness.py).
    [ADMIN_ANSWER, request, ok, document or [code, message]]
    [NOTICE, instance_id, index, reason, message]
        This node ignores your process `instance_id`, for this reason, as of the committed membership at `index`.
    [DURABLE_POSITIONS, term, [[log_id, instance_id, term, index], ...]]
        From a leader: up to which position each member's log is known to be durable
        (consensus/members/durable_positions.py).
    [SPACE, has_space]
        Whether the sender's disk has space left; sent on every new connection, after a change and every second.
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

Every frame is validated. A malformed one is dropped as a whole, and counted.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, get_origin, get_type_hints

from vaultdb import versions
from vaultdb.errors import BadRequest
from vaultdb.raft.messages import KINDS, Append, Entry, InstallSnapshot, Message, NodeId
from vaultdb.wire.codec import pack, unpack

FORWARD = 32
FORWARD_ANSWER = 33
FLOOR = 34
ADMIN = 35
ADMIN_ANSWER = 36
NOTICE = 37
DURABLE_POSITIONS = 38
HELLO = 39
OFFER = 40
FETCH = 41
SPACE = 48
VERSIONS = 49
PUBLIC_KEYS = 50

TAKEN_QUEUED = 0
TAKEN_SYNC = 1
REFUSED_BUSY = 2
REFUSED_LEADER = 3
REFUSED_FULL = 4

Rows = Sequence[Sequence[Any]]
"""A table inside a message to a peer.

Its rows are tuples when sent and lists when received. _ROW_TYPES has the types of their fields.
"""


class Sender(NamedTuple):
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


class Forward(NamedTuple):
    term: int
    proposals: Rows


class ForwardAnswer(NamedTuple):
    term: int
    verdicts: Rows


class Floor(NamedTuple):
    term: int
    floor: int


class Admin(NamedTuple):
    request: int
    operation: str
    argument: Any
    is_retry: bool


class AdminAnswer(NamedTuple):
    request: int
    ok: bool
    answer: Any


class Notice(NamedTuple):
    instance_id: int
    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    reason: int
    message: str


class DurablePositions(NamedTuple):
    term: int
    rows: Rows


class SpaceReport(NamedTuple):
    has_space: bool


class Offer(NamedTuple):
    src: NodeId
    dst: NodeId
    term: int
    index: int  # type: ignore[assignment]  # shadows the unused tuple.index
    index_term: int
    membership: bytes
    snapshot: str
    manifest: dict[str, Any]

    @property
    def message(self) -> InstallSnapshot:
        return InstallSnapshot(*self[:6])


class Fetch(NamedTuple):
    snapshot: str
    file: int
    offset: int
    length: int


class Hello(NamedTuple):
    host: str
    port: int


class VersionAnnouncement(NamedTuple):
    release: str
    formats: Rows


class PublicKeys(NamedTuple):
    index: int  # type: ignore[assignment]  # as in Offer
    keys: Rows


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


class PeerFrame(NamedTuple):
    """One decoded message from a peer: its sender, its destination and its items."""

    sender: Sender
    dst: NodeId
    items: list[PeerItem]


_FIELD_TYPES = [tuple(get_origin(hint) or hint for hint in get_type_hints(kind).values()) for kind in KINDS]
_OTHERS: dict[int, tuple[type[PeerItem], tuple[type, ...]]] = {
    FORWARD: (Forward, (int, list)),
    FORWARD_ANSWER: (ForwardAnswer, (int, list)),
    FLOOR: (Floor, (int, int)),
    ADMIN: (Admin, (int, str, object, bool)),
    ADMIN_ANSWER: (AdminAnswer, (int, bool, object)),
    NOTICE: (Notice, (int, int, int, str)),
    DURABLE_POSITIONS: (DurablePositions, (int, list)),
    HELLO: (Hello, (str, int)),
    SPACE: (SpaceReport, (bool,)),
    VERSIONS: (VersionAnnouncement, (str, list)),
    PUBLIC_KEYS: (PublicKeys, (int, list)),
    OFFER: (Offer, (int, int, int, int, int, bytes, str, dict)),
    FETCH: (Fetch, (str, int, int, int)),
}
"""The class and field types of each kind of peer message other than Raft's own. `object` allows any value."""
_ROW_TYPES: dict[int, tuple[type, ...]] = {
    FORWARD: (int, int, bool, bytes),
    FORWARD_ANSWER: (int, int, int),
    DURABLE_POSITIONS: (int, int, int, int),
    VERSIONS: (str, int, int),
    PUBLIC_KEYS: (int, str),
}
"""For each kind of message whose second field is a table, the types of the fields in a row."""
_ENVELOPE_TYPES = (int, str, str, int, int, int, int, int, int, list)
_OFFERED_FILE_BYTES = 150
_ENTRY_TYPES = (int, int, int, bytes)

_NUMBERS: dict[type[PeerItem], int] = {kind: number for number, kind in enumerate(KINDS)}
_NUMBERS |= {kind: number for number, (kind, _) in _OTHERS.items()}


def encode(sender: Sender, dst: NodeId, items: list[PeerItem]) -> bytes:
    *identity, version = sender
    if type(items[0]) in VERSION_INDEPENDENT:
        version = versions.FIRST.peers
    return pack([version, *identity, dst, [(_NUMBERS[type(item)], *item) for item in items]])


def payload_bytes(item: PeerItem) -> int:
    """Return the approximate size of `item`, counting only its payloads."""
    if isinstance(item, Append):
        return sum(len(entry.payload) for entry in item.entries)
    if isinstance(item, Forward):
        return sum(len(payload) for _, _, _, payload in item.proposals)
    if isinstance(item, Offer):
        return _OFFERED_FILE_BYTES * len(item.manifest["files"])
    return 0


def decode(frame: bytes) -> PeerFrame:
    """Decode a frame. Raises BadRequest if any part of it is malformed."""
    envelope = unpack(frame)
    if not _fits(envelope, _ENVELOPE_TYPES) or not versions.FIRST.peers <= envelope[0] <= versions.NEWEST.peers:
        raise BadRequest(
            "cannot decode a message from another node; check that all nodes run compatible VaultDB releases"
        )
    return PeerFrame(Sender._make([*envelope[1:8], envelope[0]]), envelope[8], [_item(item) for item in envelope[9]])


def _fits(value: Any, types: tuple[type, ...]) -> bool:
    return isinstance(value, list) and tuple(map(type, value)) == types


def _item(item: Any) -> PeerItem:
    if not isinstance(item, list) or not item or type(item[0]) is not int:
        raise BadRequest("received a malformed Raft message from another node: the message type is missing")
    kind, fields = item[0], item[1:]
    if 0 <= kind < len(KINDS) and KINDS[kind] is not InstallSnapshot and _fits(fields, _FIELD_TYPES[kind]):
        if KINDS[kind] is Append:
            fields[-1] = [_entry(entry) for entry in fields[-1]]
        return KINDS[kind](*fields)
    if kind in _OTHERS and _fits_other(kind, fields):
        return _OTHERS[kind][0](*fields)
    raise BadRequest(f"received a malformed Raft message (type {kind}) from another node")


def _fits_other(kind: int, fields: list[Any]) -> bool:
    types = _OTHERS[kind][1]
    if object in types and len(fields) == len(types):
        types = tuple(type(field) if one is object else one for field, one in zip(fields, types, strict=True))
    return _fits(fields, types) and (kind not in _ROW_TYPES or all(_fits(row, _ROW_TYPES[kind]) for row in fields[1]))


def _entry(fields: Any) -> Entry:
    if not _fits(fields, _ENTRY_TYPES):
        raise BadRequest("a message from a peer contains a malformed log entry")
    return Entry(*fields)
