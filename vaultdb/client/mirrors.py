"""Mirrors: local copies of a key range that a watch keeps up to date. This module does no I/O.

A mirror is loaded at one revision, and its watch starts at the next. So it misses no change and never goes back in
time.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Generic, Self, TypeVar

from vaultdb.client._core import callbacks, forks, retry_log
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.decoder import ValueDecoder, combined_error, separate_unreadable
from vaultdb.client._core.executor import BACKOFF_S_MAX
from vaultdb.client._core.ranges import ResumingWatcher, read_range
from vaultdb.client._core.requests import KeyRange, WatchRequest
from vaultdb.client._core.steps import SleepStep, Steps
from vaultdb.client.values import Event, Snapshot
from vaultdb.errors import Compacted, Lost, TooStale, Unreadable, VaultError
from vaultdb.runtime.clock import NS_PER_S

V = TypeVar("V")

FRESHNESS_CHECK_S = 1.0
"""The interval between checks that the mirror is up to date."""


class MirrorState(Generic[V]):
    """The data of a Mirror (a local copy of a key range), and the generators that load and update it. Only the thread
    or task that runs those generators changes the data.
    """

    def __init__(self, calls: ClientCalls[V], span: KeyRange, on_change: Callable[[Event[V]], object] | None) -> None:
        self._calls = calls
        self._executor = calls.executor
        self._range = span
        self._on_change = on_change
        self._fresh_ns = 0
        self.lock = threading.RLock()
        """Held while the changes of one revision are applied to `values`."""
        self.values: dict[str, V] = {}
        """The decoded values by key, with an Unreadable in place of each value that the codec cannot read."""
        self.revision = 0
        self.error: VaultError | None = None
        """The error that stopped the updates, or None while they continue."""

    @property
    def staleness_s(self) -> float:
        return (self._executor.now_ns() - self._fresh_ns) / NS_PER_S

    def load(self) -> Steps[Event[V] | None]:
        """Load the range, and return its differences from the previous contents as an event, or None if there are
        none.
        """
        started_ns = self._executor.now_ns()
        revision, rows = yield from read_range(self._executor, self._range, self._calls.timeout_s)
        decoder = ValueDecoder(self._calls.codec)
        values = {key: decoder.decode(key, value) for key, value, _ in rows}
        deleted = frozenset(self.values.keys() - values.keys())
        changes: dict[str, V | None] = dict.fromkeys(deleted)
        changes |= {key: value for key, value in values.items() if self._is_new(key, value)}
        with self.lock:
            self.values, self.revision, self._fresh_ns = values, revision, started_ns
        _warn(decoder.errors)
        return separate_unreadable(Event(revision, changes, deleted)) if changes else None

    def _is_new(self, key: str, value: V) -> bool:
        try:
            return key not in self.values or bool(self.values[key] != value)
        except Exception:  # noqa: BLE001 - Some values cannot be compared this way, such as the arrays of NumPy.
            return True

    def follow(self) -> Steps[None]:
        """Apply changes until a permanent error occurs, which is stored in `error`. While no node can be reached, the
        data grows stale.
        """
        is_behind = False
        try:
            while True:
                try:
                    event = (yield from self.load()) if is_behind else None
                    is_behind = False
                    if event:
                        yield from self._notify(event)
                    yield from self._follow()
                except Compacted:
                    is_behind = True
                except VaultError as error:
                    if error.retry_after_s is None:
                        raise
                    yield SleepStep(BACKOFF_S_MAX)
        except GeneratorExit:
            raise
        except VaultError as error:
            self.error = error
        except BaseException as error:
            self.error = self.error or Lost(f"the mirror is no longer updated because of {error!r}")
            raise

    def _follow(self) -> Steps[None]:
        watch = WatchRequest(self._range, self.revision + 1)
        watcher = ResumingWatcher(self._executor, watch, self._calls.timeout_s, FRESHNESS_CHECK_S)
        try:
            while True:
                for raw in (yield from watcher.next()):
                    event = self._calls.event(raw)
                    with self.lock:
                        for key, value in event.changes.items():
                            if key in event.deleted:
                                self.values.pop(key, None)
                            else:
                                self.values[key] = value  # type: ignore[assignment]
                        self.values.update(event.unreadable)  # type: ignore[arg-type]
                        self.revision = event.revision
                    if event.unreadable:
                        _warn([*event.unreadable.values()])
                    if raw.changes:
                        yield from self._notify(event)
                self._fresh_ns = max(self._fresh_ns, watcher.fresh_ns)
        finally:
            watcher.close()

    def _notify(self, event: Event[V]) -> Steps[None]:
        try:
            yield from callbacks.call(self._on_change, event)
        except GeneratorExit:
            raise
        except BaseException as error:
            self.error = Lost(f"the mirror is no longer updated, because its callback raised {error!r}")
            # A VaultError of the callback must not be mistaken for one of the watch.
            raise RuntimeError(str(self.error)) from error


def _warn(errors: Sequence[Unreadable]) -> None:
    if errors:
        retry_log.warn("%s; reading it from the mirror fails until it is replaced", combined_error(errors))


class Mirror(Mapping[str, V]):
    """A read-only dictionary of the keys in a range. Reading it costs no request.

    Reading a value that the codec cannot decode raises Unreadable, until its key is replaced or deleted. Every read
    raises TooStale if the mirror is older than its bound, and Lost after an exception of the callback or a fork.
    """

    def __init__(self, state: MirrorState[V], stop: Callable[[], object], max_staleness_s: float | None) -> None:
        self._state = state
        self._stop = stop
        self._max_staleness_s = max_staleness_s
        self._generation = forks.generation

    def __getitem__(self, key: str) -> V:
        value = self._checked().values[key]
        if isinstance(value, Unreadable):
            raise combined_error([value])
        return value

    def __contains__(self, key: object) -> bool:
        return key in self._checked().values

    def __iter__(self) -> Iterator[str]:
        return iter(list(self._checked().values))

    def __len__(self) -> int:
        return len(self._checked().values)

    def __repr__(self) -> str:
        return f"<Mirror of {len(self._state.values)} keys at revision {self.revision}>"

    @property
    def revision(self) -> int:
        return self._state.revision

    @property
    def staleness_s(self) -> float:
        """An upper bound on the age of the data: every write that was acknowledged longer ago than this is included."""
        return self._state.staleness_s

    def snapshot(self) -> Snapshot[V]:
        """Return a copy of the data at one revision. In contrast, keys that are read one by one may come from different
        revisions.

        Raises Unreadable, with the copy as its `result`, if a value cannot be decoded.
        """
        state = self._checked()
        with state.lock:
            snapshot = Snapshot(state.revision, dict(state.values))
        if errors := [value for value in snapshot.values.values() if isinstance(value, Unreadable)]:
            raise combined_error(errors, snapshot)
        return snapshot

    def close(self) -> None:
        """Stop updating the mirror."""
        self._stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        self._stop()

    def _checked(self) -> MirrorState[V]:
        if self._state.error is not None:
            raise self._state.error
        if self._generation != forks.generation:
            raise Lost("the mirror is followed by the parent of this process: make another one after the fork")
        if self._max_staleness_s is not None and self.staleness_s > self._max_staleness_s:
            raise TooStale(f"the mirror is {self.staleness_s:.1f} s old; {self._max_staleness_s} s are allowed")
        return self._state
