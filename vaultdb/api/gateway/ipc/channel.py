"""Sends batches to one sibling process, in order: at once if the process is running, otherwise when it is back.

A batch that was handed to the socket of a process that then died may or may not have arrived. Questions (reads, status)
are asked again under a fresh number; a proposal is never sent twice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from vaultdb.api.model.results import ApiCounters
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.wire.codec import pack

WHEN_LOST_ONLY = 1 << 62
"""A `resend_after_ns` that is never reached, so the batch is only sent again when the process is lost."""
_RECONNECT_GRACE_NS = 1_500 * NS_PER_MS
"""The time for a lost process to come back, and for answers to arrive that it had already sent."""


class PendingMessage(Protocol):
    """One message, and the callers that wait for its answer."""

    deadline_ns: int
    sent_ns: int
    resend_after_ns: int | None
    """Send again after this time without an answer, or when the process is lost. None: never send twice."""

    def frame(self, instance_id: int, number: int) -> bytes: ...

    def is_awaited(self) -> bool:
        """Whether anybody still waits for the answer."""
        ...

    def on_reply(self, *fields: Any) -> None:
        """Take the answer: the fields that follow the number."""
        ...

    def on_rejected(self, error: Callable[[], VaultError]) -> None:
        """The process refused the message: fail the callers that wait, each with an error of its own."""
        ...

    def expire(self, sent: bool) -> None:
        """The deadline has passed: fail the callers that wait. `sent` says whether the process got the message, and so
        may have acted on it.
        """
        ...


class IpcTransport(Protocol):
    """A link to a sibling process. See link.py."""

    def start(
        self, on_message: Callable[[bytes], None], on_writable: Callable[[], None], on_lost: Callable[[], None]
    ) -> None: ...

    def try_send(self, frame: bytes) -> bool: ...

    def close(self) -> None: ...


class IpcChannel:
    """Owns the link, and the batches that wait to be sent or to be answered."""

    def __init__(self, link: IpcTransport, instance_id: int, numbers: Iterator[int], counters: ApiCounters) -> None:
        self._link = link
        self._instance_id = instance_id
        self._numbers = numbers
        self._counters = counters
        self._unsent: deque[PendingMessage] = deque()
        self._in_flight: dict[int, PendingMessage] = {}

    def start(self, on_message: Callable[[bytes], None]) -> None:
        self._link.start(on_message, self.flush, self.on_lost)

    @property
    def unsent(self) -> int:
        return len(self._unsent)

    def submit(self, message: PendingMessage) -> None:
        """Send the batch now or, if the process is not running, in its turn later."""
        if self._unsent or not self._send(message):
            self._unsent.append(message)

    def notify(self, kind: int, *fields: object) -> None:
        """Send a message that has no answer, unless the process is not running."""
        self._link.try_send(pack((kind, self._instance_id, *fields)))

    def flush(self) -> None:
        """Send what waits: the socket takes messages (again)."""
        while self._unsent:
            message = self._unsent[0]
            if monotonic_ns() >= message.deadline_ns:
                message.expire(sent=False)
            elif message.is_awaited() and not self._send(message):
                return
            self._unsent.popleft()

    def peek(self, number: int) -> PendingMessage | None:
        """The open batch with this number."""
        return self._in_flight.get(number)

    def take(self, number: int) -> PendingMessage | None:
        """Like `peek`, but also remove the batch."""
        return self._in_flight.pop(number, None)

    def on_lost(self) -> None:
        """The process is gone. Batches that may be sent twice wait for its successor, ahead of all younger ones. The
        others are answered soon or never.
        """
        soon_ns = monotonic_ns() + _RECONNECT_GRACE_NS
        for message in self._in_flight.values():
            if message.resend_after_ns is None:
                message.deadline_ns = min(message.deadline_ns, soon_ns)
        self._requeue([number for number, message in self._in_flight.items() if message.resend_after_ns is not None])

    def sweep(self, now_ns: int) -> None:
        """Expire batches whose deadline has passed, and send those again that have had no answer for too long."""
        expired, unanswered = [], []
        for number, message in self._in_flight.items():
            if now_ns >= message.deadline_ns or not message.is_awaited():
                expired.append(number)
            elif message.resend_after_ns is not None and now_ns - message.sent_ns >= message.resend_after_ns:
                unanswered.append(number)
        for number in expired:
            self._in_flight.pop(number).expire(sent=True)
        if any(now_ns >= message.deadline_ns for message in self._unsent):
            unsent, self._unsent = self._unsent, deque(b for b in self._unsent if now_ns < b.deadline_ns)
            for message in unsent:
                if now_ns >= message.deadline_ns:
                    message.expire(sent=False)
        if unanswered:
            self._requeue(unanswered)
            self.flush()

    def close(self) -> None:
        """End all batches as if their deadlines had passed, then close the link."""
        unsent, self._unsent = self._unsent, deque()
        sent, self._in_flight = self._in_flight, {}
        for message in unsent:
            message.expire(sent=False)
        for message in sent.values():
            message.expire(sent=True)
        self._link.close()

    def _requeue(self, numbers: list[int]) -> None:
        self._counters.resent += len(numbers)
        self._unsent.extendleft(self._in_flight.pop(number) for number in reversed(numbers))

    def _send(self, message: PendingMessage) -> bool:
        number = next(self._numbers)
        if not self._link.try_send(message.frame(self._instance_id, number)):
            return False
        message.sent_ns = monotonic_ns()
        self._in_flight[number] = message
        return True
