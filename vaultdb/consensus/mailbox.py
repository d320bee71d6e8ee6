"""A mailbox through which threads pass results to the loop of their process."""

from __future__ import annotations

import contextlib
import os
from collections import deque
from typing import Generic, TypeVar

T = TypeVar("T")


class Mailbox(Generic[T]):
    """A queue that any thread may put into and the event loop takes from. `fd` is readable when it has items."""

    def __init__(self) -> None:
        self._items: deque[T] = deque()
        self.fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)

    def put(self, item: T) -> None:
        self._items.append(item)
        os.eventfd_write(self.fd, 1)

    def take(self) -> list[T]:
        """Remove and return the items that were put since the last call, in order."""
        with contextlib.suppress(BlockingIOError):
            os.eventfd_read(self.fd)
        taken = []
        while self._items:
            taken.append(self._items.popleft())
        return taken
