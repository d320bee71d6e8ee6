"""Delivers pub/sub messages and keyspace notifications across the cluster.

A message is an ordinary write: a key derived from its channel is set and deleted in one proposal. No read ever finds
it, but every node has it in its history, in the same order. One task per node follows that history while there are
subscribers. A subscriber that has missed changes is disconnected, which is how a Redis client learns that it may have
lost messages.

Messages keep their order within a transaction, and retention rules do not keep them. A watch on a prefix such as
`\\x00message\\x00` reports each message as a key that is set and then deleted. PUBSUB lists only the channels that the
caller's token may read. A shard channel is an ordinary channel whose name ends with SHARD_SUFFIX, and that no pattern
matches.

Notifications are published on the `__keyspace@N__` and `__keyevent@N__` channels of each database that has the key. A
pattern that matches several of them gets each notification once: in the key's own database, or else the selected one.
A change is reported as `set` or `del`, unless its revision has a record of other events for the key (events.py).
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from itertools import chain
from typing import TYPE_CHECKING, Any, NamedTuple

from vaultdb.api.auth.rights import MESSAGE_PREFIX, channel_of
from vaultdb.api.model.callbacks import critical_task
from vaultdb.api.model.watches import ChangeEvent, ChangesReply
from vaultdb.api.resp.databases import PREFIXES, SHARED_DATABASES, database_of
from vaultdb.api.resp.datatypes.scanning import ScanPattern
from vaultdb.api.resp.login import KEYEVENT, KEYSPACE, NOTIFICATION_PREFIX, RedisLogin
from vaultdb.api.resp.patterns import GlobPattern, PrefixIndex
from vaultdb.api.resp.pubsub.events import RECORD_SUFFIX, parse_record
from vaultdb.api.resp.pubsub.sentinel_channels import SENTINEL_CHANNELS
from vaultdb.kv.encoding.pages import MARKER
from vaultdb.kv.store import LEASE_ENDED, TTL_EXPIRED
from vaultdb.runtime import loop_slices

if TYPE_CHECKING:  # The script process imports this module, and has no use for the table of tokens.
    from vaultdb.api.auth.authorized_node import Principal

SHARD_SUFFIX = b"\x00shard\x00"
_JOB = "pub/sub delivery"
_SET, _DELETED, _EXPIRED = b"set", b"del", b"expired"
_RETRY_S = 0.2
_CACHED_CHANNELS_MAX = 10_000
_KNOWN_COLLECTIONS_MAX = 100_000
_NEVER = 1 << 63
"""A revision that is never reached. Subscriptions to Sentinel channels start at it, so that they never receive a
message that was published through the replicated store.
"""


class Subscriber:
    """The subscriptions of one connection, each with the revision after which it applies."""

    def __init__(
        self, broker: PubSubBroker, push: Callable[[list[bytes]], None], disconnect: Callable[[], None]
    ) -> None:
        """`push` sends one message to the client. `disconnect` is called if the client has missed messages or lost its
        rights.
        """
        self.channels: dict[bytes, int] = {}
        self.patterns: dict[bytes, tuple[GlobPattern, int]] = {}
        self._pattern_names = PrefixIndex[bytes]()
        self.count = 0
        """The number of all subscriptions. `shard_count` of them are to shard channels."""
        self.shard_count = 0
        self._database = 0
        """The database that was selected at the latest subscription."""
        self.is_closed = False
        self.login: RedisLogin | None = None
        """The connection's login, or None if the node requires no tokens."""
        self.push = push
        self.disconnect = disconnect
        self.broker = broker
        self._principals: set[Principal] = set()
        """The principals that have subscribed. There can be several, because a connection can log in again."""

    async def subscribe(self, names: list[bytes], database: int, *, are_patterns: bool) -> None:
        """Subscribe to channels or patterns. Everything published after this returns is delivered. Raises Rejected or
        LimitExceeded.
        """
        patterns = {}
        for position, name in enumerate(names):
            if are_patterns:
                if position:
                    await loop_slices.checkpoint(_JOB)
                patterns[name] = ScanPattern(name)
            if self.login is not None:
                self._principals.add(self.login.check_channel(name, is_pattern=are_patterns))
        revision = _NEVER if SENTINEL_CHANNELS.issuperset(names) else await self.broker.add_subscriber(self)
        self._database = database
        for principal in () if self.is_closed else self._principals:
            _set_member(self.broker.by_principal, principal, self, True)
        for name in () if self.is_closed else names:
            after_revision = _NEVER if name in SENTINEL_CHANNELS else revision
            if are_patterns and name not in self.patterns:
                self.patterns[name] = patterns[name], after_revision
                self._count(name, patterns[name], 1)
            elif not are_patterns and name not in self.channels:
                self.channels[name] = after_revision
                self._count(name, None, 1)
        self.broker.subscriptions_changed()

    def unsubscribe(self, name: bytes, *, is_pattern: bool) -> None:
        """Remove a subscription, if it exists."""
        if is_pattern and name in self.patterns:
            self._count(name, self.patterns.pop(name)[0], -1)
        elif not is_pattern and self.channels.pop(name, None) is not None:
            self._count(name, None, -1)
        self.broker.subscriptions_changed()

    def _count(self, name: bytes, pattern: GlobPattern | None, change: int) -> None:
        self.count += change
        if pattern is None:
            _set_member(self.broker.by_channel, name, self, change > 0)
        elif change > 0:
            self._pattern_names.add(pattern.prefix, name)
            self.broker.by_pattern.add(pattern.prefix, (self, name))
        else:
            self._pattern_names.remove(pattern.prefix, name)
            self.broker.by_pattern.remove(pattern.prefix, (self, name))
        if (name if pattern is None else pattern.prefix).startswith(NOTIFICATION_PREFIX):
            self.broker.listeners += change
        if pattern is None and name not in SENTINEL_CHANNELS:
            self.shard_count += change * name.endswith(SHARD_SUFFIX)
            self.broker.count_changes[name] += change

    def hold_messages(self) -> Callable[[], None]:
        """Keep messages back until the returned function is called."""
        push, held = self.push, list[list[bytes]]()
        self.push = held.append

        def release() -> None:
            self.push = push
            for message in held if self.count else ():  # A refused subscriber would take them for replies.
                push(message)

        return release

    def close(self) -> None:
        """Remove all subscriptions for good, because the connection has closed."""
        self.is_closed = True
        self.unsubscribe_all()

    def unsubscribe_all(self) -> None:
        """Remove all subscriptions to channels and patterns. Idempotent."""
        while self.channels:
            self._count(self.channels.popitem()[0], None, -1)
        while self.patterns:
            name, (pattern, _) = self.patterns.popitem()
            self._count(name, pattern, -1)
        while self._principals:
            _set_member(self.broker.by_principal, self._principals.pop(), self, False)
        self.broker.remove_subscriber(self)

    async def is_authorized(self) -> bool:
        """Return whether every token that the connection has subscribed with is still valid."""
        return self.login is None or all(
            [await self.login.authenticator.revalidate(one) for one in list(self._principals)]
        )

    def matches(self, channel: bytes) -> list[_Match]:
        """Return one match for each subscription, by name or by pattern, that covers the channel."""
        after_revision = self.channels.get(channel)
        if channel.endswith(SHARD_SUFFIX):
            header = [b"smessage", channel.removesuffix(SHARD_SUFFIX)]
            return [] if after_revision is None else [_Match(self, after_revision, header)]
        found = [] if after_revision is None else [_Match(self, after_revision, [b"message", channel])]
        for name in self._pattern_names.find(channel, _prefix_length_min(channel)):
            pattern, after_revision = self.patterns[name]
            if pattern.matches(channel):
                found.append(_Match(self, after_revision, [b"pmessage", name, channel]))
        return found

    def notify(self, revision: int, key: bytes, event: bytes) -> None:
        """Deliver a notification in each database that contains the key, but only once to each subscription."""
        preferred = database_of(key) or (self._database if self._database in SHARED_DATABASES else 0)
        for messages in _notifications(key, event, preferred):
            found: dict[tuple[bytes, ...], tuple[_Match, bytes]] = {}
            for channel, message in messages:
                for matched in self.matches(channel):
                    found.setdefault(tuple(matched.header[:2]), (matched, message))
            for matched, message in found.values():
                _push([matched], revision, message)


class _Match(NamedTuple):
    """A subscription that matches a channel."""

    subscriber: Subscriber
    after_revision: int
    """Only messages with a later revision are delivered."""
    header: list[bytes]
    """The elements of the pushed message that precede its payload."""


class PubSubBroker:
    """Follows the history of changes, and pushes messages and notifications to the subscribers at this node."""

    def __init__(
        self,
        current_revision: Callable[[], Awaitable[int]],
        read_changes: Callable[[int], Awaitable[ChangesReply | None]],
    ) -> None:
        """`current_revision` returns the store's revision. `read_changes` waits for the changes from a revision on, and
        returns None if they cannot be read now.
        """
        self._current_revision = current_revision
        self._read_changes = read_changes
        self._subscribers: dict[Subscriber, None] = {}
        self.by_channel: dict[bytes, dict[Subscriber, None]] = {}
        self.by_pattern = PrefixIndex[tuple[Subscriber, bytes]]()
        """The subscriber and the text of each pattern, by its literal prefix."""
        self.by_principal: dict[Principal, dict[Subscriber, None]] = {}
        self._reader: asyncio.Task[None] | None = None
        self._position = 0
        self._matches: dict[bytes, list[_Match]] = {}
        """A cache of the matches for each channel. It is cleared when subscriptions change."""
        self.pending_subscriptions: set[asyncio.Future[Any]] = set()
        """The subscriptions that are still waiting to learn the revision at which they start. Later writes from this
        node's Redis clients wait for them, so that the new subscribers see those writes.
        """
        self.listeners = 0
        """The number of subscriptions to keyspace notifications."""
        self.count_changes: Counter[bytes] = Counter()
        """The changes in each channel's number of subscribers that `on_change` has not taken yet."""
        self._collections: dict[int, bool] = {}
        """The hashes of the collections that records have reported. The history does not give a deleted key's type."""
        self.on_change: Callable[[], None] = lambda: None
        """Called when subscriptions have changed."""

    @property
    def has_subscribers(self) -> bool:
        return bool(self._subscribers)

    async def add_subscriber(self, subscriber: Subscriber) -> int:
        """Register a subscriber, and return the current revision. All later changes are delivered. Raises Rejected."""
        pending = asyncio.ensure_future(self._current_revision())
        self.pending_subscriptions.add(pending)
        pending.add_done_callback(self.pending_subscriptions.discard)
        revision = await pending
        if subscriber.is_closed:
            return revision
        self._subscribers[subscriber] = None
        if self._reader is None:
            self._position = revision
            self._reader = critical_task(self._follow_history())
        return revision

    async def wait_for_subscriptions(self) -> None:
        """Wait until all pending subscriptions are active, so that they see what is written from now on."""
        if self.pending_subscriptions:
            await asyncio.wait(self.pending_subscriptions)

    def remove_subscriber(self, subscriber: Subscriber) -> None:
        self._subscribers.pop(subscriber, None)
        self.subscriptions_changed()
        if not self._subscribers:
            self.close()

    def close(self) -> None:
        if self._reader is not None:
            self._reader.cancel()
            self._reader = None

    def disconnect_counted(self) -> None:
        """Disconnect the subscribers that PUBSUB NUMSUB counts."""
        for subscriber in list(self._subscribers):
            if not SENTINEL_CHANNELS.issuperset(subscriber.channels):
                subscriber.disconnect()

    def subscriptions_changed(self) -> None:
        """Clear the cached matches and call `on_change`."""
        self._matches.clear()
        if not self.listeners:
            self._collections.clear()
        self.on_change()

    def channels(self) -> Counter[bytes]:
        """Return the subscribed channels, each with its number of subscribers at this node."""
        return Counter(name for subscriber in self._subscribers for name in subscriber.channels)

    def patterns(self) -> set[bytes]:
        """Return the patterns that are subscribed at this node."""
        return {name for subscriber in self._subscribers for name in subscriber.patterns}

    def matches(self, channel: bytes) -> list[_Match]:
        """Return the subscriptions at this node that receive a message on this channel."""
        found = self._matches.get(channel)
        if found is None:
            if len(self._matches) >= _CACHED_CHANNELS_MAX:
                self._matches.clear()
            candidates = self._candidates(channel)
            found = [matched for one in candidates if one in self._subscribers for matched in one.matches(channel)]
            self._matches[channel] = found
        return found

    def _candidates(self, channel: bytes) -> dict[Subscriber, None]:
        """Return the subscribers of the channel, and those with a pattern whose literal prefix begins its name."""
        patterns = self.by_pattern.find(channel, _prefix_length_min(channel))
        return self.by_channel.get(channel, {}) | {subscriber: None for subscriber, _ in patterns}

    async def _follow_history(self) -> None:
        while True:
            changes = await self._read_changes(self._position + 1)
            if changes is None:
                await asyncio.sleep(_RETRY_S)
            elif changes.oldest > self._position + 1:
                self._position = changes.oldest - 1
                for subscriber in list(self._subscribers):
                    subscriber.disconnect()
            else:
                await self._disconnect_revoked()
                await self._deliver(changes.events)

    async def _disconnect_revoked(self) -> None:
        for principal, subscribers in [*self.by_principal.items()]:
            login = next((one.login for one in subscribers if one in self._subscribers), None)
            if login is not None and not await login.authenticator.revalidate(principal):
                for subscriber in [*filter(self._subscribers.__contains__, subscribers)]:
                    subscriber.disconnect()

    async def _deliver(self, events: list[ChangeEvent]) -> None:
        for revision, _, flat, by in events:
            recorded: set[bytes] = set()
            for key, value in zip(flat[::2], flat[1::2], strict=True):
                assert key is not None
                await loop_slices.checkpoint(_JOB)
                if not key.startswith(MESSAGE_PREFIX):
                    if self.listeners:
                        has_expired = by in (TTL_EXPIRED, LEASE_ENDED)
                        for name in self._plain_events(key, value, key in recorded, has_expired):
                            self._notify(revision, key, name)
                elif value is None:
                    continue
                elif not key.endswith(RECORD_SUFFIX):
                    _push(self.matches(channel_of(key)), revision, value)
                elif self.listeners:
                    keys, named = parse_record(key, value)
                    recorded.update(keys)
                    for event in named:
                        await loop_slices.checkpoint(_JOB)
                        self._notify(revision, *event)
            self._position = revision

    def _plain_events(self, key: bytes, value: bytes | None, is_recorded: bool, has_expired: bool) -> list[bytes]:
        """Return the events that follow from a change alone, and remember whether the key is now a collection."""
        was_collection = self._collections.pop(hash(key), False)
        if is_recorded:
            if len(self._collections) >= _KNOWN_COLLECTIONS_MAX:
                self._collections = dict.fromkeys([*self._collections][_KNOWN_COLLECTIONS_MAX // 2 :], True)
            if value is not None and value.startswith(MARKER):
                self._collections[hash(key)] = True
            return []
        if value is not None:
            return [_SET]
        return [_DELETED] if not has_expired else [_EXPIRED] if was_collection else [_DELETED, _EXPIRED]

    def _notify(self, revision: int, key: bytes, event: bytes) -> None:
        candidates: dict[Subscriber, None] = {}
        for channel, _ in chain(*_notifications(key, event, database_of(key))):
            candidates |= self._candidates(channel)
        for subscriber in candidates:
            subscriber.notify(revision, key, event)


def _prefix_length_min(channel: bytes) -> int:
    """A pattern receives notifications only if its literal prefix includes NOTIFICATION_PREFIX."""
    return len(NOTIFICATION_PREFIX) if channel.startswith(NOTIFICATION_PREFIX) else 0


def _notifications(key: bytes, event: bytes, preferred: int) -> list[list[tuple[bytes, bytes]]]:
    """Return the channel and message of the keyspace and the keyevent notification in each database with the key."""
    names = {number: key.removeprefix(PREFIXES[number]) for number in (preferred, *SHARED_DATABASES)}
    return [
        [(KEYSPACE[number] + name, event) for number, name in names.items()],
        [(KEYEVENT[number] + event, name) for number, name in names.items()],
    ]


def _set_member(index: dict[Any, dict[Subscriber, None]], key: object, subscriber: Subscriber, is_member: bool) -> None:
    index.setdefault(key, {})[subscriber] = None
    if not is_member:
        del index[key][subscriber]
        if not index[key]:
            del index[key]


def _push(matched: list[_Match], revision: int, message: bytes) -> None:
    for subscriber, after_revision, header in matched:
        if after_revision < revision:
            subscriber.push([*header, message])
