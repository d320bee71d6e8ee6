"""Asks the monitor which alerts are silenced, and changes that."""

from __future__ import annotations

from vaultdb import tokens
from vaultdb.client.admin import ClusterAdmin, Document, NotReached
from vaultdb.config import Config
from vaultdb.errors import Unavailable, VaultError
from vaultdb.tls import trust_of

_PATH = "/api/silences"
_TIMEOUT_S = 5.0
_GLANCE_S = 1.0
"""For a command that does not depend on the answer."""
_HERE = {"0.0.0.0": "127.0.0.1", "::": "::1"}
"""Where a monitor that listens everywhere is reached on its machine."""


class MonitorAdmin(ClusterAdmin):
    """The monitor of a configuration. Every method returns what is silenced then, and raises a VaultError."""

    def __init__(self, config: Config, timeout_s: float = _TIMEOUT_S) -> None:
        host = _HERE.get(config.monitor.host, config.monitor.host)
        security = config.security
        super().__init__(
            [(host, config.monitor.port)],
            timeout_s=timeout_s,
            trust=trust_of(security),
            token=tokens.find(security.token_file),
        )
        self._headers["Content-Type"] = "application/json"
        self._config = config

    def silences(self) -> Document:
        return self._ask_monitor("GET")

    def silence(self, node: str | None, duration_ms: int, reason: str) -> Document:
        self.silences()  # raises if it is the monitor of another cluster
        return self._ask_monitor("POST", {"node": node, "duration_ms": duration_ms, "reason": reason})

    def end_silence(self, node: str | None) -> Document:
        self.silences()
        return self._ask_monitor("DELETE", {"node": node})

    def _ask_monitor(self, method: str, body: Document | None = None) -> Document:
        [(host, port)] = self._addresses
        try:
            answer = self._exchange(host, port, method, _PATH, body)
        except NotReached as error:
            raise Unavailable(
                f"the monitor does not take this order: {error}. It must run, and this machine must reach it at"
                " monitor.host and monitor.port of the configuration"
            ) from error
        if answer.get("cluster") != self._config.cluster.name:
            raise Unavailable(f"the monitor at {self._config.monitor.address} watches another cluster")
        return answer


def sentences(config: Config) -> list[str]:
    """What is silenced; nothing if the monitor does not tell."""
    try:
        return [str(silence["sentence"]) for silence in MonitorAdmin(config, _GLANCE_S).silences()["silences"]]
    except VaultError:
        return []
