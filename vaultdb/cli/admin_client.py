"""Creates the ClusterAdmin for a configuration."""

from __future__ import annotations

from vaultdb.client.admin import ClusterAdmin
from vaultdb.config import Config
from vaultdb.net import tokens
from vaultdb.net.tls import trust_of

_GRACE_MS = 2_000


def admin_timeout_s(configuration: Config) -> float:
    """Return a request timeout that is a little longer than the node's own, so that the node's error arrives first."""
    return (configuration.api.request_timeout_ms + _GRACE_MS) / 1000


def admin_of(configuration: Config, addresses: list[tuple[str, int]] | None = None) -> ClusterAdmin:
    """Create an admin client for `addresses`, or by default for all configured nodes."""
    return ClusterAdmin(
        addresses or http_addresses(configuration),
        timeout_s=admin_timeout_s(configuration),
        trust=trust_of(configuration.security),
        token=tokens.find(configuration.security.token_file),
    )


def http_addresses(configuration: Config) -> list[tuple[str, int]]:
    return [(address.host, address.http_port) for address in configuration.nodes]
