"""Lets a process run without a VaultDB supervisor, started directly by a user or a service manager."""

from __future__ import annotations

import signal

from vaultdb.runtime import supervisor_link

_NO_SUPERVISOR = -1


class ForegroundSupervision(supervisor_link.SupervisorLink):
    """Stands in for the link to a supervisor: SIGTERM and Ctrl-C request a stop, and heartbeats go nowhere."""

    def __init__(self) -> None:
        super().__init__(_NO_SUPERVISOR, _NO_SUPERVISOR)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._on_stop)

    def heartbeat(self) -> None:
        """Do nothing, because there is no supervisor to notify."""
