"""The messages between the three processes of one node.

Consensus and storage each bind a ROUTER socket. The other processes connect with a DEALER whose routing id is API or
STORAGE, so a restarted process takes its predecessor's place (ROUTER_HANDOVER). A field whose name ends in `_ns` is a
time on the machine's monotonic clock. The unions at the end list the messages that each process receives.

Packed payloads inside these messages
    PROPOSAL  = [[request, command], ...]
        Written by the api, and decoded by storage. A pair may have a deduplication key as its third element
        (kv/execution/deduplication.py). A string in the list is the name of the token that the following requests came
        with. Programs that know only version 3 of the commands ignore it. True and false enclose the commands of one
        client request, which share a budget (kv/execution/budget.py).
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
from typing import Annotated, Any

import msgspec

from vaultdb.errors import BadRequest
from vaultdb.wire.history import PurgeRecord, SearchResult

API = b"api"
STORAGE = b"storage"

DONE = 0
REFUSED = 1
FAILED = 2

REVERSE = 1
KEYS_ONLY = 2
COUNT_ONLY = 4
KEEP = 8
WITH_PAGES = 16
"""With KEEP: the view also serves ReadPages, and stays open after the last key until it is released."""
NO_VIEW = -1
BUSY_VIEWS = -2

VALUE = 1
VERSIONS = 2
DIFFERENCES = 3
REVISION_AT_TIME = 4
KEYS = 5
CHANGE_LIST = 6
NOW = -1

EXACT, ESTIMATE, AT_LEAST = "exact", "estimate", "at_least"
"""The accuracy of the figures in a reply to Usage or Disk."""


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


class DeferrableEntries(Entries, tag=40):
    """Entries that no client of this follower is waiting for. Storage may apply them later (apply/deferral.py)."""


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


# Between the api and storage. The api also sends Checkpoint.


class Results(Message, tag=14):
    """The results of the commands that the api process `instance_id` proposed."""

    instance_id: int
    rows: list[Any]
    """Each is a `Result` (kv/store.py). Its outcome is DONE, REFUSED for a malformed command, or FAILED. A request
    number of -n announces the turn of the ticket n, and one of 0 brings news about holds and waiters
    (kv/waiting/turns.py).
    """
    arrived_ns: int = 0
    """The earliest time at which the entries may have reached storage, or 0 if that is unknown."""


class StateQuery(Numbered):
    """A request that waits until storage has reached an index and a revision. It gets no reply after its deadline."""

    min_index: int
    min_revision: int
    deadline_ns: int


class StateReply(Numbered):
    """A reply about one consistent state."""

    applied_index: int
    revision: int


class Read(StateQuery, tag=11):
    keys: list[bytes]


class Values(StateReply, tag=13):
    """The reply to Read."""

    values: list[Any]
    """A `Versioned` (kv/store.py) or None for as many of the keys as fit into a message, but at least for the first."""


class Scan(StateQuery, tag=21):
    """Asks for one page of the keys in [start, end). An empty `end` is no upper bound."""

    view: int
    """This is 0 for a new view of the current state, or the view of an earlier Page."""
    start: bytes
    end: bytes
    keys_max: int
    flags: int
    """REVERSE, KEYS_ONLY, COUNT_ONLY (which ignores `keys_max`), and KEEP, which keeps the view for another page."""
    revision_at_least: int

    def __post_init__(self) -> None:
        self.keys_max = max(1, self.keys_max)


class Page(StateReply, tag=22):
    """The reply to Scan."""

    view: int
    """The view for the next page, or 0 if nothing is left or KEEP was not set. It is NO_VIEW if the requested view has
    expired, and BUSY_VIEWS if too many are in use.
    """
    rows: list[Any]
    """The key, value and revision of each row. There may be none if storage searched for a second without a match."""
    more: bool
    keys: int
    """The number of rows, or with COUNT_ONLY of all keys in the range."""
    next: bytes
    """With `more`, the start of the remaining range, or with REVERSE its end."""


class ReadPages(StateQuery, tag=34):
    """Asks for pages of collections by their addresses, from a view or, if `view` is 0, from the current state."""

    view: int
    are_keys: bool
    """Whether the names are data keys instead. They are always read from a view, which is opened if `view` is 0."""
    names: list[bytes]


class PagesReply(Numbered, tag=35):
    view: int
    """The view that was read, 0, NO_VIEW or BUSY_VIEWS."""
    found: list[Any]
    """A page, a `Versioned` or None for each of the first names."""


class Release(Message, tag=23):
    """Releases a view. There is no reply."""

    view: int


class PollChanges(Numbered, tag=24):
    """Asks for the events from `from_revision` on. If there are none yet, it waits for one until the deadline."""

    from_revision: int
    bytes_max: int
    deadline_ns: int
    part: int | None = None
    """If set, the reply has only this part of a large revision, or no event after its last part."""


class Changes(Numbered, tag=25):
    """The reply to PollChanges."""

    revision: int
    oldest: int
    """The first revision whose event is stored. If it is above `from_revision`, no events are sent."""
    events: list[Any]
    """Consecutive events (kv/store.py). The first may exceed `bytes_max`. If there are none although `from_revision` is
    stored, that revision is large, and must be requested in parts.
    """


class HistoryQuery(StateQuery, tag=26):
    """Asks about the keys in [start, end) at an earlier revision, or at NOW. history.py describes the kinds."""

    kind: Annotated[int, msgspec.Meta(ge=VALUE, le=CHANGE_LIST)]
    start: bytes
    end: bytes
    revision: int
    until: int
    rows_max: int

    def __post_init__(self) -> None:
        self.rows_max = max(1, self.rows_max)


class HistoryReply(StateReply, tag=27):
    """There are no rows if the requested revision is below `oldest` - 1 or above the current `revision`."""

    oldest: int
    """The first revision whose change is stored."""
    result: SearchResult
    purges: list[PurgeRecord]
    """For VALUE and VERSIONS, the latest purges of the key, newest first."""
    is_busy: bool = False
    """Whether the query was refused because too many are running."""


class Usage(StateQuery, tag=28):
    """Asks for the keys and bytes under `prefix`, from `start` on, by their next segment."""

    prefix: bytes
    start: bytes
    separator: bytes
    by_name: bool
    limit: int


class Disk(Numbered, tag=29):
    """Asks for the sizes of the node's files and of the parts of its database."""


class Compact(Numbered, tag=30):
    """Asks for the state of a compaction. An unknown job is started, and covers the entries up to `min_index`."""

    job: int
    min_index: int


class Digest(Numbered, tag=12):
    """Asks for the state hash, which may take seconds."""


class DigestReply(StateReply, tag=15):
    keys: int
    digest: str


ApiToConsensus = Propose | ReadIndex | Admin | Status | RollLog
ApiToStorage = (
    Read
    | ReadPages
    | Scan
    | Release
    | PollChanges
    | HistoryQuery
    | Usage
    | Disk
    | Compact
    | Digest
    | Checkpoint
    | Status
)
StorageToConsensus = Subscribe | Applied | CheckpointReply
ConsensusToStorage = Entries | DeferrableEntries | Install | Checkpoint
ToApi = (
    Results
    | Queued
    | ReadState
    | Rejected
    | Document
    | Values
    | Page
    | PagesReply
    | Changes
    | HistoryReply
    | DigestReply
    | CheckpointReply
)

Send = Callable[[Message], None]
"""A function that sends a message, or drops it if the receiver is not connected."""

encode: Callable[[Message], bytes] = msgspec.msgpack.encode
_decode = msgspec.msgpack.Decoder(
    ApiToConsensus | ApiToStorage | StorageToConsensus | ConsensusToStorage | ToApi
).decode


def decode(frame: bytes) -> Message:
    """Return the message in `frame`. Raise BadRequest if it is malformed."""
    try:
        message: Message = _decode(frame)
    except (msgspec.DecodeError, ValueError, TypeError, OverflowError, RecursionError) as error:
        raise BadRequest(f"internal error: another process of this node sent an invalid message ({error})") from error
    return message
