"""Knows whether any node has a subscriber to keyspace notifications, so that writes produce events only then.

Such a node keeps LISTENERS_KEY alive (subscriber_counts.py). The first write after each sweep of the connections reads
that key from the local replica, usually from the cache. A new subscriber waits until every node has had a sweep.
"""

from __future__ import annotations

import asyncio
from functools import partial

from vaultdb import limits
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.node import Node, read
from vaultdb.api.model.results import ReadValues, WriteResult
from vaultdb.api.resp.pubsub.broker import PubSubBroker
from vaultdb.api.resp.pubsub.events import Event, plan_events, record_message
from vaultdb.kv import commands
from vaultdb.versions import COMMANDS_WITH_PIECES

_RECORD_EVENTS_MAX = limits.VALUE_BYTES_MAX // (2 * limits.KEY_BYTES_MAX)


class Notifier:
    """Decides whether writes produce events, and publishes those of the writes that need no buffer."""

    def __init__(self, node: Node, broker: PubSubBroker) -> None:
        """`node` must not be restricted by a token."""
        self._node = node
        self._broker = broker
        self.is_due = False
        """Whether the next write must call `refresh`."""
        self._has_listeners = False
        self._refresh: asyncio.Future[ReadValues] | None = None

    @property
    def is_on(self) -> bool:
        """Whether somebody listens. Nodes of earlier releases would take a record of events for an ordinary message."""
        return self._has_listeners and self._node.commands_in_use >= COMMANDS_WITH_PIECES

    def turn_on(self) -> None:
        self._has_listeners = True

    def refresh(self) -> None:
        """Find out whether somebody listens. If that needs storage, writes wait for it as for a subscription."""
        self.is_due = False
        if self._refresh is None and not (self._has_listeners and self._broker.listeners):
            self._refresh = future = read(self._node, (limits.LISTENERS_KEY,), STALE)
            if future.done():
                self._on_read(future)
            else:
                self._broker.pending_subscriptions.add(future)
                future.add_done_callback(self._on_read)

    def _on_read(self, future: asyncio.Future[ReadValues]) -> None:
        self._refresh = None
        self._broker.pending_subscriptions.discard(future)
        if not future.cancelled() and future.exception() is None:
            self._has_listeners = bool(future.result().found[0] or self._broker.listeners)

    def after_write(self, command: commands.Command, result: WriteResult) -> None:
        """Publish the events of a Redis command that was executed as one command of the state machine."""
        if self.is_due:
            self.refresh()
        if self._has_listeners or self._refresh is not None:
            has_failed = type(command) is commands.Txn and command.compares and not result.succeeded
            events = [] if has_failed else plan_events(command)
            if self._refresh is None:
                self._publish(events)
            else:
                self._refresh.add_done_callback(partial(self._publish, events))

    def _publish(self, events: list[Event], _: object = None) -> None:
        for start in range(0, len(events) if self.is_on else 0, _RECORD_EVENTS_MAX):
            part = events[start : start + _RECORD_EVENTS_MAX]
            key, record = record_message(b"", [key for key, _ in part], part)
            self._node.propose([commands.put([(key, record)]), commands.delete([key])], lambda _: None)
