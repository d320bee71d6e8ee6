"""The messages between the three processes of one node.

A message is a msgpack array whose first element is one of the kinds below. Consensus and storage each bind a ROUTER
socket. The other processes connect with a DEALER whose routing id is API or STORAGE, so a restarted process takes its
predecessor's place (ROUTER_HANDOVER). Common fields:

  instance_id   a random number that a process draws at its start. Messages for an earlier instance are dropped.
  batch         the number of a request, which is unique within an instance and is echoed in the reply.
  deadline_ns   a time on the machine's monotonic clock.

api → consensus
    PROPOSE, instance_id, batch, deadline_ns, queued, payload
        payload: one packed PROPOSAL (below), which consensus never decodes. queued: reply before the commit, if the
        leader's asynchronous queue has room.
    READ_INDEX, instance_id, batch, deadline_ns, max_staleness_ms
        Asks for the index that must be applied before a read. One request serves all reads of a loop iteration.
        max_staleness_ms is -1 for linearizable reads. Otherwise, any read index will do that was confirmed for a
        request made at most that long ago. The node replies by itself if it has one, and with REJECTED (code
        too_stale) if it cannot get one in that time.
    STATUS, instance_id, batch
    ADMIN, instance_id, batch, deadline_ns, operation, argument
        An admin request about the members. The operations and their arguments are in api/http/blueprints/cluster.py.
        It also carries the archiver's report, and its reads of the log (consensus/archiving.py).
    ROLL_LOG, instance_id, batch, index
        Starts a new log segment, unless the segments that hold the entries up to index can already be deleted. The
        reply is a SPACE_REPLY with the log's base_index, and as segment_index the highest that a cut can reach.

consensus → api
    REJECTED, instance_id, batch, code, message, retry_after_s
        Reply to PROPOSE or READ_INDEX. None of the commands was or will be executed. code: see errors.REJECTIONS.
    QUEUED, instance_id, batch, accepted
        Reply to a PROPOSE with `queued`. If accepted, the commands are in the leader's replication queue. Otherwise
        the queue is full, and RESULTS will follow after the commit.
    READ_STATE, instance_id, batch, index, age_ms
        Reply to READ_INDEX. age_ms: the time since that index was requested; 0 for a linearizable read.
    ADMIN_DONE, instance_id, batch, document
        Reply to ADMIN. A refusal is sent as REJECTED.
    STATUS_REPLY, instance_id, batch, {field: value}

storage → consensus
    SUBSCRIBE, instance_id, applied_index, flushed_index, clock_ms, next_due_ms
        Asks for the committed entries from applied_index + 1 on. Sent at the start and after every reconnect.
    APPLIED, instance_id, applied_index, flushed_index, clock_ms, next_due_ms
        Sent well before the window is full, every 100 ms while entries are applied, and after a flush. Also sent at
        once if an expiry is overdue, or due earlier than last reported. flushed_index: durable in RocksDB, so the log
        may be truncated below it. clock_ms: the log time of the applied state. next_due_ms: the log time of the next
        expiry, or 0 if there is none. If it is at or below clock_ms, the next entry will expire something.

consensus → storage
    ENTRIES, instance_id, first_index, [payload, ...]
        Consecutive committed entries. instance_id is the subscriber's. A payload is an ENTRY or IN_USE (below), or
        empty for a no-op.
    INSTALL, name, index
        Replaces the database with the snapshot in received/name, which is complete, verified, and at this index.
        Storage replies with SUBSCRIBE from the new position. If it has already reached the index, it keeps its
        database and just subscribes again.
    CHECKPOINT, instance_id, batch, name
        The same as from the api. instance_id and batch are the sender's.

api → storage
    READ, instance_id, batch, min_index, min_revision, deadline_ns, [key, ...]
        Answered once applied_index ≥ min_index and revision ≥ min_revision, so at once if both are 0. It is dropped
        without a reply after its deadline.
    SCAN, instance_id, batch, min_index, min_revision, deadline_ns, view, start, end, keys_max, flags, revision_at_least
        Asks for one page of the data keys in [start, end) whose revision is at least revision_at_least. An empty end
        is no upper bound. It waits as READ does. view: 0 for a new view of the current state, or the view of an
        earlier PAGE, which always shows the same state. For the next page, pass that PAGE's `next` as start, or with
        REVERSE as end. flags: REVERSE, descending order; KEYS_ONLY; COUNT_ONLY, the number of keys without any rows
        (keys_max is ignored); KEEP, keep the view for another page.
    RELEASE, instance_id, view
        Releases a view. There is no reply.
    POLL_CHANGES, instance_id, batch, from_revision, bytes_max, deadline_ns
        Asks for the events from from_revision on. It is answered at once if there are any, or if they are no longer
        stored. Otherwise it waits for the next change, or is answered without events at the deadline. One instance
        may have several waiting.
    HISTORY_QUERY, instance_id, batch, min_index, min_revision, deadline_ns, kind, start, end, revision, until, rows_max
        Asks about the keys in [start, end) at an earlier revision. It waits as READ does. NOW stands for the current
        revision. The kinds are:
          VALUE             the state at `revision` of the one key in the range
          VERSIONS          the latest changes of that one key, up to `revision`
          DIFFERENCES       the keys that changed between `revision` and `until`
          KEYS              the keys that existed at `revision`
          CHANGE_LIST       the changes after `revision` and up to `until`, as far as they are stored
          REVISION_AT_TIME  the last revision whose recorded time is not after `revision`, which is a time in ms here
    CHECKPOINT, instance_id, batch, name
        Makes the current state, or a slightly later one, durable in checkpoints/name, with a manifest
        (vaultdb/runtime/checkpoint.py). That takes seconds, and other requests are served meanwhile. The name must be a
        plain file name that is not in use. The sender must delete the directory.
    USAGE, instance_id, batch, min_index, min_revision, deadline_ns, prefix, start, separator, by_name, limit
        Asks for the keys and bytes under prefix, from start on, by their next segment. It waits as READ does.
    DISK, instance_id, batch
        Asks for the sizes of the node's files and of the parts of its database.
    COMPACT, instance_id, batch, job, min_index
        Asks for the state of a compaction. An unknown job is started, and covers the entries up to min_index.
    DIGEST, instance_id, batch
        Asks for the state hash. It is computed in slices, and may take seconds.
    STATUS, instance_id, batch

storage → api
    VALUES, instance_id, batch, applied_index, revision, [nil | versioned, ...]
        Reply to READ. versioned: [value, revision], or [value, revision, deadline_ms, lease] where one of the last
        two is 0. The values are in the order of the keys, and all from the same state. There are as many as fit into
        a message, but at least one. The api must ask again for the others.
    PAGE, instance_id, batch, applied_index, revision, view, [[key, value | nil, revision], ...], more, count, next
        Reply to SCAN. applied_index and revision are those of the view. view: the view for the next page, or 0 if
        nothing is left or KEEP was not set. It is NO_VIEW if the requested view does not exist, for example because it
        was idle for too long, and BUSY_VIEWS if too many are in use. Both come without rows, and with `more` false.
        more: the range may have further keys. A page can have few rows or none and still have `more`, if storage
        searched for about a second and few keys matched. count: the number of rows, or with COUNT_ONLY of all keys in
        the range. next: with `more`, the start of the remaining range, or with REVERSE its end.
    CHANGES, instance_id, batch, revision, oldest, [event, ...]
        Reply to POLL_CHANGES: consecutive events (kv/store.py) from from_revision on, up to bytes_max but at least
        one. revision: the current one, so more events may exist. oldest: the first revision whose event is stored. If
        that is above from_revision, the requested events are gone, and none are sent.
    HISTORY_REPLY, instance_id, batch, applied_index, revision, oldest, rows, next, purges
        Reply to HISTORY_QUERY. history.py encodes and decodes it, and names the meanings of `oldest` and `next`.
        revision: the current one. oldest: the first revision whose event is stored, or BUSY_VIEWS if too many queries
        are running. There are no rows if the requested revision is below oldest - 1 or above the current one. next:
        the key or revision at which the next page starts, or nil. purges: for VALUE and VERSIONS, [revision, time_ms,
        author | nil] of the latest purges of the key, newest first. The rows depend on the kind:
          VALUE, DIFFERENCES: [key, before, after] for each key that changed, in key order. VALUE also has a row if the
            key did not change. A state is as in VALUES, or nil if the key did not exist. If it is no longer stored, it
            is the revision of the first change that is. Only the current state has a deadline and lease. `before`
            ends with true instead if it had one.
          VERSIONS: [revision, clock_ms, value | nil, time_ms, author | nil], newest first. The log time and the
            recorded time are 0 if they are unknown. The author is as in an event.
          KEYS: [key, value, revision]. A page may have few rows or none, and still a next key. If the state of a key
            is no longer stored, there are no rows, and next is the first revision at which all examined keys are known.
          CHANGE_LIST: [revision, clock_ms, [key, value | nil, ...], author | nil, time_ms] for each revision, oldest
            first, with the keys in order. The page ends with the revision that reaches rows_max changes, or earlier,
            and may be empty. There are rows below `oldest` too, but other changes may be missing between them.
            A value that was purged is false.
          REVISION_AT_TIME: one row [revision, last, now_ms]. The requested time belongs to a revision from `revision`
            to `last`, and the range is the same at all of them. now_ms is the recorded time of the current state.
            Without a row, next is [revision, time_ms] of the first revision whose time is known, or
            [AMBIGUOUS_TIME, 0].
    RESULTS, instance_id, [[request, outcome, revision, count], ...], arrived_ns
        The results of the commands that this api instance proposed. outcome: DONE; REFUSED if the command was
        malformed; FAILED if a condition did not hold. revision: the command's, or the current one if it changed
        nothing. count: the number of keys written or deleted. A row may continue with body and replayed (kv/store.py):
        the command's return value, and whether it is the stored result of an earlier attempt. arrived_ns: the earliest
        time at which the entries may have reached storage, on the monotonic clock.
    CHECKPOINT_REPLY, instance_id, batch, made, name or message, index, revision
        Reply to CHECKPOINT, also to consensus. If `made` is false, the message gives the reason, index and revision
        are 0, and no files are left. If storage stops without replying, the checkpoint is either complete or absent.
        Retry under another name.
    SPACE_REPLY, instance_id, batch, {field: value}
        Reply to USAGE, DISK and COMPACT. api/gateway/space.py reads the fields.
    DIGEST_REPLY, instance_id, batch, applied_index, revision, keys, hexdigest
    STATUS_REPLY, instance_id, batch, {field: value}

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
