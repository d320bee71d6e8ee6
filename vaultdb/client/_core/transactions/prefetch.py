"""Reads many keys and ranges at one revision, however often they change. This module does no I/O.

Each range is scanned at its own revision, and one transaction then reads all keys. The changes up to the revision of
that transaction bring the ranges up to date. Going forwards needs only the newest history. In contrast, a read at an
earlier revision needs each changed key's previous write, which a node may have discarded long ago.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.requests import Get, KeyRange, KeyState, ScanPage, Txn
from vaultdb.client._core.revisions.history import HistoryCalls
from vaultdb.client._core.sending.executor import RequestExecutor
from vaultdb.client._core.steps import Steps
from vaultdb.client.codecs import BYTES
from vaultdb.errors import BadRequest, Compacted, Forbidden, NotFound, TooLarge

Row = tuple[str, bytes, int]
MISSING = KeyState(None, 0)

_SPARE_ROWS = 100
"""A scan with a limit reads this many more keys, because its first ones may be deleted meanwhile."""
_AFTER_ALL = b"\xff" * (limits.KEY_BYTES_MAX + 1)


def encoded(key: str) -> bytes:
    return key.encode(errors="surrogateescape")


def _bounds(span: KeyRange) -> tuple[bytes, bytes]:
    if span.prefix is not None:
        return encoded(span.prefix), encoded(span.prefix) + _AFTER_ALL
    return encoded(span.start), encoded(span.end) or _AFTER_ALL


class _Range(NamedTuple):
    """The states of all keys from `low` up to but not including `high`."""

    low: bytes
    high: bytes
    states: dict[str, KeyState]


class Prefetched:
    """A part of the store as of `revision`."""

    def __init__(self, revision: int, keys: dict[str, KeyState], ranges: list[_Range]) -> None:
        self.revision = revision
        self._keys = keys
        self._ranges = ranges

    def get(self, key: str) -> KeyState | None:
        """Return the state of a key, or None if it is not known."""
        covering = (states.get(key, MISSING) for low, high, states in self._ranges if low <= encoded(key) < high)
        return self._keys.get(key) or next(covering, None)

    def scan(self, page: ScanPage) -> list[Row] | None:
        """Return the result of a scan, or None if it is not known."""
        start, end = _bounds(page.range)
        for low, high, states in self._ranges:
            if low < end <= high if page.reverse else low <= start < high:
                rows = [
                    (key, value, revision)
                    for key, (value, revision) in states.items()
                    if value is not None and max(start, low) <= encoded(key) < min(end, high)
                ]
                if (low <= start and end <= high) or (page.limit and len(rows) >= page.limit):
                    return sorted(rows, key=lambda row: encoded(row[0]), reverse=page.reverse)[: page.limit]
        return None


def prefetch(
    executor: RequestExecutor,
    left_s: Callable[[], float],
    scan: Callable[[ScanPage], Steps[tuple[int, list[Row]]]],
    keys: Sequence[str],
    pages: Sequence[ScanPage],
    revision: int,
) -> Steps[Prefetched]:
    """Read `keys` and `pages` at `revision` or a later one. Whatever cannot be read at that revision is left out."""
    scanned = []
    for page in pages:
        limit = page.limit and page.limit + _SPARE_ROWS
        try:
            revision, rows = yield from scan(page._replace(limit=limit))
        except Forbidden:  # The range may be wider than the function's own reads.
            continue
        low, high = _bounds(page.range)
        if len(rows) == limit:
            low, high = (encoded(rows[-1][0]), high) if page.reverse else (low, encoded(rows[-1][0]))
        scanned.append((page.range, revision, _Range(low, high, {row[0]: KeyState(*row[1:]) for row in rows})))
    states: dict[str, KeyState] = {}
    if keys:
        with suppress(TooLarge):
            reply: Any = yield from executor.read(Txn((), [*map(Get, keys)]), left_s())
            revision, states = reply.revision, dict(zip(keys, reply.result.results, strict=True))
    ranges = []
    for span, since, found in scanned:
        with suppress(Compacted, BadRequest, NotFound):  # The first releases cannot list changes.
            calls = ClientCalls(executor, BYTES, timeout_s=left_s())
            if since == revision or (yield from _update(calls, span, since, revision, found.states)):
                ranges.append(found)
    return Prefetched(revision, states, ranges)


def _update(
    calls: ClientCalls[bytes], span: KeyRange, since: int, until: int, states: dict[str, KeyState]
) -> Steps[bool]:
    """Apply the changes after `since` and up to `until` to `states`. Return whether the history had all of them."""
    changes = HistoryCalls(calls).changes(span, since + 1, until, None)
    while not changes.is_exhausted:
        for change in (yield from changes.next()):
            if change.purged:
                return False
            states[change.key] = MISSING if change.deleted else KeyState(change.value, change.revision)
    return changes.missing_before is None
