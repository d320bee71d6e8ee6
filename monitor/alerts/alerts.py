"""All receivers of the configuration, as the monitor's loop uses them."""

from __future__ import annotations

import contextlib
import hashlib
import queue
from collections.abc import Callable
from typing import NamedTuple

from monitor.alerts import ledger
from monitor.alerts.courier import Courier
from monitor.alerts.digest import Digest
from monitor.alerts.heartbeat import Heartbeat
from monitor.alerts.ledger import Ledger
from monitor.alerts.mail import Mail, place_of
from monitor.alerts.webhooks import Webhook
from monitor.store import Store
from vaultdb.clock import wall_ms
from vaultdb.config import Config, MonitorSettings
from vaultdb.health.findings import Finding
from vaultdb.health.lasting import Lasting


def receivers_of(settings: MonitorSettings) -> list[Webhook | Mail]:
    receivers: list[Webhook | Mail] = [
        Webhook(number, webhook) for number, webhook in enumerate(settings.webhook, start=1)
    ]
    return receivers + [Mail(settings.mail, recipient) for recipient in dict.fromkeys(settings.mail.to)]


def heartbeat_of(settings: MonitorSettings) -> Heartbeat | None:
    """None: it is off."""
    return Heartbeat(settings.heartbeat) if settings.heartbeat.url or settings.heartbeat.url_file else None


class Alerts:
    """Owned by the monitor's event loop. Nothing here blocks it: couriers and heartbeat have their own threads."""

    def __init__(self, config: Config, store: Store, lasting: Lasting) -> None:
        """`lasting` remembers what an earlier monitor has found."""
        self._heartbeat = heartbeat_of(config.monitor)
        self._ways: list[_Way] = []
        # Release 0.2.0 has one ledger for all recipients of mail.
        to = config.monitor.mail.to
        heirs = {_mark(place_of(*to)): [_mark(place_of(one)) for one in to]} if len(to) > 1 else {}
        entries = ledger.load(store, lasting, heirs)
        for receiver in receivers_of(config.monitor):
            known = Ledger(_mark(receiver.place), store, entries)
            self._ways.append(_Way(Digest(config.cluster.name, receiver.severity, known), known, Courier(receiver)))
            self._ways[-1].courier.start()

    def follow(self, lasting: Lasting, now_ns: int, now_ms: int, is_silenced: Callable[[Finding], bool]) -> None:
        """To be called after each judgment, because `lasting` tells only once that a finding has ended."""
        for way in self._ways:
            way.digest.follow(lasting, now_ns, now_ms, is_silenced)

    def turn(self, now_ns: int) -> None:
        """Send what is due; to be called several times a second."""
        if self._heartbeat is not None:
            self._heartbeat.turn(now_ns)
        now_ms = wall_ms()  # All recipients of a mail get the same date and Message-ID.
        for way in self._ways:
            way.note_outcomes()
            for message in way.digest.due(now_ns, now_ms):
                way.courier.take(message)

    def close(self) -> None:
        """Log what has not arrived."""
        for way in self._ways:
            for message in way.digest.rest(wall_ms()):
                way.courier.take(message)
            way.courier.close()
            way.note_outcomes()


class _Way(NamedTuple):
    """To one receiver."""

    digest: Digest
    ledger: Ledger
    courier: Courier

    def note_outcomes(self) -> None:
        with contextlib.suppress(queue.Empty):
            while True:
                message, has_arrived = self.courier.outcomes.get_nowait()
                self.ledger.sent(message, has_arrived=has_arrived)


def _mark(place: str) -> str:
    """The same for the same receiver, without its secrets."""
    return hashlib.blake2b(place.encode(), digest_size=8).hexdigest()
