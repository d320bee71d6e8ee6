"""Explicit batches (`client.batch()`): many independent operations in one request."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Callable, Iterator, Sequence
from decimal import Decimal
from functools import partial
from typing import Any, Generic, TypeVar, overload

from vaultdb import limits
from vaultdb.client._core.calls import ClientCalls, revision_of
from vaultdb.client._core.requests import (
    UNBOUNDED,
    Append,
    Batch,
    Delete,
    Duration,
    Get,
    NodeReply,
    Operation,
    Put,
    key_of,
)
from vaultdb.client._core.runtime import blocks, retry_log
from vaultdb.client._core.steps import Steps
from vaultdb.errors import BadRequest, Unavailable, Undecided, Unreadable, VaultError

V = TypeVar("V")
T = TypeVar("T")

_PAYLOAD_BYTES_MAX = limits.HTTP_BODY_BYTES_MAX * 5 // 8
"""The maximum total size of the keys and values in one request. It is below the body limit because base64 and JSON
enlarge them.
"""
_OVERHEAD_BYTES = 200
"""The bytes that an operation needs in a request besides its key and value."""


class PendingResult(Generic[T]):
    """The result of an operation in a batch, available once the batch has been sent."""

    def __init__(self) -> None:
        self._error: VaultError | None = BadRequest(
            "the batch has not been sent yet; read its results after the `with` block"
        )
        self._value: T | None = None

    @property
    def value(self) -> T:
        """The result of the operation. Raises the operation's error if it failed."""
        if self._error is not None:
            raise self._error
        return self._value  # type: ignore[return-value]

    @property
    def error(self) -> VaultError | None:
        """The operation's error, or None if it succeeded. Until the batch is sent, this is a BadRequest."""
        return self._error

    def _resolve(self, value: Any, error: VaultError | None) -> None:
        self._value, self._error = value, error


class BatchBuilder(blocks.Uncopyable, Generic[V]):
    """Collects the operations of a batch. Each method returns a PendingResult.

    Writes take effect in order. It is undefined which writes of the same batch a get sees.
    """

    def __init__(self, calls: ClientCalls[V], run: Callable[[Steps[None]], Any]) -> None:
        self._run = run
        self._lock = threading.RLock()
        self._calls = calls
        self._operations: list[Operation] = []
        self._pending: list[PendingResult[Any]] = []
        self._count = 0
        self._sent = 0
        """The number of operations that `send` has taken."""
        self._is_closed = False

    def get(self, key: str) -> PendingResult[V | None]:
        """Read a key. The result is its value, or None if it does not exist."""
        return self._add(Get(key_of(key)))

    def put(
        self, key: str, value: V, *, ttl_s: Duration | None = None, lease: Any = None, if_revision: int | None = None
    ) -> PendingResult[int]:
        """Set a key, as `Client.put` does. The result is the revision of the write."""
        return self._add(self._calls.put(key, value, ttl_s, lease, if_revision))

    def delete(self, key: str, *, if_revision: int | None = None) -> PendingResult[bool]:
        """Delete a key, as `Client.delete` does. The result is whether it existed."""
        return self._add(Delete(key_of(key), revision_of(if_revision)))

    @overload
    def increment(
        self, key: str, by: int = 1, *, min: int | None = UNBOUNDED, max: int | None = UNBOUNDED
    ) -> PendingResult[int]: ...
    @overload
    def increment(
        self, key: str, by: Decimal, *, min: int | Decimal | None = UNBOUNDED, max: int | Decimal | None = UNBOUNDED
    ) -> PendingResult[Decimal]: ...
    def increment(self, key: str, by: Any = 1, *, min: Any = UNBOUNDED, max: Any = UNBOUNDED) -> PendingResult[Any]:
        """Increment a key, as `Client.increment` does. The result is the new value."""
        return self._add(self._calls.increment(key, by, min, max))

    def append(self, prefix: str, value: V, *, ttl_s: Duration | None = None) -> PendingResult[int]:
        """Append a value to a tape. The result is the number of the new entry."""
        return self._add(self._calls.append(prefix, value, ttl_s))

    def __len__(self) -> int:
        return len(self._operations)

    def _add(self, operation: Operation) -> PendingResult[Any]:
        pending: PendingResult[Any] = PendingResult()
        with self._lock:
            if self._is_closed:
                raise BadRequest("this batch has already been sent or discarded; create a new one")
            self._operations += [operation]  # An interrupt could follow a call of `append`.
            self._pending += [pending]
            self._count += 1
        return pending

    def send(self) -> Any:
        """Send the operations that have been collected so far, without waiting for the end of the `with` block. With
        AsyncClient, await the result.
        """
        return self._run(self._send_collected())

    def _leave(self, error: BaseException | None) -> Steps[None]:
        """Send or discard the remaining operations, because the block is being left with `error`."""
        with self._lock:
            self._is_closed = True
        if isinstance(error, GeneratorExit | None) and not blocks.is_abandoned(error):
            yield from self._send_collected()
        elif unsent := self._pending[self._sent :]:
            self._sent = self._count
            reason = f"its `with` block was left with {type(error).__name__}"
            for pending in unsent:
                pending._resolve(None, BadRequest(f"the batch has not been sent, because {reason}"))
            retry_log.warn("a batch has discarded its unsent operations (%d), because %s", len(unsent), reason)

    def _send_collected(self) -> Steps[None]:
        """Send the unsent operations, in as many requests as needed. Once every operation has its result, raise the
        first error, if any.
        """
        with self._lock:
            operations, results = self._operations[self._sent :], self._pending[self._sent :]
            self._sent = self._count
        not_sent = Unavailable("the operation was not sent, because the batch timed out or was interrupted")
        for pending in results:
            pending._resolve(None, not_sent)
        executor, timeout_s, parts = self._calls.executor, self._calls.timeout_s, [*_split(operations)]
        if len(parts) == 1:
            yield from self._send(results, parts, executor.write_in_order, timeout_s)
        else:  # No later write may come between the parts.
            send = partial(self._send, results, parts, executor.write)
            yield from executor.write_order().run(Batch(operations), timeout_s, send)

    def _send(
        self,
        results: Sequence[PendingResult[Any]],
        parts: Sequence[Sequence[Operation]],
        write: Callable[[Batch, float], Steps[NodeReply]],
        timeout_s: float,
    ) -> Steps[None]:
        remaining = iter(results)
        for part in parts:
            part_results = list(itertools.islice(remaining, len(part)))
            for pending in part_results:
                pending._resolve(None, Undecided("the program was interrupted before the response arrived"))
            try:
                answer = yield from write(Batch(part), timeout_s)
            except VaultError as error:
                for pending in part_results:
                    pending._resolve(None, error)
                for pending in remaining:
                    pending._resolve(
                        None,
                        Unavailable(
                            f"the operation was not sent, because an earlier part of the batch failed: {error}"
                        ),
                    )
                raise
            result: Any = answer.result
            timeout_s = self._calls.timeout_s
            for position, (pending, operation, one) in enumerate(zip(part_results, part, result, strict=True)):
                # The node counts the operations of other calls in the request too, unless its message has the position.
                if isinstance(one, VaultError) and not str(one).startswith(one.about.get("operation", "")):
                    one.naming(operation=f"operations[{position}]")
                self._deliver(pending, operation, one)
        for pending in results:
            if pending.error is not None:
                raise pending.error

    def _deliver(self, pending: PendingResult[Any], operation: Operation, result: Any) -> None:
        if isinstance(result, VaultError):
            pending._resolve(None, result)
        elif isinstance(operation, Get):
            try:
                pending._resolve(self._calls.entry(operation.key, result).value, None)
            except Unreadable as error:
                pending._resolve(None, error)
        else:
            pending._resolve(result, None)


def _split(operations: Sequence[Operation]) -> Iterator[Sequence[Operation]]:
    """Split the operations into groups that each fit into one request."""
    part: list[Operation] = []
    size = 0
    for operation in operations:
        value = operation.value if isinstance(operation, Put | Append) else b""
        needs = _OVERHEAD_BYTES + len(operation.key.encode()) + len(value)
        if part and (len(part) == limits.BATCH_OPERATIONS_MAX or size + needs > _PAYLOAD_BYTES_MAX):
            yield part
            part, size = [], 0
        part.append(operation)
        size += needs
    if part:
        yield part
