"""The login state of one Redis connection, on a node that requires tokens."""

from __future__ import annotations

from typing import TYPE_CHECKING, cast

from vaultdb.api.auth.rate_limits import limit_error
from vaultdb.api.load.clients import ConnectionLoad
from vaultdb.api.model.node import Node
from vaultdb.api.resp.databases import PREFIXES
from vaultdb.api.resp.patterns import GlobPattern
from vaultdb.api.resp.pubsub.sentinel_channels import SENTINEL_CHANNELS
from vaultdb.api.resp.replies import CommandError
from vaultdb.errors import Busy, Unauthorized

if TYPE_CHECKING:  # The script process imports this module, and has no use for these.
    from vaultdb.api.auth.authenticator import Authenticator
    from vaultdb.api.auth.authorized_node import Principal

NOTIFICATION_PREFIX = b"__key"
"""The prefix of the channels of keyspace notifications."""
KEYSPACE = tuple(b"__keyspace@%d__:" % number for number in range(len(PREFIXES)))
KEYEVENT = tuple(b"__keyevent@%d__:" % number for number in range(len(PREFIXES)))
"""The prefixes of the notification channels in each database. A key follows KEYSPACE, and an event name follows
KEYEVENT.
"""
_KEY_PREFIXES = dict(zip(KEYSPACE + KEYEVENT, PREFIXES * 2, strict=True))
_DEFAULT_USER = b"default"
WRONG_PASSWORD = "WRONGPASS invalid username-password pair or user is disabled."


class RedisLogin:
    """Tracks which token a connection is logged in with, by AUTH or by its client certificate."""

    def __init__(self, authenticator: Authenticator, load: ConnectionLoad, certificate: str = "") -> None:
        """`certificate` is the name in the client's TLS certificate, or "" if it has none."""
        self.authenticator = authenticator
        self._certificate = certificate
        self._load = load
        self.principal: Principal | None = None
        self.refusal: Busy | None = None
        """The error if the last login was refused because its token had too many connections."""

    def authorized_node(self) -> Node | None:
        """Return the node restricted to the connection's rights, or None if it has no valid token. Call this only while
        the authenticator's cached tokens are current (`is_fresh`).
        """
        principal = self.principal
        if principal is not None:
            principal = self.principal = self.authenticator.current_principal(principal)
            if principal is None:
                self.log_out()
        if principal is None and self._certificate:
            self._log_in(self.authenticator.principal_of_certificate(self._certificate))
            principal = self.principal
        return None if principal is None else cast(Node, principal.node)

    def authenticate(self, token: bytes, name: bytes = _DEFAULT_USER) -> None:
        """Log in with a token. `name` must be "default" or the token's name. Raises CommandError or Busy."""
        try:
            principal = self.authenticator.authenticate_token(token, self._load.address)
        except Unauthorized as error:
            raise CommandError(WRONG_PASSWORD) from error
        if name not in (_DEFAULT_USER, principal.name.encode()):
            raise CommandError(WRONG_PASSWORD)
        self._log_in(principal)
        if self.refusal is not None:
            raise self.refusal

    def log_out(self) -> None:
        self.principal = self.refusal = None
        self._load.log_out()

    def _log_in(self, principal: Principal | None) -> None:
        """Make `principal` the connection's user. If its token has too many connections, set `refusal` and leave the
        connection logged out instead.
        """
        self.principal, self.refusal = principal, None
        if principal is not None and not self._load.log_in(principal.name, limit := principal.token.limits.connections):
            self.principal, self.refusal = None, limit_error(principal.name, "connections", limit)

    def scope_arguments(self, command: str, arguments: list[bytes]) -> list[bytes]:
        """Return the arguments of a command. An idempotency key among them is made private to the principal, as over
        HTTP.
        """
        if command != "vault.idempotent" or self.principal is None:
            return arguments
        return [self.principal.scope_idempotency_key(arguments[0]), *arguments[1:]]

    def check_channel(self, name: bytes, *, is_pattern: bool) -> Principal:
        """Check the right to subscribe to a channel or pattern, and return the principal. Raises Forbidden.

        A channel needs the right to read a key of the same name. Keyspace notifications need the right to read the keys
        that they report. The channels of Sentinel need no right.
        """
        key = GlobPattern(name).prefix if is_pattern else name
        if key.startswith(NOTIFICATION_PREFIX):
            head, colon, rest = key.partition(b":")
            key = _KEY_PREFIXES.get(head + colon, b"") + (rest if key.startswith(KEYSPACE) else b"")
        assert self.principal is not None, "internal error: a subscription was accepted before login"
        if name not in SENTINEL_CHANNELS:
            self.principal.rights.check_read(key)
        return self.principal
