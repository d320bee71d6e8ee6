"""The JSON replies that only the HTTP API has, including errors. model/admin_replies.py has the others.

For speed, replies with keys and values are encoded without their models. tests/api/http/test_openapi.py compares all
models with the replies of a real node.
"""

from typing import Annotated, Any, Literal, NotRequired, Required

from pydantic import Field
from typing_extensions import TypeAliasType, TypedDict

from vaultdb.api.http.protocol import json_body
from vaultdb.api.model.admin_replies import AtRevision, Base64, doc, example

Amount = Annotated[int | str, doc("An integer, or an exact decimal number in a string.")]
Outcome = Annotated[Literal["rejected", "unknown"], doc("With `unknown`, a write may have taken effect.")]
Binary = Annotated[str | dict[str, str], doc('Text, or `{"base64": …}` for binary data.')]
Value = Annotated[dict[str, str], Field(min_length=1, max_length=1, examples=[{"price": "100.5"}])]


class _Key(TypedDict, total=False):
    key: str
    key_base64: Base64


class _Value(TypedDict, total=False):
    value: str
    value_base64: Base64


class _Author(TypedDict, total=False):
    by: Annotated[str, doc("The name of the token that made the change.")]
    cause: Annotated[Literal["ttl_over", "lease_ended", "lease_revoked"], doc("The reason for an automatic deletion.")]


class _NextPage(TypedDict):
    more: bool
    cursor: Annotated[str | None, doc("Send it as `cursor` for the next page.")]


class _ErrorDetails(TypedDict, total=False):
    operation: Annotated[str, doc("The position of the operation that was refused, such as `then[3]`.")]
    field: Annotated[str, doc("The field of the body that was refused.")]
    key: str
    collection: Annotated[bool, doc("The key is a Redis collection.")]
    lease: str
    limit: Annotated[str, doc("The limit of the token that the request exceeded, such as `writes`.")]
    value: Annotated[int | str, doc("The key's current value.")]
    by: Amount
    min: Amount
    max: Amount
    oldest_revision: Annotated[int, doc("The oldest revision that can still be read.")]
    oldest_time: Annotated[str, doc("The oldest time that can still be read.")]
    rebuild: Annotated[str, doc("The state of the rebuild, if the node has lost its data.")]
    token_refused: Annotated[bool, doc("The token is invalid, and the client's address is throttled.")]
    lost_data: Annotated[bool, doc("The node cannot check tokens, because its data is lost.")]
    awaits_cluster: Annotated[bool, doc("The node cannot check tokens, because it has not joined a cluster yet.")]


class Error(TypedDict):
    code: Annotated[str, doc("The kind of error, for programs.")]
    title: str
    detail: Annotated[str, doc("The error message.")]


class Problem(Error, _ErrorDetails):
    """An error, as in RFC 9457."""

    type: str
    status: int
    outcome: Outcome


@example(revision=4711)
class Written(AtRevision):
    ack: NotRequired[Literal["committed"]]


class Queued(TypedDict):
    ack: Literal["queued"]


@example(revision=4711, deleted=1)
class Deleted(Written):
    deleted: int


@example(revision=4711, deleted=1, more=False)
class RangeDeleted(AtRevision):
    deleted: int
    more: bool


@example(revision=4711, value=8)
class Incremented(AtRevision):
    value: Amount


@example(key="trades/00000000000000000008", number=8, revision=4711)
class Appended(AtRevision):
    key: str
    number: int


class _Result(TypedDict, total=False):
    value_base64: Base64
    number: Annotated[int, doc("The number of an appended entry, or the last number of a tape.")]
    revision: int
    deleted: int


class OperationResult(_Result):
    key: str
    value: NotRequired[Annotated[str | int | None, doc("The value for a get, or the sum for an increment.")]]


@example(revision=4711, succeeded=True, results=[{"key": "price", "value": "100.5", "revision": 4700}])
class TransactionResult(AtRevision):
    succeeded: bool
    results: list[OperationResult]


class BatchOperationResult(_Result, _ErrorDetails, total=False):
    status: Required[Annotated[int, doc("An HTTP status. Unless it is 200, the result has the fields of an error.")]]
    succeeded: Annotated[bool, doc("For a transaction, whether all its comparisons held.")]
    results: Annotated[list[OperationResult], doc("For a transaction, the results of its operations.")]
    store_revision: Annotated[int, doc("For a get of a missing key, a `min_revision` that includes its deletion.")]
    replayed: Literal[True]
    code: str
    detail: str
    outcome: Outcome


@example(results=[{"status": 200, "revision": 4711}, {"status": 200, "value": "3", "revision": 4700}])
class BatchResult(TypedDict):
    results: list[BatchOperationResult]


@example(lease="5d1f2a", ttl_ms=60_000, revision=4711)
class Lease(AtRevision):
    lease: str
    ttl_ms: int


@example(lease="5d1f2a", deleted=1, revision=4711)
class LeaseEnded(AtRevision):
    lease: str
    deleted: int


@example(session="9c3be1", revision=4711)
class Session(AtRevision):
    session: str


@example(session="9c3be1", ttl_ms=60_000, revision=4711)
class SessionOpened(Session):
    ttl_ms: int


class Row(_Key, _Value, AtRevision): ...


@example(revision=4711, keys=[{"key": "price", "value": "100.5", "revision": 4700}], more=False, cursor=None)
class Page(AtRevision, _NextPage):
    keys: list[Row]
    scanned: NotRequired[Annotated[int, doc("With `match` or `type`, the number of keys that were examined.")]]
    last_key: NotRequired[Annotated[str, doc("With `match` or `type`, the last key that was examined.")]]
    last_key_base64: NotRequired[Base64]


class KeyCount(AtRevision):
    count: int


class ScanEnd(_NextPage):
    count: int


class ScanFailure(TypedDict):
    error: Error


class KeyChange(_Key, _Value):
    deleted: NotRequired[Literal[True]]


class ProgressEvent(AtRevision):
    previous: int


class ChangeEvent(ProgressEvent, _Author):
    time_ms: int
    from_revision: NotRequired[int]
    conflated: NotRequired[Literal[True]]
    changes: list[KeyChange]


class DroppedEvent(TypedDict):
    reason: str


class CompactedEvent(DroppedEvent):
    oldest_revision: int


class KeyPart(_Key, total=False):
    """Some elements of a key, as in a line of `vaultdb export`."""

    vaultdb_type: Required[str]
    part: Required[int]
    more: Required[bool]
    ttl_ms: int
    leased: bool
    elements: list[Any]
    counters: list[Any]
    groups: list[Any]
    consumers: list[Any]
    pending: list[Any]


class ConsumerGroup(TypedDict):
    name: Binary
    consumers: int
    pending: int
    last_delivered_id: str
    lag: Annotated[int | None, doc("The number of undelivered entries, or null if deletions have made it unknown.")]
    undelivered: Annotated[int, doc("The number of undelivered entries that are still in the stream.")]


class Consumer(TypedDict):
    name: Binary
    pending: int
    idle_ms: Annotated[int, doc("The time since its last read or claim.")]


class PendingEntry(TypedDict):
    id: str
    consumer: Binary
    age_ms: Annotated[int, doc("The time since the timestamp in its id.")]
    idle_ms: Annotated[int, doc("The time since its last delivery.")]
    deliveries: int


class GroupDetails(TypedDict):
    consumers: Annotated[list[Consumer], doc("Up to 100 consumers, those with the most pending entries first.")]
    pending: Annotated[list[PendingEntry], doc("Up to `limit` pending entries, the oldest first.")]


class ListBacklog(TypedDict):
    key: Binary
    length: int


class GroupBacklog(ConsumerGroup):
    key: Binary


class Backlog(TypedDict):
    lists: Annotated[list[ListBacklog], doc("The longest lists.")]
    groups: Annotated[list[GroupBacklog], doc("The groups with the most undelivered entries, then the most pending.")]
    complete: Annotated[bool, doc("False if the range is so large that some of its keys were skipped.")]


@example(revision=4711, type="list", length=2, offset=0, elements=["a", "b"], next=None)
class Elements(TypedDict):
    revision: Annotated[int, doc("The key's revision. Pages with the same revision are consistent with each other.")]
    type: Literal["list", "set", "zset", "hash", "stream"]
    length: int
    offset: Annotated[int, doc("The position of the first element that is returned.")]
    elements: Annotated[list[Any], doc('Strings or arrays, depending on the type. Binary data is `{"base64": …}`.')]
    next: Annotated[int | None, doc("Send it as `offset` for the next page.")]
    groups: NotRequired[list[ConsumerGroup]]
    group: NotRequired[GroupDetails]


ScanLine = TypeAliasType("ScanLine", AtRevision | Row | KeyPart | ScanEnd | ScanFailure)
WatchEvent = TypeAliasType("WatchEvent", ChangeEvent | ProgressEvent | CompactedEvent | DroppedEvent)


class Change(AtRevision, KeyChange, _Author, total=False):
    time: Annotated[str, doc("The time of day, as in RFC 3339.")]
    time_ms: Annotated[int, doc("The log time, by which keys expire.")]
    purged: Annotated[Literal[True], doc("The value was erased.")]


class Purge(AtRevision, total=False):
    time: str
    by: str


class History(AtRevision):
    key: str
    changes: list[Change]
    oldest_revision: int
    purges: Annotated[list[Purge], doc("The purges of the key, newest first.")]
    more: bool
    next_revision: Annotated[int | None, doc("Send it as `revision` for the next page.")]


@example(changes=[], from_revision=1, to_revision=4711, missing_before=None, more=False, next_revision=None)
class RangeHistory(TypedDict):
    changes: list[Change]
    from_revision: int
    to_revision: int
    missing_before: Annotated[int | None, doc("Changes before this revision may be missing.")]
    more: bool
    next_revision: Annotated[int | None, doc("The `from_revision` of the next page. Also send `to_revision`.")]


class KeyState(_Value, AtRevision):
    bound: NotRequired[Annotated[Literal[True], doc("The key had a TTL or a lease.")]]
    redis_string: NotRequired[Annotated[Literal[True], doc("The value looks like a hash, but is a Redis string.")]]


class DiscardedState(TypedDict):
    oldest_revision: int


class Difference(_Key):
    before: KeyState | DiscardedState | None
    after: KeyState | DiscardedState | None


@example(from_revision=1, to_revision=4711, keys=[], more=False, cursor=None)
class Diff(_NextPage):
    from_revision: int
    to_revision: int
    keys: list[Difference]


@json_body.model()
class NoFields(TypedDict): ...


class IndexEntry(TypedDict):
    path: str
    methods: list[str]
    what: str


class Index(TypedDict):
    name: str
    version: str
    routes: list[IndexEntry]
    links: dict[str, str]


@example(live=True)
class Live(TypedDict):
    live: Literal[True]


@example(ready=True)
class Ready(TypedDict):
    ready: Literal[True]
