"""Delivers alert messages to one receiver, and retries with exponential backoff."""

from __future__ import annotations

import contextlib
import queue
from collections.abc import Callable
from typing import Protocol

from monitor import limits
from monitor.alerts.http_request import DeliveryFailed
from monitor.alerts.message import AlertMessage
from monitor.alerts.threads import start_thread
from vaultdb.health.findings import Severity
from vaultdb.runtime.clock import sleep_ms, wall_ms
from vaultdb.runtime.logs import logger


class AlertReceiver(Protocol):
    """A destination for alerts: a webhook or a mail recipient."""

    name: str
    severity: Severity
    needs_order: bool
    """True if the receiver depends on the order of messages. If a newer message overtakes an older message, the newer
    message is then sent again after the older.
    """

    def send(self, message: AlertMessage) -> None:
        """Make one attempt to send the message, within a bounded time. Raises DeliveryFailed."""


class AlertSender:
    """Delivers the queued messages to one receiver in order, and logs each message that is delivered or dropped.

    A failure can mean that the receiver is down, or that it rejects this particular message. To find out which, a newer
    message is tried once the backoff has reached its maximum. If the newer message is delivered and the older message
    fails again, the older message is dropped.
    """

    def __init__(
        self,
        receiver: AlertReceiver,
        *,
        sleep_ms: Callable[[float], None] = sleep_ms,
        wall_ms: Callable[[], int] = wall_ms,
    ) -> None:
        self.receiver = receiver
        self._sleep_ms = sleep_ms
        self._wall_ms = wall_ms
        self._waiting: queue.Queue[AlertMessage] = queue.Queue(limits.ALERTS_QUEUED_MAX)
        self._not_before_ms = 0
        """The time before which no request may be sent, because the receiver has asked for a pause with Retry-After."""
        self._current: AlertMessage | None = None
        self._next: AlertMessage | None = None
        """A newer message that was taken from the queue to be tried ahead of a failing message, or None. It is
        delivered before the rest of the queue.
        """
        self.outcomes: queue.SimpleQueue[tuple[AlertMessage, bool]] = queue.SimpleQueue()
        """The finished messages, each with whether it was delivered. The event loop reads this queue."""
        self._log = logger("alerts").bind(receiver=receiver.name)

    def start(self) -> None:
        """Start the daemon thread that delivers the messages."""
        start_thread(self.receiver.name, self._work)

    def enqueue(self, message: AlertMessage) -> None:
        """Queue a message without blocking. If the queue is full, the oldest message is dropped."""
        while True:
            try:
                self._waiting.put_nowait(message)
                return
            except queue.Full:
                with contextlib.suppress(queue.Empty):  # the sender thread has emptied it meanwhile
                    self._give_up(
                        self._waiting.get_nowait(), f"the queue is full, with {limits.ALERTS_QUEUED_MAX} newer alerts"
                    )

    def deliver_next(self) -> None:
        """Wait for the next message, and retry it until it is delivered or dropped."""
        self._current = message = self._next or self._waiting.get()
        self._next = None
        pause_ms = limits.ALERT_PAUSE_MS_MIN
        while True:
            try:
                self._send(message)
            except DeliveryFailed as error:
                if error.is_final or self._wall_ms() + pause_ms - message.at_ms > limits.ALERT_AGE_MS_MAX:
                    self._give_up(message, str(error))
                    break
                # Retry-After indicates a rate limit, not a problem with this message.
                if pause_ms == limits.ALERT_PAUSE_MS_MAX and not error.retry_after_ms and self._try_newer():
                    self._send_or_give_up(message)
                    break
                if pause_ms == limits.ALERT_PAUSE_MS_MIN:
                    self._log.warning("alert delivery failed; retrying", why=str(error))
            else:
                self._mark_delivered(message)
                break
            self._sleep_ms(pause_ms)
            pause_ms = min(2 * pause_ms, limits.ALERT_PAUSE_MS_MAX)
        self._current = None

    def _send(self, message: AlertMessage) -> None:
        """Make one attempt, once the receiver's Retry-After has passed. Raises DeliveryFailed."""
        if self._not_before_ms and (wait_ms := self._not_before_ms - self._wall_ms()) > 0:
            self._sleep_ms(min(wait_ms, limits.ALERT_RETRY_AFTER_MS_MAX))  # the clock may have been set back
        self._not_before_ms = 0
        try:
            self.receiver.send(message)
        except DeliveryFailed as error:
            if error.retry_after_ms:
                self._not_before_ms = self._wall_ms() + error.retry_after_ms
            raise

    def _try_newer(self) -> bool:
        """Try to send the next queued message ahead of the current one, and return whether it was delivered."""
        try:
            self._next = self._next or self._waiting.get_nowait()
            self._send(self._next)
        except queue.Empty:
            return False
        except DeliveryFailed as error:
            if error.is_final and self._next is not None:
                self._give_up(self._next, str(error))
                self._next = None
            return False
        return True

    def _send_or_give_up(self, message: AlertMessage) -> None:
        """Try `message` one last time, after a newer message was delivered.

        If it succeeds too, the receiver was merely down. A receiver that depends on the order then gets the newer
        message again, because the end of a problem must not be reported before its start.
        """
        try:
            self._send(message)
        except DeliveryFailed as error:
            self._give_up(message, f"the receiver accepts newer alerts, but this one failed: {error}")
        else:
            self._mark_delivered(message)
            if self.receiver.needs_order:
                return
        assert self._next is not None
        self._mark_delivered(self._next)
        self._next = None

    def close(self) -> None:
        """Log the messages that are still undelivered at shutdown. The next run of the monitor sends them."""
        for message in (self._current, self._next):
            if message is not None:
                self._log_lost(message, "the monitor is shutting down")
        with contextlib.suppress(queue.Empty):
            while True:
                self._log_lost(self._waiting.get_nowait(), "the monitor is shutting down")

    def _work(self) -> None:
        while True:
            try:
                self.deliver_next()
            except Exception:  # noqa: BLE001  a bug that one message meets must not silence the alerts after it
                self._log.exception(
                    "an alert was lost because of an internal error", lines=self._current and self._current.lines
                )

    def _mark_delivered(self, message: AlertMessage) -> None:
        self._log.info("alert sent", alert=message.headline)
        self.outcomes.put((message, True))

    def _give_up(self, message: AlertMessage, reason: str) -> None:
        self.outcomes.put((message, False))
        self._log_lost(message, reason)

    def _log_lost(self, message: AlertMessage, reason: str) -> None:
        self._log.error("an alert was not delivered", alert=message.headline, lines=message.lines, why=reason)
