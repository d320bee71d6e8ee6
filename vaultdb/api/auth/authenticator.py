"""Authenticates requests on nodes that require a token.

Authentication maps a token to a `Principal`, which holds the node restricted to that token's rights
(authorized_node.py).

All tokens are stored in one value of the replicated state (token_table.py), and this module caches the copy that was
read last. Storage marks each change in shared memory before it replies to any request (wire/applied_table.py), so one
check of that mark shows whether the copy is current: a revoked token stops working on every node that has applied the
revocation. If the mark has moved, the tokens are first read again.

A node without contact to a leader cannot learn of revocations, so it accepts no token after `security.cut_off_ms`. The
root token cannot be revoked, so it still works for the requests that an operator needs to diagnose and repair such a
node. There is one exception, so that monitoring can report the outage: a token with the right "metrics" can still
request the monitoring paths, if it is valid as far as this node knows. It then has no other right.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any, Protocol

from vaultdb import limits
from vaultdb.api.auth import token_table
from vaultdb.api.auth.authorized_node import AuthorizedNode, Principal
from vaultdb.api.auth.login_throttle import LoginThrottle
from vaultdb.api.auth.rate_limits import NO_LIMITS
from vaultdb.api.auth.rights import ALL_RIGHTS, METRICS, Rights
from vaultdb.api.auth.token_table import ROOT, AccessToken
from vaultdb.api.gateway.readiness import NotReady
from vaultdb.api.model.levels import STALE, ConsistencyLevel
from vaultdb.api.model.node import Node, read
from vaultdb.api.model.results import Fields
from vaultdb.config import SecuritySettings
from vaultdb.errors import Busy, Rejected, Unauthorized, Unavailable, shown
from vaultdb.net import tokens
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, wall_ms
from vaultdb.runtime.logs import audit_logger
from vaultdb.wire.applied_table import AppliedTable

_SCHEME = b"bearer"
_CERTIFICATE_SCHEME = b"Certificate "
"""The scheme of the `authorization` header that this process generates for a client that has a TLS certificate. The
scheme is followed by a signature, so that clients cannot forge the header.
"""
_TOKEN_REQUIRED = (
    'a token is required; send the header "Authorization: Bearer <token>", or set VAULTDB_TOKEN for commands'
)
_STATUS = b"/status"
_MONITORING_PATHS = frozenset((_STATUS, b"/metrics", b"/cluster/health", b"/load", b"/disk", b"/auth/self"))
"""The paths for which a token with the right "metrics" is accepted even without a leader. None changes anything."""
_MONITORING_RIGHTS = Rights(may=frozenset({METRICS}))
_REPAIR_PATHS = _MONITORING_PATHS | {b"/digest", b"/log-level", b"/cluster/members", b"/cluster/backup"}
"""The paths for which the root token is accepted even without a leader."""
_DAY_MS = 24 * 3600 * 1000
_CACHED_HEADERS_MAX = 4 * limits.TOKENS_MAX
"""The maximum number of cached `authorization` headers. Only headers with a valid token are cached."""


class LeaderContact(Protocol):
    """Reports when this node last had contact with a leader. The gateway's `Readiness` class implements this
    protocol.
    """

    confirmed_ns: int
    """The monotonic time at which the latest successful linearizable read began."""

    def probe(self) -> asyncio.Future[Any]: ...

    def not_ready(self) -> NotReady | None: ...


class Authenticator:
    """Authenticates requests. Use it from the event loop only."""

    def __init__(
        self,
        node: Node,
        contact: LeaderContact,
        settings: SecuritySettings,
        applied: AppliedTable | None,
        limits_clock_ns: Callable[[], int] | None = None,
    ) -> None:
        """`node` is the node without any restriction of rights. `applied` is the table in shared memory that shows
        whether the stored tokens have changed; without it, they are read again for every request. `limits_clock_ns`
        replaces the monotonic clock for rate limits.
        """
        self._limits_clock_ns = limits_clock_ns
        self._node = node
        self._contact = contact
        self._cut_off_ns = settings.cut_off_ms * NS_PER_MS
        self._applied = applied
        self._root = AccessToken(ROOT, settings.root_token_sha256, ALL_RIGHTS, 0, 0)
        self._root_principal = self._make_principal(self._root)
        self._read_at_index = -1
        self._revision = 0
        """The store's revision when the tokens were read."""
        self._value_revision = -1
        self._principals: dict[str, Principal] = {}
        """The principals, by the SHA-256 of their token."""
        self._by_header: dict[bytes, Principal] = {}
        """A cache of principals, by the `authorization` header that they sent."""
        self.table_sizes: dict[str, int] = {}
        """The numbers of tokens and roles, once they have been read."""
        self._certificate_key = secrets.token_bytes(32)
        self._throttle = LoginThrottle()
        self._log = audit_logger()

    @property
    def is_fresh(self) -> bool:
        """Whether `authenticate` may be called without `refresh`. That is the case if the stored tokens have not
        changed since they were cached, and this node has recently had contact with a leader.
        """
        return (
            self._applied is not None
            and self._applied.are_tokens_current(self._read_at_index)
            and monotonic_ns() - self._contact.confirmed_ns < self._cut_off_ns
        )

    def cached_principal(self, headers: Mapping[bytes, bytes]) -> Principal | None:
        """Return the user whose token is in these headers, if the same `authorization` header was seen before and its
        token is certainly still valid. Otherwise return None; the caller must then use `refresh_and_authenticate`.
        """
        principal = self._by_header.get(headers.get(b"authorization", b""))
        return principal if principal is not None and self.is_fresh and not principal.is_expired(wall_ms) else None

    def known_principal(self, headers: Mapping[bytes, bytes]) -> Principal | None:
        """Like `cached_principal`, for a read from the cache, in which the principal's node checks the token."""
        return self._by_header.get(headers.get(b"authorization", b""))

    async def refresh_and_authenticate(
        self, headers: Mapping[bytes, bytes], address: str, path: bytes = b""
    ) -> Principal:
        """Like `authenticate`, but first read the tokens again if they may have changed. Also raises Unavailable."""
        if self.is_fresh:
            return self.authenticate(headers, address)
        header = headers.get(b"authorization", b"")
        token = _bearer(header)
        if token and path in _REPAIR_PATHS and tokens.digest_of(token) == self._root.sha256:
            return self._root_principal
        # This does not wait for a probe, which would take longer than a monitor waits for the status.
        if path in _MONITORING_PATHS and self._is_cut_off and (monitor := await self._monitoring_principal(header)):
            return monitor
        try:
            await self.refresh()
        except Unavailable as refusal:
            # A node that waits to be added cannot check tokens, but `vaultdb add` must find out that it is waiting. The
            # same holds for a node that has lost its data, for which the monitor has to advise `rebuild`.
            consensus = ((await self._node.status())["consensus"] or {}) if path == _STATUS else {}
            if consensus.get("awaited_cluster_id"):
                refusal.naming(awaits_cluster=True)
            if consensus.get("lost_data"):
                refusal.naming(lost_data=True)
            raise
        return self.authenticate(headers, address)

    async def _monitoring_principal(self, header: bytes) -> Principal | None:
        """Return a principal with only the right "metrics", if the token in this header has that right according to
        this node's own data. The principal is for one request, and is never cached.
        """
        if self._has_lost_data:
            return None
        try:
            if self._applied is None or not self._applied.are_tokens_current(self._read_at_index):
                await self._read_tokens(STALE)
            found = (
                self._authenticate_certificate(header)
                if header.startswith(_CERTIFICATE_SCHEME)
                else self._principals.get(tokens.digest_of(_bearer(header)))
            )
        except Rejected:
            return None
        if found is None or found.is_expired(wall_ms) or METRICS not in found.rights.may:
            return None
        return self._make_principal(replace(found.token, rights=_MONITORING_RIGHTS))

    @property
    def _is_cut_off(self) -> bool:
        return monotonic_ns() - self._contact.confirmed_ns >= self._cut_off_ns

    @property
    def _has_lost_data(self) -> bool:
        not_ready = self._contact.not_ready()
        return not_ready is not None and not_ready.rebuild is not None

    def authenticate(self, headers: Mapping[bytes, bytes], address: str) -> Principal:
        """Return the principal whose token is in these headers.

        Raises Unauthorized, or Busy if too many logins from this address have failed.
        """
        header = headers.get(b"authorization", b"")
        principal = self._by_header.get(header)
        if principal is None:
            principal = (
                self._authenticate_certificate(header)
                if header.startswith(_CERTIFICATE_SCHEME)
                else self.authenticate_token(_bearer(header), address)
            )
            if len(self._by_header) >= _CACHED_HEADERS_MAX:
                self._by_header.clear()
            self._by_header[header] = principal
        elif principal.is_expired(wall_ms):
            raise self._login_error("the token has expired", address, principal.name)
        return principal

    def certificate_header(self, name: str) -> bytes:
        """Return the `authorization` header to assume for a client that sends none but has a certificate with this
        name. The header stands for the token of the same name.
        """
        return (
            _CERTIFICATE_SCHEME
            + hmac.digest(self._certificate_key, name.encode(), "sha256").hex().encode()
            + b" "
            + name.encode()
        )

    def principal_of_certificate(self, name: str) -> Principal | None:
        """Return the authenticated user for a client certificate with this name, or None if no valid token has the same
        name. A certificate never grants the rights of the root token, which the client must always send itself.
        """
        for principal in self._principals.values():
            if principal.name == name and principal.token is not self._root and not principal.is_expired(wall_ms):
                return principal
        return None

    def _authenticate_certificate(self, header: bytes) -> Principal:
        """Return the principal for a header made by `certificate_header`. Raises Unauthorized."""
        name = header[len(_CERTIFICATE_SCHEME) :].partition(b" ")[2].decode(errors="replace")
        if not hmac.compare_digest(header, self.certificate_header(name)):
            raise Unauthorized(_TOKEN_REQUIRED)
        principal = self.principal_of_certificate(name)
        if principal is None:
            raise Unauthorized(
                f"the client certificate was issued to {shown(name)}, but no valid token has that name;"
                " create a token with that name, or authenticate with another token"
            )
        return principal

    def authenticate_token(self, token: bytes, address: str) -> Principal:
        """Return the principal of this token. Raises the same errors as `authenticate`.

        Only hashes are compared, so the time that this takes reveals nothing about valid tokens.
        """
        if not token:
            raise Unauthorized(_TOKEN_REQUIRED)
        principal = self._principals.get(tokens.digest_of(token))
        if principal is None:
            raise self._login_error(
                "the token is not valid: it was revoked, or was not created by this cluster", address
            )
        if principal.is_expired(wall_ms):
            raise self._login_error("the token has expired", address, principal.name)
        return principal

    def current_principal(self, principal: Principal) -> Principal | None:
        """Return the up-to-date `Principal` for the same token as `principal`, according to the cached tokens. Its
        rights may differ if the token's role has changed. Return None if the token has been revoked or has expired.
        """
        found = self._principals.get(principal.token.sha256)
        return None if found is None or found.is_expired(wall_ms) else found

    def expiring_tokens(self) -> list[Fields]:
        """Return the cached tokens that their users have to replace soon.

        These are tokens in their last 30 days and in the second half of their lifetime. Tokens that live for less than
        a day are left out, since programs replace them.
        """
        now_ms = wall_ms()
        found = []
        for token in (principal.token for principal in self._principals.values() if principal.token.expires_ms):
            lifetime_ms, left_ms = token.expires_ms - token.created_ms, token.expires_ms - now_ms
            if lifetime_ms >= _DAY_MS and -_DAY_MS < left_ms < min(30 * _DAY_MS, lifetime_ms // 2):
                found.append({"name": token.name, "ends_ms": token.expires_ms})
        return found

    def token_limits(self) -> list[Fields]:
        """Return the limits of the cached tokens that have any."""
        cached = [principal.token for principal in self._principals.values()]
        return [{"token": token.name, **token.limits._asdict()} for token in cached if token.limits != NO_LIMITS]

    def is_current(self, principal: Principal) -> bool:
        """Return whether the principal's token is still valid and has the same rights."""
        return self.current_principal(principal) is principal

    async def revalidate(self, principal: Principal) -> bool:
        """Like `is_current`, but first read the tokens again if they may have changed. Return False if they cannot be
        read.
        """
        try:
            return await self.refreshed_principal(principal) is principal
        except Rejected:
            return False

    async def refreshed_principal(self, principal: Principal) -> Principal | None:
        """Like `current_principal`, but first read the tokens again if they may have changed. Raises Rejected."""
        if not self.is_fresh:
            await self.refresh()
        return self.current_principal(principal)

    def is_unchanged(self, principal: Principal) -> bool:
        """Return whether `is_current` is certainly true, without reading the tokens."""
        token = principal.token
        return (
            self.is_fresh
            and self._principals.get(token.sha256) is principal
            and not (token.expires_ms and principal.is_expired(wall_ms))
        )

    async def refresh(self) -> None:
        """Read the current tokens from storage. Raises Unavailable."""
        if self._is_cut_off:
            # A node that has lost its data refuses at once. Its probes only time out, and a monitor that had to wait
            # for one would report the node as down instead of giving the reason.
            if not self._has_lost_data:
                await asyncio.wait((self._contact.probe(),))
            if self._is_cut_off:
                not_ready = self._contact.not_ready()
                reason = "this node has no contact with a leader" if not_ready is None else not_ready.reason
                refusal = Unavailable(f"{reason}; without a leader, this node cannot know which tokens are valid")
                lost = None if not_ready is None else not_ready.rebuild
                raise refusal if lost is None else refusal.naming(rebuild=lost)
        await self._read_tokens(ConsistencyLevel("session", min_revision=self._revision))

    async def _read_tokens(self, level: ConsistencyLevel) -> None:
        """Cache the tokens in this node's storage, unless the cached ones are newer. Raises Rejected."""
        found = (await read(self._node, (limits.TOKENS_KEY,), level)).result()
        if found.applied_index >= self._read_at_index:
            self._read_at_index, self._revision = found.applied_index, found.revision
            if found.value_revision != self._value_revision:
                self._value_revision = found.value_revision
                table = token_table.decode(found.value)
                self.table_sizes = {"tokens": len(table.tokens), "roles": len(table.roles)}
                self._replace_tokens(table.tokens)

    def _replace_tokens(self, valid: Sequence[AccessToken]) -> None:
        """Rebuild the cached principals from the tokens in `valid`. A token whose rights have not changed keeps its
        `Principal` object.
        """
        before, self._principals = self._principals, {}
        self._by_header.clear()
        for token in valid:
            principal = before.get(token.sha256)
            if principal is None or principal.token != token:
                principal = self._make_principal(token)
            elif principal.token.limits != token.limits:
                principal.token = token
                principal.node.set_limits(token.limits, self._limits_clock_ns)
            self._principals[token.sha256] = principal
        self._principals[self._root.sha256] = self._root_principal

    def _make_principal(self, token: AccessToken) -> Principal:
        principal = Principal(token)
        principal.node = AuthorizedNode(self._node, principal, self)
        principal.node.set_limits(token.limits, self._limits_clock_ns)
        return principal

    def _login_error(self, reason: str, address: str, name: str | None = None) -> Rejected:
        """Record a failed login and return the error for it: Unauthorized, or Busy if the address is throttled."""
        if not self._throttle.record_failure(address, monotonic_ns()):
            # The field lets clients tell this from an overloaded node, since waiting will not make the token valid.
            return Busy(f"{reason}; too many logins from this address have failed").naming(token_refused=True)
        self._log.warning("login refused", why=reason, address=address, identity=name)
        return Unauthorized(reason)


def _bearer(header: bytes) -> bytes:
    """Return the token in an `authorization` header, or b"" if the header has another scheme."""
    scheme, _, token = header.partition(b" ")
    return token.strip() if scheme.lower() == _SCHEME else b""
