"""Sends messages to the node's consensus or storage process in order, and queues them while that process is down.

A message that was sent to a process that then died may or may not have arrived. Queries (reads, status) are resent
under a new number. A proposal of writes is never sent twice.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any, Protocol

from vaultdb.api.gateway.counters import ApiCounters
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.wire import ipc

MakeRequest = Callable[[int, int], ipc.Numbered]
"""Creates a request, given its instance id and number. It is called again whenever the request is resent."""
WHEN_LOST_ONLY = 1 << 62
"""A value for `resend_after_ns` that never elapses, so the message is only resent if the process dies."""
_RECONNECT_GRACE_NS = 1_500 * NS_PER_MS
"""How long a proposed write stays pending after the consensus process has died. The process may restart, and replies
that it had already sent may still arrive.
"""


class PendingMessage(Protocol):
    """A message to the consensus or storage process that waits to be sent or answered. One message may carry many
    client requests.
    """

    deadline_ns: int
    sent_ns: int
    resend_after_ns: int | None
    """The message is resent after this time without a reply, or when the process dies. None means that it is never
    resent.
    """

    @property
    def request(self) -> MakeRequest: ...

    def is_awaited(self) -> bool:
        """Return whether any caller still waits for the reply."""
        ...

    def on_reply(self, reply: Any, /) -> None: ...

    def on_rejected(self, error: Callable[[], VaultError]) -> None:
        """Handle a rejection: fail each waiting caller with a new error from `error`."""
        ...

    def expire(self, sent: bool) -> None:
        """Handle a timeout: fail the waiting callers. `sent` says whether the process may have received and executed
        the message.
        """
        ...


class IpcTransport(Protocol):
    """A connection to the node's consensus or storage process. `DealerLink` implements it with ZeroMQ."""

    def start(
        self, on_message: Callable[[bytes], None], on_writable: Callable[[], None], on_lost: Callable[[], None]
    ) -> None: ...

    def try_send(self, frame: bytes) -> bool: ...

    def close(self) -> None: ...


class IpcChannel:
    """Owns the connection to the node's consensus or storage process, and the messages that wait to be sent or
    answered.
    """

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
        """Send the message now, or queue it if the process is not running or older messages are still queued."""
        if self._unsent or not self._send(message):
            self._unsent.append(message)

    def notify(self, message: ipc.Message) -> None:
        """Send a message that has no reply. It is dropped if the process is not running."""
        self._link.try_send(ipc.encode(message))

    def flush(self) -> None:
        """Send queued messages. Called when the socket becomes writable."""
        while self._unsent:
            message = self._unsent[0]
            if monotonic_ns() >= message.deadline_ns:
                message.expire(sent=False)
            elif message.is_awaited() and not self._send(message):
                return
            self._unsent.popleft()

    def peek(self, number: int) -> PendingMessage | None:
        """Return the message in flight with this number, or None."""
        return self._in_flight.get(number)

    def take(self, number: int) -> PendingMessage | None:
        """Like `peek`, but also remove the message."""
        return self._in_flight.pop(number, None)

    def on_lost(self) -> None:
        """Handle the death of the consensus or storage process. Messages in flight that may be resent go to the front
        of the queue. Those that must not be resent get a short deadline, because their replies arrive soon or never.
        """
        soon_ns = monotonic_ns() + _RECONNECT_GRACE_NS
        for message in self._in_flight.values():
            if message.resend_after_ns is None:
                message.deadline_ns = min(message.deadline_ns, soon_ns)
        self._requeue([number for number, message in self._in_flight.items() if message.resend_after_ns is not None])

    def sweep(self, now_ns: int) -> None:
        """Time out expired messages, and resend those that have been unanswered for too long."""
        if not (self._in_flight or self._unsent):
            return
        expired, unanswered = [], []
        for number, message in self._in_flight.items():
            if now_ns >= message.deadline_ns or not message.is_awaited():
                expired.append(number)
            elif message.resend_after_ns is not None and now_ns - message.sent_ns >= message.resend_after_ns:
                unanswered.append(number)
        for number in expired:
            if (taken := self.take(number)) is not None:  # A run that completes removes all its messages.
                taken.expire(sent=True)
        if any(now_ns >= message.deadline_ns for message in self._unsent):
            unsent, self._unsent = self._unsent, deque(queued for queued in self._unsent if now_ns < queued.deadline_ns)
            for message in unsent:
                if now_ns >= message.deadline_ns:
                    message.expire(sent=False)
        if unanswered:
            self._requeue(unanswered)
            self.flush()

    def close(self) -> None:
        """Fail all messages as if they had timed out, then close the connection."""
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
        if not self._link.try_send(ipc.encode(message.request(self._instance_id, number))):
            return False
        message.sent_ns = monotonic_ns()
        self._in_flight[number] = message
        return True
