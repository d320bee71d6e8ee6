"""Runs a transaction function with optimistic concurrency control. This module does no I/O.

The function's writes are buffered, and sent as one transaction that compares everything that it has read. That commit
is an ordinary exactly-once write, and the function runs again only if a node has replied that a comparison failed.

A run that writes nothing or raises an exception sends only the comparisons. If they fail, the next run reads at the
revision of that check. It then needs no check, so that a key that changes all the time cannot starve it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any

from vaultdb import decimals
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.executor import BACKOFF_S_MAX
from vaultdb.client._core.read_set import ReadSet, Row, contains
from vaultdb.client._core.requests import (
    Append,
    Comparison,
    Delete,
    Get,
    Increment,
    KeyRange,
    KeyState,
    Put,
    SingleWrite,
    Txn,
    TxnReply,
)
from vaultdb.client._core.steps import SleepStep, Steps, WaitStep
from vaultdb.client._core.turns import Waiter, queues_of
from vaultdb.client.codecs import BYTES
from vaultdb.client.consumers import BaseConsumer, Through
from vaultdb.client.locks import Lock
from vaultdb.client.values import Outcome
from vaultdb.errors import (
    BadRequest,
    Conflict,
    Forbidden,
    Lost,
    NotANumber,
    OutOfRange,
    TooLarge,
    Unavailable,
    VaultError,
    shown,
)
from vaultdb.runtime.clock import NS_PER_S

_BACKOFF_ATTEMPTS = 8
"""The longest pause after the first conflict, as a multiple of the time that an attempt takes."""
_TIMEOUT_STEPS = 30
_RESERVE_SHARE = 0.1
"""No new attempt starts in this last part of the timeout, because a commit that times out has an unknown outcome."""


class Attempt:
    """One run of a transaction function: its reads, its buffered writes, and its result or exception."""

    def __init__(self, reads: ReadSet) -> None:
        self.reads = reads
        self.writes: list[SingleWrite] = []
        self.pending: dict[str, list[Put | Delete | Increment]] = {}
        """The writes of each key, from its last put or delete on."""
        self.locks: list[Lock] = []
        self.position: tuple[BaseConsumer[Any], Through] | None = None
        """A consumer, and the entry through which its position is committed."""
        self.is_over = False
        self.result: Any = None
        self.error: BaseException | None = None

    def write(self, operation: SingleWrite) -> None:
        self.writes.append(operation)
        if isinstance(operation, Increment):
            self.pending.setdefault(operation.key, []).append(operation)
        elif not isinstance(operation, Append):
            self.pending[operation.key] = [operation]

    def get_many(self, keys: Sequence[str]) -> Steps[list[bytes | None]]:
        """Return the values of `keys` after the buffered writes. A key that was put or deleted is not read."""
        pending, stored = self.pending, self.reads.keys
        yield from self.reads.fetch([key for key in keys if key not in pending or type(pending[key][0]) is Increment])
        return [_apply(pending.get(key, ()), stored[key].value if key in stored else None) for key in keys]

    def scan(self, span: KeyRange, limit: int | None, reverse: bool) -> Steps[list[Row]]:
        """Return the rows of a range after the buffered writes. The keys that they change have revision 0."""
        written = {key: [*writes] for key, writes in self.pending.items() if contains(span, key)}
        deleted = sum(type(writes[-1]) is Delete for writes in written.values())
        rows = yield from self.reads.scan(span, limit and limit + deleted, reverse)
        if not written:
            return rows[:limit]
        stored = {key: KeyState(value, revision) for key, value, revision in rows}
        merged: list[Row] = []
        for key in sorted({*stored, *written}, key=lambda key: key.encode(errors="surrogateescape"), reverse=reverse):
            value, revision = stored.get(key, (None, 0))
            if len(merged) != limit and (value := _apply(written.get(key, ()), value)) is not None:
                merged.append((key, value, 0 if key in written else revision))
        return merged

    def comparisons(self) -> list[Comparison]:
        return [*(lock.held for lock in self.locks), *self.reads.comparisons()]

    def unwrap(self) -> Any:
        """Return the function's result, or raise its exception."""
        if self.error is not None:
            raise self.error
        return self.result


def _apply(writes: Sequence[Put | Delete | Increment], value: bytes | None) -> bytes | None:
    """Return what `writes` make of a stored value. The bounds of increments are checked only by the commit."""
    for write in writes:
        if not isinstance(write, Increment):
            value = write.value if isinstance(write, Put) else None
            continue
        key, text = write.key, b"0" if value is None else value
        if (number := decimals.parse(text)) is None:
            raise NotANumber(f"the value of {shown(key)} is {shown(text)}, which is not a number").naming(key=key)
        if (value := decimals.add(number, Decimal(write.by))) is None:
            problem = f"the resulting number would be longer than {decimals.BYTES_MAX} characters"
            raise OutOfRange(f"cannot increment {shown(key)}: {problem}").naming(key=key)
    return value


class TransactCall:
    """One call of `transact`."""

    def __init__(self, calls: ClientCalls[Any], new_waiter: Callable[[], Waiter]) -> None:
        self._executor = calls.executor
        self._timeout_s = calls.timeout_s
        self._deadline_ns = self._executor.now_ns() + calls.timeout_s * NS_PER_S
        self._new_waiter = new_waiter
        self._waiter = new_waiter()
        self._prepared: dict[object, Any] = {}
        """The commits of consumers. Attempts share them, so that a conflict is not reported as a failed commit."""
        self._revision: int | None = None
        """The revision at which the next attempt reads, or None for the current state."""

    def run(self, function: Callable[[Attempt], Steps[None]]) -> Steps[Attempt]:
        """Run `function`, which stores its result or exception in the attempt, until an attempt is valid."""
        queues, reserve_s = queues_of(self._executor), _RESERVE_SHARE * self._timeout_s
        runs, shortest_s = 0, self._timeout_s
        try:
            while True:
                runs, began_left_s = runs + 1, self._left_s()
                attempt = Attempt(ReadSet(self._executor, self._request_timeout_s, self._new_waiter, self._revision))
                self._revision = None
                try:
                    yield from function(attempt)
                finally:
                    attempt.is_over = True
                pause_s = 0.0
                if attempt.error is None and not queues.join(self._waiter, attempt.reads.changed_by(attempt.pending)):
                    yield WaitStep(self._waiter.wait, max(self._left_s() - reserve_s, 0))
                elif (yield from self._finish(attempt)):
                    return attempt
                else:
                    yield from self._check_locks(attempt)
                    shortest_s = min(shortest_s, began_left_s - self._left_s())
                    pause_s = self._backoff_s(runs, shortest_s) if self._revision is None else 0.0
                if self._left_s() - pause_s <= reserve_s:
                    raise Conflict(
                        f"the transaction timed out after {self._timeout_s:g} s because of conflicts with other writes "
                        f"(attempts: {runs}); nothing was written. Avoid reading keys that change often, or increase "
                        "the timeout"
                    )
                if pause_s:
                    yield SleepStep(pause_s)
        finally:
            queues.leave(self._waiter)

    def _backoff_s(self, runs: int, attempt_s: float) -> float:
        """Return the pause after a conflict. It shrinks with each one, so the oldest call has the best chance.
        Exponential backoff would let new calls starve it.
        """
        return self._executor.generator.uniform(0, min(attempt_s * max(_BACKOFF_ATTEMPTS / runs, 1), BACKOFF_S_MAX))

    def _finish(self, attempt: Attempt) -> Steps[bool]:
        """Commit the attempt, or only check its reads if it has nothing to commit. Return False after a conflict."""
        if attempt.error is None and (attempt.writes or attempt.position):
            try:
                return bool((yield from self._commit(attempt)))
            except (BadRequest, Forbidden, TooLarge) as error:
                attempt.error = error  # Inconsistent reads may have led to the writes that were refused.
        if attempt.reads.is_consistent and not attempt.locks:
            return True
        compare = attempt.comparisons()
        # A transaction needs an operation. This one needs no right that the comparison does not need.
        check = Txn(compare, (), [Get(compare[0].key or "\0")])
        try:
            reply = yield from self._executor.read(check, self._request_timeout_s())
        except VaultError as error:
            if isinstance(attempt.error, Unavailable):  # It explains the outage better.
                return True
            raise error from attempt.error
        assert isinstance(reply.result, TxnReply)
        self._revision = None if attempt.locks else reply.revision
        return reply.result.succeeded

    def _commit(self, attempt: Attempt) -> Steps[Outcome]:
        calls = ClientCalls(self._executor, BYTES, timeout_s=self._request_timeout_s())
        if attempt.position is None:
            return calls.txn(attempt.comparisons(), attempt.writes, (), True)
        consumer, through = attempt.position
        if (name := (consumer, getattr(through, "number", through))) not in self._prepared:
            self._prepared[name] = consumer._prepare_commit(through)
        return consumer._send_commit(self._prepared[name], attempt.comparisons(), attempt.writes, calls)

    def _check_locks(self, attempt: Attempt) -> Steps[None]:
        for lock in attempt.locks:
            found: Any = (yield from self._executor.read(Get(lock.key), self._left_s())).result
            if found.revision != lock.token:
                raise Lost(f"the lock {lock.key!r} is no longer held; nothing was written")

    def _request_timeout_s(self) -> float:
        """Return the time that is left, rounded down, because only requests with equal timeouts are batched."""
        if (left_s := self._left_s()) <= 0:
            raise Unavailable(f"the transaction exceeded its timeout of {self._timeout_s:g} s; nothing was written")
        step_s = self._timeout_s / _TIMEOUT_STEPS
        return left_s // step_s * step_s or left_s

    def _left_s(self) -> float:
        return (self._deadline_ns - self._executor.now_ns()) / NS_PER_S
