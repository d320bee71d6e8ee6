"""Many independent operations in one request."""

from __future__ import annotations

import itertools
from collections.abc import Iterator, Sequence
from typing import Any, Generic, TypeVar

from vaultdb import limits
from vaultdb.client.calls import Calls, revision_of
from vaultdb.client.requests import Batch, Delete, Get, Operation, Put, key_of
from vaultdb.client.steps import Steps
from vaultdb.errors import BadRequest, Unavailable, Undecided, Unreadable, VaultError

V = TypeVar("V")
T = TypeVar("T")

_BODY_BYTES = limits.HTTP_BODY_BYTES_MAX * 5 // 8
"""The most bytes of keys and values in one request. They take more room in the request itself."""
_ROOM_BYTES = 200
"""The room that an operation needs besides its key and value."""


class Later(Generic[T]):
    """The result of an operation in a batch, available once the batch has been sent."""

    def __init__(self) -> None:
        self._error: VaultError | None = BadRequest("the batch has not been sent yet: it is at the end of its `with`")
        self._value: T | None = None

    @property
    def value(self) -> T:
        """Raises the error of the operation, if it failed."""
        if self._error is not None:
            raise self._error
        return self._value  # type: ignore[return-value]

    @property
    def error(self) -> VaultError | None:
        return self._error

    def _be(self, value: Any, error: VaultError | None) -> None:
        self._value, self._error = value, error


class Operations(Generic[V]):
    """Collects operations. Each method returns an object whose `value` is the outcome of that operation. Writes take
    effect in their order. It is not defined which of these writes a get sees.
    """

    def __init__(self, calls: Calls[V]) -> None:
        self._calls = calls
        self._operations: list[Operation] = []
        self._laters: list[Later[Any]] = []
        self._is_sent = False

    def get(self, key: str) -> Later[V | None]:
        return self._add(Get(key_of(key)))

    def put(
        self, key: str, value: V, *, ttl_s: float | None = None, lease: Any = None, if_revision: int | None = None
    ) -> Later[int]:
        return self._add(self._calls.put(key, value, ttl_s, lease, if_revision))

    def delete(self, key: str, *, if_revision: int | None = None) -> Later[bool]:
        return self._add(Delete(key_of(key), revision_of(if_revision)))

    def increment(self, key: str, by: int = 1, *, min: int | None = None, max: int | None = None) -> Later[int]:
        return self._add(self._calls.increment(key, by, min, max))

    def __len__(self) -> int:
        return len(self._operations)

    def _add(self, operation: Operation) -> Later[Any]:
        if self._is_sent:
            raise BadRequest("this batch has been sent: begin another one")
        later: Later[Any] = Later()
        self._operations.append(operation)
        self._laters.append(later)
        return later

    def send(self) -> Steps[None]:
        """Send all operations, in as many requests as they need. Raises the first error, after each operation has its
        outcome.
        """
        self._is_sent = True
        laters = iter(self._laters)
        for part in _parts(self._operations):
            of_part = list(itertools.islice(laters, len(part)))
            for later in of_part:
                later._be(None, Undecided("the program was interrupted before there was an answer"))
            try:
                answer = yield from self._calls.write(Batch(part))
            except VaultError as error:
                for later in of_part:
                    later._be(None, error)
                for later in laters:
                    later._be(None, Unavailable(f"it was not sent, because what came before failed: {error}"))
                raise
            told: Any = answer.told
            for later, operation, one in zip(of_part, part, told, strict=True):
                self._tell(later, operation, one)
        for later in self._laters:
            if later.error is not None:
                raise later.error

    def _tell(self, later: Later[Any], operation: Operation, told: Any) -> None:
        if isinstance(told, VaultError):
            later._be(None, told)
        elif isinstance(operation, Get):
            try:
                later._be(self._calls.entry(operation.key, told).value, None)
            except Unreadable as error:
                later._be(None, error)
        else:
            later._be(told, None)


def _parts(operations: Sequence[Operation]) -> Iterator[Sequence[Operation]]:
    part: list[Operation] = []
    size = 0
    for operation in operations:
        needs = _ROOM_BYTES + len(operation.key) + (len(operation.value) if isinstance(operation, Put) else 0)
        if part and (len(part) == limits.BATCH_OPERATIONS_MAX or size + needs > _BODY_BYTES):
            yield part
            part, size = [], 0
        part.append(operation)
        size += needs
    if part:
        yield part
