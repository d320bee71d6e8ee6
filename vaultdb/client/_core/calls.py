"""The implementation of the client's methods, shared by Client and AsyncClient: turns arguments into requests, and
replies into results.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from decimal import Decimal
from functools import partial
from typing import Any, Generic, TypeVar
from weakref import WeakValueDictionary

from vaultdb import limits
from vaultdb.client._core.decoder import ValueDecoder, combined_error, separate_unreadable, unreadable_error
from vaultdb.client._core.reading.ranges import Paginator, ResumingWatcher, read_range
from vaultdb.client._core.requests import (
    Append,
    CheckHealth,
    Comparison,
    DeleteRange,
    Duration,
    Get,
    GetMany,
    Increment,
    KeyRange,
    KeyState,
    Last,
    ListMembers,
    NodeReply,
    Operation,
    Put,
    PutMany,
    RawEvent,
    Read,
    ReadLevel,
    ReadRequest,
    ScanPage,
    Txn,
    TxnReply,
    WatchRequest,
    WriteRequest,
    boundary_of,
    increment_of,
    integer_of,
    key_of,
    keys_of,
    prefix_of,
    read_of,
    seconds_of,
    value_of,
)
from vaultdb.client._core.sending.amounts import WholeAmount
from vaultdb.client._core.sending.executor import RequestExecutor, RetryBudget
from vaultdb.client._core.steps import Steps
from vaultdb.client.codecs import BUILT_IN, BYTES, DECIMAL, Codec, codec_of, reads_decimal_text, reads_decimals
from vaultdb.client.expressions import NameWithCodec, compare_of, lease_of, ttl_ms_of
from vaultdb.client.values import Entry, Event, Outcome, Snapshot
from vaultdb.errors import BadRequest, Forbidden, Incomplete, NotANumber, Unreadable, VaultError
from vaultdb.runtime.interrupts import raise_if_foreign

V = TypeVar("V")
_NONE_TYPE = type(None)
_NOW: Mapping[str, str | int] = {}
lock_rewrites: WeakValueDictionary[tuple[str, str | None], deque[int]] = WeakValueDictionary()
"""For the key and lease of each lock of this process, the hashes of the latest values put with both. A holder
recognizes its own writes by them, because nodes do not show a key's lease to every token.
"""


def _note_rewrite(put: Put) -> Put:
    if put.lease and (hashes := lock_rewrites.get((put.key, put.lease))) is not None:
        hashes.append(hash(bytes(put.value)))
    return put


class ClientCalls(Generic[V]):
    """Builds requests and decodes results with one set of options: codec, read level and timeout."""

    def __init__(
        self, executor: RequestExecutor, codec: Codec[V], read: Read = "linearizable", timeout_s: Duration = 30.0
    ) -> None:
        """Raises BadRequest if an option is invalid."""
        self.executor = executor
        self.codec: Codec[V] = codec_of(codec)
        self.read_level = read_of(read)
        self.timeout_s = seconds_of("timeout_s", timeout_s)

    def encode(self, value: Any) -> bytes:
        """Encode a value with the codec. Raises BadRequest or TooLarge."""
        codec = self.codec
        if codec is BYTES and type(value) is bytes and len(value) <= limits.VALUE_BYTES_MAX:
            return value
        try:
            encoded = value_of(codec.encode(value))
        except VaultError:
            raise
        except Exception as error:
            raise_if_foreign(error)
            raise BadRequest(f"the {codec.name} codec cannot encode this value: {error}") from error
        if codec not in BUILT_IN:
            try:
                codec.decode(encoded)
            except Exception as error:
                raise_if_foreign(error)
                raise BadRequest(
                    f"cannot store this value, because the {codec.name} codec failed to decode its own output: {error}"
                ) from error
        return encoded

    def _encode_all(self, values: Collection[V]) -> list[bytes]:
        """Encode many values, with a fast path for plain bytes. Raises BadRequest or TooLarge."""
        found = list(values)
        if self.codec is BYTES and set(map(type, found)) == {bytes}:
            largest: int = max(map(len, found))  # type: ignore[arg-type]
            if largest <= limits.VALUE_BYTES_MAX:
                return found  # type: ignore[return-value]
        return [self.encode(value) for value in found]

    def decode(self, key: str, value: bytes) -> V:
        """Decode the value of `key` with the codec. Raises Unreadable."""
        try:
            return self.codec.decode(value)
        except Exception as error:
            raise unreadable_error(self.codec, key, error, value) from error

    def entry(self, key: str, found: KeyState) -> Entry[V]:
        return _entry(self.decode, key, found)

    # Calls that can be batched (see `_batching`). These methods only build the request or decode its result.

    def get(self, key: str, read: Read | None, *, with_revision: bool = False) -> GetMany:
        return GetMany((key_of(key),), self._level(read), with_revision)

    def value(self, request: GetMany, found: Sequence[bytes | None]) -> V | None:
        """Decode the result of a single-key get. Returns None if the key does not exist."""
        value = found[0]
        return None if value is None else self.decode(request.keys[0], value)

    def get_many(self, given: Mapping[str, str], read: Read | None) -> GetMany:
        return GetMany([*given], self._level(read))

    def values(self, given: Mapping[str, str], found: Sequence[bytes | None]) -> dict[str, V]:
        """Decode the result of `get_many`, leaving out the keys that do not exist."""
        values = dict(zip(given.values(), found, strict=True))
        if self.codec is BYTES and _NONE_TYPE not in {*map(type, found)}:
            return values  # type: ignore[return-value]
        decoder = ValueDecoder(self.codec)
        return decoder.checked({key: decoder.decode(key, value) for key, value in values.items() if value is not None})

    def put(self, key: str, value: V, ttl_s: Duration | None, lease: Any, if_revision: int | None) -> Put:
        put = Put(key_of(key), self.encode(value), ttl_ms_of(ttl_s), lease_of(lease), revision_of(if_revision))
        return put if lease is None else _note_rewrite(put)

    def increment(self, key: str, by: int | Decimal, min: int | Decimal | None, max: int | Decimal | None) -> Increment:
        """Build an increment request. Raises BadRequest if an argument is invalid, or if the codec cannot decode the
        decimal text in which nodes store the sum.
        """
        return self._for_codec(increment_of(key, by, min, max, self.executor.retry_log))

    def _for_codec(self, increment: Increment) -> Increment:
        key, by, _, _ = increment
        if not reads_decimal_text(self.codec):
            raise BadRequest(
                f"cannot increment {key!r}, because counters are stored as decimal text, which the {self.codec.name}"
                " codec would misread; use `client.using(codec=JSON)` for this key"
            )
        if type(by) is int and reads_decimals(self.codec):
            self.executor.decimal_support.is_needed = True
            return increment._replace(by=WholeAmount(by))
        return increment

    def append(self, prefix: str, value: V, ttl_s: Duration | None) -> Append:
        return Append(prefix_of(prefix), self.encode(value), ttl_ms_of(ttl_s))

    # Calls that return steps. Writes encode their values at once, before the first step.

    def read(self, request: ReadRequest) -> Steps[NodeReply]:
        return self.executor.read(request, self.timeout_s)

    def write(self, request: WriteRequest, *, once: bool = True) -> Steps[NodeReply]:
        return self.executor.write_in_order(request, self.timeout_s, once=once)

    def ping(self) -> Steps[bool]:
        budget = RetryBudget(self.executor, self.timeout_s)
        with suppress(Forbidden):  # The health check needs no token, so it would not notice an invalid one.
            yield from self.executor.read_with_node(ListMembers(), budget)
        yield from self.executor.read_with_node(CheckHealth("ready"), budget)
        return True

    def put_many(self, values: Mapping[str, V], ttl_s: Duration | None, lease: Any) -> Steps[int]:
        if not isinstance(values, Mapping):
            raise BadRequest(f"put_many takes a dictionary of keys and values, not {type(values).__name__}")
        request = PutMany(keys_of(values), self._encode_all(values.values()), ttl_ms_of(ttl_s), lease_of(lease))
        if request.lease:
            for key, value in zip(request.keys, request.values, strict=True):
                _note_rewrite(Put(key, value, lease=request.lease))
        return self._put_many(request)

    def _put_many(self, request: PutMany) -> Steps[int]:
        return (yield from self.write(request)).revision if request.keys else self.executor.revision

    def delete_range(self, span: KeyRange, everything: bool) -> Steps[int]:
        if span == ALL_KEYS and not everything:
            raise BadRequest(
                "without a prefix, a start or an end, this would delete every key; pass everything=True to confirm"
            )
        request = DeleteRange(span)
        return (yield from self.executor.write_order().run(request, self.timeout_s, partial(self._delete_all, request)))

    def _delete_all(self, request: DeleteRange, timeout_s: float) -> Steps[int]:
        deleted = 0
        while True:
            try:
                result: Any = (yield from self.executor.write(request, timeout_s)).result
            except VaultError as error:
                if deleted:
                    raise Incomplete(deleted, error) from error
                raise
            (count, is_more), timeout_s = result, self.timeout_s
            deleted += int(count)
            if not is_more:
                return deleted

    def last_number(self, prefix: str) -> Steps[tuple[int, int]]:
        """Return the number of the last entry appended to the tape (a sequence of numbered keys) under `prefix`, and
        the revision at which that number was read.
        """
        answer = yield from self.executor.read(Txn((), [Last(prefix_of(prefix))]), self.timeout_s)
        assert isinstance(answer.result, TxnReply)
        (number,) = answer.result.results
        assert isinstance(number, int)
        return number, answer.revision

    def txn(
        self,
        compare: Iterable[Comparison],
        then: Iterable[Operation] | Operation,
        otherwise: Iterable[Operation] | Operation,
        once: bool,
    ) -> Steps[Outcome]:
        encoded = [one for given in compare for one in self._comparisons(given)]
        return self._txn(Txn(encoded, self._operations(then), self._operations(otherwise)), once)

    def _txn(self, request: Txn, once: bool) -> Steps[Outcome]:
        plain = Txn(_without_codecs(request.compare), _without_codecs(request.then), _without_codecs(request.otherwise))
        try:
            answer = yield from self.write(plain, once=once)
        except NotANumber as error:  # A document or a word differs from every number, as a comparison of bytes shows.
            for at, (key, what, relation, number) in enumerate(request.compare):
                is_cause = error.about.get("operation") == f"compare[{at}]" and (what, relation) == ("number", "!=")
                if is_cause and self._for_key(key).codec is not DECIMAL:
                    compare = [*request.compare]
                    compare[at] = Comparison(key, "value", relation, number.encode())
                    return (yield from self._txn(request._replace(compare=compare), once))
            raise
        assert isinstance(answer.result, TxnReply)
        done = request.then if answer.result.succeeded else request.otherwise
        results: list[Any] = []
        errors: list[Unreadable] = []
        for operation, result in zip(done, answer.result.results, strict=True):
            if isinstance(operation, Get):
                decoder = ValueDecoder(self._for_key(operation.key).codec)
                results.append(_entry(decoder.decode, str(operation.key), result))
                errors += decoder.errors
            else:
                results.append(result)
        outcome = Outcome(answer.result.succeeded, results, answer.revision)
        if errors:
            raise combined_error(errors, outcome)
        return outcome

    def _for_key(self, key: str) -> ClientCalls[Any]:
        """Return the ClientCalls that encodes and decodes the values of `key` in a transaction. That is `self`, unless
        the key was created with its own codec, as in `Key(name, codec=JSON)`.
        """
        return ClientCalls(self.executor, key.codec) if isinstance(key, NameWithCodec) else self

    def _comparisons(self, given: Any) -> list[Comparison]:
        if not isinstance(given, Comparison):
            hint = (
                ("; pass each comparison to txn as a separate argument, not in a list")
                if isinstance(given, list | tuple)
                else ""
            )
            raise BadRequest(f"expected a comparison such as Key('a').revision == 7, not {given!r}{hint}")
        calls = self._for_key(given.key)
        return compare_of(given, calls.codec, calls.encode)

    def _operations(self, given: Iterable[Operation] | Operation) -> list[Operation]:
        """Return the operations as a list, with their values encoded. Raises BadRequest."""
        return [self._operation(one) for one in self.listed(given)]

    @staticmethod
    def listed(given: Iterable[Operation] | Operation) -> list[Operation]:
        """Return one operation, or several, as a list."""
        return list(given) if isinstance(given, Iterable) and not isinstance(given, Operation) else [given]

    def _operation(self, given: Any) -> Operation:
        if isinstance(given, Put | Append):
            encoded = given._replace(value=self._for_key(given.key).encode(given.value))
            return _note_rewrite(encoded) if isinstance(encoded, Put) else encoded
        if isinstance(given, Increment):
            return self._for_key(given.key)._for_codec(given)
        if not isinstance(given, Operation):
            raise BadRequest(f"expected an operation such as Key('a').put(value), not {given!r}")
        return given

    # Ranges.

    def pages(
        self,
        span: KeyRange,
        limit: int | None,
        reverse: bool = False,
        keys_only: bool = False,
        read: Read | None = None,
        at: Mapping[str, str | int] = _NOW,
    ) -> Paginator:
        if limit is not None:
            limit = integer_of("limit must be a positive integer", limit, least=1)
        page = ScanPage(span, self._level(read), limit, bool(reverse), bool(keys_only), at=at)
        return Paginator(self.executor, page, self.timeout_s)

    def row(self, pages: Paginator, key: str, value: bytes, revision: int) -> Entry[V]:
        return Entry(key, None if pages.keys_only else self.decode(key, value), revision)

    def snapshot(self, span: KeyRange) -> Steps[Snapshot[V]]:
        revision, rows = yield from read_range(self.executor, span, self.timeout_s)
        decoder = ValueDecoder(self.codec)
        return decoder.checked(Snapshot(revision, {key: decoder.decode(key, value) for key, value, _ in rows}))

    def follower(self, span: KeyRange, key: str | None, from_revision: int | None, conflate: bool) -> ResumingWatcher:
        """Create a watcher for `key` or, if that is None, for the range."""
        span = span if key is None else KeyRange.of_key(key_of(key))
        if from_revision is not None:
            from_revision = integer_of("from_revision must be a revision number", from_revision)
        return ResumingWatcher(self.executor, WatchRequest(span, from_revision, bool(conflate)), self.timeout_s)

    def event(self, result: RawEvent) -> Event[V]:
        """Decode a watch event. Keys whose values cannot be decoded go into its `unreadable`."""
        decoder = ValueDecoder(self.codec)
        changes: dict[str, V | None] = {}
        deleted = []
        for key, value in result.changes:
            if value is None:
                deleted.append(key)
            changes[key] = None if value is None else decoder.decode(key, value)
        event = Event(result.revision, changes, frozenset(deleted), result.time_ms)
        if result.by or result.cause:  # an event without these attributes pickles as in earlier releases
            event.by, event.cause = result.by, result.cause
        return separate_unreadable(event) if decoder.errors else event

    def _level(self, read: Read | None) -> ReadLevel:
        """Return the level for a read; None selects the client's default. Raises BadRequest."""
        return self.executor.level(self.read_level if read is None else read_of(read))


def _without_codecs(parts: Sequence[Any]) -> list[Any]:
    return [one if type(one.key) is str else one._replace(key=key_of(one.key)) for one in parts]


def _entry(decode: Callable[[str, bytes], V], key: str, found: Any) -> Entry[V]:
    return Entry(key, None if found.value is None else decode(key, found.value), found.revision)


def revision_of(if_revision: int | None) -> int | None:
    """Validate and return an `if_revision` argument. Raises BadRequest."""
    message = "if_revision must be the key's revision (or 0 if the key must not exist)"
    if if_revision is True:
        raise BadRequest(f"{message}, not True")
    return None if if_revision is None else integer_of(message, if_revision, least=0)


ALL_KEYS = KeyRange("")


def range_of(prefix: str | None, start: str, end: str) -> KeyRange:
    """Validate the range arguments of a call, and return the range. Raises BadRequest."""
    given = {"the prefix": prefix, "the start": start, "the end": end}
    prefix, start, end = ("" if bound is None else boundary_of(what, bound) for what, bound in given.items())
    if prefix and (start or end):
        for bound in (start, end):
            if bound and not bound.startswith(prefix):
                raise BadRequest(
                    f"the range boundary {bound!r} does not begin with the prefix {prefix!r}; specify the start and the"
                    " end as full keys, including the prefix"
                )
        start, end = start or prefix, end or _end_of_prefix(prefix)
    if start or end:
        if end and start >= end:
            raise BadRequest(f"the range is empty: its start {start!r} is not before its end {end!r}")
        return KeyRange(None, start, end)
    return KeyRange(prefix)


def _end_of_prefix(prefix: str) -> str:
    """Return the end of the range of keys that begin with `prefix`."""
    encoded = prefix.encode()
    try:
        return (encoded[:-1] + bytes([encoded[-1] + 1])).decode()
    except UnicodeDecodeError:  # HTTP accepts only UTF-8, so use a bound that no realistic key reaches.
        return prefix + "\U0010ffff" * 4
