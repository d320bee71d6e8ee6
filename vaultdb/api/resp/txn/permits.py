"""Limits the executions that are not small, so that they neither exhaust the memory nor hold up other clients.

An execution has one of three sizes, which shows only while it runs:

    small    needs a few milliseconds and pages, and is not limited
    medium   continues only in one of MEDIUM_MAX slots, and stays within `short_ms` and SHORT_BYTES
    long     is aborted with NeedsPermit, leaves the queues of its keys, and starts again under a *permit*

A permit lasts until the transaction ends. It has a deadline, and is withdrawn if the client has disconnected or
its token has become invalid.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import TypeVar
from weakref import WeakValueDictionary

from vaultdb import limits
from vaultdb.api.resp.replies import LimitExceeded, TryAgain
from vaultdb.runtime.clock import deadline_after_ms, monotonic_ns

_T = TypeVar("_T")

MEDIUM_MAX = 8
PERMITS_MAX = 4
SHORT_MS = 100
SHORT_BYTES = 8 * limits.MIB
"""The size of the values, and of the pages, that an execution without a permit may read."""
_CHECK_S = 1
"""How often a permit is checked. This also lets a client close its connection right after a fairly long request."""


def short_ms(calls: int) -> int:
    """Return the processor time that a transaction of this many commands or scripts may take without a permit."""
    return SHORT_MS + min(calls, 2 * SHORT_MS)


class NeedsPermit(Exception):
    """An execution was aborted because it is long."""


class Permits:
    """The slots and permits of one node."""

    def __init__(self) -> None:
        self.medium = asyncio.Semaphore(MEDIUM_MAX)
        self._all = asyncio.Semaphore(PERMITS_MAX)
        self._by_owner: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()

    def new(self, owner: object, has_client_left: Callable[[], bool]) -> Permit:
        """Return a permit that has yet to be acquired. No `owner` gets all permits."""
        own = self._by_owner.setdefault(owner, asyncio.Semaphore(PERMITS_MAX - 1))
        return Permit([own, self._all], has_client_left)


class Permit:
    """The right of one transaction to be long. It must be released, even if it was never acquired."""

    def __init__(self, semaphores: list[asyncio.Semaphore], has_client_left: Callable[[], bool]) -> None:
        self._semaphores = semaphores
        self._has_client_left = has_client_left
        self._acquired: list[asyncio.Semaphore] = []
        self._deadline_ns = 0

    async def acquire(self) -> None:
        for semaphore in self._semaphores:
            await semaphore.acquire()
            self._acquired.append(semaphore)
        self._deadline_ns = deadline_after_ms(limits.LARGE_TXN_MS_MAX)

    def release(self) -> None:
        while self._acquired:
            self._acquired.pop().release()

    def check(self, *, has_waited: bool) -> None:
        """Raise CommandError if the permit is withdrawn. A disconnection counts only after a noticeable wait."""
        if 0 < self._deadline_ns < monotonic_ns():
            raise LimitExceeded(
                f"ERR the request was stopped at the limit of {limits.LARGE_TXN_MS_MAX // 1_000} s, and changed"
                " nothing; split it into smaller ones"
            )
        if has_waited and self._has_client_left():
            raise TryAgain("TRYAGAIN the request was stopped because its client disconnected; it changed nothing")

    async def govern(self, work: Awaitable[_T], recheck_token: Callable[[], Awaitable[None]]) -> _T:
        """Await work that changes no key. Cancel it, and raise CommandError or Rejected, if the permit is withdrawn."""
        task = asyncio.ensure_future(work)
        try:
            while True:
                await asyncio.wait((task,), timeout=_CHECK_S)
                await recheck_token()
                self.check(has_waited=not task.done())
                if task.done():
                    return task.result()
        finally:
            task.cancel()
            task.add_done_callback(lambda _: task.cancelled() or task.exception())
