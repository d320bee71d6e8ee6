"""Executes an attempt that may have to wait: for the pages of collections, or for another time slice.

Handlers are ordinary functions. They run in a greenlet, which passes whatever it must wait for to a coroutine. If the
wait fails, the greenlet is discarded. No handler sees the error, so a transaction never commits only in part.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from functools import cached_property
from typing import Any, TypeVar, cast

from greenlet import getcurrent, greenlet

from vaultdb import limits
from vaultdb.api.model.node import PageReader
from vaultdb.api.resp.lua.jobs import JobOutcome
from vaultdb.api.resp.replies import CommandError
from vaultdb.api.resp.txn.attempt import TxnAttempt
from vaultdb.api.resp.txn.pages import PageLoader
from vaultdb.errors import Unavailable, shown
from vaultdb.kv.pages import ID_BYTES
from vaultdb.kv.store import root_of
from vaultdb.runtime import loop_slices
from vaultdb.runtime.logs import logger

_T = TypeVar("_T")


class CollectionChanged(Exception):
    """A collection has changed since its root was read, so the attempt must start again."""


class Execution:
    """One execution of an attempt."""

    def __init__(self, attempt: TxnAttempt) -> None:
        self._attempt = attempt
        self._fetched_bytes = 0

    @cached_property
    def reader(self) -> PageReader:
        return self._attempt.transaction.node.page_reader([*self._attempt.found])

    def start(self, count_subscribers: Callable[[bytes], int]) -> JobOutcome | Awaitable[JobOutcome]:
        """Execute the attempt in this process. Return its outcome, or an awaitable for it if the attempt must wait."""
        child = greenlet(self._attempt.execute)
        child.gr_context = getcurrent().gr_context
        result = child.switch(count_subscribers, PageLoader(self._fetch_in_greenlet, _pause))
        return cast(JobOutcome, result) if child.dead else _resume(child, result)

    async def fetch(self, addresses: Sequence[bytes], cached: list[bytes | None] | None = None) -> list[bytes]:
        """Return stored pages. Raises CollectionChanged, CommandError or Rejected."""
        pages = cached or self.reader.cached(addresses)
        missing = [at for at, page in enumerate(pages) if page is None]
        for at, page in zip(missing, await self.reader.fetch([addresses[at] for at in missing]), strict=True):
            if page is None:
                raise self._damaged(addresses[at]) if self.reader.has_view else CollectionChanged
            pages[at] = page
        return self._counted(cast("list[bytes]", pages))

    def _fetch_in_greenlet(self, addresses: list[bytes]) -> list[bytes]:
        pages = self.reader.cached(addresses)
        if None in pages or self._fetched_bytes > limits.COLLECTION_WRITE_READ_BYTES_MAX:
            return cast("list[bytes]", _wait_for(self.fetch(addresses, pages)))
        return self._counted(cast("list[bytes]", pages))

    def _counted(self, pages: list[bytes]) -> list[bytes]:
        """Limit the pages that a write fetches, because it keeps those that it changes in memory."""
        if self._fetched_bytes > limits.COLLECTION_WRITE_READ_BYTES_MAX:
            raise CommandError(
                f"ERR the write would read more than the limit of {limits.COLLECTION_WRITE_READ_BYTES_MAX} bytes of"
                " collections; change fewer elements at a time"
            )
        if self._attempt.transaction.writes:
            self._fetched_bytes += sum(map(len, pages))
        return pages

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


async def _resume(child: greenlet, awaited: Any) -> JobOutcome:
    try:
        while not child.dead:
            awaited = child.switch(await awaited)
        return cast(JobOutcome, awaited)
    finally:
        if not child.dead:
            child.throw()


def _wait_for(awaitable: Awaitable[Any]) -> Any:
    return cast(greenlet, getcurrent().parent).switch(awaitable)


def _pause() -> None:
    if not loop_slices.has_time():
        _wait_for(loop_slices.checkpoint("Redis transaction"))
