"""Searches for what keys under a rule of retention were: they have an index (key_history.py), which may go back further
than the history.
"""

from __future__ import annotations

from typing import Any

from vaultdb.storage.key_history import KeyHistory
from vaultdb.storage.past import ANSWER_BYTES_MAX, Present, Question, State, Times
from vaultdb.storage.walks import View

_SLICE_KEYS = 50
_ROW_FRAMING_BYTES = 16


class KeptValue:
    def __init__(self, kept: KeyHistory, question: Question) -> None:
        state = kept.at(question.start, question.revision)
        self.rows: list[Any] = [[question.start, state, None]]
        self.next: Any = None
        self.is_known = type(state) is not int

    def advance(self) -> bool:
        return True


class KeptVersions:
    def __init__(self, kept: KeyHistory, question: Question, view: View) -> None:
        times = Times(view)
        last = view.position.revision if question.revision < 0 else question.revision
        changes, is_all = kept.changes(question.start, last, question.rows_max, ANSWER_BYTES_MAX)
        self.rows: list[Any] = [
            [revision, clock_ms, value, times.of(revision, clock_ms) if clock_ms else 0, by]
            for revision, clock_ms, value, by in changes
        ]
        before = changes[-1].revision - 1 if changes else last
        is_cut = type(kept.at(question.start, before)) is int
        self.next: Any = None if is_all or is_cut or not changes else before
        self.known_from = before + 1 if changes and is_cut else 0
        """The revision of the last row, if the change before it was removed or erased."""
        self.unknown_until = before if is_cut else -1
        """The rule has dropped the key's changes up to this revision; -1 if the rows end for another reason."""

    def advance(self) -> bool:
        return True


class KeptRange:
    """The keys that there were at `revision`, or those that were not the same at `until`."""

    def __init__(self, kept: KeyHistory, question: Question, until: int | None, present: Present) -> None:
        """`until` is None if the keys are wanted, and not the differences."""
        self.rows: list[Any] = []
        self.next: Any = None
        self._kept = kept
        self._question = question
        self._until = until
        self._present = present
        self._start = question.start
        self._bytes = 0

    def advance(self) -> bool:
        span = self._start, self._question.end
        found, rest = self._kept.keys(*span, self._question.revision, _SLICE_KEYS)
        before = dict(found)
        after = {} if self._until is None else dict(self._kept.keys(*span, self._until, _SLICE_KEYS)[0])
        for key in sorted(before.keys() | after.keys()):
            row = self._key(key, before[key]) if self._until is None else self._difference(key, before, after)
            if row is None:
                continue
            if type(row) is int:
                self.rows, self.next = [], row
                return True
            self._bytes += _ROW_FRAMING_BYTES + len(key)
            self._bytes += sum(len(state[0]) for state in (before.get(key), after.get(key)) if type(state) is list)
            if len(self.rows) == self._question.rows_max or (self.rows and self._bytes > ANSWER_BYTES_MAX):
                self.next = key
                return True
            self.rows.append(row)
        if rest is None:
            return True
        self._start = rest
        return False

    @staticmethod
    def _key(key: bytes, state: State) -> list[Any] | int | None:
        return [key, *state] if type(state) is list else state

    def _difference(self, key: bytes, before: dict[bytes, State], after: dict[bytes, State]) -> list[Any] | None:
        earlier, later = before.get(key), after.get(key)
        if earlier == later and type(later) is not int:
            return None
        if type(later) is list and (present := self._present(key)) is not None and present[1] == later[1]:
            later = [*present]
        return [key, earlier, later]
