"""A client for the monitor's API that lists, creates and ends alert silences."""

from __future__ import annotations

from vaultdb.client.admin import ClusterAdmin, Document, NotReached
from vaultdb.config import Config
from vaultdb.errors import Unavailable, VaultError
from vaultdb.net import tokens
from vaultdb.net.tls import trust_of

_PATH = "/api/silences"
_TIMEOUT_S = 5.0
_SHORT_TIMEOUT_S = 1.0
"""The timeout for commands that can do without the monitor's answer."""
_LOOPBACK_OF_WILDCARD = {"0.0.0.0": "127.0.0.1", "::": "::1"}
"""The loopback address to connect to if the monitor listens on a wildcard address."""


class MonitorAdmin(ClusterAdmin):
    """A client for the configured monitor. Every method returns the current silences, or raises a VaultError."""

    def __init__(self, config: Config, timeout_s: float = _TIMEOUT_S) -> None:
        host = _LOOPBACK_OF_WILDCARD.get(config.monitor.host, config.monitor.host)
        security = config.security
        super().__init__(
            [(host, config.monitor.port)],
            timeout_s=timeout_s,
            trust=trust_of(security),
            token=tokens.find(security.token_file),
        )
        self._headers.append(("Content-Type", "application/json"))
        self._config = config

    def silences(self) -> Document:
        return self._request_monitor("GET")

    def silence(self, node: str | None, duration_ms: int, reason: str) -> Document:
        self.silences()  # raises if it is the monitor of another cluster
        return self._request_monitor("POST", {"node": node, "duration_ms": duration_ms, "reason": reason})

    def end_silence(self, node: str | None) -> Document:
        self.silences()
        return self._request_monitor("DELETE", {"node": node})

    def _request_monitor(self, method: str, body: Document | None = None) -> Document:
        [(host, port)] = self._addresses
        try:
            answer = self._request(host, port, method, _PATH, body)
        except NotReached as error:
            raise Unavailable(
                "the monitor is not responding. Check that it is running, and that monitor.host and"
                f" monitor.port are correct. Cause: {error}"
            ) from error
        if answer.get("cluster") != self._config.cluster.name:
            raise Unavailable(
                f"the monitor at {self._config.monitor.address} belongs to a different cluster; check monitor.host and"
                " monitor.port"
            )
        return answer


def silence_messages(config: Config) -> list[str]:
    """Return a line of text for each active silence, or none if the monitor does not respond."""
    try:
        return [str(silence["sentence"]) for silence in MonitorAdmin(config, _SHORT_TIMEOUT_S).silences()["silences"]]
    except VaultError:
        return []
