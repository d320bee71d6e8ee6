"""Mirrors: local copies of a key range that a watch keeps up to date. This module does no I/O.

A mirror is loaded at one revision, and its watch starts at the next. So it misses no change and never goes back in
time, unless the cluster is replaced, in which case it is loaded again.

Its age is the time since the client asked for the latest proof (_core/reading/freshness.py) whose revision the mirror
has reached. To stay within a bound, it asks for proofs, and for progress events, several times within that bound. A
second thread or task asks for the proofs, because under load a read takes long enough to delay the changes.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, ItemsView, Iterator, Mapping, Sequence, ValuesView
from contextlib import contextmanager
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from math import inf
from typing import Any, Generic, NamedTuple, NoReturn, Self, TypeVar

from vaultdb import limits
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.decoder import ValueDecoder, combined_error, separate_unreadable
from vaultdb.client._core.reading.identity import ClusterIdentity
from vaultdb.client._core.reading.ranges import CHECK_S, ResumingWatcher, read_range
from vaultdb.client._core.requests import Duration, KeyRange, RawEvent, WatchRequest, integer_of, seconds_of
from vaultdb.client._core.runtime import callbacks, forks, retry_log
from vaultdb.client._core.runtime.threads import ThreadEvent
from vaultdb.client._core.sending.executor import BACKOFF_S_MAX
from vaultdb.client._core.steps import SleepStep, Steps
from vaultdb.client.values import Event, Snapshot
from vaultdb.errors import BadRequest, Compacted, Lost, TooStale, Unreadable, VaultError
from vaultdb.runtime.clock import NS_PER_S

V = TypeVar("V")

_CHECKS_PER_BOUND = 5
"""How many times per `max_staleness_s` a mirror (a local copy of a key range) reads the cluster's revision and receives
a progress event from its watch. Confirming that it is fresh needs both, so waiting for them takes up to two fifths of
`max_staleness_s`. The rest is left for delays.
"""
_PROGRESS_MS_MAX = 100
"""The longest interval between progress events. It limits how long `wait` takes for a write outside the range."""
_CATCH_UP_S = 1.0
"""How long a new mirror tries to become as fresh as `max_staleness_s` requires before it is returned."""
_IMMUTABLE = {bytes, str, int, float, bool, type(None), Decimal, date, datetime, time, timedelta}


class _Encoded(NamedTuple):
    """A mutable or unreadable value in its stored form. It is decoded for each read, so no caller can change it."""

    data: bytes


def _to_keep(value: Any, data: bytes) -> Any:
    """Return what a mirror keeps for a value that was decoded from `data`."""
    return value if _is_immutable(value) else _Encoded(data)


def _is_immutable(value: Any) -> bool:
    """Return whether a value is known to be immutable throughout. Being hashable is not enough."""
    if (kind := type(value)) in _IMMUTABLE or isinstance(value, Enum):
        return True
    if isinstance(value, tuple | frozenset):
        return not hasattr(value, "__dict__") and all(map(_is_immutable, value))
    if getattr(vars(kind).get("__dataclass_params__"), "frozen", False):
        names = {*kind.__dataclass_fields__, *getattr(value, "__dict__", ())}
        return all(_is_immutable(getattr(value, name, None)) for name in names)
    return False


class MirrorState(Generic[V]):
    """The data of a Mirror (a local copy of a key range), and the generators that load and update it. Only the thread
    or task that runs those generators changes the data.
    """

    def __init__(
        self,
        calls: ClientCalls[V],
        span: KeyRange,
        on_change: Callable[[Event[V]], object] | None,
        current: Callable[[], object] = threading.current_thread,
    ) -> None:
        """`current` returns the current thread or task."""
        self._calls = calls
        self._executor = calls.executor
        self._range = span
        self._on_change = on_change
        self._proofs = calls.executor.proofs
        self._check_s = CHECK_S
        self._watcher: ResumingWatcher | None = None
        self._fresh_ns = 0
        self._cluster = ClusterIdentity()
        """The cluster that the data came from."""
        self._waiters: dict[Callable[[], object], int] = {}
        """For each call of `wait`, the function that wakes it and the revision that it waits for."""
        self._is_ended = False
        self._notifier: object = None
        """The thread or task that is running the callback, or None."""
        self._current = current
        self.lock = threading.RLock()
        """Held while the changes of one revision are applied to `values`."""
        self.values: dict[str, V | _Encoded] = {}
        self.revision = 0
        self.error: VaultError | None = None
        """The error that stopped the updates, or None while they continue."""

    @property
    def staleness_s(self) -> float:
        cluster = self._cluster.id  # read before the revision, because `load` sets it after the revision
        self._fresh_ns = fresh_ns = max(self._fresh_ns, self._proofs.fresh_ns(self.revision, cluster))
        return (self._proofs.now_ns() - fresh_ns) / NS_PER_S

    def decoded(self, key: str, kept: V | _Encoded) -> V:
        """Convert an item of `values` to a value that the caller may change, or to an Unreadable."""
        return ValueDecoder(self._calls.codec).decode(key, kept.data) if isinstance(kept, _Encoded) else kept

    def is_within(self, bound_s: float) -> bool:
        """Return whether the data is no older than `bound_s`. The age is recomputed only if the last known age is too
        high.
        """
        return self._proofs.now_ns() - self._fresh_ns <= bound_s * NS_PER_S or self.staleness_s <= bound_s

    def start(self, bound_s: Duration | None) -> Steps[None]:
        """Load the range. If a maximum staleness is set, also catch up with the writes made meanwhile, so that the
        first read is not refused. The callback is not called for those writes. Raises BadRequest if the maximum is
        invalid.
        """
        if bound_s is None or bound_s == inf:
            yield from self.load()
            return
        bound_s = seconds_of("max_staleness_s", bound_s, least="non-negative")
        self._check_s = min(max(bound_s / _CHECKS_PER_BOUND, limits.WATCH_PROGRESS_MS_MIN / 1000), CHECK_S)
        if self._check_s < CHECK_S:
            # The leader applies a write first. A follower must also wait for uncommitted entries before it can answer.
            self._executor.prefer_leader()
        yield from self.load()
        deadline_ns = self._executor.now_ns() + int(min(_CATCH_UP_S, self._calls.timeout_s) * NS_PER_S)
        try:
            yield from self._catch_up()
            while not self.is_within(bound_s / 2) and self._executor.now_ns() < deadline_ns:
                yield from self._catch_up()
        except Compacted:
            self._close_watch()  # `follow` gets the same error, and loads the range again
        except BaseException:
            self._close_watch()
            raise

    def _catch_up(self) -> Steps[None]:
        """Apply the next events of the watch without calling the callback, and then read the cluster's revision if that
        is due.
        """
        watcher = self._watch()
        watcher.take_s = self._check_s
        for raw in (yield from watcher.next()):
            self._apply(raw)
        watcher.take_s = CHECK_S
        yield from watcher.probe(self._check_s)

    def background_work(self) -> dict[str, Steps[None]]:
        """Return the generators that keep the mirror up to date, by the name of the thread or task that runs each."""
        work = {"vaultdb follows a mirror": self.follow()}
        if self._check_s < CHECK_S:
            work["vaultdb proves a mirror fresh"] = self.prove()
        return work

    def prove(self) -> Steps[None]:
        """Keep reading the cluster's revision, often enough to show that the mirror is within its maximum staleness,
        until the updates end.
        """
        while not self._is_ended:
            watcher = self._watcher
            if watcher is None or watcher.stream is None:
                yield SleepStep(self._check_s)
            else:
                yield from watcher.probe(self._check_s)
                if (pause_s := watcher.until_probe_s(self._check_s)) > 0:
                    yield SleepStep(pause_s)

    def load(self) -> Steps[Event[V] | None]:
        """Load the range, and return its differences from the previous contents as an event, or None if there are
        none.
        """
        started_ns, cluster = self._proofs.now_ns(), ClusterIdentity()
        revision, rows = yield from read_range(self._executor, self._range, self._calls.timeout_s, cluster)
        decoder = ValueDecoder(self._calls.codec)
        decoded = {key: decoder.decode(key, data) for key, data, _ in rows}
        values = {key: _to_keep(decoded[key], data) for key, data, _ in rows}
        deleted = frozenset(self.values.keys() - values.keys())
        changes: dict[str, V | None] = dict.fromkeys(deleted)
        changes |= {key: decoded[key] for key, kept in values.items() if self._is_new(key, kept)}
        with self.lock:
            self.values, self.revision, self._fresh_ns, self._cluster = values, revision, started_ns, cluster
        self._wake_waiters()
        _warn(decoder.errors)
        return separate_unreadable(Event(revision, changes, deleted)) if changes else None

    def _is_new(self, key: str, value: V | _Encoded) -> bool:
        try:
            return key not in self.values or bool(self.values[key] != value)
        except Exception:  # noqa: BLE001 - The comparison of a program's own type may raise anything.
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
                    self.is_within(CHECK_S)  # uses a recent proof before newer ones displace it
                    for raw in (yield from self._watch().next()):
                        event = self._apply(raw)
                        if raw.changes:
                            yield from self._notify(event)
                except Compacted:
                    self._close_watch()
                    is_behind = True
                except VaultError as error:
                    if error.retry_after_s is None:
                        raise
                    self._close_watch()
                    yield SleepStep(BACKOFF_S_MAX)
        except GeneratorExit:
            raise
        except VaultError as error:
            self.error = error
        except BaseException as error:
            self.error = self.error or Lost(f"the mirror is no longer updated because of {error!r}")
            raise
        finally:
            self.end()

    def end(self) -> None:
        """Close the watch, and wake the calls of `wait`, because no further change will be applied."""
        self._is_ended = True
        self._close_watch()
        self._wake_waiters()

    def _watch(self) -> ResumingWatcher:
        if self._watcher is None:
            progress_ms = min(round(1000 * self._check_s), _PROGRESS_MS_MAX)
            watch = WatchRequest(self._range, self.revision + 1, progress_ms=progress_ms)
            self._watcher = ResumingWatcher(self._executor, watch, self._calls.timeout_s, self._cluster)
        return self._watcher

    def _close_watch(self) -> None:
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            watcher.close()

    def _apply(self, raw: RawEvent) -> Event[V]:
        event = self._calls.event(raw)
        with self.lock:
            for key, data in raw.changes:
                if data is None:
                    self.values.pop(key, None)
                else:
                    self.values[key] = _to_keep(event.unreadable.get(key) or event.changes[key], data)
            self.revision = event.revision  # last, because readers derive the age of the values from it
        if self._waiters:
            self._wake_waiters()
        if event.unreadable:
            _warn([*event.unreadable.values()])
        return event

    @contextmanager
    def waiting(self, revision: int, timeout_s: Duration | None, wake: Callable[[], object]) -> Iterator[float]:
        """Register a caller that waits for the mirror to reach `revision`. `wake` is called once the mirror has reached
        it, or has stopped updating.

        The context manager yields the timeout in seconds, and the `with` block must wait for `wake` for at most that
        long. Raises TooStale or Lost afterwards if the revision was not reached.
        """
        if isinstance(revision, bool):
            raise BadRequest(
                f"expected a revision number, not {revision}; if this is the result of delete(), delete the key with"
                " txn() instead, which returns a revision"
            )
        revision = integer_of("revision must be the integer that a write returned", revision, least=0)
        if timeout_s is None:
            timeout_s = self._calls.timeout_s
        timeout_s = seconds_of("timeout_s", timeout_s, least="non-negative")
        if self.revision < revision and self._notifier is not None and self._notifier is self._current():
            raise BadRequest(
                "an on_change callback cannot wait for its own mirror, because the mirror is not updated until the"
                " callback returns"
            )
        if self.revision < revision:
            self._executor.check_may_wait("wait()", self.lock)
        self._waiters[wake] = revision
        try:
            self._wake_waiters()
            yield timeout_s
        finally:
            self._waiters.pop(wake, None)
        if self.revision < revision:
            if self._is_ended:
                raise self.error or Lost(f"the mirror was closed before it reached revision {revision}")
            raise TooStale(
                f"the mirror did not reach revision {revision} within {timeout_s:g} s; it is still at {self.revision}"
            )

    def _wake_waiters(self) -> None:
        for wake, revision in self._waiters.copy().items():
            if revision <= self.revision or self._is_ended:
                wake()
                self._waiters.pop(wake, None)

    def _notify(self, event: Event[V]) -> Steps[None]:
        if self._on_change is None:
            return
        self._notifier = self._current()
        try:
            yield from callbacks.call(self._on_change, event)
        except GeneratorExit:
            raise
        except BaseException as error:
            self.error = Lost(f"the mirror is no longer updated, because its callback raised {error!r}")
            # A VaultError of the callback must not be mistaken for one of the watch.
            raise RuntimeError(str(self.error)) from error
        finally:
            self._notifier = None


def _warn(errors: Sequence[Unreadable]) -> None:
    if errors:
        retry_log.warn("%s; reading it from the mirror fails until it is replaced", combined_error(errors))


class Mirror(Mapping[str, V]):
    """A read-only dictionary of the keys in a range. Reading it costs no request, and changing a value that it has
    returned does not affect it. Each iteration over `items()` or `values()` sees a single revision.

    Reading a value that the codec cannot decode raises Unreadable, until its key is replaced or deleted. Every read
    raises TooStale if the mirror is older than its bound, and Lost after an exception of the callback or a fork.
    """

    def __init__(self, state: MirrorState[V], stop: Callable[[], object], max_staleness_s: Duration | None) -> None:
        self._state = state
        self._stop = stop
        bound_s = max_staleness_s.total_seconds() if isinstance(max_staleness_s, timedelta) else max_staleness_s
        self._max_staleness_s = None if bound_s is None else float(bound_s)
        self._process = forks.process()
        self._must_warn = False
        """Whether the mirror has been closed, and has not been read since."""

    def __getitem__(self, key: str) -> V:
        value = self._state.decoded(key, self._checked().values[key])
        if isinstance(value, Unreadable):
            raise combined_error([value])
        return value

    def __contains__(self, key: object) -> bool:
        return key in self._checked().values

    def __iter__(self) -> Iterator[str]:
        state = self._checked()
        with state.lock:
            keys = list(state.values)
        return (key for key in keys if key in state.values)

    def items(self) -> ItemsView[str, V]:
        """Return a view of the keys and their values."""
        return _Items(self)

    def values(self) -> ValuesView[V]:
        """Return a view of the values."""
        return _Values(self)

    def __len__(self) -> int:
        return len(self._checked().values)

    def __repr__(self) -> str:
        return f"<Mirror of {len(self._state.values)} keys at revision {self.revision}>"

    @property
    def revision(self) -> int:
        """The revision up to which the mirror has applied all changes."""
        return self._state.revision

    @property
    def staleness_s(self) -> float:
        """An upper bound on the age of the data: every write that was committed longer ago than this is included."""
        return self._state.staleness_s

    def snapshot(self) -> Snapshot[V]:
        """Return a copy of the data at one revision. In contrast, keys that are read one by one may come from different
        revisions.

        Raises Unreadable, with the copy as its `result`, if a value cannot be decoded.
        """
        snapshot = self._copy()
        if errors := [value for value in snapshot.values.values() if isinstance(value, Unreadable)]:
            raise combined_error(errors, snapshot)
        return snapshot

    def wait(self, revision: int, *, timeout_s: Duration | None = None) -> None:
        """Wait until the mirror includes the write that returned `revision`: `mirror.wait(client.put(key, value))`.

        Raises TooStale after `timeout_s`, which defaults to that of the client, and Lost if the mirror is closed first.
        """
        reached = ThreadEvent()
        with self._followed().waiting(revision, timeout_s, reached.set) as seconds:
            reached.wait(seconds)

    def close(self) -> None:
        """Stop updating the mirror. It can still be read, but the next read logs a warning."""
        self._must_warn = True
        self._stop()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def __del__(self) -> None:
        if hasattr(self, "_stop"):
            self._stop()

    def __copy__(self) -> Self:
        """Return a view of this mirror, which keeps it from being garbage-collected and cannot stop it."""
        view = object.__new__(type(self))
        view.__dict__ = self.__dict__ | {"_stop": lambda: self}
        return view

    def __reduce__(self) -> NoReturn:
        raise TypeError("a mirror cannot be deep-copied or pickled; use snapshot() for a copy of the data")

    def _copy(self) -> Snapshot[V]:
        state = self._checked()
        with state.lock:
            revision, values = state.revision, state.values.copy()
        return Snapshot(revision, {key: state.decoded(key, kept) for key, kept in values.items()})

    def _followed(self) -> MirrorState[V]:
        if self._state.error is not None:
            raise self._state.error
        if self._process != forks.process():
            raise Lost("a mirror cannot be used after a fork; create a new one in the child process")
        return self._state

    def _checked(self) -> MirrorState[V]:
        state = self._followed()
        if self._must_warn:
            self._must_warn = False
            retry_log.warn("%r is closed and no longer updated, so its values may be out of date", self)
        if self._max_staleness_s is not None and not state.is_within(self._max_staleness_s):
            raise TooStale(
                f"the mirror may be {state.staleness_s:.3f} s out of date, which exceeds its max_staleness_s of "
                f"{self._max_staleness_s}"
            )
        return state


class _Items(ItemsView[str, V]):
    """Iterates over a copy of a mirror, because a key could be deleted between listing it and looking it up."""

    _mapping: Mirror[V]

    def __iter__(self) -> Iterator[tuple[str, V]]:
        for key, value in self._mapping._copy().values.items():
            if isinstance(value, Unreadable):
                raise combined_error([value])
            yield key, value


class _Values(ValuesView[V]):
    _mapping: Mirror[V]

    def __iter__(self) -> Iterator[V]:
        return (value for _, value in self._mapping.items())

    def __contains__(self, value: object) -> bool:
        return value in list(self)


class AsyncMirror(Mirror[V]):
    """The mirror of an AsyncClient. It is read like any mirror, and only `wait` is awaited."""

    async def wait(self, revision: int, *, timeout_s: Duration | None = None) -> None:  # type: ignore[override]
        """Wait until the mirror includes the write that returned `revision`. Raises the errors of `Mirror.wait`."""
        from vaultdb.client._core.runtime.event_loops import (
            LoopEvent,  # Programs with a blocking client do not load asyncio.
        )

        reached = LoopEvent()
        with self._followed().waiting(revision, timeout_s, reached.set) as seconds:
            await reached.wait(seconds)
