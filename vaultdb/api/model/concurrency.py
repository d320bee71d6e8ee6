"""Limits the number of concurrent requests of one kind. Further requests wait in a bounded queue.

Each token has its own part of the queue, and the tokens are served in turn. If the queue is full, the token with the
most waiting requests loses its newest one.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import ExitStack, contextmanager
from typing import NamedTuple, TypeVar

from vaultdb.api.model.callbacks import resolve
from vaultdb.errors import Busy, Unavailable
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, deadline_after_ms, monotonic_ns

T = TypeVar("T")

WAITING_MAX = 1_024
"""The maximum number of requests that wait for one limit."""
LEFT_AFTER_MS = 500
"""A disconnection counts only after a wait of this length, so that a client may end its input right after a request."""


class Requester(NamedTuple):
    """The client whose request a task executes."""

    token: str = ""
    """The name of the client's token, or "" if it has none."""
    connection: object = None
    has_left: Callable[[], bool] = lambda: False
    recheck: Callable[[], Awaitable[None]] = lambda: asyncio.sleep(0)
    """Raises Rejected if the token no longer allows the request."""


_requesters: dict[object, Requester] = {}
"""The requester of each task. A context variable would be inherited by the tasks that serve all clients together."""


def current_requester() -> Requester:
    return _requesters.get(asyncio.current_task()) or Requester()


@contextmanager
def serving(requester: Requester) -> Iterator[None]:
    """Attribute the waits of the current task to `requester`."""
    outer = _requesters.get(task := asyncio.current_task())
    _requesters[task] = requester
    try:
        yield
    finally:
        if outer is None:
            del _requesters[task]
        else:
            _requesters[task] = outer


class ConcurrencyLimit:
    """Hands out places. A place is an ExitStack, and is freed when that is closed."""

    def __init__(self, limit: int, description: str, timeout_ms: int) -> None:
        """`description` names the requests in error messages, such as "history queries"."""
        self.in_flight = 0
        self.waiting = 0
        self.token_max = limit
        """The number of places that one token may hold."""
        self.held: Counter[str] = Counter()
        self.queues: dict[str, dict[asyncio.Future[bool], ExitStack]] = {}
        """The waiting requests by token, each with the stack that receives its place. The first token is next."""
        self._limit = limit
        self._description = description
        self._timeout_ms = timeout_ms
        self._is_closed = False

    def has_room(self, token: str) -> bool:
        return self.in_flight < self._limit and self.held[token] < self.token_max

    def try_acquire(self) -> ExitStack | None:
        """Return a place if one is free for the current requester."""
        token = current_requester().token
        return self._grant(token, ExitStack()) if self.has_room(token) else None

    async def acquire(self, deadline_ns: int = 0) -> ExitStack:
        """Return a place, waiting until the deadline or else for the timeout. Raises Busy if none became free or the
        queue is full, and another Rejected if the node is stopping, the client has left or its token has changed.
        """
        if (place := self.try_acquire()) is not None:
            return place
        requester, loop, began_ns = current_requester(), asyncio.get_running_loop(), monotonic_ns()
        token, waiter = requester.token, loop.create_future()
        with ExitStack() as place:
            is_granted = False
            if not self._is_closed and (self.waiting < WAITING_MAX or self._displace_for(token)):
                self.queues.setdefault(token, {})[waiter] = place
                self.waiting += 1
                wait_ns = deadline_ns - began_ns if deadline_ns else self._timeout_ms * NS_PER_MS
                timer = loop.call_later(max(wait_ns, 0) / NS_PER_S, resolve, waiter, False, None)
                try:
                    is_granted = await waiter
                finally:
                    timer.cancel()
                    self._dequeue(token, waiter, is_granted=False)
            if is_granted and not self._is_closed:
                await requester.recheck()
            if self._is_closed:
                raise Unavailable("this node is stopping")
            if not is_granted:
                raise Busy(f"this node has reached its limit of concurrent {self._description}; try again later")
            if monotonic_ns() - began_ns >= LEFT_AFTER_MS * NS_PER_MS and requester.has_left():
                raise Unavailable("the request was dropped, because its client disconnected while it was waiting")
            return place.pop_all()

    async def retry(self, attempt: Callable[[], Awaitable[T | None]]) -> T:
        """In one place, repeat a conditional update of a shared record until it returns something other than None.
        Raises Busy at the timeout, and the errors of `acquire` and `attempt`.
        """
        deadline_ns = deadline_after_ms(self._timeout_ms)
        with await self.acquire(deadline_ns):
            while (result := await attempt()) is None:
                if monotonic_ns() >= deadline_ns:
                    raise Busy("the change was not made, because other clients kept changing the same data; try again")
                await current_requester().recheck()
            return result

    def close(self) -> None:
        """Fail the waiting requests, and let no others wait, because the node is stopping."""
        self._is_closed = True
        for token, queue in [*self.queues.items()]:
            for waiter in [*queue]:
                self._dequeue(token, waiter, is_granted=False)

    def _grant(self, token: str, place: ExitStack) -> ExitStack:
        self.in_flight += 1
        self.held[token] += 1
        place.callback(self._release, token)
        return place

    def _release(self, token: str) -> None:
        self.in_flight -= 1
        self.held[token] -= 1
        if not self.held[token]:
            del self.held[token]
        if (following := next(filter(self.has_room, self.queues), None)) is not None:
            queue = self.queues[following] = self.queues.pop(following)
            waiter = next(iter(queue))
            self._grant(following, queue[waiter])
            self._dequeue(following, waiter, is_granted=True)

    def _displace_for(self, token: str) -> bool:
        """Refuse the newest request in the longest queue, if that is longer than the one of `token` would become."""
        other, longest = max(self.queues.items(), key=lambda item: len(item[1]))
        if is_displaced := len(longest) > len(self.queues.get(token, ())) + 1:
            self._dequeue(other, next(reversed(longest)), is_granted=False)
        return is_displaced

    def _dequeue(self, token: str, waiter: asyncio.Future[bool], *, is_granted: bool) -> None:
        if waiter in (queue := self.queues.get(token, {})):
            del queue[waiter]
            self.waiting -= 1
            if not queue:
                del self.queues[token]
            resolve(waiter, is_granted, None)


LimitOf = Callable[[int, str], ConcurrencyLimit]
"""The type of `KeyAccess.concurrency_limit`."""
