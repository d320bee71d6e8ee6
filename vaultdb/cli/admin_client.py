"""Creates the ClusterAdmin for a configuration."""

from __future__ import annotations

import os

from vaultdb.client.admin import ClusterAdmin
from vaultdb.config import Config
from vaultdb.errors import Unauthorized, VaultError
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
        token=tokens.TokenSource(None, configured_file=configuration.security.token_file),
    )


def drop_spent_token(configuration: Config, addresses: list[tuple[str, int]]) -> None:
    """Make this process use the host's token if the one in its environment is refused, or its file was deleted.

    The environment of a node that has joined usually names the join token, which works only once.
    """
    named, host_file = os.environ.get(tokens.FILE_VARIABLE), configuration.security.token_file
    if not (named or os.environ.get(tokens.VARIABLE)) or not os.access(host_file, os.R_OK):
        return
    try:
        admin_of(configuration, addresses).members(stale=True)
    except VaultError as error:
        if isinstance(error, Unauthorized) or (named and not os.path.exists(named)):
            os.environ.pop(tokens.VARIABLE, None)
            os.environ.pop(tokens.FILE_VARIABLE, None)


def http_addresses(configuration: Config) -> list[tuple[str, int]]:
    return [(address.host, address.http_port) for address in configuration.nodes]
