"""The iterators that `changes` returns. They fetch one page at a time, from any node."""

from __future__ import annotations

import os
import threading
from collections import deque
from contextlib import AbstractContextManager, nullcontext
from typing import Any, Generic, Protocol, Self

from vaultdb.client._core.revisions.history import ChangePages
from vaultdb.client._core.runtime.blocks import Uncopyable
from vaultdb.client._core.steps import Steps
from vaultdb.client.base import V, exclusive, take_first
from vaultdb.client.environment import FilePath
from vaultdb.client.values import Change
from vaultdb.files import change_csv


class TextFile(Protocol):
    """A file that is open for writing text, or any other object with such a `write` method."""

    def write(self, text: str, /) -> object:
        """Write the text. The result is ignored."""


def _opened(file: TextFile | FilePath) -> AbstractContextManager[TextFile]:
    return open(file, "w", encoding="utf-8", newline="") if isinstance(file, str | os.PathLike) else nullcontext(file)


class _BaseChangeIterator(Uncopyable, Generic[V]):
    """Iterates over the changes of a range, oldest first.

    Raises Unreadable for a value that the codec cannot read. The iteration can be continued after that.
    """

    def __init__(self, client: Any, pages: ChangePages) -> None:
        self._client = client
        self._reading = threading.Lock()
        self._pages = pages
        self._changes: deque[Change[bytes]] = deque()

    @property
    def missing_before(self) -> int | None:
        """The revision before which changes may be missing because they are no longer kept, or None if no change is
        missing. Check it after the iteration.
        """
        return self._pages.missing_before

    def _fetch(self) -> Steps[None]:
        with exclusive(self._reading):
            while not self._changes and not self._pages.is_exhausted:
                self._changes += yield from self._pages.next()

    def _decode(self, change: Any) -> Change[V]:
        if change.value is not None:
            change = change._replace(value=self._client._calls.decode(change.key, change.value))
        return change  # type: ignore[no-any-return]

    def _write_buffered(self, file: TextFile) -> int:
        count = len(self._changes)
        while self._changes:
            key, revision, value, _, time, by, cause, purged = self._changes[0]
            text = None if time is None else time.isoformat(timespec="milliseconds").replace("+00:00", "Z")
            key = key.encode(errors="surrogateescape").decode(errors="replace")
            line = change_csv.line(revision, text, key, False if purged else value, by, cause)
            del self._changes[0]
            file.write(line)
        return count


class ChangeIterator(_BaseChangeIterator[V]):
    """The iterator that `Client.changes` returns."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change[V]:
        if not self._fill():
            raise StopIteration
        return take_first(self._changes, self._decode)

    def write_csv(self, file: TextFile | FilePath) -> int:
        """Write a header and the remaining changes to a path, or to a text file that was opened with `newline=""`, and
        return their number. Values are written as they are stored, without the codec.
        """
        self._fill()
        with _opened(file) as output:
            output.write(change_csv.HEADER)
            count = 0
            while self._fill():
                count += self._write_buffered(output)
        return count

    def _fill(self) -> bool:
        if not self._changes:
            self._client._call(self._fetch(), "changes")
        return bool(self._changes)


class AsyncChangeIterator(_BaseChangeIterator[V]):
    """The asynchronous iterator that `AsyncClient.changes` returns."""

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Change[V]:
        if not await self._fill():
            raise StopAsyncIteration
        return take_first(self._changes, self._decode)

    async def write_csv(self, file: TextFile | FilePath) -> int:
        """Write a header and the remaining changes to a path, or to a text file that was opened with `newline=""`, and
        return their number.
        """
        await self._fill()
        with _opened(file) as output:
            output.write(change_csv.HEADER)
            count = 0
            while await self._fill():
                count += self._write_buffered(output)
        return count

    async def _fill(self) -> bool:
        if not self._changes:
            await self._client._call(self._fetch(), "changes")
        return bool(self._changes)
