"""Executes an attempt that may have to wait: for the pages of collections, or for another time slice.

Handlers are ordinary functions. They run in a greenlet, which passes whatever it must wait for to a coroutine. If the
wait fails, the greenlet is discarded. No handler sees the error, so a transaction never commits only in part.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import cached_property
from typing import Any, TypeVar, cast

from greenlet import getcurrent, greenlet

from vaultdb import limits
from vaultdb.api.model.node import PageReader
from vaultdb.api.resp.replies import CommandError, LimitExceeded
from vaultdb.api.resp.txn.attempt import Event, TxnAttempt
from vaultdb.api.resp.txn.jobs import JobOutcome
from vaultdb.api.resp.txn.pages import PageLoader
from vaultdb.api.resp.txn.permits import SHORT_BYTES, NeedsPermit, Permits, short_ms
from vaultdb.errors import Unavailable, shown
from vaultdb.kv.encoding.pages import ID_BYTES
from vaultdb.kv.store import root_of
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_MS, thread_cpu_ns
from vaultdb.runtime.logs import logger

_T = TypeVar("_T")
_SMALL_NS, _SMALL_PAGES = 5 * NS_PER_MS, 8
"""The processor time after its first time slice, and the number of fetched pages, up to which an execution is small."""


class MustRestart(Exception):
    """The attempt must start again because of `event`."""

    def __init__(self, event: Event) -> None:
        self.event = event


class Execution:
    """One execution of an attempt."""

    def __init__(self, attempt: TxnAttempt, permits: Permits) -> None:
        self._attempt = attempt
        self._permits = permits
        self._fetched_bytes = self._fetched_pages = 0

    @cached_property
    def reader(self) -> PageReader:
        return self._attempt.transaction.node.page_reader([*self._attempt.found])

    def start(self, count_subscribers: Callable[[bytes], int]) -> JobOutcome | Awaitable[JobOutcome]:
        """Execute the attempt in this process. Return its outcome, or an awaitable for it if the attempt must wait."""
        child = greenlet(self._attempt.execute)
        child.gr_context = getcurrent().gr_context
        result = child.switch(count_subscribers, PageLoader(self._fetch_in_greenlet, _pause))
        return cast(JobOutcome, result) if child.dead else self._finish(child, result)

    async def _finish(self, child: greenlet, awaited: Any) -> JobOutcome:
        """Resume the execution until it ends. Raises NeedsPermit if it turns out to be long."""
        has_slot = False
        limit_ns = short_ms(len(self._attempt.transaction.calls)) * NS_PER_MS

        async def admit(used_ns: int) -> None:
            nonlocal has_slot
            if used_ns > limit_ns:
                raise NeedsPermit
            if not has_slot and (used_ns > _SMALL_NS or self._fetched_pages > _SMALL_PAGES):
                has_slot = await self._permits.medium.acquire()

        try:
            return cast(JobOutcome, await _resume(child, awaited, admit if self._attempt.permit is None else None))
        finally:
            if has_slot:
                self._permits.medium.release()

    async def fetch(self, addresses: Sequence[bytes], cached: list[bytes | None] | None = None) -> list[bytes]:
        """Return the stored pages at some leading addresses. Raises MustRestart, NeedsPermit, CommandError or
        Rejected.
        """
        pages = cached or self.reader.cached(addresses)
        missing = [at for at, page in enumerate(pages) if page is None]
        for at, page in zip(missing, await self.reader.fetch([addresses[at] for at in missing]), strict=False):
            if page is None:
                if not self.reader.has_view or self._attempt.is_mixed:
                    raise MustRestart(Event.COLLECTION_CHANGED)
                may_be_unused = self._attempt.stop_prefetching()
                raise MustRestart(Event.PREFETCH_FAILED) if may_be_unused else self._damaged(addresses[at])
            pages[at] = page
        return self._counted(cast("list[bytes]", pages[: pages.index(None)] if None in pages else pages))

    def _fetch_in_greenlet(self, addresses: list[bytes]) -> list[bytes]:
        self._fetched_pages += len(addresses)
        pages = self.reader.cached(addresses)
        if None in pages or self._refusal() is not None:
            return cast("list[bytes]", _wait_for(self.fetch(addresses, pages)))
        return self._counted(cast("list[bytes]", pages))

    def _counted(self, pages: list[bytes]) -> list[bytes]:
        if (refusal := self._refusal()) is not None:
            may_be_unused = type(refusal) is LimitExceeded and self._attempt.stop_prefetching()
            raise MustRestart(Event.PREFETCH_FAILED) if may_be_unused else refusal
        self._fetched_bytes += sum(map(len, pages))
        return pages

    def _refusal(self) -> NeedsPermit | LimitExceeded | None:
        """Return the reason why no more pages may be fetched. A write keeps those that it changes in memory."""
        if self._fetched_bytes > SHORT_BYTES and self._attempt.permit is None:
            return NeedsPermit()
        if self._fetched_bytes > limits.COLLECTION_WRITE_READ_BYTES_MAX and self._attempt.transaction.writes:
            return LimitExceeded(
                f"ERR the write would read more than the limit of {limits.COLLECTION_WRITE_READ_BYTES_MAX} bytes of"
                " collections; change fewer elements at a time"
            )
        return None

    def _damaged(self, address: bytes) -> CommandError:
        key = next(key for key, found in self._attempt.found.items() if root_of(found).startswith(address[:ID_BYTES]))
        logger("api.redis").error("a page of a collection is missing", key=shown(key), page=address.hex())
        return CommandError(
            f"ERR the collection {shown(key)} is damaged on this node: one of its pages is missing; rebuild the node"
            " if other nodes can read the collection, or else restore a backup"
        )


def view_loader(reader: PageReader, key: bytes) -> PageLoader:
    """Return a loader for a function in `run_suspendable`. `reader` must have a view."""

    def fetch(addresses: list[bytes]) -> list[bytes]:
        pages: list[Any] = _wait_for(reader.fetch(addresses))
        if None in pages:
            raise Unavailable(f"the collection {shown(key)} is damaged on this node: one of its pages is missing")
        return pages

    return PageLoader(fetch, _pause)


async def run_suspendable(function: Callable[[], _T]) -> _T:
    """Call a function that may have to wait for pages, outside a transaction."""
    child = greenlet(function)
    child.gr_context = getcurrent().gr_context
    return cast(_T, await _resume(child, child.switch()))


async def _resume(child: greenlet, awaited: Any, admit: Callable[[int], Awaitable[None]] | None = None) -> Any:
    """Run a suspended greenlet to its end. `admit` is awaited before each step, with the processor time so far."""
    used_ns = 0
    try:
        while not child.dead:
            if admit is not None:
                await admit(used_ns)
            result = await awaited
            began_ns = thread_cpu_ns()
            awaited = child.switch(result)
            used_ns += thread_cpu_ns() - began_ns
        return awaited
    finally:
        if not child.dead:
            awaited.close()
            child.throw()


def _wait_for(awaitable: Coroutine[Any, Any, Any]) -> Any:
    return cast(greenlet, getcurrent().parent).switch(awaitable)


def _pause() -> None:
    if not loop_slices.has_time():
        _wait_for(loop_slices.checkpoint("Redis transaction"))
