"""The messages between the three processes of one node.

Each is a msgpack array whose first element is a kind of this module. The two ROUTER sockets (consensus, storage) are
bound by their owners; peers connect with a DEALER whose routing id is API or STORAGE below, so a restarted process
takes its predecessor's place (ROUTER_HANDOVER). `instance_id` is drawn at random by a process at its start: what
belongs to a predecessor is recognised and dropped. `deadline_ns` is on the machine's monotonic clock. A *batch* is what
one process sent in one turn of its loop; its number is unique within an instance.

api → consensus
    PROPOSE, instance_id, batch, deadline_ns, queued, payload
        payload: the bytes of one PROPOSAL (below), which consensus never opens. queued: answer before commit, if the
        leader's asynchronous queue has room.
    READ_INDEX, instance_id, batch, deadline_ns, max_staleness_ms
        For which applied index must a read wait? One question for all reads of a turn. max_staleness_ms -1: for a
        linearizable one. Otherwise a read index will do that was confirmed for a question asked at most so long ago:
        this node answers alone if it has one; REJECTED with the code too_stale if it cannot get one in that time.
    STATUS, instance_id, batch
    ADMIN, instance_id, batch, deadline_ns, operation, argument
        A question or an order about the members; operations and their arguments: api/http/endpoints/cluster.py.

consensus → api
    REJECTED, instance_id, batch, code, sentence, retry_after_s
        Answer to PROPOSE or READ_INDEX: none of its commands happened or will (code: errors.REJECTIONS).
    QUEUED, instance_id, batch, accepted
        Answer to PROPOSE with queued: True, the commands stand in the leader's replication queue; False, the queue is
        full and the RESULTS of the commit will answer.
    READ_STATE, instance_id, batch, index, age_ms
        age_ms: how long ago it was asked what has been committed; 0 for a linearizable read.
    ADMIN_DONE, instance_id, batch, document
        Answer to ADMIN; a refusal comes as REJECTED.
    STATUS_REPLY, instance_id, batch, {field: value}

storage → consensus
    SUBSCRIBE, instance_id, applied_index, flushed_index, clock_ms, next_due_ms
        Stream committed entries from applied_index + 1. Sent at the start and whenever the connection is made anew.
    APPLIED, instance_id, applied_index, flushed_index, clock_ms, next_due_ms
        Well before the window is full, every 100 ms while entries are applied, and after a flush; at once when more is
        due already, or something is due earlier than was told last. flushed_index: durable in RocksDB; the log may be
        cut below it. clock_ms: the log time of the applied state. next_due_ms: the log time of the next expiry in it, 0
        if there is none; at or below clock_ms, something waits to be expired by the next entry.

consensus → storage
    ENTRIES, instance_id, first_index, [payload, ...]
        instance_id: the subscriber's. Consecutive committed entries; a payload is an ENTRY or IN_USE (below), or empty
        (no-op).
    INSTALL, name, index
        Put the state in received/name (complete, and checked against its manifest, whose index this is) in place of
        the database. Answered by SUBSCRIBE from the new position. Already at or above index: the database stays, and
        is subscribed for again.
    CHECKPOINT, instance_id, batch, name
        As from api; instance_id and batch are the asker's.

api → storage
    READ, instance_id, batch, min_index, min_revision, deadline_ns, [key, ...]
        Answered once applied_index ≥ min_index and revision ≥ min_revision (both 0: at once). Dropped silently past
        its deadline.
    SCAN, instance_id, batch, min_index, min_revision, deadline_ns, view, start, end, keys_max, flags, revision_at_least
        One page of the data keys from start (inclusive) to end (exclusive, empty: no end), of those whose revision is
        at least revision_at_least (0: all). It waits as READ does. view 0: a new view, of the state as it is then; else
        the view of an earlier PAGE, which shows the same state for ever, and is asked for the rest: by the next start,
        or REVERSE by the next end. flags: REVERSE, the last keys first; KEYS_ONLY; COUNT_ONLY, how many there are, and
        none of them (keys_max does not count); KEEP, the view is wanted for a next page.
    RELEASE, instance_id, view
        The view is not wanted any more. No answer.
    HISTORY, instance_id, batch, from_revision, bytes_max, deadline_ns
        The events from from_revision on. Answered at once if there are any, or if they are not kept any more; otherwise
        as soon as something is applied, or at the deadline without any. Several of one instance may wait.
    PAST, instance_id, batch, min_index, min_revision, deadline_ns, what, start, end, revision, until, rows_max
        About the keys from start to end, as in SCAN, at an earlier revision; it waits as READ does. what: VALUE, of the
        one key in that range at `revision`; VERSIONS, the last changes of the one key up to `revision`; DIFFERENCES,
        between `revision` and `until`; KEYS, the keys that there were at `revision`. NOW stands for the current
        revision. MOMENT asks for the last revision whose recorded time is not after `revision`, which is a time in ms
        here.
    CHECKPOINT, instance_id, batch, name
        Make the state as it is now, or a little later, durable in checkpoints/name: files and their manifest
        (vaultdb/runtime/checkpoint.py). It takes seconds, and everything else goes on meanwhile. The name is a plain
        one that
        is not there yet; deleting the directory is the asker's business.
    DIGEST, instance_id, batch
        The state hash; a scan in slices, so it may take seconds.
    STATUS, instance_id, batch

storage → api
    VALUES, instance_id, batch, applied_index, revision, [nil | versioned, ...]
        versioned: [value, revision], or [value, revision, deadline_ms, lease] with one of the last two 0. In the order
        of the keys: all from the same state, and as many as fit in a message, at least one. Ask again for the others.
    PAGE, instance_id, batch, applied_index, revision, view, [[key, value | nil, revision], ...], more, count, next
        Answer to SCAN, in the order asked. applied_index and revision are those of the view. view: for the next page,
        0 when none is kept: nothing is left, or KEEP was not asked for. NO_VIEW: the view asked for is not there (any
        more): views are dropped when they have not been used for a while. BUSY_VIEWS: too many are in use. Either has
        no rows, and no more. more: the range may have keys behind these. A page of few rows, or none, and more: those
        that are wanted are rare, and storage has looked for about a second. count: of these rows, or with COUNT_ONLY of
        all in the range. next: where the rest begins if there is more: its start, or with REVERSE its end.
    CHANGES, instance_id, batch, revision, oldest, [event, ...]
        Answer to HISTORY: events (kv/store.py) without a gap from from_revision on, in as many bytes as were asked for,
        or one event. revision: of the state now, so there may be more. oldest: the first revision whose event is there.
        When that is above from_revision there are no events: those in between are gone.
    HISTORY_REPLY, instance_id, batch, applied_index, revision, oldest, rows, next, purges
        Answer to PAST. revision: the current one. oldest: the first revision whose event is there; without rows if that
        is more than one above the revision asked about, or if that is above the current one; BUSY_VIEWS if too many
        questions are under way. next: the key or revision where the rest begins, nil without any. Rows, by what:
        VALUE, DIFFERENCES: [key, before, after], in the order of the keys that changed in between, and of a VALUE also
        if it did not. Both are as in VALUES, nil if there was no such key, or a number if the state is not kept: the
        revision of the first change that is. Only the present state has deadline and lease.
        VERSIONS: [revision, clock_ms, value | nil, time_ms, by | nil], the last change first. Log time and recorded
        time are 0 if they are not known. by: as in an event.
        MOMENT: [revision, last, now_ms]. The range does not change from revision to last, and the revision of the time
        is among these. now_ms is the recorded time of the current state. Without a row, next is [revision, time_ms] of
        the first one whose time is known.
        KEYS: [key, value, revision]. There may be few of them, or none, and a next key. Without rows, next may be a
        number: what one of the keys was is not kept, and this is the first revision at which all that storage looked
        at are known.
        purges: for VALUE and VERSIONS, [revision, time_ms, by | nil] of the latest purges of the key, newest first.
    RESULTS, instance_id, [[request, outcome, revision, count], ...], came_ns
        Of commands whose origin is this node and this api instance. outcome: DONE; REFUSED, the command was
        malformed; FAILED, it changed nothing. revision: of this command, or the current one when it changed nothing.
        count: keys written or deleted. A row may go on with body, replayed (kv/store.py): what the command answers,
        and whether that is the stored answer of an earlier one. came_ns: since when storage could have taken them, on
        the machine's monotonic clock.
    CHECKPOINT_REPLY, instance_id, batch, made, name or sentence, index, revision
        Answer to CHECKPOINT, to whoever asked (consensus too). made False: the sentence says why, nothing is left of
        it, index and revision are 0. Without an answer (storage ended meanwhile) nothing is left of it either, or all
        of it: ask again under another name.
    DIGEST_REPLY, instance_id, batch, applied_index, revision, keys, hexdigest
    STATUS_REPLY, instance_id, batch, {field: value}

Opaque bytes inside these messages
    PROPOSAL  = [[request, command], ...]                  written by api, opened by storage
        A pair may have a third element, by which a repeated command happens once (kv/deduplication.py). A string among
        them
        is the name of the token that the requests behind it came with. Programs that know only version 3 of the
        commands pass it over.
    ENTRY     = [stamp_ms, [[origin, instance_id, batch, PROPOSAL], ...]] or the same with behind_ms
        written by the leader's consensus: origin is the node id whose api asked; stamp_ms is log time
        (consensus/requests/log_time.py); behind_ms: how far that is behind the leader's wall clock, where it has
        changed (consensus/requests/time_of_day.py).
    IN_USE    = [{format: version, ...}]
        written by consensus for an entry that is about the members: the formats that are in use from there on, but for
        those in their first version (vaultdb/versions.py).
"""

from __future__ import annotations

from typing import Any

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
NOW = -1
AMBIGUOUS_TIME = -2

_FIELDS: dict[int, list[type]] = {
    PROPOSE: [int, int, int, bool, bytes],
    READ_INDEX: [int] * 4,
    APPLIED: [int] * 5,
    ENTRIES: [int, int, list],
    READ: [int] * 5 + [list],
}
"""Of the kinds that come all the time."""
_BYTES = {bytes}


def is_well_formed(message: list[Any]) -> bool:
    """Whether the fields of a message of one of these kinds are what they should be, and those of a list bytes.
    Patterns such as `int(batch)` tell too, but take a microsecond each: CPython 3.11 raises an error inside.
    """
    last = message[-1]
    return [*map(type, message[1:])] == _FIELDS[message[0]] and (
        type(last) is not list or set(map(type, last)) <= _BYTES
    )
