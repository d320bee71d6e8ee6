"""The client's reads of history: the changes of a key or a range, earlier values, and diffs. This module does no
I/O.
"""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Callable, Iterable
from datetime import datetime, time
from functools import partial
from typing import Any, Generic, TypeVar

from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.decoder import ValueDecoder
from vaultdb.client._core.reading.ranges import Paginator
from vaultdb.client._core.requests import HistoryRequest, KeyRange, Read, given_keys, integer_of, key_of, read_of
from vaultdb.client._core.steps import Steps
from vaultdb.client.times import inclusive_end, resolved
from vaultdb.client.values import Change, Difference, Entry, History, Purge, Version
from vaultdb.errors import Compacted

V = TypeVar("V")

Moment = int | datetime | time | str
"""A revision, or a time, which selects the latest revision at or before it. A time without a zone is local, and one
without a date is today.
"""
_PAGE_ROWS = 1_000
"""The maximum number of results that a node returns in one page of history."""


class HistoryCalls(Generic[V]):
    """Executes one history call. An instance collects decoding errors, so it must not be reused."""

    def __init__(self, calls: ClientCalls[V], read: Read | None = None) -> None:
        self._calls = calls
        self._decoder = ValueDecoder(calls.codec)
        self._level = calls.executor.level(calls.read_level if read is None else read_of(read))
        self.bound_before: list[str] = []
        """After `diff`, the keys in its result that had a ttl or a lease in their earlier state."""
        self.strings_before: set[str] = set()
        """After `diff`, the keys in its result whose earlier values were Redis strings that look like hashes."""

    def history(self, key: str, limit: int | None, moment: Moment | None = None) -> Steps[History[V]]:
        """Return the changes of a key up to `moment`, newest first."""
        if limit is not None:
            limit = integer_of("limit must be a positive integer", limit, least=1)
        query: dict[str, str | int] = {"key": key_of(key)}
        if moment is not None:
            query |= moment_parameter(moment, "revision", "at")
        found: History[V] = History()
        while True:
            query["limit"] = _PAGE_ROWS if limit is None else min(limit - len(found), _PAGE_ROWS)
            try:
                document = yield from self._query("/history", query)
            except Compacted:
                if not found:
                    raise
                return self._decoder.checked(found)  # the rest has been discarded since the last page
            found += [self._version(key, row) for row in document["changes"]]
            purges = document.get("purges", ())  # nodes of release 0.2.0 do not list them
            found.purges = tuple(Purge(row["revision"], _time_in(row), row.get("by")) for row in purges)
            if not document["more"] or len(found) == limit:
                return self._decoder.checked(found)
            query.pop("at", None)
            query["revision"] = document["next_revision"]

    def entry(self, key: str, moment: Moment) -> Steps[Entry[V]]:
        found = yield from self.history(key, 1, moment)
        if not found or found[0].deleted:
            return Entry(key, None, 0)
        return Entry(key, found[0].value, found[0].revision)

    def pages(self, span: KeyRange, moment: Moment, limit: int | None, keys_only: bool) -> Paginator:
        return self._calls.pages(span, limit, keys_only=keys_only, at=moment_parameter(moment, "at_revision", "at"))

    def values(self, keys: Iterable[str], moment: Moment) -> Steps[dict[str, V]]:
        """Return the values that the keys had at `moment`, leaving out keys that did not exist. All values are from one
        revision. This takes one request per key.

        If `moment` is a time, a node may resolve it to a different revision for each key, because it only guarantees
        the state of the requested key. The latest of these revisions is correct for all keys.
        """
        given, states = given_keys(keys), {}
        for key in given:
            states[key] = yield from self._state(key, moment)
        latest = max((revision for revision, _ in states.values()), default=0)
        found: dict[str, V] = {}
        for key, state in states.items():
            _, values = state if state[0] == latest else (yield from self._state(key, latest))
            for value in values:
                found[given[key]] = self._decoder.decode(key, value)
        return self._decoder.checked(found)

    def _state(self, key: str, moment: Moment) -> Steps[tuple[int, list[Any]]]:
        """Return the revision that `moment` resolves to, and a list with the key's value at that revision. The list is
        empty if the key did not exist then.
        """
        pages = self.pages(KeyRange.of_key(key), moment, 1, keys_only=False)
        rows = (yield from pages.next()).rows
        return pages.revision, [value for _, value, _ in rows]

    def diff(self, span: KeyRange, begin: Moment, until: Moment | None) -> Steps[list[Difference[V]]]:
        query: dict[str, str | int] = {**moment_parameter(begin, "from_revision", "from"), "limit": _PAGE_ROWS}
        if until is not None:
            query |= moment_parameter(until, "to_revision", "to")
        query |= _range_parameters(span)
        found: list[Difference[V]] = []
        while True:
            document = yield from self._query("/diff", query)
            found += [self._difference(row) for row in document["keys"]]
            if not document["more"]:
                return self._decoder.checked(found)
            for name in ("from", "to"):
                query.pop(name, None)
                query[f"{name}_revision"] = document[f"{name}_revision"]
            query["cursor"] = document["cursor"]

    def changes(self, span: KeyRange, first: Moment | None, last: Moment | None, limit: int | None) -> ChangePages:
        if limit is not None:
            limit = integer_of("limit must be a positive integer", limit, least=1)
        query = _range_parameters(span)
        for name, moment in (("from", first), ("to", None if last is None else inclusive_end(last))):
            if moment is not None:
                query |= moment_parameter(moment, f"{name}_revision", name)
        return ChangePages(partial(self._query, "/history"), query, limit)

    def _query(self, route: str, query: dict[str, str | int]) -> Steps[Any]:
        return (yield from self._calls.read(HistoryRequest(route, dict(query), self._level))).result

    def _version(self, key: str, row: dict[str, Any]) -> Version[V]:
        deleted = "deleted" in row
        value = None if deleted else self._decoder.decode(key, _bytes_in(row, "value"))
        return Version(row["revision"], value, deleted, _time_in(row), row.get("by"), row.get("cause"))

    def _difference(self, row: dict[str, Any]) -> Difference[V]:
        key = _bytes_in(row, "key").decode(errors="surrogateescape")
        before, after = row["before"], row["after"]
        is_kept = before is None or "oldest_revision" not in before
        if "bound" in (before or ()):
            self.bound_before.append(key)
        if "redis_string" in (before or ()):
            self.strings_before.add(key)
        return Difference(
            key, self._entry(key, before) if is_kept else None, self._entry(key, after), "bound" in (after or ())
        )

    def _entry(self, key: str, state: dict[str, Any] | None) -> Entry[V]:
        if state is None:
            return Entry(key, None, 0)
        return Entry(key, self._decoder.decode(key, _bytes_in(state, "value")), state["revision"])


class ChangePages:
    """Fetches the changes of a range page by page. The first page fixes the revision at which they end."""

    def __init__(
        self, fetch: Callable[[dict[str, str | int]], Steps[Any]], query: dict[str, str | int], limit: int | None
    ) -> None:
        self._fetch = fetch
        self._query = query
        self._remaining = limit
        self.missing_before: int | None = None
        self.is_exhausted = False

    def next(self) -> Steps[list[Change[bytes]]]:
        """Fetch the next page, which may be empty."""
        document = yield from self._fetch({**self._query, "limit": min(self._remaining or _PAGE_ROWS, _PAGE_ROWS)})
        found = [_change(row) for row in document["changes"][: self._remaining]]
        remaining = None if self._remaining is None else self._remaining - len(found)
        self.missing_before = max(self.missing_before or 0, document["missing_before"] or 0) or None
        query = {name: value for name, value in self._query.items() if name not in ("from", "to")}
        last = document["to_revision"]
        self._query = query | {"from_revision": document["next_revision"], "to_revision": last, "min_revision": last}
        self._remaining, self.is_exhausted = remaining, not document["more"] or remaining == 0
        return found


def _change(row: dict[str, Any]) -> Change[bytes]:
    key, deleted = _bytes_in(row, "key").decode(errors="surrogateescape"), "deleted" in row
    purged = "purged" in row
    value = None if deleted or purged else _bytes_in(row, "value")
    return Change(key, row["revision"], value, deleted, _time_in(row), row.get("by"), row.get("cause"), purged)


def _range_parameters(span: KeyRange) -> dict[str, str | int]:
    if span.prefix is not None:
        return {"prefix": span.prefix}
    return {"start": span.start, "end": span.end} if span.end else {"start": span.start}


def moment_parameter(moment: Moment, revision: str, time: str) -> dict[str, str | int]:
    """Return the query parameter for `moment`. `revision` is the name of the parameter if `moment` is a number, and
    `time` is its name if `moment` is a time. Raises BadRequest.
    """
    moment = resolved(moment)
    if isinstance(moment, datetime):
        return {time: moment.isoformat()}
    return {revision: integer_of("expected a revision (an integer of at least 0) or a time", moment, least=0)}


def _time_in(row: dict[str, Any]) -> datetime | None:
    return datetime.fromisoformat(row["time"]) if "time" in row else None


def _bytes_in(row: dict[str, Any], name: str) -> bytes:
    """Return the bytes in the JSON field `name`, or in its `_base64` variant."""
    text: str | None = row.get(name)
    return b64decode(row[f"{name}_base64"]) if text is None else text.encode()
