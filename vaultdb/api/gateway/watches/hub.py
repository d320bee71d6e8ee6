"""Manages all watches of a node: admission, fan-out, progress events and shutdown.

Writes have priority over watches. A new revision does not wake watches directly, but marks their channel (the group of
watches of one range) as dirty. The fan-out then resumes them in time slices, at a bounded rate. A resumed watch sends
everything that has happened so far.

`api.watches` in /status shows how many watches are open.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict, deque
from collections.abc import Awaitable, Callable, Iterable

from vaultdb.api.gateway.ipc.channel import IpcChannel
from vaultdb.api.gateway.watches.changes import ChangeReader
from vaultdb.api.gateway.watches.channel import ChannelIndex, Waiter, WatchChannel, WatchFilter
from vaultdb.api.gateway.watches.encoded import EncodedChanges
from vaultdb.api.gateway.watches.progress import ProgressTimers
from vaultdb.api.gateway.watches.ring import EventRing
from vaultdb.api.gateway.watches.stream import WatchStream
from vaultdb.api.model.watches import WatchEncoder, WatchSpec
from vaultdb.errors import BadRequest, Busy, Unavailable
from vaultdb.runtime import loop_slices
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, monotonic_ns

BURST_NS = 3 * NS_PER_MS
"""The fan-out may run for this long without a pause, so that a few dozen watches never wait for one."""
PAUSE_FACTOR = 4
"""While other requests are in flight, the fan-out pauses for this many times as long as it ran, including its waits
for time slices. This leaves CPU time for writes, and lets each watch send more changes at once.
"""
PAUSE_MAX_NS = 500 * NS_PER_MS
"""The longest pause of the fan-out. It matters if a slice was very long, for example in a suspended process."""
BEGIN_BACK = 1_000
"""The ring buffer of recent events starts at the position of the node's first watch, but at most this many revisions
back. Watches that resume are usually slightly behind, and can then be served from the buffer.
"""


class WatchHub:
    """Opens and wakes the watches of a node, and owns the buffer of recent events and the caches that they share."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        storage: IpcChannel,
        revision: Callable[[], Awaitable[int]],
        *,
        is_busy: Callable[[], bool],
        watches_max: int,
    ) -> None:
        """`revision` returns the current revision. `is_busy` returns whether requests are in flight, which watches
        should not delay.
        """
        self._loop = loop
        self._revision = revision
        self._is_busy = is_busy
        self._watches_max = watches_max
        self.changes = ChangeReader(storage)
        self.stopping = False
        self._channels = ChannelIndex()
        self.encoded = EncodedChanges(self.resume_later)
        self.ring = EventRing(self.changes, self._channels, self._mark_dirty, self.encoded.on_dropped, self._wake_all)
        self._watches: set[WatchStream] = set()
        self._opening = 0
        self._dirty: deque[WatchChannel] = deque()
        self._to_wake: deque[Waiter] = deque()
        """The watches that have yet to be woken for new changes in their range. They all watch the same range. When
        this queue is empty, it is refilled with the watches of the next range in `_dirty`.
        """
        self._due: OrderedDict[Waiter, None] = OrderedDict()
        """The watches that are due to send a progress event, or to continue with large changes. They are resumed
        alternately with the watches that have new changes.
        """
        self._prefers_due = False
        self._resume_ns = 0
        """The time until which the fan-out pauses. If it has passed, the difference shortens the next pause."""
        self._timers = ProgressTimers(loop, self._report_new_revisions)
        self._is_scheduled = False

    def __len__(self) -> int:
        return len(self._watches)

    async def open(self, spec: WatchSpec, encoder: WatchEncoder) -> WatchStream:
        """Open a watch. Raises Busy, Unavailable, or BadRequest for a position in the future."""
        if self.stopping:
            raise Unavailable("this node is stopping")
        if len(self._watches) + self._opening >= self._watches_max:
            raise Busy(
                f"this node has reached its limit of {self._watches_max} concurrent watches; close some, or use "
                "another node"
            )
        self._opening += 1
        try:
            watch = self._begin(spec, await self._revision(), encoder)
        finally:
            self._opening -= 1
            self._stop_if_unused()
        return watch

    def _begin(self, spec: WatchSpec, current_revision: int, encoder: WatchEncoder) -> WatchStream:
        position = current_revision if spec.position is None else spec.position
        if position > current_revision:
            raise BadRequest(  # The Python client looks for the last three words.
                f"cannot start a watch after revision {position}, because the store is not there yet; its latest "
                f"revision is {current_revision}"
            )
        if not self.ring.is_running:
            self.ring.start(max(0, position, current_revision - BEGIN_BACK))
        watch_filter = WatchFilter(spec.range, spec.keys_only, encoder.change_body)
        watch = WatchStream(
            self, watch_filter, position, conflates=spec.conflate, encoder=encoder, progress_ms=spec.progress_ms
        )
        self._watches.add(watch)
        self._timers.add(watch)
        return watch

    def _stop_if_unused(self) -> None:
        if not self._watches and not self._opening:
            self.ring.stop()
            self.changes.clear_cache()

    def sweep(self, now_ns: int) -> None:
        """Wake the watches that are due for a progress event. Call this periodically."""
        self.resume_later(watch for watch in self._watches if watch.sent_ns + watch.idle_ns <= now_ns)

    def stop(self) -> None:
        """Make every watch end with a last event, and refuse new ones."""
        self.stopping = True
        for watch in self._watches:
            watch.wake()
        self.changes.stop()

    def close(self) -> None:
        """Stop reading changes and waking watches."""
        self.stop()
        self.ring.stop()
        self._timers.close()

    # Called by watches.

    def subscribe(self, watch: WatchStream) -> WatchChannel:
        channel = self._channels.get_or_create(watch.watch_filter)
        channel.watches[watch] = None
        return channel

    def unsubscribe(self, watch: WatchStream, channel: WatchChannel) -> None:
        del channel.watches[watch]
        if not channel.watches:
            self._channels.remove(channel)

    def remove(self, watch: WatchStream) -> None:
        self._watches.discard(watch)
        self._timers.remove(watch)
        self._stop_if_unused()

    # The fan-out.

    def _mark_dirty(self, channel: WatchChannel) -> None:
        if not channel.is_dirty:
            channel.is_dirty = True
            self._dirty.append(channel)
            self._schedule_slice()

    def _wake_all(self) -> None:
        self.resume_later(self._watches)

    def _report_new_revisions(self, watches: Iterable[WatchStream]) -> None:
        self.resume_later(watch for watch in watches if watch.reported < self.ring.position)

    def resume_later(self, watches: Iterable[Waiter]) -> None:
        for watch in watches:
            self._due[watch] = None
        self._schedule_slice()

    @property
    def _has_work(self) -> bool:
        return bool(self._due or self._to_wake or self._dirty) and not self.stopping

    def _schedule_slice(self) -> None:
        if not self._is_scheduled and self._has_work:
            self._is_scheduled = True
            self._defer_fan_out()

    def _defer_fan_out(self) -> None:
        loop_slices.defer("watch fan-out", self._fan_out)

    def _fan_out(self) -> None:
        started_ns = monotonic_ns()
        while self._has_work and loop_slices.has_time():
            self._resume_next()
        now_ns = monotonic_ns()
        earliest_ns = started_ns - BURST_NS * PAUSE_FACTOR
        resume_ns = max(self._resume_ns, earliest_ns) + (now_ns - started_ns) * (1 + PAUSE_FACTOR)
        self._resume_ns = min(resume_ns, now_ns + (PAUSE_MAX_NS if self._is_busy() else 0))
        if not self._has_work:
            self._is_scheduled, self._resume_ns = False, 0
        elif self._resume_ns > now_ns:
            self._loop.call_later((self._resume_ns - now_ns) / NS_PER_S, self._defer_fan_out)
        else:
            self._defer_fan_out()

    def _resume_next(self) -> None:
        while self._dirty and not self._to_wake:
            channel = self._dirty.popleft()
            channel.is_dirty = False  # a change during the fan-out marks it again
            self._to_wake.extend(channel.watches)
        self._prefers_due = not self._prefers_due
        if self._due and (self._prefers_due or not self._to_wake):
            self._due.popitem(last=False)[0].resume()
        elif self._to_wake:
            self._to_wake.popleft().resume()
