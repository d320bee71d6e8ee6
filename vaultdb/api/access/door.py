"""Authentication for nodes that require a token: finds the visitor that a request's token belongs to, and with it the
node restricted to that token's rights (guard.py).

All tokens are one value of the replicated state (table.py); this module keeps the copy that was read last. Storage
marks each change in shared memory before it answers anybody (wire/applied.py), so one look at the mark of that value
tells whether the copy is current: a revoked token stops working on every node that has applied the revocation. If the
mark has moved, the tokens are first read from storage again. A node that hears of no leader cannot know of revocations,
and accepts no token after `security.cut_off_ms`. The root token cannot be revoked, so it still works for the requests
that an operator needs to diagnose and repair such a node.
"""

from __future__ import annotations

import asyncio
import hmac
import secrets
from collections.abc import Mapping, Sequence
from typing import Any, Protocol

from vaultdb import limits, tokens
from vaultdb.api.access import table
from vaultdb.api.access.guard import Guard, Visitor
from vaultdb.api.access.refusals import Refusals
from vaultdb.api.access.rights import ALL
from vaultdb.api.access.table import ROOT, Token
from vaultdb.api.node.node import Node, read
from vaultdb.api.node.readiness import Unready
from vaultdb.api.requests.levels import Level
from vaultdb.api.requests.results import Fields
from vaultdb.clock import NS_PER_MS, monotonic_ns, wall_ms
from vaultdb.config import SecuritySettings
from vaultdb.errors import Busy, Rejected, Unauthorized, Unavailable, shown
from vaultdb.logs import audit_logger
from vaultdb.wire.applied import AppliedTable

_SCHEME = b"bearer"
_BADGE = b"Certificate "
"""Takes the place of a scheme. Only this process can produce what follows it."""
_WANTED = "a token is needed: Authorization: Bearer <token>, or VAULTDB_TOKEN for commands"
_STATUS = b"/status"
_REPAIR_PATHS = frozenset(
    (_STATUS, b"/metrics", b"/digest", b"/log-level", b"/cluster/health", b"/cluster/members", b"/cluster/backup")
)
"""The root token is accepted for these without a leader."""
_DAY_MS = 24 * 3600 * 1000
_KNOWN_MAX = 4 * limits.TOKENS_MAX
"""The number of authorization headers to remember, each with a valid token."""


class Contact(Protocol):
    """The contact with a leader, as node/readiness.py tracks it."""

    confirmed_ns: int
    """A linearizable read that began at this time was answered."""

    def examine(self) -> asyncio.Future[Any]: ...

    def unready(self) -> Unready | None: ...


class Door:
    """Authenticates requests. Use it from the event loop only."""

    def __init__(self, node: Node, contact: Contact, settings: SecuritySettings, applied: AppliedTable | None) -> None:
        """`node` is the one that visitors use, each through a guard."""
        self._node = node
        self._contact = contact
        self._cut_off_ns = settings.cut_off_ms * NS_PER_MS
        self._followed = None if applied is None else applied.follow(limits.TOKENS_KEY)
        self._root = Token(ROOT, settings.root_token_sha256, ALL, 0, 0)
        self._root_visitor = self._visitor_for(self._root)
        self._read_at = -1
        self._revision = 0
        """The store's revision when the tokens were read."""
        self._value_revision = -1
        self._visitors: dict[str, Visitor] = {}
        """Visitors by the hash of their token."""
        self._known: dict[bytes, Visitor] = {}
        """Visitors by the authorization header that they sent."""
        self._badge_key = secrets.token_bytes(32)
        self._refusals = Refusals()
        self._log = audit_logger()

    @property
    def is_open(self) -> bool:
        """Whether the tokens that were read last are certainly current, so that `admit` may be called."""
        followed = self._followed
        return (
            followed is not None
            and (followed.words[0] == followed.turn or followed.is_as_read())
            and monotonic_ns() - self._contact.confirmed_ns < self._cut_off_ns
        )

    def at_once(self, headers: Mapping[bytes, bytes]) -> Visitor | None:
        """The visitor of a token that is known and certainly still valid, or None: then `enter` decides."""
        visitor = self._known.get(headers.get(b"authorization", b""))
        return visitor if visitor is not None and self.is_open and not visitor.is_over(wall_ms) else None

    async def enter(self, headers: Mapping[bytes, bytes], address: str, path: bytes = b"") -> Visitor:
        """Like `admit`, but first read the tokens again if they may have changed. Also raises Unavailable."""
        if self.is_open:
            return self.admit(headers, address)
        token = _bearer(headers.get(b"authorization", b""))
        if token and path in _REPAIR_PATHS and tokens.digest_of(token) == self._root.sha256:
            return self._root_visitor
        try:
            await self.settle()
        except Unavailable as refusal:
            # A node that waits to be added cannot check tokens, but `vaultdb add` must find out that it waits.
            # Nor can one that has lost its data, for which the monitor has to advise `rebuild`.
            consensus = ((await self._node.status())["consensus"] or {}) if path == _STATUS else {}
            if consensus.get("awaited_cluster_id"):
                refusal.naming(awaits_cluster=True)
            if consensus.get("lost_data"):
                refusal.naming(lost_data=True)
            raise
        return self.admit(headers, address)

    def admit(self, headers: Mapping[bytes, bytes], address: str) -> Visitor:
        """The visitor whose token is in these headers. Raises Unauthorized, or Busy for an address that was refused too
        often.
        """
        header = headers.get(b"authorization", b"")
        visitor = self._known.get(header)
        if visitor is None:
            visitor = self._wearer(header) if header.startswith(_BADGE) else self.visitor_of(_bearer(header), address)
            if len(self._known) >= _KNOWN_MAX:
                self._known.clear()
            self._known[header] = visitor
        elif visitor.is_over(wall_ms):
            raise self._refusal("the token has expired", address, visitor.name)
        return visitor

    def badge(self, name: str) -> bytes:
        """The `authorization` header for requests that come without one, from a client whose certificate has this name.

        It stands for the token of that name.
        """
        return _BADGE + hmac.digest(self._badge_key, name.encode(), "sha256").hex().encode() + b" " + name.encode()

    def certified(self, name: str) -> Visitor | None:
        """The visitor whose valid token a certificate of this name stands for, if there is one. No certificate stands
        for the root token, which must always be sent.
        """
        for visitor in self._visitors.values():
            if visitor.name == name and visitor.token is not self._root and not visitor.is_over(wall_ms):
                return visitor
        return None

    def _wearer(self, badge: bytes) -> Visitor:
        """Raises Unauthorized."""
        name = badge[len(_BADGE) :].partition(b" ")[2].decode(errors="replace")
        if not hmac.compare_digest(badge, self.badge(name)):
            raise Unauthorized(_WANTED)
        visitor = self.certified(name)
        if visitor is None:
            raise Unauthorized(f"{_WANTED}. No token has the name of this certificate, {shown(name)}")
        return visitor

    def visitor_of(self, token: bytes, address: str) -> Visitor:
        """The visitor of this token. Raises the same errors as `admit`. Hashes are compared, so the time that this
        takes tells an attacker nothing.
        """
        if not token:
            raise Unauthorized(_WANTED)
        visitor = self._visitors.get(tokens.digest_of(token))
        if visitor is None:
            raise self._refusal("the token is not valid: it was revoked, or never made here", address)
        if visitor.is_over(wall_ms):
            raise self._refusal("the token has expired", address, visitor.name)
        return visitor

    def present(self, visitor: Visitor) -> Visitor | None:
        """The current visitor of the same token, whose rights may have changed with its role. None if the token is no
        longer valid, according to the tokens that were read last.
        """
        found = self._visitors.get(visitor.token.sha256)
        return None if found is None or found.is_over(wall_ms) else found

    def ending(self) -> list[Fields]:
        """Tokens that their users have to replace soon, as far as this node has read them: in the last 30 days, and in
        the second half of their lives. Those made for less than a day are replaced by programs.
        """
        now_ms = wall_ms()
        found = []
        for token in (visitor.token for visitor in self._visitors.values() if visitor.token.expires_ms):
            lifetime_ms, left_ms = token.expires_ms - token.created_ms, token.expires_ms - now_ms
            if lifetime_ms >= _DAY_MS and -_DAY_MS < left_ms < min(30 * _DAY_MS, lifetime_ms // 2):
                found.append({"name": token.name, "ends_ms": token.expires_ms})
        return found

    def is_current(self, visitor: Visitor) -> bool:
        """Whether its token is still valid, and has the same rights."""
        return self.present(visitor) is visitor

    async def still_admits(self, visitor: Visitor) -> bool:
        """Like `is_current`, but first read the tokens again if they may have changed. False if they cannot be read."""
        if not self.is_open:
            try:
                await self.settle()
            except Rejected:
                return False
        return self.is_current(visitor)

    async def settle(self) -> None:
        """Read the tokens as they are now. Raises Unavailable."""
        if monotonic_ns() - self._contact.confirmed_ns >= self._cut_off_ns:
            await asyncio.wait((self._contact.examine(),))
            if monotonic_ns() - self._contact.confirmed_ns >= self._cut_off_ns:
                unready = self._contact.unready()
                why = "this node hears of no leader" if unready is None else unready.reason
                refusal = Unavailable(f"{why}, so this node cannot know which tokens are valid; ask another")
                lost = None if unready is None else unready.rebuild
                raise refusal if lost is None else refusal.naming(rebuild=lost)
        level = Level("session", min_revision=self._revision)
        found = (await read(self._node, (limits.TOKENS_KEY,), level)).result()
        if found.applied_index >= self._read_at:
            self._read_at, self._revision = found.applied_index, found.revision
            if self._followed is not None:
                self._followed.was_read(found.applied_index)
            if found.value_revision != self._value_revision:
                self._value_revision = found.value_revision
                self._take(table.parsed(found.value).tokens)

    def _take(self, valid: Sequence[Token]) -> None:
        """Replace the visitors, but keep those whose token has not changed."""
        before, self._visitors = self._visitors, {}
        self._known.clear()
        for token in valid:
            visitor = before.get(token.sha256)
            if visitor is None or visitor.token != token:
                visitor = self._visitor_for(token)
            self._visitors[token.sha256] = visitor
        self._visitors[self._root.sha256] = self._root_visitor

    def _visitor_for(self, token: Token) -> Visitor:
        visitor = Visitor(token)
        visitor.node = Guard(self._node, visitor, self.still_admits)
        return visitor

    def _refusal(self, why: str, address: str, name: str | None = None) -> Rejected:
        if not self._refusals.count(address, monotonic_ns()):
            return Busy("too many tokens from this address were refused; wait before the next")
        self._log.warning("login refused", why=why, address=address, identity=name)
        return Unauthorized(why)


def _bearer(header: bytes) -> bytes:
    """Return the token in an `authorization` header, or nothing if the header has another scheme."""
    scheme, _, token = header.partition(b" ")
    return token.strip() if scheme.lower() == _SCHEME else b""
