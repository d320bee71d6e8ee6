"""Serves HistoryQuery: it chooses a search for each query about an earlier revision, and runs it a little at a time.

The queries take turns, one short step at a time, so even the longest history does not delay other requests. Each query
reads its own snapshot of the database, so it still sees rows that are trimmed meanwhile.
"""

from __future__ import annotations

from collections import deque
from functools import partial
from typing import NamedTuple

from vaultdb.kv.machine import Versioned
from vaultdb.kv.store import REVISION_FIELD, VALUE_FIELD, binding_of, bound_value, is_collection
from vaultdb.storage.db import purge
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.iterators import DatabaseView
from vaultdb.storage.history.change_search import ChangeSearch
from vaultdb.storage.history.key_history import KeyHistory
from vaultdb.storage.history.range_search import RangeSearch
from vaultdb.storage.history.read_ahead import ReadAhead
from vaultdb.storage.history.retained_search import RetainedRangeSearch, RetainedValueSearch, RetainedVersionsSearch
from vaultdb.storage.history.search import (
    DiffSearch,
    HistorySearch,
    RecordedTimes,
    ValueSearch,
    VersionsSearch,
)
from vaultdb.storage.history.time_search import TimeSearch
from vaultdb.wire import ipc
from vaultdb.wire.history import PurgeRecord, SearchResult
from vaultdb.wire.ipc import HistoryQuery

QUERIES_MAX = 16
"""The most queries that may run at once. Each keeps a snapshot of the database open."""


class _RunningQuery(NamedTuple):
    query: HistoryQuery
    search: HistorySearch
    view: DatabaseView
    oldest: int


class HistoryReader:
    """Runs history queries. It reads from RocksDB, so call it only when all applied entries have been written there."""

    def __init__(self, engine: Engine, reply: ipc.Send) -> None:
        self._engine = engine
        self._reply = reply
        self._running: deque[_RunningQuery] = deque()
        self._waiting: list[HistoryQuery] = []
        """The queries that wait for a purge to finish."""
        self._read_ahead = ReadAhead()

    @property
    def busy(self) -> bool:
        """Whether there is work that can be done right away."""
        return bool(self._running or self._waiting) and not self._engine.purges

    def begin(self, query: HistoryQuery) -> None:
        """Start a query whose `min_index` and `min_revision` have been applied."""
        current, oldest = self._engine.position().revision, self._engine.history.extent.oldest
        until = current if query.until < 0 else query.until
        if len(self._running) + len(self._waiting) >= QUERIES_MAX:
            self._refuse(query, is_busy=True)
            return
        if self._engine.purges:
            self._waiting.append(query)
            return
        view = self._engine.view_with_history()
        retained = KeyHistory(view) if self._engine.retention.prefixes else None
        if query.kind == ipc.REVISION_AT_TIME:
            times = TimeSearch(self._engine, view, query, until, retained)
            self._running.append(_RunningQuery(query, times, view, oldest))
            return
        if query.kind == ipc.CHANGE_LIST and query.revision <= until <= current:
            self._running.append(_RunningQuery(query, ChangeSearch(self._engine, view, query, until), view, oldest))
            return
        since = None if retained is None else retained.complete_since(query.start, query.end)
        first = oldest if since is None else min(oldest, since + 1)
        for revision in (query.revision, until):
            gap = None if retained is None else retained.gap(revision)
            if gap is not None and revision < gap.restored_revision:
                first = max(first, gap.restored_revision + 1)
        if query.kind == ipc.CHANGE_LIST or 0 <= query.revision < first - 1 or max(query.revision, until) > current:
            view.close()
            self._refuse(query, oldest=first)
            return
        search = (
            None if retained is None or since is None else self._retained_search(retained, since, query, until, view)
        )
        if search is None:
            search = self._search(query, until, view, retained, since)
        self._running.append(_RunningQuery(query, search, view, first))

    def _search(
        self, query: HistoryQuery, until: int, view: DatabaseView, retained: KeyHistory | None, since: int | None
    ) -> HistorySearch:
        """Return a search in the event history. `retained` supplies the values that are older than the history."""
        read_retained = None if retained is None else retained.state_if_retained
        arguments = (view, query, until, self._engine.history.extent.oldest, self._read_current)
        match query.kind:
            case ipc.VALUE:
                return ValueSearch(*arguments)
            case ipc.VERSIONS:
                return VersionsSearch(
                    *arguments, None if retained is None or since is None else retained.state_at(query.start, since)
                )
        page = partial(RangeSearch if query.kind == ipc.KEYS else DiffSearch, *arguments, read_retained)
        return self._read_ahead.search(*arguments, lambda known: page(known=known))

    def _retained_search(
        self, retained: KeyHistory, since: int, query: HistoryQuery, until: int, view: DatabaseView
    ) -> HistorySearch | None:
        """Return a search in the changes that retention rules keep, or None if the event history should be searched
        instead.

        The retained changes are used if they reach further back or are faster to search. They do not always reach
        further, because a rule that limits the number of changes may keep less than the event history does.
        """
        oldest = self._engine.history.extent.oldest
        match query.kind:
            case ipc.VALUE if since <= query.revision:
                value = RetainedValueSearch(retained, query)
                return value if value.is_known or query.revision < oldest - 1 else None
            case ipc.VERSIONS if since < oldest:
                versions = RetainedVersionsSearch(retained, query, view)
                return versions if versions.unknown_until < oldest else None
            case ipc.KEYS if query.revision < oldest - 1:
                return RetainedRangeSearch(retained, query, None, self._read_current)
            case ipc.DIFFERENCES if query.revision < oldest - 1:
                return RetainedRangeSearch(retained, query, until, self._read_current)
        return None

    def sweep(self, now_ns: int) -> None:
        """Drop what has timed out, and make queries wait for a new purge. Call this before any work on that purge."""
        if self._engine.purges:
            self._postpone(now_ns)
        self._read_ahead.expire(now_ns)

    def advance(self, now_ns: int) -> None:
        """Do one step of the next running query. A query whose deadline has passed is dropped."""
        self.sweep(now_ns)
        waiting, self._waiting = self._waiting, []
        for query in waiting:
            self.begin(query)
        if not self._running:
            return
        running = self._running.popleft()
        is_expired = running.query.deadline_ns <= now_ns
        if not is_expired and not running.search.advance():
            self._running.append(running)
            return
        if not is_expired:
            self._finish(*running)
        running.view.close()

    def _finish(self, query: HistoryQuery, search: HistorySearch, view: DatabaseView, oldest: int) -> None:
        if isinstance(search, VersionsSearch | RetainedVersionsSearch):
            oldest = max(oldest, search.complete_from + 1)
        elif isinstance(search, ChangeSearch):
            oldest = search.oldest
        records = purge.read_records(view, query.start) if query.kind in (ipc.VALUE, ipc.VERSIONS) else []
        times = RecordedTimes(view)
        purges = [
            PurgeRecord(revision, times.recorded_ms(revision, clock_ms), author)
            for revision, clock_ms, author in records
        ]
        applied_index, revision, _ = view.position
        self._reply(
            ipc.HistoryReply(query.instance_id, query.batch, applied_index, revision, oldest, search.result, purges)
        )

    def _postpone(self, now_ns: int) -> None:
        """Make all queries wait for the purge and then start again, because their snapshots contain the values that are
        being erased.
        """
        queries = [*self._waiting, *(running.query for running in self._running)]
        self.close()
        self._waiting = [query for query in queries if query.deadline_ns > now_ns]

    def close(self) -> None:
        """Release the database snapshots of the running queries, which are never answered."""
        while self._running:
            self._running.pop().view.close()
        self._read_ahead = ReadAhead()

    def _read_current(self, key: bytes) -> Versioned | None:
        """Return a key's value. The history shows a collection as its summary, without the root."""
        (found,) = self._engine.read([key])
        if found is None or not is_collection(found):
            return found
        return bound_value(found[VALUE_FIELD], found[REVISION_FIELD], binding_of(found))

    def _refuse(self, query: HistoryQuery, *, oldest: int = 0, is_busy: bool = False) -> None:
        """Reply without a result, because too many queries are running, or the revision is too old or too new."""
        applied_index, revision, _ = self._engine.position()
        self._reply(
            ipc.HistoryReply(
                query.instance_id, query.batch, applied_index, revision, oldest, SearchResult(), [], is_busy
            )
        )
