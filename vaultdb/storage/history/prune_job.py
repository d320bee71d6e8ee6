"""Removes the changes that retention rules no longer keep, a limited number at a time.

A query or a crash may come between any two of these removals. A query is answered from the last change at or before its
revision, so the stored changes of a key must never have a hole. They are removed all at once, or oldest first.
"""

from __future__ import annotations

import contextlib
from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain

from vaultdb import limits
from vaultdb.kv.encoding.retention import PrefixRule, prefix_ranges
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.iterators import RawRow, key_after
from vaultdb.storage.db.layout import (
    RETAINED_END,
    REVISION_MAX,
    TIME_SAMPLES,
    parse_retained_key,
    retained_key,
    retained_range,
    retained_start,
    time_sample_key,
)
from vaultdb.storage.db.retention import RetainedExtent, is_deletion

_Range = tuple[bytes, bytes, PrefixRule | None, int]
"""A range of RocksDB keys to prune, as (low, high, rule, cutoff). `rule` is the retention rule for the range, or None
if everything in it is to be removed. `cutoff` is the oldest revision that must remain readable.
"""


class PruneJob:
    """One pass that removes the retained changes that exceed the limits of their rule, or whose rule was removed. It
    cannot continue after an error.
    """

    def __init__(self, engine: Engine, first: bytes = b"") -> None:
        """Prepare a pass that starts at the RocksDB key `first`, where an earlier pass was interrupted. After the last
        key, it wraps around to the keys before `first`.
        """
        self._engine = engine
        self._retention = engine.retention
        self._ranges = self._find_ranges(first)
        self._low, self._high, self._cutoff = b"", b"", 0
        self._rule: PrefixRule | None = None
        self._key = b""
        """The data key whose change was examined last."""
        self._first = self.resume_key = first
        """The RocksDB key from which a new job can continue if this one is abandoned. It never lies in the middle of
        the changes of one data key.
        """
        self._changes = 0
        """The number of the current key's changes that are kept so far."""
        self._remove_from: bytes | None = None
        """The RocksDB key from which on the current key's changes are removed, or None as long as all of them are
        kept.
        """
        self._reached_cutoff = False
        """Whether the current key's changes have been kept all the way back to `_cutoff`, the oldest revision that its
        rule retains.
        """
        self._pending_range: tuple[bytes, bytes] | None = None
        """The RocksDB key range of one key's changes that must be removed, but that were too many for one call of
        `advance`. None if there is no such range.
        """
        self.read_weight = self.removed = 0

    def advance(self) -> bool:
        """Prune a limited number of retained changes, and return whether the job is finished."""
        if self._pending_range is not None:
            self._remove_oldest(*self._pending_range)
            return False
        if self._low >= self._high:
            following = next(self._ranges, None)
            if following is None:
                return True
            self._low, self._high, self._rule, self._cutoff = following
        rows, ended = self._engine.take(self._low, self._high, limits.STEP_ROWS, limits.STEP_BYTES)
        self.read_weight += _weight(rows)
        self._low = self._high if ended else key_after(rows)
        self._note_progress(None if ended else rows[-1][0])
        self._remove(rows if self._rule is None else self._select_removals(rows, self._rule, ended))
        return False

    def close(self) -> None:
        """Do nothing: the job holds no resources."""

    def _note_progress(self, last_row: bytes | None) -> None:
        """Update `resume_key`, the position from which a new job continues if this job is abandoned. `last_row` is the
        last RocksDB key that was read, or None if the current range has ended.

        The new job normally starts over with the client key whose changes were being read. If this job started with
        that same key, the new job skips it, so that one key with a long history cannot hold up all others.
        """
        if self._high > RETAINED_END:  # the time samples
            self.resume_key = self.resume_key if last_row else b""
        elif last_row is None:
            self.resume_key = self._high
        else:
            key, _ = parse_retained_key(last_row)
            self.resume_key = retained_start(key + b"\x00" if retained_start(key) == self._first else key)

    def _find_ranges(self, first: bytes) -> Iterator[_Range]:
        for low, high, rule, cutoff in self._retained_ranges():
            if first < high:
                yield max(low, first), high, rule, cutoff
        starts = [since or 0 for since in self._retention.complete.values()]
        oldest = self._retention.last_sampled_revision(min(starts)) if starts else REVISION_MAX
        yield TIME_SAMPLES, time_sample_key(oldest), None, 0
        for low, high, rule, cutoff in self._retained_ranges() if self._first else ():
            if low < first:
                yield low, min(high, first), rule, cutoff

    def _retained_ranges(self) -> Iterator[_Range]:
        rules = {rule.prefix: rule for rule in self._retention.rules}
        clock_ms = self._engine.position().clock_ms
        for start, end, prefix in prefix_ranges({*rules, limits.MESSAGE_PREFIX}):
            if prefix is None or prefix.startswith(limits.MESSAGE_PREFIX):  # release 0.2.0 retained messages
                yield *retained_range(start, end), None, 0
                continue
            rule = rules[prefix]
            if rule.age_ms:
                self._retention.mark_complete(prefix, self._retention.revision_at(clock_ms - rule.age_ms))
            if rule.age_ms or rule.count:
                yield *retained_range(start, end), rule, self._retention.complete[prefix] or 0

    def _select_removals(self, rows: list[RawRow], rule: PrefixRule, ended: bool) -> list[RawRow]:
        """Return those of the retained changes in `rows` that can be removed now, and set the position at which the
        pass continues.
        """
        removals = []
        at = 0
        while at < len(rows):
            if self._should_remove(rows[at], rule):
                removals.append(rows[at])
            at += 1
            if self._remove_from is None and not rule.count:  # all changes after the cutoff are kept
                old = retained_key(self._key, self._cutoff)
                at, self._low = bisect_left(rows, (old,), at), max(self._low, old)
        if ended or self._remove_from is None:
            return removals
        marker = retained_key(self._key, 0)
        self._low = marker + b"\x00"
        self._pending_range = self._remove_from, self._low if self._reached_cutoff else marker
        return removals[: bisect_left(removals, (self._remove_from,))]

    def _should_remove(self, row: RawRow, rule: PrefixRule) -> bool:
        """Return whether to remove the retained change `row`. The changes of a key must be passed newest first."""
        row_key, packed = row
        key, revision = parse_retained_key(row_key)
        if key != self._key:
            self._key, self._changes, self._remove_from, self._reached_cutoff = key, 0, None, False
        if revision == 0:
            return self._reached_cutoff
        if self._remove_from is not None:
            return True
        if self._changes == rule.count > 0:
            self._remove_from = row_key
            self._retention.mark_truncated(key, revision)
            return True
        self._changes += 1
        if revision > self._cutoff:
            return False
        # This row is the key's state at the cutoff. A deletion can go, because no row also means no key.
        should_remove = is_deletion(packed)
        self._remove_from, self._reached_cutoff = row_key if should_remove else row_key + b"\x00", True
        return should_remove

    def _remove_oldest(self, low: bytes, high: bytes) -> None:
        with contextlib.closing(self._engine.view_with_history()) as view:
            rows, ended = view.take(low, high, limits.STEP_ROWS, limits.STEP_BYTES, reverse=True)
        self.read_weight += _weight(rows)
        self._remove(rows)
        self._pending_range = None if ended else (low, rows[-1][0])

    def _remove(self, rows: list[RawRow]) -> None:
        self._retention.replace(rows)
        self.removed += len(rows)


def _weight(rows: list[RawRow]) -> int:
    return RetainedExtent(len(rows), sum(map(len, chain.from_iterable(rows)))).weight
