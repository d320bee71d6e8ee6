"""The messages of Raft, as immutable values.

Names follow the paper (Ongaro, Ousterhout 2014) and the thesis (Ongaro 2014); a pre-vote is a vote request with `pre`
set (thesis §9.6), a ReadIndex round rides on heartbeats (§6.4). `src` and `dst` are node ids, small non-negative
integers. Every message carries its sender's term, except a pre-vote request, which carries the term that the sender
would campaign in.

On the wire, a message is an array of its tag and its fields. A tag is never reused.
"""

from __future__ import annotations

from enum import IntEnum
from typing import Final, get_args

from msgspec import Struct

NodeId = int
NOBODY: NodeId = -1
"""The node id that means that no vote was cast, or that no leader is known."""


class EntryKind(IntEnum):
    """The kind of an entry's payload. Only COMMAND reaches the state machine; the core itself reads MEMBERSHIP."""

    NOOP = 0
    COMMAND = 1
    MEMBERSHIP = 2


COMMAND: Final = EntryKind.COMMAND
MEMBERSHIP: Final = EntryKind.MEMBERSHIP
"""The write path uses these names, because looking up a member of an enum is slow in Python 3.11."""


class Record(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """An immutable value that is encoded as an array. Decoding checks the number and the types of its fields."""


class Entry(Record, frozen=True):
    """One position of the replicated log. `index` starts at 1 and has no gaps; `term` never decreases along it."""

    term: int
    index: int
    kind: int
    payload: bytes


NO_ANSWER = -1
"""The value of `Heartbeat.round` in a heartbeat that only announces a commit index, and gets no response."""


class VoteRequest(Record, frozen=True, tag=0):
    """RequestVote (paper §5.2, §5.4.1), or PreVote (thesis §9.6) if `pre` is set.

    `transfer` means that the leader requested this campaign, so voters support it although they hear the leader
    (§4.2.3).
    """

    src: NodeId
    dst: NodeId
    term: int
    last_index: int
    last_term: int
    pre: bool
    transfer: bool


class VoteResponse(Record, frozen=True, tag=1):
    """Answer to a VoteRequest. For a granted pre-vote, `term` is the term asked for; otherwise the voter's own."""

    src: NodeId
    dst: NodeId
    term: int
    granted: bool
    pre: bool


class Append(Record, frozen=True, tag=2):
    """AppendEntries (paper §5.3): `entries` follow (`prev_index`, `prev_term`). It has no entries if it only
    probes the log or advances the commit index.
    """

    src: NodeId
    dst: NodeId
    term: int
    prev_index: int
    prev_term: int
    commit: int
    entries: list[Entry]


class AppendResponse(Record, frozen=True, tag=3):
    """The response to an Append or an InstallSnapshot.

    If `accepted`, the follower's durable log equals the leader's up to `index`. Otherwise `index` is the refused
    `prev_index`, and (`hint_index`, `hint_term`) is the last position of the follower's log that could match (fast
    back-tracking, end of paper §5.3).
    """

    src: NodeId
    dst: NodeId
    term: int
    accepted: bool
    index: int
    hint_index: int
    hint_term: int


class Heartbeat(Record, frozen=True, tag=4):
    """A leader's heartbeat. `commit` never exceeds the index up to which the follower is known to match.

    `round` numbers the heartbeats with which the leader is confirming its leadership for reads (ReadIndex). It is 0 if
    no read needs that, or NO_ANSWER if no response is wanted. A nonzero `lease_from_us` asks the follower to grant a
    lease (§6.4.1). It is the send time on the leader's clock, and is meaningful to the leader only.
    """

    src: NodeId
    dst: NodeId
    term: int
    commit: int
    round: int
    lease_from_us: int


class LongLeaseHeartbeat(Heartbeat, frozen=True, tag=13):
    """A heartbeat that asks for a lease of `lease_us`, which is longer than usual (lease_length.py)."""

    lease_us: int


class HeartbeatResponse(Record, frozen=True, tag=5):
    """The response to a Heartbeat. It repeats the heartbeat's number, `round`.

    A nonzero `lease_until_us` grants the leader a lease: the follower will not vote for another node for some time,
    unless this leader hands over. The leader may rely on that until `lease_until_us` on its own clock.
    """

    src: NodeId
    dst: NodeId
    term: int
    round: int
    lease_until_us: int


class ReadIndex(Record, frozen=True, tag=6):
    """A follower's request for a read index (thesis §6.4). `context` is unique for each attempt of a node."""

    src: NodeId
    dst: NodeId
    term: int
    context: int


class ReadIndexResponse(Record, frozen=True, tag=7):
    src: NodeId
    dst: NodeId
    term: int
    context: int
    index: int


class TimeoutNow(Record, frozen=True, tag=8):
    """Tells the chosen successor to campaign immediately (thesis §3.10).

    The receiver does so only if it is in `term` and its log reaches `index`.
    """

    src: NodeId
    dst: NodeId
    term: int
    index: int


class InstallSnapshot(Record, frozen=True, tag=9):
    """Makes the follower's log begin after (`index`, `index_term`), with the encoded `membership` in force there.

    The snapshot's data is transferred outside the core, and the follower's core gets this message once the data has
    arrived. It is answered by an AppendResponse.
    """

    src: NodeId
    dst: NodeId
    term: int
    index: int
    index_term: int
    membership: bytes


class LeaseRequest(Record, frozen=True, tag=10):
    """A follower's or learner's request for a read lease (read_leases.py), which accompanies a HeartbeatResponse.

    `heartbeat_us` is the heartbeat's `lease_from_us`. `requested_us` is the send time on the requester's clock.
    """

    src: NodeId
    dst: NodeId
    term: int
    heartbeat_us: int
    requested_us: int


class LeaseGrant(Record, frozen=True, tag=11):
    """The leader's message that grants a read lease to a follower or learner.

    The lease lasts for `duration_us` from the request's `requested_us`, on the receiver's clock. `index` is the
    leader's last log index. While the lease lasts, no later entry is committed until the receiver has confirmed it.
    """

    src: NodeId
    dst: NodeId
    term: int
    requested_us: int
    duration_us: int
    index: int


class LeaseConfirmation(Record, frozen=True, tag=12):
    """Confirms that the holder of a read lease has received the log up to `index`, which may not be durable yet.

    An accepted AppendResponse confirms the same.
    """

    src: NodeId
    dst: NodeId
    term: int
    index: int


Message = (
    VoteRequest
    | VoteResponse
    | Append
    | AppendResponse
    | Heartbeat
    | HeartbeatResponse
    | ReadIndex
    | ReadIndexResponse
    | TimeoutNow
    | InstallSnapshot
    | LeaseRequest
    | LeaseGrant
    | LeaseConfirmation
    | LongLeaseHeartbeat
)

KINDS: tuple[type[Message], ...] = get_args(Message)
