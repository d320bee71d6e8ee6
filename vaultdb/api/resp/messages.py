"""Publish and subscribe over the whole cluster, and notifications of what happens to keys.

A message is a write like any other: a key of its own channel is set and deleted in one proposal, so no read ever finds
it, and every node has it in its history, in the same order. One reader for each node follows that history while anybody
has subscribed. Who cannot be given everything any more is hung up on: to a client of Redis that means that it may have
missed something.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from vaultdb.api.access.guard import Visitor
from vaultdb.api.access.rights import MESSAGE, channel_of
from vaultdb.api.node.telling import vital_task
from vaultdb.api.resp.login import KEYEVENT, KEYSPACE, OF_KEYS, Login
from vaultdb.api.resp.patterns import Pattern
from vaultdb.api.watches.history import Changes
from vaultdb.api.watches.sse import Event
from vaultdb.clock import deadline_after_ms, ms_until
from vaultdb.kv.store import LEASE_ENDED, TTL_OVER

_SET, _DELETED, _EXPIRED = b"set", b"del", b"expired"
_TURN_MS = 5
_RETRY_S = 0.2
_WANTED_MAX = 10_000


class Subscriber:
    """One connection, with the revision from which on it wants each channel or pattern."""

    def __init__(self, messages: Messages, push: Callable[[list[bytes]], None], cut: Callable[[], None]) -> None:
        """`push` sends one message. `cut`: it has missed something."""
        self.channels: dict[bytes, int] = {}
        self.patterns: dict[bytes, tuple[Pattern, int]] = {}
        self._database = 0
        """The one that was selected at the latest subscription."""
        self.is_over = False
        self.login: Login | None = None
        """None: this node takes requests without tokens."""
        self.push = push
        self.cut = cut
        self.messages = messages
        self._visitors: set[Visitor] = set()
        """Who has subscribed: a connection may show one token after another."""

    @property
    def count(self) -> int:
        return len(self.channels) + len(self.patterns)

    async def subscribe(self, names: list[bytes], database: int, *, are_patterns: bool) -> None:
        """Everything published from now on is pushed. Raises Rejected."""
        if self.login is not None:
            for name in names:
                self._visitors.add(self.login.check_channel(name, is_pattern=are_patterns))
        revision = await self.messages.join(self)
        self._database = database
        for name in names:
            if are_patterns:
                self.patterns.setdefault(name, (Pattern(name), revision))
            else:
                self.channels.setdefault(name, revision)
        self.messages.changed()

    def unsubscribe(self, name: bytes, *, is_pattern: bool) -> None:
        """Nothing happens unless it was subscribed."""
        (self.patterns if is_pattern else self.channels).pop(name, None)
        self.messages.changed()

    def end(self) -> None:
        """The connection is over."""
        self.is_over = True
        self.leave()

    def leave(self) -> None:
        """All channels and patterns. Idempotent."""
        self.channels.clear()
        self.patterns.clear()
        self._visitors.clear()
        self.messages.part(self)

    async def is_entitled(self) -> bool:
        """Every token by which it has subscribed is still valid."""
        return self.login is None or all([await self.login.door.still_admits(one) for one in list(self._visitors)])

    @property
    def wants_keys(self) -> bool:
        """Notifications."""
        prefixes = [pattern.prefix for pattern, _ in self.patterns.values()]
        return any(name.startswith(OF_KEYS) for name in (*self.channels, *prefixes))

    def wants(self, channel: bytes) -> list[_Wanted]:
        """In each way in which it was asked for."""
        begin = self.channels.get(channel)
        found = [] if begin is None else [_Wanted(self, begin, [b"message", channel])]
        for name, (pattern, begin) in self.patterns.items():
            is_meant = not channel.startswith(OF_KEYS) or pattern.prefix.startswith(OF_KEYS)
            if is_meant and pattern.matches(channel):
                found.append(_Wanted(self, begin, [b"pmessage", name, channel]))
        return found

    def wants_notification(self, prefixes: Sequence[bytes], name: bytes) -> list[_Wanted]:
        """Like `wants`, for a notification that has a channel in each database. All databases have the same keys, so a
        pattern that matches several of the channels gets it once, preferably on that of the selected database.
        """
        found: dict[tuple[bytes, ...], _Wanted] = {}
        for prefix in dict.fromkeys([prefixes[self._database], *prefixes]):
            for wanted in self.wants(prefix + name):
                found.setdefault(tuple(wanted.before[:2]), wanted)
        return list(found.values())


class _Wanted(NamedTuple):
    """A channel by a subscriber."""

    subscriber: Subscriber
    begin: int
    """The revision behind which it is."""
    before: list[bytes]
    """The message."""


class Messages:
    """Owns the reader."""

    def __init__(self, revision: Callable[[], Awaitable[int]], ask: Callable[[int], Awaitable[Changes | None]]) -> None:
        """`revision` tells the present one. `ask`: as History.ask."""
        self._revision = revision
        self._ask = ask
        self._subscribers: dict[Subscriber, None] = {}
        self._reader: asyncio.Task[None] | None = None
        self._position = 0
        self._wanted: dict[bytes, list[_Wanted]] = {}
        """Channels of messages that were looked up since the last change of subscriptions."""
        self._of_keys: list[Subscriber] | None = None
        """The subscribers to notifications; None: to be found out."""
        self.joining: set[asyncio.Future[int]] = set()
        """Subscriptions that are not told of changes yet. Writes that come to this port behind them wait."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when subscriptions have changed."""

    @property
    def has_subscribers(self) -> bool:
        return bool(self._subscribers)

    async def join(self, subscriber: Subscriber) -> int:
        """The present revision: all behind it is pushed. Raises Rejected."""
        joining = asyncio.ensure_future(self._revision())
        self.joining.add(joining)
        joining.add_done_callback(self.joining.discard)
        revision = await joining
        if subscriber.is_over:
            return revision
        self._subscribers[subscriber] = None
        if self._reader is None:
            self._position = revision
            self._reader = vital_task(self._follow())
        return revision

    async def joined(self) -> None:
        """Returns when each subscription that has come before hears what is written from now on."""
        if self.joining:
            await asyncio.wait(self.joining)

    def part(self, subscriber: Subscriber) -> None:
        self._subscribers.pop(subscriber, None)
        self.changed()
        if not self._subscribers:
            self.close()

    def close(self) -> None:
        if self._reader is not None:
            self._reader.cancel()
            self._reader = None

    def changed(self) -> None:
        """Somebody wants something else."""
        self._wanted.clear()
        self._of_keys = None
        self.on_change()

    def subscriptions(self) -> tuple[Counter[bytes], set[bytes]]:
        """The channels, each with its number of subscribers at this node, and the patterns."""
        channels = Counter(name for subscriber in self._subscribers for name in subscriber.channels)
        return channels, {name for subscriber in self._subscribers for name in subscriber.patterns}

    def who_wants(self, channel: bytes) -> list[_Wanted]:
        """A message on this channel, at this node."""
        found = self._wanted.get(channel)
        if found is None:
            if len(self._wanted) >= _WANTED_MAX:
                self._wanted.clear()
            found = [wanted for subscriber in self._subscribers for wanted in subscriber.wants(channel)]
            self._wanted[channel] = found
        return found

    async def _follow(self) -> None:
        while True:
            changes = await self._ask(self._position + 1)
            if changes is None:
                await asyncio.sleep(_RETRY_S)
            elif changes.oldest > self._position + 1:
                self._position = changes.oldest - 1
                for subscriber in list(self._subscribers):
                    subscriber.cut()
            else:
                for subscriber in list(self._subscribers):
                    if not await subscriber.is_entitled():
                        subscriber.cut()
                await self._give(changes.events)

    async def _give(self, events: list[Event]) -> None:
        turn_ends_ns = deadline_after_ms(_TURN_MS)
        for revision, _, flat, by in events:
            for key, value in zip(flat[::2], flat[1::2], strict=True):
                assert key is not None
                self._publish(revision, key, value, has_expired=by in (TTL_OVER, LEASE_ENDED))
            self._position = revision
            if ms_until(turn_ends_ns) <= 0:
                await asyncio.sleep(0)
                turn_ends_ns = deadline_after_ms(_TURN_MS)

    def _publish(self, revision: int, key: bytes, value: bytes | None, *, has_expired: bool) -> None:
        if key.startswith(MESSAGE):
            if value is not None:
                _push(self.who_wants(channel_of(key)), revision, value)
            return
        if self._of_keys is None:
            self._of_keys = [subscriber for subscriber in self._subscribers if subscriber.wants_keys]
        names = [_DELETED if value is None else _SET, *([_EXPIRED] if has_expired else [])]
        for subscriber in self._of_keys:
            for name in names:
                _push(subscriber.wants_notification(KEYSPACE, key), revision, name)
                _push(subscriber.wants_notification(KEYEVENT, name), revision, key)


def _push(wanted: list[_Wanted], revision: int, message: bytes) -> None:
    for subscriber, begin, before in wanted:
        if begin < revision:
            subscriber.push([*before, message])
