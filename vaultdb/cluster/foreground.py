"""A process that a user or a service manager runs by itself, without one of VaultDB's supervisors."""

from __future__ import annotations

import signal

from vaultdb.runtime import supervisor_link

_NO_SUPERVISOR = -1


class ForegroundSupervision(supervisor_link.SupervisorLink):
    """SIGTERM and Ctrl-C are the order to stop; nobody waits for its beats."""

    def __init__(self) -> None:
        super().__init__(_NO_SUPERVISOR, _NO_SUPERVISOR)
        for number in (signal.SIGTERM, signal.SIGINT):
            signal.signal(number, self._on_stop)

    def heartbeat(self) -> None:
        """Nothing depends on it."""
