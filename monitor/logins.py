"""Login sessions for the page, if the cluster requires tokens. A user logs in with a token that has the right
`metrics`.

The browser gets a session cookie, which is only valid in this process. The nodes check the token, and check it again
regularly while the page is open, so that a revoked token loses access.
"""

from __future__ import annotations

import secrets
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from monitor import limits
from vaultdb.errors import Forbidden, Unauthorized, Unavailable
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns


@dataclass(slots=True)
class _Login:
    token: str
    checked_ns: int


class LoginSessions:
    """The open sessions. Beyond `limits.LOGINS_MAX`, the least recently used one is evicted."""

    def __init__(self, check_token: Callable[[str], Awaitable[bool | None]], *, has_tls: bool) -> None:
        """`check_token` asks the nodes whether a token may read their status. It returns None if no node answers."""
        self._check_token = check_token
        self.has_tls = has_tls
        self._sessions: OrderedDict[str, _Login] = OrderedDict()

    async def log_in(self, token: str) -> str:
        """Start a session, and return its id. Raises Forbidden or Unavailable."""
        is_accepted = await self._check_token(token)
        if is_accepted is None:
            raise Unavailable(
                "cannot verify the token because no node is responding; try again, or use the root token (by default"
                " in the file keys/token)"
            )
        if not is_accepted:
            raise Forbidden('the nodes rejected this token: it is invalid or lacks the "metrics" right')
        name = secrets.token_urlsafe(32)
        self._sessions[name] = _Login(token, monotonic_ns())
        if len(self._sessions) > limits.LOGINS_MAX:
            self._sessions.popitem(last=False)
        return name

    def log_out(self, name: str) -> None:
        self._sessions.pop(name, None)

    async def check(self, name: str) -> str:
        """Return the token of a session. Raises Unauthorized. Sessions stay valid while no node answers."""
        login = self._sessions.get(name)
        if login is None:
            raise Unauthorized("log in with a token to see the cluster")
        self._sessions.move_to_end(name)
        if monotonic_ns() - login.checked_ns > limits.LOGIN_TRUSTED_MS * NS_PER_MS:
            login.checked_ns = monotonic_ns()
            if await self._check_token(login.token) is False:
                self._sessions.pop(name, None)
                raise Unauthorized("the token is no longer valid; log in again")
        return login.token
