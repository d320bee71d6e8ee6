"""Removes the changes that the rules of retention no longer keep, in one pass over them and in slices.

A question may come between any two slices, and so may a crash. It is answered with the last row at or before its
revision, so there must never be a hole among the rows of a key: they go all at once, or the oldest first.
"""

from __future__ import annotations

import contextlib
from bisect import bisect_left
from collections.abc import Iterator
from itertools import chain

from vaultdb import limits
from vaultdb.kv.retention import Rule, ranges
from vaultdb.storage.engine import Engine
from vaultdb.storage.layout import (
    KEPT_END,
    MOMENTS,
    REVISION_MAX,
    kept_from,
    kept_key,
    kept_range,
    moment_key,
    parse_kept_key,
)
from vaultdb.storage.retention import Extent, is_deletion
from vaultdb.storage.walks import Row

_Range = tuple[bytes, bytes, Rule | None, int]
"""(low, high, rule, cutoff): what was before the revision `cutoff` is not kept."""


class Removing:
    """A pass over all changes that are kept under a rule with limits, or under none. After an error it cannot go on."""

    def __init__(self, engine: Engine, slice_rows: int, slice_bytes: int, first: bytes = b"") -> None:
        """The pass begins at `first`, which an earlier one has `reached`, and comes round to the rows before it."""
        self._engine = engine
        self._slice = slice_rows, slice_bytes
        self._kept = engine.retention
        self._ranges = self._find_ranges(first)
        self._low, self._high, self._cutoff = b"", b"", 0
        self._rule: Rule | None = None
        self._key = b""
        """The one that the last row belongs to."""
        self._first = self.reached = first
        """Where another pass can take over: always between two keys."""
        self._changes = 0
        """So many of it are kept so far."""
        self._going_from: bytes | None = None
        """All its changes from this row on go."""
        self._is_whole = False
        """All since the cutoff are kept."""
        self._rest: tuple[bytes, bytes] | None = None
        """Rows of one key that go, but did not end within a slice."""
        self.read_weight = self.removed = 0

    def advance(self) -> bool:
        """Do a slice. True: that was all."""
        if self._rest is not None:
            self._remove_oldest(*self._rest)
            return False
        if self._low >= self._high:
            following = next(self._ranges, None)
            if following is None:
                return True
            self._low, self._high, self._rule, self._cutoff = following
        rows, ended = self._engine.take(self._low, self._high, *self._slice)
        self.read_weight += _weight(rows)
        self._low = self._high if ended else rows[-1][0] + b"\x00"
        self._note_progress(None if ended else rows[-1][0])
        self._remove(rows if self._rule is None else self._going(rows, self._rule, ended))
        return False

    def close(self) -> None:
        """There is nothing to let go of."""

    def _note_progress(self, last_row: bytes | None) -> None:
        """`last_row`: of this slice, unless its range has ended. A pass that takes over begins that row's key again,
        but not if this one did too: one long history must not hold up all other keys.
        """
        if self._high > KEPT_END:  # the moments
            self.reached = self.reached if last_row else b""
        elif last_row is None:
            self.reached = self._high
        else:
            key, _ = parse_kept_key(last_row)
            self.reached = kept_from(key + b"\x00" if kept_from(key) == self._first else key)

    def _find_ranges(self, first: bytes) -> Iterator[_Range]:
        for low, high, rule, cutoff in self._kept_ranges():
            if first < high:
                yield max(low, first), high, rule, cutoff
        starts = [since or 0 for since in self._kept.complete.values()]
        oldest = self._kept.last_moment(min(starts)) if starts else REVISION_MAX
        yield MOMENTS, moment_key(oldest), None, 0
        for low, high, rule, cutoff in self._kept_ranges() if self._first else ():
            if low < first:
                yield low, min(high, first), rule, cutoff

    def _kept_ranges(self) -> Iterator[_Range]:
        rules = {rule.prefix: rule for rule in self._kept.rules}
        clock_ms = self._engine.position().clock_ms
        for start, end, prefix in ranges({*rules, limits.MESSAGE_PREFIX}):
            if prefix is None or prefix.startswith(limits.MESSAGE_PREFIX):  # release 0.2.0 kept messages
                yield *kept_range(start, end), None, 0
                continue
            rule = rules[prefix]
            if rule.age_ms:
                self._kept.is_complete(prefix, self._kept.revision_at(clock_ms - rule.age_ms))
            if rule.age_ms or rule.count:
                yield *kept_range(start, end), rule, self._kept.complete[prefix] or 0

    def _going(self, rows: list[Row], rule: Rule, ended: bool) -> list[Row]:
        """Those of the rows that go now. Decides where the pass goes on."""
        going = []
        at = 0
        while at < len(rows):
            if self._goes(rows[at], rule):
                going.append(rows[at])
            at += 1
            if self._going_from is None and not rule.count:  # all that came after the cutoff stay
                old = kept_key(self._key, self._cutoff)
                at, self._low = bisect_left(rows, (old,), at), max(self._low, old)
        if ended or self._going_from is None:
            return going
        marker = kept_key(self._key, 0)
        self._low = marker + b"\x00"
        self._rest = self._going_from, self._low if self._is_whole else marker
        return going[: bisect_left(going, (self._going_from,))]

    def _goes(self, row: Row, rule: Rule) -> bool:
        """Whether this row is removed. The last change of each key comes first."""
        key, revision = parse_kept_key(row[0])
        if key != self._key:
            self._key, self._changes, self._going_from, self._is_whole = key, 0, None, False
        if revision == 0:
            return self._is_whole
        if self._going_from is not None:
            return True
        if self._changes == rule.count > 0:
            self._going_from = row[0]
            self._kept.forget_before(key)
            return True
        self._changes += 1
        if revision > self._cutoff:
            return False
        # It is what the key was at the cutoff. Without a row, there was no such key.
        goes = is_deletion(row[1])
        self._going_from, self._is_whole = row[0] if goes else row[0] + b"\x00", True
        return goes

    def _remove_oldest(self, low: bytes, high: bytes) -> None:
        with contextlib.closing(self._engine.view_with_history()) as view:
            rows, ended = view.take(low, high, *self._slice, reverse=True)
        self.read_weight += _weight(rows)
        self._remove(rows)
        self._rest = None if ended else (low, rows[-1][0])

    def _remove(self, rows: list[Row]) -> None:
        self._kept.replace(rows)
        self.removed += len(rows)


def _weight(rows: list[Row]) -> int:
    return Extent(len(rows), sum(map(len, chain.from_iterable(rows)))).weight
