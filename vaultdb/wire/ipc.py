"""The messages between the three processes of one node.

Consensus and storage each bind a ROUTER socket. The other processes connect with a DEALER whose routing id is API or
STORAGE, so a restarted process takes its predecessor's place (ROUTER_HANDOVER). A field whose name ends in `_ns` is a
time on the machine's monotonic clock. The unions at the end list the messages that each process receives.

Packed payloads inside these messages
    PROPOSAL  = [[request, command], ...]
        Written by the api, and decoded by storage. A pair may have a deduplication key as its third element
        (kv/deduplication.py). A string in the list is the name of the token that the following requests came with.
        Programs that know only version 3 of the commands ignore it.
    ENTRY     = [stamp_ms, [[origin, instance_id, batch, PROPOSAL], ...]], optionally followed by behind_ms
        Written by the leader's consensus. origin: the id of the node whose api proposed. stamp_ms: the log time
        (consensus/requests/log_time.py). behind_ms: how far that is behind the leader's wall clock, if the offset has
        changed (consensus/requests/time_of_day.py).
    IN_USE    = [{format: version, ...}]
        Written by consensus for a membership entry: the format versions that are active from that entry on. Formats in
        their first version are left out (vaultdb/versions.py).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgspec

from vaultdb.errors import BadRequest

API = b"api"
STORAGE = b"storage"

PROPOSE = 1
READ_INDEX = 2
STATUS = 3
REJECTED = 4
QUEUED = 5
READ_STATE = 6
STATUS_REPLY = 7
SUBSCRIBE = 8
APPLIED = 9
ENTRIES = 10
READ = 11
DIGEST = 12
VALUES = 13
RESULTS = 14
DIGEST_REPLY = 15
ADMIN = 16
ADMIN_DONE = 17
CHECKPOINT = 18
CHECKPOINT_REPLY = 19
INSTALL = 20
SCAN = 21
PAGE = 22
RELEASE = 23
POLL_CHANGES = 24
CHANGES = 25
HISTORY_QUERY = 26
HISTORY_REPLY = 27
USAGE = 28
DISK = 29
COMPACT = 30
ROLL_LOG = 31
SPACE_REPLY = 32

DONE = 0
REFUSED = 1
FAILED = 2

REVERSE = 1
KEYS_ONLY = 2
COUNT_ONLY = 4
KEEP = 8
NO_VIEW = -1
BUSY_VIEWS = -2

VALUE = 1
VERSIONS = 2
DIFFERENCES = 3
REVISION_AT_TIME = 4
KEYS = 5
CHANGE_LIST = 6
NOW = -1
AMBIGUOUS_TIME = -2

EXACT, ESTIMATE, AT_LEAST = "exact", "estimate", "at_least"
"""The accuracy of the figures in a reply to USAGE or DISK."""


class Message(msgspec.Struct, array_like=True, forbid_unknown_fields=True, gc=False):
    """A message is encoded as a MessagePack array of its tag and its fields."""


class Numbered(Message):
    """A request, or a reply, which repeats these fields of its request."""

    instance_id: int
    """A random number that the requesting process draws at its start. Replies to an earlier instance are dropped."""
    batch: int
    """The number of the request, which is unique within the instance."""


class Status(Numbered, tag=3):
    """Asks consensus or storage for its status."""


class Document(Numbered, tag=7):
    """The reply to Status, Admin, RollLog, Usage, Disk or Compact."""

    fields: dict[str, Any]


# Between the api and consensus.


class Propose(Numbered, tag=1):
    """Proposes commands. Their Results come from storage."""

    deadline_ns: int
    queued: bool
    """Whether to reply before the commit, if the leader's asynchronous queue has room."""
    payload: bytes
    """One packed PROPOSAL."""


class Queued(Numbered, tag=5):
    """The reply to a Propose with `queued`."""

    accepted: bool
    """Whether the commands are in the leader's replication queue. If it is full, Results follow after the commit."""


class ReadIndex(Numbered, tag=2):
    """Asks for the index that must be applied before a read. One request serves all reads of a loop iteration."""

    deadline_ns: int
    max_staleness_ms: int
    """This is -1 for linearizable reads. Otherwise, any index will do that was confirmed for a request made at most
    this long ago. If the node has none and cannot get one in that time, it rejects the request as `too_stale`.
    """


class ReadState(Numbered, tag=6):
    """The reply to ReadIndex."""

    index: int
    age_ms: int = 0
    """The time since the index was requested, or 0 for a linearizable read."""


class Admin(Numbered, tag=16):
    """A request about the members (api/http/blueprints/cluster.py), or from the archiver (consensus/archiving.py)."""

    deadline_ns: int
    operation: str
    argument: Any


class RollLog(Numbered, tag=31):
    """Starts a new log segment, unless the segments that hold the entries up to `index` can already be deleted."""

    index: int


class Rejected(Numbered, tag=4):
    """Refuses a request, no part of which was or will be executed. `code` is a key of errors.REJECTIONS."""

    code: str
    message: str
    retry_after_s: int | None


# Between consensus and storage.


class Position(Message):
    """The progress of storage."""

    instance_id: int
    applied_index: int
    flushed_index: int
    """The last index that is durable in RocksDB. The log may be truncated below it."""
    clock_ms: int
    """The log time of the applied state."""
    next_due_ms: int
    """The log time of the next expiry, or 0. If it is at or below `clock_ms`, the next entry will expire something."""


class Subscribe(Position, tag=8):
    """Asks for the committed entries after `applied_index`. It is sent at the start and after every reconnect."""


class Applied(Position, tag=9):
    """Reports progress well before the window is full, every 100 ms while entries are applied, and after a flush. It
    is sent at once if an expiry is overdue, or due earlier than last reported.
    """


class Entries(Message, tag=10):
    """Consecutive committed entries for the subscriber `instance_id`."""

    instance_id: int
    first_index: int
    payloads: list[bytes]
    """Each is an ENTRY, an IN_USE, or empty for a no-op."""


class Install(Message, tag=20):
    """Replaces the database with the verified snapshot in received/`name`, unless storage has already reached `index`.
    In both cases, storage subscribes again.
    """

    name: str
    index: int


class Checkpoint(Numbered, tag=18):
    """Makes the current state, or a slightly later one, durable in checkpoints/`name`, which the sender must delete.

    If storage stops without replying, the checkpoint is either complete or absent. Retry under another name.
    """

    name: str


class CheckpointReply(Numbered, tag=19):
    """If `made` is false, `name` is the error message, and no files are left."""

    made: bool
    name: str
    index: int
    revision: int


ApiToConsensus = Propose | ReadIndex | Admin | Status | RollLog
StorageToConsensus = Subscribe | Applied | CheckpointReply
ConsensusToStorage = Entries | Install | Checkpoint
ToApi = Queued | ReadState | Rejected | Document

encode: Callable[[Message], bytes] = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(ApiToConsensus | StorageToConsensus | ConsensusToStorage | ToApi).decode


def decode(frame: bytes) -> Message:
    """Return the message in `frame`. Raise BadRequest if it is malformed."""
    try:
        message: Message = _decode(frame)
    except (msgspec.DecodeError, ValueError, TypeError, OverflowError, RecursionError) as error:
        raise BadRequest(f"internal error: another process of this node sent an invalid message ({error})") from error
    return message


_FIELDS: dict[int, list[type]] = {
    PROPOSE: [int, int, int, bool, bytes],
    READ_INDEX: [int] * 4,
    APPLIED: [int] * 5,
    ENTRIES: [int, int, list],
    READ: [int] * 5 + [list],
}
"""The field types of the most frequent messages."""
_BYTES = {bytes}


def is_well_formed(message: list[Any]) -> bool:
    """Return whether a message of a kind in _FIELDS has the right field types. A list field must contain only bytes.

    Patterns such as `int(batch)` check the same, but take a microsecond each: CPython 3.11 raises an error internally.
    """
    last = message[-1]
    return [*map(type, message[1:])] == _FIELDS[message[0]] and (
        type(last) is not list or set(map(type, last)) <= _BYTES
    )
