"""Finds out which pages a script will need, so that they can be fetched together.

A script reveals its commands one at a time. While it *looks ahead*, a command that lacks a page is skipped: it is
noted, and answered as if its keys were missing. The outcome of that run is discarded. The pages of the skipped commands
are then prefetched, and the script runs again.
"""

from __future__ import annotations

from vaultdb.api.resp.command import KEYLESS_CALL, KeyCommand
from vaultdb.api.resp.datatypes.prefetch import prefetched
from vaultdb.api.resp.lua.sandbox import ScriptAborted
from vaultdb.api.resp.replies import Reply
from vaultdb.api.resp.txn.buffer import CommandCall, TxnBuffer
from vaultdb.api.resp.txn.pages import PageLoader

_WORDS_MAX = 4_000
"""The total length of the commands that one job may skip. The pages of more might not stay in the cache."""
_CALLS_MAX = 10_000
"""A run ends this many commands after its first skipped one, because a wrong reply may have made it endless."""
_LOAD_PAGES = 32
"""How many pages of unknown size are held in memory together."""


class _PageMissing(Exception):
    pass


class LookAhead:
    """The commands that a job has skipped."""

    def __init__(self) -> None:
        self.is_active = False
        self.skipped: list[CommandCall] = []
        self._addresses: list[bytes] = []
        """The first page that each of them has lacked. That is all that is known about a command without members."""
        self._may_skip = False
        self._words = self._calls = 0

    def begin(self) -> None:
        self.is_active = self._words < _WORDS_MAX

    def before_fetch(self, address: bytes) -> None:
        """Interrupt the running command if it must be skipped instead of fetching a page."""
        if self._may_skip:
            self._addresses.append(address)
            raise _PageMissing

    def execute(self, command: KeyCommand, arguments: list[bytes], buffer: TxnBuffer) -> Reply:
        """Execute or skip a command. Raises ScriptAborted if the script has looked far enough."""
        self._calls += bool(self.skipped)
        if self._words >= _WORDS_MAX or self._calls > _CALLS_MAX:
            raise ScriptAborted
        self._may_skip = True
        try:
            return command.execute(arguments, buffer)
        except _PageMissing:
            keys = command.keys_of(arguments)
            self.skipped.append(KEYLESS_CALL._replace(keys=keys, request=[command.name.encode(), *arguments]))
            self._words += 1 + len(arguments)
            return command.execute(arguments, buffer.with_values(dict.fromkeys(keys)))
        finally:
            self._may_skip = False

    def prefetch(self, buffer: TxnBuffer, loader: PageLoader) -> None:
        """Load the pages of the skipped commands, and stop looking ahead."""
        skipped, self.skipped, self._calls = self.skipped, [], 0
        for _ in prefetched(buffer, skipped):
            pass
        for start in range(0, len(self._addresses), _LOAD_PAGES):
            loader.load([*dict.fromkeys(self._addresses[start : start + _LOAD_PAGES])])
        self.is_active, self._addresses = False, []
