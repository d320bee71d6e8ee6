"""Runs a transaction function with optimistic concurrency control. This module does no I/O.

The function's writes are buffered, and sent as one transaction that compares everything that it has read. That commit
is an ordinary exactly-once write, and the function runs again only if a node has replied that a comparison failed.

A quick function whose commit has failed sends it again with a hold (holds.py), and then runs again at once. Without a
hold, it pauses first.

A run that writes nothing or raises an exception sends only the comparisons. If they fail, everything that it has read
is fetched again at one revision. The next run reads that copy and needs no check, so writers cannot starve it.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Sequence
from decimal import Decimal
from typing import Any, NamedTuple

from vaultdb import decimals
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import (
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
from vaultdb.client._core.sending.executor import BACKOFF_S_MAX
from vaultdb.client._core.steps import SleepStep, Steps, WaitStep
from vaultdb.client._core.transactions import holds
from vaultdb.client._core.transactions.prefetch import Prefetched, Row, encoded
from vaultdb.client._core.transactions.read_set import ReadSet, contains
from vaultdb.client._core.transactions.scopes import Scope
from vaultdb.client._core.transactions.turns import TurnQueues, Waiter, queues_of
from vaultdb.client.codecs import BYTES
from vaultdb.client.consumers import BaseConsumer
from vaultdb.client.locks import Lock
from vaultdb.client.values import Outcome
from vaultdb.errors import (
    BadRequest,
    Contended,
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
_TURN_S = 0.5
"""How long a call may keep losing to other writers while the calls behind it wait."""
_TURN_INTERVALS = 4
"""A call that gives up its turn stays out of the queues this many times as long as it has been in them."""
_PREFETCHED_RUNS_MAX = 8


class Advance(NamedTuple):
    """A consumer, and the entry through which its position is committed."""

    consumer: BaseConsumer[Any]
    through: int | None


class Attempt:
    """One run of a transaction function: its reads, its buffered writes, and its result or exception."""

    def __init__(self, reads: ReadSet) -> None:
        self.reads = reads
        self.writes: list[SingleWrite] = []
        self.pending: dict[str, list[Put | Delete | Increment]] = {}
        """The writes of each key, from its last put or delete on."""
        self.locks: list[Lock] = []
        self.is_over = False
        self.advances: list[Advance] = []
        self._actions: list[tuple[Scope, SingleWrite | Advance]] = []
        self._lock = threading.RLock()
        self._unfinished_changes = 0
        self.result: Any = None
        self.error: BaseException | None = None

    def add(self, scope: Scope, action: SingleWrite | Advance) -> None:
        with self._lock:
            self._unfinished_changes += 1
            self._actions.append((scope, action))
            if isinstance(action, Advance):
                self.advances.append(action)
            else:
                self.writes.append(action)
            if isinstance(action, Increment):
                self.pending.setdefault(action.key, []).append(action)
            elif isinstance(action, (Put, Delete)):
                self.pending[action.key] = [action]
            self._unfinished_changes -= 1

    def roll_back(self, nested: Scope) -> None:
        """Discard the writes of a nested function. Its reads stay, because its exception may depend on them."""
        with self._lock:
            if self.is_over:
                return
            self._unfinished_changes += 1
            kept = [(scope, action) for scope, action in self._actions if not scope.is_within(nested)]
            self._actions, self.writes, self.pending, self.advances = [], [], {}, []
            for scope, action in kept:
                self.add(scope, action)
            self._unfinished_changes -= 1

    def end(self) -> None:
        self.is_over = True
        if self.error is None and (self._unfinished_changes or any(scope.has_failed for scope, _ in self._actions)):
            self.error = BadRequest("the transaction function went on after an interrupted write; nothing was written")
        self._actions.clear()  # The scopes refer back to this attempt.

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
        for key in sorted({*stored, *written}, key=encoded, reverse=reverse):
            value, revision = stored.get(key, (None, 0))
            if len(merged) != limit and (value := _apply(written.get(key, ()), value)) is not None:
                merged.append((key, value, 0 if key in written else revision))
        return merged

    def comparisons(self) -> list[Comparison]:
        return [*(lock.held for lock in self.locks), *self.reads.comparisons()]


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
        self._prepared: dict[Advance, Any] = {}
        """The commits of consumers. Attempts share them, so that a conflict is not reported as a failed commit."""
        self._checked_revision: int | None = None
        """The revision at which the reads of the latest attempt were checked, if it had nothing to commit."""
        self._outdated: deque[ReadSet] = deque(maxlen=_PREFETCHED_RUNS_MAX)
        self._join_ns = self._executor.now_ns()
        """The time from which this call takes part in the queues."""
        self._first_loss_ns: int | None = None
        self._hold: holds.HoldingCalls | None = None

    def run(self, function: Callable[[Attempt], Steps[tuple[Any, BaseException | None]]]) -> Steps[Attempt]:
        """Run `function`, which returns its result and its exception, until an attempt is valid."""
        queues, reserve_s = queues_of(self._executor), _RESERVE_SHARE * self._timeout_s
        runs, shortest_s = 0, self._timeout_s
        prefetched: Prefetched | None = None
        try:
            while True:
                runs, began_left_s = runs + 1, self._left_s()
                attempt = Attempt(ReadSet(self._executor, self._request_timeout_s, self._new_waiter, prefetched))
                prefetched, self._checked_revision = None, None
                try:
                    attempt.result, attempt.error = yield from function(attempt)
                finally:
                    attempt.end()
                pause_s, is_quick = 0.0, began_left_s - self._left_s() < holds.QUICK_S
                takes_turns = attempt.error is None and self._executor.now_ns() >= self._join_ns
                if takes_turns and not queues.join(self._waiter, attempt.reads.changed_by(attempt.pending)):
                    yield from self._release()
                    yield WaitStep(self._waiter.wait, max(self._left_s() - reserve_s, 0))
                elif (yield from self._finish(attempt, is_quick)):
                    yield from self._release()
                    return attempt
                else:
                    if not is_quick or self._checked_revision is not None:
                        yield from self._release()
                    yield from self._check_locks(attempt)
                    shortest_s = min(shortest_s, began_left_s - self._left_s())
                    if self._hold is None and (self._checked_revision is None or len(self._outdated) > 1):
                        pause_s = self._backoff_s(runs, shortest_s)
                    self._limit_turn()
                if self._left_s() - pause_s <= reserve_s:
                    raise Contended(
                        f"the transaction timed out after {self._timeout_s:g} s because of conflicts with other writes "
                        f"(attempts: {runs}); nothing was written. Avoid reading keys that change often, or increase "
                        "the timeout"
                    )
                if pause_s:
                    yield SleepStep(pause_s)
                if self._checked_revision is not None:
                    prefetched = yield from attempt.reads.prefetch(self._outdated, self._checked_revision)
                    self._outdated.append(attempt.reads)
        except VaultError:
            yield from self._release()
            raise
        finally:
            try:
                self._leave(queues)
            finally:
                self._leave(queues)

    def _leave(self, queues: TurnQueues) -> None:
        for consumer, _ in self._prepared:
            consumer._retrying.pop(self, None)
        queues.leave(self._waiter)

    def _limit_turn(self) -> None:
        """Leave the queues for a while if this call keeps losing although it is its turn. The first loss does not
        count, because that attempt may have begun before the turn.
        """
        if (now_ns := self._executor.now_ns()) < self._join_ns:
            return
        if self._first_loss_ns is None:
            self._first_loss_ns = now_ns
        elif now_ns - self._first_loss_ns >= _TURN_S * NS_PER_S:
            queues_of(self._executor).leave(self._waiter)
            self._waiter, self._first_loss_ns = self._new_waiter(), None
            self._join_ns = now_ns + _TURN_INTERVALS * (now_ns - self._join_ns)

    def _backoff_s(self, runs: int, attempt_s: float) -> float:
        """Return the pause after a conflict. It shrinks with each one, so the oldest call has the best chance.
        Exponential backoff would let new calls starve it.
        """
        return self._executor.generator.uniform(0, min(attempt_s * max(_BACKOFF_ATTEMPTS / runs, 1), BACKOFF_S_MAX))

    def _finish(self, attempt: Attempt, is_quick: bool) -> Steps[bool]:
        """Commit the attempt, or only check its reads if it has nothing to commit. Return False after a conflict."""
        if attempt.error is None and (attempt.writes or attempt.advances):
            try:
                return (yield from self._commit(attempt, is_quick))
            except (BadRequest, Forbidden, TooLarge) as error:
                attempt.error = error  # Inconsistent reads may have led to the writes that were refused.
        if attempt.reads.is_consistent:
            yield from self._check_locks(attempt)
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
        self._checked_revision = reply.revision
        return reply.result.succeeded

    def _commit(self, attempt: Attempt, is_quick: bool) -> Steps[bool]:
        """Return whether the commit has succeeded. If not, the call of a quick function now has a hold, if possible."""
        if self._hold is not None and not attempt.comparisons():  # This run has read nothing.
            yield from self._release()
        outcome = yield from self._send_commit(attempt)
        is_wanted = not outcome and is_quick and self._left_s() > _RESERVE_SHARE * self._timeout_s
        if is_wanted and self._hold is None and holds.may_hold(self._executor):
            self._hold = holds.HoldingCalls(self._executor)
            self._hold.ordered_keys.update(write.key for write in attempt.writes)
            try:
                outcome = yield from self._send_commit(attempt)
            except VaultError as error:
                if not holds.note_refusal(self._executor, error):
                    raise
                self._hold = None
        if outcome:
            self._hold = None
        return bool(outcome)

    def _release(self) -> Steps[None]:
        hold, self._hold = self._hold, None
        if hold is not None:
            yield from hold.release(self._left_s())

    def _send_commit(self, attempt: Attempt) -> Steps[Outcome]:
        calls = self._hold or ClientCalls(self._executor, BYTES)
        calls.timeout_s = self._request_timeout_s()
        if not attempt.advances:
            return calls.txn(attempt.comparisons(), attempt.writes, (), True)
        first, last = attempt.advances[0], attempt.advances[-1]
        if last not in self._prepared:
            last.consumer._retrying.pop(self, None)
            self._prepared[last] = last.consumer._prepare_commit(last.through)
        commit = self._prepared[last]._replace(through=first.through)
        last.consumer._retrying[self] = commit.position
        return last.consumer._send_commit(commit, attempt.comparisons(), attempt.writes, calls)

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
