"""How much all connections together answer before the event loop turns to others, HTTP's clients among them."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

COMMANDS_MAX = 500
"""Some milliseconds' work: the more writes go together, the less each costs."""
SHARED_COMMANDS_MAX = 100
"""While HTTP is used."""
_HTTP_ACTIVE_NS = 200 * NS_PER_MS
"""After an answer."""


class CommandBudget:
    """Begins anew whenever the event loop, to which it belongs, comes round."""

    def __init__(self, http_responses: Callable[[], int] = lambda: 0) -> None:
        """`http_responses`: how many HTTP has given so far."""
        self._http_responses = http_responses
        self._last_http_responses = 0
        self._shared_until_ns = 0
        self._commands_max = COMMANDS_MAX
        self._commands = 0
        self._deferred: deque[Callable[[], None]] = deque()

    @property
    def is_exhausted(self) -> bool:
        """Whether a connection that has more to do must `defer`."""
        return self._commands >= self._commands_max

    def spend(self, commands: int) -> None:
        if not self._commands and commands:
            asyncio.get_running_loop().call_soon(self._renew)
        self._commands += commands

    def defer(self, callback: Callable[[], None]) -> None:
        """Go on with `callback` in one of the next turns, behind those that rest already."""
        assert self.is_exhausted, "nobody would wake those that rest"
        self._deferred.append(callback)

    def _renew(self) -> None:
        self._commands = 0
        now_ns, responses = monotonic_ns(), self._http_responses()
        if responses != self._last_http_responses:
            self._last_http_responses, self._shared_until_ns = responses, now_ns + _HTTP_ACTIVE_NS
        self._commands_max = SHARED_COMMANDS_MAX if now_ns < self._shared_until_ns else COMMANDS_MAX
        while self._deferred and not self.is_exhausted:
            self._deferred.popleft()()
