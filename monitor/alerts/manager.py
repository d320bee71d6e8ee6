"""Routes alerts about health problems to all configured receivers. The monitor's event loop calls this module."""

from __future__ import annotations

import contextlib
import hashlib
import queue
from collections.abc import Callable
from typing import NamedTuple

from monitor.alerts import notifications
from monitor.alerts.batcher import AlertBatcher
from monitor.alerts.delivery import AlertSender
from monitor.alerts.heartbeat import HeartbeatSender
from monitor.alerts.mail import MailReceiver, identity_of
from monitor.alerts.notifications import NotificationLog
from monitor.alerts.webhooks import WebhookReceiver
from monitor.store import MonitorStore
from vaultdb.config import Config, MonitorSettings
from vaultdb.health.findings import Finding
from vaultdb.health.tracker import FindingTracker
from vaultdb.runtime.clock import wall_ms


def receivers_of(settings: MonitorSettings) -> list[WebhookReceiver | MailReceiver]:
    receivers: list[WebhookReceiver | MailReceiver] = [
        WebhookReceiver(number, webhook) for number, webhook in enumerate(settings.webhook, start=1)
    ]
    return receivers + [MailReceiver(settings.mail, recipient) for recipient in dict.fromkeys(settings.mail.to)]


def heartbeat_of(settings: MonitorSettings) -> HeartbeatSender | None:
    """Return the configured heartbeat, or None if it is disabled."""
    return HeartbeatSender(settings.heartbeat) if settings.heartbeat.url or settings.heartbeat.url_file else None


class AlertManager:
    """Sends alerts to all receivers. No method blocks the event loop, because deliveries and heartbeats run in
    threads.
    """

    def __init__(self, config: Config, store: MonitorStore, tracker: FindingTracker) -> None:
        """Start a sender for each configured receiver. `tracker` must already hold the open problems that were restored
        from the monitor's previous run.
        """
        self._heartbeat = heartbeat_of(config.monitor)
        self._routes: list[_AlertRoute] = []
        # Release 0.2.0 kept one notification log for all mail recipients, so each of them inherits it.
        to = config.monitor.mail.to
        successors = (
            {_receiver_id(identity_of(*to)): [_receiver_id(identity_of(one)) for one in to]} if len(to) > 1 else {}
        )
        entries = notifications.load(store, tracker, successors)
        for receiver in receivers_of(config.monitor):
            log = NotificationLog(_receiver_id(receiver.identity), store, entries)
            self._routes.append(
                _AlertRoute(AlertBatcher(config.cluster.name, receiver.severity, log), log, AlertSender(receiver))
            )
            self._routes[-1].sender.start()

    def update(self, tracker: FindingTracker, now_ns: int, now_ms: int, is_silenced: Callable[[Finding], bool]) -> None:
        """Queue alerts for the problems that `tracker` lists as started or resolved. Call it after every health
        evaluation, because the tracker lists a resolved problem only once.
        """
        for route in self._routes:
            route.batcher.update(tracker, now_ns, now_ms, is_silenced)

    def tick(self, now_ns: int) -> None:
        """Hand the messages that are due to their senders. Call it several times a second."""
        if self._heartbeat is not None:
            self._heartbeat.tick(now_ns)
        now_ms = wall_ms()  # All recipients of a mail get the same date and Message-ID.
        for route in self._routes:
            route.record_outcomes()
            for message in route.batcher.due(now_ns, now_ms):
                route.sender.enqueue(message)

    def close(self) -> None:
        """Flush all pending messages, and log those that have not been delivered."""
        for route in self._routes:
            for message in route.batcher.flush(wall_ms()):
                route.sender.enqueue(message)
            route.sender.close()
            route.record_outcomes()


class _AlertRoute(NamedTuple):
    """The objects that batch, record and send the alerts for one receiver."""

    batcher: AlertBatcher
    log: NotificationLog
    sender: AlertSender

    def record_outcomes(self) -> None:
        with contextlib.suppress(queue.Empty):
            while True:
                message, has_arrived = self.sender.outcomes.get_nowait()
                self.log.record_outcome(message, has_arrived=has_arrived)


def _receiver_id(place: str) -> str:
    """Return a stable id for the receiver that `place` identifies. The id is a hash, because `place` may contain
    secrets.
    """
    return hashlib.blake2b(place.encode(), digest_size=8).hexdigest()
