"""Calls a URL regularly, so that an external service notices when the monitor has died."""

from __future__ import annotations

import threading

from monitor.alerts.http_request import DeliveryFailed, send_request, url_of
from monitor.alerts.threads import start_thread
from vaultdb.config import HeartbeatSettings
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.logs import logger


class HeartbeatSender:
    """Sends heartbeats only while the event loop keeps calling `tick`, so a hung monitor stops sending them."""

    name = "heartbeat"

    def __init__(self, settings: HeartbeatSettings) -> None:
        self._settings = settings
        self._due_ns = 0
        self._thread: threading.Thread | None = None
        self._fault = ""

    def tick(self, now_ns: int) -> None:
        """Send a heartbeat from a new thread, if one is due and the previous one has finished. Never blocks."""
        if now_ns < self._due_ns or (self._thread is not None and self._thread.is_alive()):
            return
        self._due_ns = now_ns + self._settings.interval_ms * NS_PER_MS
        self._thread = start_thread(self.name, self._send_and_log)

    def send(self) -> None:
        """Send one heartbeat. Raises DeliveryFailed."""
        send_request(url_of(self._settings.url, self._settings.url_file))

    def _send_and_log(self) -> None:
        """Send one heartbeat. Of a series of failures, only the first is logged, and so is the success that ends the
        series.
        """
        log = logger("alerts")
        try:
            self.send()
        except DeliveryFailed as error:
            if not self._fault:
                log.warning("heartbeat delivery failed", why=str(error))
            self._fault = str(error)
            return
        if self._fault:
            log.info("heartbeat delivery recovered")
        self._fault = ""
