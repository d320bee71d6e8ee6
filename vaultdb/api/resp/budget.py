"""Limits how many Redis commands are executed in one iteration of the event loop, so that other clients, including HTTP
ones, are not starved.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable

from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns

COMMANDS_MAX = 500
"""The number of Redis commands that may run in one iteration of the event loop, which is a few milliseconds of work. A
lower limit would make batches of writes smaller, and so each write more expensive.
"""
SHARED_COMMANDS_MAX = 100
"""The number of Redis commands that may run in one iteration of the event loop while HTTP clients are active too."""
_HTTP_ACTIVE_NS = 200 * NS_PER_MS
"""How long after an HTTP response the HTTP clients still count as active, so that the lower limit on Redis commands
applies.
"""


class CommandBudget:
    """The number of commands that all connections together may execute. It is renewed in each iteration of the event
    loop.
    """

    def __init__(self, http_responses: Callable[[], int] = lambda: 0) -> None:
        """`http_responses` returns the number of HTTP responses sent so far."""
        self._http_responses = http_responses
        self._last_http_responses = 0
        self._shared_until_ns = 0
        self._commands_max = COMMANDS_MAX
        self._commands = 0
        self._deferred: deque[Callable[[], None]] = deque()

    @property
    def is_exhausted(self) -> bool:
        """Whether a connection with more requests must call `defer` instead of executing them."""
        return self._commands >= self._commands_max

    def spend(self, commands: int) -> None:
        if not self._commands and commands:
            asyncio.get_running_loop().call_soon(self._renew)
        self._commands += commands

    def defer(self, callback: Callable[[], None]) -> None:
        """Call `callback` in a later iteration of the event loop, once commands may run again. Callbacks are called in
        the order in which they were deferred.
        """
        assert self.is_exhausted, "otherwise no renewal is scheduled that would call it"
        self._deferred.append(callback)

    def _renew(self) -> None:
        self._commands = 0
        now_ns, responses = monotonic_ns(), self._http_responses()
        if responses != self._last_http_responses:
            self._last_http_responses, self._shared_until_ns = responses, now_ns + _HTTP_ACTIVE_NS
        self._commands_max = SHARED_COMMANDS_MAX if now_ns < self._shared_until_ns else COMMANDS_MAX
        while self._deferred and not self.is_exhausted:
            self._deferred.popleft()()
