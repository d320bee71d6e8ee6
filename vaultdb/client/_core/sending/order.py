"""Makes the writes of one client to one key take effect in the order of the calls. This module does no I/O.

Each write has a ticket in the list of every key that it may change, and is sent once it is first in all of them. So at
most one request per key is in flight, and neither a retry nor another connection can overtake it. A request may carry
several consecutive writes of a key, because a node executes a batch in order.

A ticket ends with its request, even if the outcome is unknown. sessions.py keeps such a write from taking effect after
a later one.

Writes that queue up behind a request are sent together (`_batching`). A failed write does not block later ones. Reads,
lease renewals and writes to other keys never wait, but a client's `delete_range` calls run one at a time. `revert`
joins the queue once it has computed its preview.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, TypeVar

from vaultdb.client._core.requests import Batch, DeleteRange, KeyRange, PutMany, Request, SingleWrite, Txn
from vaultdb.client._core.runtime import tracing
from vaultdb.client._core.steps import Steps, WaitStep
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.runtime.interrupts import raise_if_foreign

T = TypeVar("T")

RANGES = None
"""A pseudo-key under which all range deletions are queued, so that they run one at a time."""
_RECHECK_S = 0.2
"""How often a waiting thread checks whether its write may be sent, because an interrupt may have lost its wake-up."""


def written_keys(request: Any) -> list[str | None]:
    """Return the distinct keys that a write may change."""
    if isinstance(request, SingleWrite):
        return [request.key]
    if type(request) is PutMany:
        return [*request.keys]
    if type(request) is Txn:
        return [*{one.key: None for one in (*request.then, *request.otherwise) if isinstance(one, SingleWrite)}]
    if type(request) is Batch:
        return [*{key: None for one in request.operations for key in written_keys(one)}]
    return [RANGES] if type(request) is DeleteRange else []


def waited_too_long() -> Unavailable:
    return Unavailable(
        "the write was not sent, because this client's earlier write to the same key did not finish in time"
    )


class Ticket:
    """The place of one write in the queues of its keys, where it waits for the client's earlier writes. A subclass
    defines how the caller waits.
    """

    keys: Sequence[str | None] = ()
    queue: Any = None
    """The batch queue through which the call is sent, if any."""
    deadline_ns: int | None = None
    """The time at which the call times out. It is set only if the call has to wait for an earlier one."""
    is_abandoned = False
    """Whether the caller has stopped waiting for the result."""
    is_batched = False
    """Whether the write has been included in a batch. It then holds up later writes to its key until the batch ends,
    even if its caller has stopped waiting.
    """
    is_finished = False
    spans: Sequence[tracing.CallSpan] = ()
    """The span of a traced call, for whichever thread or task sends its batch."""

    def __init__(self, request: Any) -> None:
        self.request = request

    @property
    def has_ended(self) -> bool:
        return self.is_finished or (self.is_abandoned and not self.is_batched)

    def wake(self) -> None:
        """Wake the caller, because its write has reached the front of the queue for one of its keys."""
        raise NotImplementedError

    def wait(self, timeout_s: float) -> Any:
        """Wait for `wake`, for at most `timeout_s`."""
        raise NotImplementedError


class ThreadTicket(Ticket):
    """Lets a write block its thread until the same client's earlier writes to the same keys have finished."""

    def __init__(self, request: Any) -> None:
        self.request, self.spans = request, tracing.current.get()
        self.wakeup = threading.Lock()
        self.wakeup.acquire()

    def wake(self) -> None:
        try:
            self.wakeup.release()
        except RuntimeError as error:  # already woken
            raise_if_foreign(error)

    def wait(self, timeout_s: float) -> None:
        self.wakeup.acquire(timeout=min(timeout_s, _RECHECK_S))


class WriteOrder:
    """The unfinished writes of a client's threads in one process. It is thread-safe."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.lock = threading.RLock()
        self.calling_threads: dict[int, Ticket] = {}
        """The ticket of each thread that is inside a client call. A second call in such a thread can only come from a
        signal handler or finalizer. That call does not wait for earlier writes, because the interrupted call cannot
        finish until it returns.
        """
        self._now_ns = now_ns
        self._tickets: dict[str | None, list[Ticket]] = {}

    def run(self, request: Request, timeout_s: float, execute: Callable[[float], Steps[T]]) -> Steps[T]:
        """Wait for the earlier writes to the keys of `request`, and then run `execute` with the time that is left.
        Later writes to these keys wait until it ends. Raises Unavailable if `timeout_s` passes first.
        """
        thread = threading.get_ident()
        if thread in self.calling_threads:
            return (yield from execute(timeout_s))
        try:
            ticket = self.calling_threads[thread] = ThreadTicket(request)
            return (yield from self._run(ticket, timeout_s, execute))
        finally:
            self.calling_threads.pop(thread, None)

    def _run(self, ticket: Ticket, timeout_s: float, execute: Callable[[float], Steps[T]]) -> Steps[T]:
        ticket.keys = written_keys(ticket.request)
        try:
            if not self.add(ticket, timeout_s):
                yield from self.wait(ticket)
            return (yield from execute(self.time_left_s(ticket, timeout_s)))
        finally:
            try:
                self.finish([ticket])
            except BaseException:
                self.finish([ticket])
                raise

    def add(self, ticket: Ticket, timeout_s: float) -> bool:
        """Append a write's ticket to the queue of each of its keys, and return whether the write may be sent now."""
        with self.lock:
            lists = self._tickets
            if type(ticket.request) is DeleteRange:
                ticket.keys = [RANGES, *(key for key in lists if key and _contains(ticket.request.range, key))]
            elif RANGES in lists:
                self._add_ranges(ticket.keys)
            is_next = True
            for key in ticket.keys:
                if key in lists:
                    lists[key].append(ticket)
                    is_next = False
                else:
                    lists[key] = [ticket]
            if not is_next:
                ticket.deadline_ns = self._now_ns() + int(timeout_s * NS_PER_S)
            return is_next

    def _add_ranges(self, keys: Sequence[Any]) -> None:
        """Make a new write to `keys` wait for the unfinished range deletions that cover them. Each such deletion is
        added to the write queue of every covered key that has no queue yet.
        """
        new_keys = [key for key in keys if key not in self._tickets]
        for ticket in self._tickets[RANGES]:
            for key in new_keys:
                if not ticket.has_ended and _contains(ticket.request.range, key):
                    self._tickets[key] = [*self._tickets.get(key, ()), ticket]
                    ticket.keys.append(key)  # type: ignore[attr-defined]

    def wait(self, ticket: Ticket) -> Steps[None]:
        """Wait until the write has reached the front of the queues of all its keys, or has been included in a batch.
        Raises Unavailable on timeout.
        """
        while True:
            with self.lock:
                if ticket.is_batched or all(self._first(key) is ticket for key in ticket.keys):
                    return
                left_s = self.time_left_s(ticket, 0)
                if left_s <= 0:
                    ticket.is_abandoned = True
                    raise waited_too_long()
            yield WaitStep(ticket.wait, left_s)

    def time_left_s(self, ticket: Ticket, timeout_s: float) -> float:
        """Return `timeout_s`, less the time that the call has waited for earlier writes."""
        return timeout_s if ticket.deadline_ns is None else (ticket.deadline_ns - self._now_ns()) / NS_PER_S

    def is_next(self, ticket: Ticket) -> bool:
        """Return whether all earlier writes to the keys of a waiting write have ended."""
        return all(next(one for one in self._tickets[key] if not one.has_ended) is ticket for key in ticket.keys)

    def followers(self, batch: Sequence[Ticket], may_join: Callable[[Ticket], bool]) -> Iterator[Any]:
        """Yield the waiting writes that can be appended to `batch`, in order. Those are the writes that `may_join`
        accepts, and that wait only for writes in `batch` or for writes that were yielded before them.

        The caller must hold `lock`.
        """
        included, members = [*batch], {*batch}
        positions: dict[str | None, int] = {}

        def first_left(key: str | None) -> Ticket | None:
            tickets = self._tickets.get(key, ())
            for position in range(positions.get(key, 0), len(tickets)):
                if (ticket := tickets[position]) not in members and not ticket.has_ended:
                    positions[key] = position
                    return ticket
            return None

        for earlier in included:  # The list grows meanwhile.
            for ticket in dict.fromkeys(map(first_left, earlier.keys)):
                if ticket is not None and may_join(ticket) and all(first_left(key) is ticket for key in ticket.keys):
                    included.append(ticket)
                    members.add(ticket)
                    yield ticket

    def finish(self, tickets: Sequence[Ticket]) -> None:
        """Mark these writes as ended, and wake the writes that are next for their keys. Calling this twice is
        harmless.
        """
        with self.lock:
            for ticket in tickets:
                ticket.is_finished = True
            lists = self._tickets
            for ticket in tickets:
                alone = [ticket]
                for key in ticket.keys:
                    if lists.get(key) == alone:  # the usual case
                        del lists[key]
                    else:
                        self._first(key)

    def _first(self, key: str | None) -> Ticket | None:
        """Remove the ended writes from the front of a key's queue, and return the ticket of the first remaining write.
        Its caller is woken if it has just reached the front.
        """
        tickets = self._tickets.get(key, [])
        for position, ticket in enumerate(tickets):
            if not ticket.has_ended:
                if position:
                    ticket.wake()
                    del tickets[:position]
                return ticket
        self._tickets.pop(key, None)
        return None


def _contains(span: KeyRange, key: str) -> bool:
    if span.prefix is not None:
        return key.startswith(span.prefix)
    return span.start <= key and (not span.end or key < span.end)
