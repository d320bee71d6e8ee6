"""Leases, and the locks and elections that are built on them. This module does no I/O.

A lock is a key that is bound to a lease, and is only created if it does not exist. Its revision is the fencing token.
examples/locks.py uses the same key, so its locks and these exclude each other.

A waiting client reads the key and watches it from that revision, so it cannot miss a release. A release wakes all
waiters. Those that have lost a race pause for a random time before they read the key again, so that most of them find
it taken and write nothing.
"""

from __future__ import annotations

import contextlib
import math
import sys
import threading
from collections import deque
from collections.abc import Callable, Container
from datetime import timedelta
from numbers import Real
from typing import Any, TypeVar
from weakref import WeakValueDictionary

from vaultdb.client._core.calls import ClientCalls, lock_rewrites
from vaultdb.client._core.reading.ranges import ResumingWatcher
from vaultdb.client._core.requests import (
    Comparison,
    Duration,
    Get,
    GrantLease,
    KeepLease,
    KeyRange,
    KeyState,
    Put,
    RevokeLease,
    Txn,
    TxnReply,
    WatchRequest,
    formatted,
    key_of,
    seconds_of,
    text_of,
)
from vaultdb.client._core.runtime import blocks, callbacks, forks, retry_log
from vaultdb.client._core.sending.executor import BACKOFF_S_MAX, RequestExecutor, RetryBudget
from vaultdb.client._core.steps import SleepStep, Steps
from vaultdb.client.expressions import Key
from vaultdb.errors import BadRequest, Compacted, LeaseNotFound, Lost, Taken, Unavailable, Untrusted, VaultError
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.runtime.interrupts import raise_if_foreign

OnLost = Callable[[], object]
"""A function without arguments, which is called when a lease or lock is lost."""
L = TypeVar("L", bound="Lease")

_REWRITES_MAX = 10_000
_PAUSE_GROWTH = 4
"""Each lost race multiplies a waiter's longest pause by this factor, starting from the duration of its attempt."""
_PAUSE_DECAY = 0.95
"""Each pause shortens the later ones by this factor, so that newer waiters do not keep overtaking an old one."""
_PAUSE_S_MAX = 1.0
GRACE_S = 2.0
"""How long after `wait_s` the nodes may still answer, so that even `wait_s=0` survives a leader election."""


class Lease(blocks.Uncopyable):
    """A lease that the client renews in the background. Keys that are put with it, as in `client.put(key, value,
    lease=lease)`, are deleted when it ends.
    """

    _client: Any
    _needs_revoking = False
    """Whether the lease has been granted, and has been neither revoked nor left to expire."""

    def __init__(
        self, executor: RequestExecutor, lease_id: str, started_ns: int, ttl_s: float, on_lost: OnLost | None
    ) -> None:
        self.id = lease_id
        self.ttl_s = ttl_s
        self._executor = executor
        self._process = forks.process()
        self._on_lost = on_lost
        self._is_ended = False
        self._is_lost = False
        """Whether `_keep_renewing` has given up and called `on_lost`."""
        self._expires_ns = started_ns + int(ttl_s * NS_PER_S)

    @property
    def is_held(self) -> bool:
        """Whether this process holds the lease, according to its own clock. The lease may still expire before the
        program acts on the answer.
        """
        return not self._is_ended and self.left_s > 0 and self._process == forks.process()

    def check(self) -> None:
        """Raises Lost if the lease is no longer held."""
        if not self.is_held:
            raise Lost(f"{self} is no longer held")

    def __str__(self) -> str:
        return "the lease"  # This appears in logs, and anyone who knows the id can revoke the lease.

    @property
    def left_s(self) -> float:
        """The seconds until the lease expires unless it is renewed, by the client's clock."""
        return max(self._expires_ns - self._executor.now_ns(), 0) / NS_PER_S

    def release(self, timeout_s: Duration = math.inf) -> Any:
        """Give up the lease or lock before the end of its `with` block. With AsyncClient, await the result."""
        timeout_s = timeout_s.total_seconds() if isinstance(timeout_s, timedelta) else timeout_s
        if not isinstance(timeout_s, Real | float):
            raise BadRequest(f"timeout_s must be a number of seconds, not {timeout_s!r}")
        return self._client._release(self, self._release(float(timeout_s)))

    def keep_alive(self) -> Any:
        """Renew the lease now, which the client also does in the background. Raises Lost if it is no longer held. With
        AsyncClient, await the result.
        """
        return self._client._call(self._renew(), "keep_alive")

    def end(self) -> None:
        """Stop renewing the lease, and let it expire."""
        self._is_ended, self._needs_revoking = True, False

    @property
    def _is_renewable(self) -> bool:
        """Whether enough time is left for the first renewal. Only then is a new lease handed to the program."""
        return self.left_s > self.ttl_s / 4

    def _acquire(self, calls: ClientCalls[Any]) -> Steps[None]:
        """Get a lease, and replace it if an outage has used up most of its time."""
        budget = RetryBudget(self._executor, calls.timeout_s)
        yield from self._grant(calls)
        while not self._is_renewable:
            if (pause_s := budget.backoff_s()) is None:
                raise Unavailable(f"the lease ran out before it was confirmed, because ttl_s={self.ttl_s} is too short")
            left_s = (budget.deadline_ns - self._executor.now_ns()) / NS_PER_S - pause_s
            yield SleepStep(pause_s)
            yield from self._grant(ClientCalls(self._executor, calls.codec, timeout_s=max(left_s, pause_s)))

    def _grant(self, calls: ClientCalls[Any]) -> Steps[None]:
        expires_ns = self._executor.now_ns() + int(self.ttl_s * NS_PER_S)
        answer = yield from calls.write(GrantLease(max(round(1000 * self.ttl_s), 1)))
        self.id, self._expires_ns, self._process = str(answer.result), expires_ns, forks.process()
        self._is_ended, self._needs_revoking = False, True

    def _renew(self) -> Steps[None]:
        self.check()
        started_ns = self._executor.now_ns()
        try:
            yield from self._executor.read(KeepLease(self.id), self.left_s)
            yield from self._verify()
        except (LeaseNotFound, Lost) as error:
            self._expires_ns = started_ns
            raise Lost(f"{self} is no longer held") from error
        self._expires_ns = started_ns + int(self.ttl_s * NS_PER_S)

    def _verify(self) -> Steps[None]:
        """Raise Lost if what the lease was granted for is gone. A renewal counts only after this check."""
        yield from ()

    def _keep_renewing(self) -> Steps[None]:
        """Renew the lease three times per `ttl_s`, and call `on_lost` if it is lost."""
        pause_s = self.left_s / 3  # The write that acquired a lock may have been delayed for most of its time.
        while True:
            yield SleepStep(min(pause_s, self.left_s))
            pause_s = self.ttl_s / 3
            try:
                yield from self._renew()
            except Lost:
                break
            except VaultError:
                continue  # try again until the lease expires
        if self._is_ended:
            return
        self.end()
        self._is_lost = True
        yield from callbacks.call(self._on_lost)

    def _leave(self, error: BaseException | None) -> Steps[None]:
        """End the lease, because its block is being left with `error`."""
        if self.is_held and blocks.is_abandoned(error):
            self.end()
            retry_log.warn("%s was garbage-collected without being released, and expires within %g s", self, self.ttl_s)
        yield from self._release()

    def _release(self, timeout_s: float = math.inf) -> Steps[None]:
        """Revoke the lease, which deletes its keys immediately. If no node can be reached, they are deleted when the
        lease expires.
        """
        if self.is_held:  # false in a forked child: the parent still holds it
            self._is_ended = True
            yield from self._revoke(self.id, min(self.left_s, timeout_s))
            self.end()

    def _abandon(self, error: BaseException) -> None:
        """Revoke the lease in the background, if `error` has ended its acquisition or release early."""
        self._is_ended = True
        if self._needs_revoking and self._process == forks.process() and not blocks.is_abandoned(error):
            self._client._background_pool().spawn(self._revoke(self.id, self.ttl_s), f"vaultdb revokes {self}")
        self.end()

    def _revoke(self, lease_id: str, timeout_s: float) -> Steps[None]:
        with contextlib.suppress(VaultError):
            yield from self._executor.read(RevokeLease(lease_id), timeout_s)


class Lock(Lease):
    """An exclusive lock. Each new holder, in any process, gets a greater fencing token."""

    key = ""
    token = 0
    """The fencing token, which is the revision at which the lock was acquired. An external resource can refuse tokens
    smaller than the greatest it has seen.
    """
    _verified_revision = 0
    """The latest revision at which a renewal has found that the key belongs to this lock."""
    _rewrites: Container[int] = ()
    _user: object = None
    """The thread or task that acquired the lock, or that last read from its consumer."""

    @property
    def held(self) -> Comparison:
        """A condition for transactions that may only happen while the lock is held: `client.txn(lock.held,
        then=[…])`.
        """
        return Key(self.key).revision == self.token

    def __str__(self) -> str:
        return f"{self.key} (token {self.token})"

    def _verify(self) -> Steps[None]:
        """Read the key, because the lease outlives it if someone deletes or overwrites it."""
        try:
            is_own = yield from self._owns_key(min(self.left_s / 4, GRACE_S))
        except VaultError as error:
            if "limit" in error.about:  # A throttled client keeps its locks, and checks again at the next renewal.
                return
            is_own = yield from self._owns_key(self.left_s)
        if not is_own:
            raise Lost(f"the key {self.key} was deleted or overwritten")

    def _owns_key(self, timeout_s: float) -> Steps[bool]:
        """Return whether the key is unchanged, or has only been rewritten by this process with this lease."""
        verified = self._verified_revision or self.token
        answer = yield from self._executor.read(Get(self.key), timeout_s)
        assert isinstance(answer.result, KeyState)
        value, revision = answer.result
        if value is None or (revision > verified and hash(value) not in self._rewrites):
            return False
        if revision > verified:  # A successor may have the same value, but only after a deletion.
            watch = WatchRequest(KeyRange.of_key(self.key), verified + 1)
            with contextlib.closing(ResumingWatcher(self._executor, watch, timeout_s)) as watcher:
                while verified < revision:
                    self.check()
                    for event in (yield from watcher.next()):
                        if any(changed is None for _, changed in event.changes):
                            return False
                        verified = event.revision
        self._verified_revision = max(revision, answer.revision)
        return True


_own_locks: WeakValueDictionary[tuple[str, int, str], Lock] = WeakValueDictionary()
"""The locks that the clients of this process have acquired, by key, token and owner."""


def acquire_lock(
    lock: Lock,
    calls: ClientCalls[Any],
    name: str,
    owner: str,
    wait_s: Duration | None,
    current: Callable[[], object] = threading.current_thread,
    prepare: Callable[[], Steps[None]] | None = None,
) -> Steps[None]:
    """Acquire a lock, waiting until the key is free. If `wait_s` is None, there is no time limit, unless the holder is
    the `current` thread or task of an interactive session; a program may have arranged for another one to release it.
    Raises Taken, or Unavailable if there is a limit and the cluster does not answer in time.

    `prepare` runs while the lock is held. If too little of the lease is left after it, everything starts again.
    """
    key = key_of(f"lock/{formatted(name)}")
    owner = text_of(f"the owner of the lock {name!r}", owner)
    wait = _LockWait(calls, key, math.inf if wait_s is None else seconds_of("wait_s", wait_s, least="non-negative"))

    def attempt() -> Steps[bool]:
        if lock._is_ended and lock._needs_revoking:  # An earlier attempt may have created the key, or still may.
            with contextlib.suppress(LeaseNotFound):
                yield from calls.executor.read(RevokeLease(lock.id), wait.calls().timeout_s)
            lock.end()
        answer = yield from wait.calls().read(Get(key))
        assert isinstance(answer.result, KeyState)
        if answer.result.value is None:
            return (yield from _try_lock(lock, wait, owner, prepare))
        holder = answer.result.value.decode(errors="replace")
        own, reason = _own_locks.get((key, answer.result.revision, holder)), f"{key} is held by {holder}"
        is_caller = own is not None and own.is_held and own._user is current()
        if own is not None and own.is_held:
            advice = " (close the earlier consumer, or leave the earlier `with` block)"
            reason += f", which is this process{advice if is_caller else ''}"
        if wait_s is None and hasattr(sys, "ps1"):  # The holder may be about to pass it to another thread.
            wait.limit_s = retry_log.QUIET_S if is_caller else math.inf
        if wait.left_s <= 0:
            raise Taken(f"cannot acquire the lock, because {reason}").naming(key=key, holder=holder)
        yield from wait.until_free(answer.revision, reason)
        return False

    with contextlib.closing(wait):
        while True:
            try:
                if (yield from attempt()):
                    break
            except VaultError as error:
                raise_if_foreign(error)
                if wait.limit_s != math.inf or error.retry_after_s is None or isinstance(error, Untrusted):
                    if not isinstance(error, Unavailable):  # Otherwise the lock might stay taken until it expires.
                        yield from lock._release(GRACE_S / 2 if error.retry_after_s else wait.calls().timeout_s)
                    raise
                lock._is_ended = True
                wait.log(f"{key} cannot be acquired at present: {error}")
                yield SleepStep(BACKOFF_S_MAX)
    lock._user = current()
    _own_locks[key, lock.token, owner] = lock


def _try_lock(lock: Lock, wait: _LockWait, owner: str, prepare: Callable[[], Steps[None]] | None) -> Steps[bool]:
    """Try to create the lock's key. The lease of a lost race is used again, unless it is due for renewal."""
    key, now_ns = wait.key, lock._executor.now_ns
    if not lock._needs_revoking or lock.left_s < 2 / 3 * lock.ttl_s:
        yield from lock._grant(wait.calls())
    started_ns = now_ns()
    with contextlib.suppress(LeaseNotFound):
        attempt = yield from wait.calls().write(Txn([Key(key).missing], [Put(key, owner.encode(), lease=lock.id)]))
        assert isinstance(attempt.result, TxnReply)
        if not attempt.result.succeeded:
            wait.lost_race((now_ns() - started_ns) / NS_PER_S)
            return False
        lock.key, lock.token = key, attempt.revision
        lock._rewrites = lock_rewrites.setdefault((key, lock.id), deque(maxlen=_REWRITES_MAX))
        if prepare is not None:
            yield from prepare()
        if lock._is_renewable:
            return True
    reason = f"the lease for {key} ran out while it was being acquired, because ttl_s={lock.ttl_s} is too short"
    if wait.left_s + GRACE_S <= 0:
        raise Unavailable(reason)
    wait.log(reason)
    lock._is_ended = True
    return False


class _LockWait:
    """Keeps the requests that acquire a lock within `wait_s`, watches its key, and logs why a wait is long."""

    def __init__(self, calls: ClientCalls[Any], key: str, wait_s: float) -> None:
        self._calls = calls
        self.key = key
        self.limit_s = wait_s
        self._started_ns = calls.executor.now_ns()
        self._is_logged = self._has_waited = False
        self._watcher: ResumingWatcher | None = None
        self._pause_s_max = 0.0

    @property
    def _elapsed_s(self) -> float:
        return (self._calls.executor.now_ns() - self._started_ns) / NS_PER_S

    @property
    def left_s(self) -> float:
        return self.limit_s - self._elapsed_s

    def calls(self) -> ClientCalls[Any]:
        """Return the client's calls, with the timeout for the next request."""
        timeout_s = min(self._calls.timeout_s, max(self.left_s + GRACE_S, GRACE_S / 2))
        return ClientCalls(self._calls.executor, self._calls.codec, timeout_s=timeout_s)

    def log(self, reason: str) -> None:
        """Log the reason only once, because a standby process may wait for days."""
        if not self._is_logged and self._elapsed_s >= retry_log.QUIET_S:
            self._is_logged = True
            limit = "without a time limit" if self.limit_s == math.inf else f"for up to {max(self.left_s, 1):.0f} s"
            retry_log.warn("%s; waiting %s", reason, limit)

    def lost_race(self, attempt_s: float) -> None:
        """Widen the range of the pauses. A race before the first wait does not count, because two processes that start
        together have one, and the standby must take over at once.
        """
        if self._has_waited:
            self._pause_s_max = min(_PAUSE_GROWTH * max(self._pause_s_max, attempt_s), _PAUSE_S_MAX)

    def until_free(self, revision: int, reason: str) -> Steps[None]:
        """Wait until the key has been deleted and a random pause has passed, or until time runs out or the watch loses
        its node. The watch covers everything after `revision`, at which the key existed, so no release is missed.
        """
        if self._watcher is None or self._watcher.stream is None:
            watch = WatchRequest(KeyRange.of_key(self.key), revision + 1)
            self._watcher = ResumingWatcher(self._calls.executor, watch, self.calls().timeout_s)
        watcher, self._has_waited = self._watcher, True
        try:
            while (left_s := self.left_s) > 0:
                self.log(reason)
                watcher.take_s = min(watcher.take_s, left_s)
                events = yield from watcher.next()
                if any(value is None for one in events if one.revision > revision for _, value in one.changes):
                    break
                if watcher.stream is None:
                    return
        except Compacted:
            watcher.close()
        if (pause_s := min(self._calls.executor.generator.uniform(0, self._pause_s_max), self.left_s)) > 0:
            self._pause_s_max *= _PAUSE_DECAY
            yield SleepStep(pause_s)

    def close(self) -> None:
        if self._watcher is not None:
            self._watcher.close()
