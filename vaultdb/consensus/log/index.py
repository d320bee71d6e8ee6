"""The in-memory index from log positions to locations in segment files."""

from __future__ import annotations

from array import array
from collections.abc import Sequence

from vaultdb.consensus.log.format import Location
from vaultdb.errors import BrokenInvariant


class LogIndex:
    """Holds the term, kind, location and checksum of each entry after `base_index`.

    There may be millions of entries, so they are stored in arrays of machine integers, at BYTES_PER_ENTRY each. A
    segment is shorter than 4 GiB (LogSettings).

    Invariant: all columns have the same length, and entry `base_index + 1 + i` is the i-th of each.
    """

    def __init__(self) -> None:
        self.base_index = 0
        self.base_term = 0
        self._terms = array("Q")
        self._kinds = array("B")
        self._segments = array("I")
        self._offsets = array("I")
        self._lengths = array("I")
        self._crcs = array("I")

    @property
    def last_index(self) -> int:
        return self.base_index + len(self._terms)

    @property
    def last_term(self) -> int:
        return self._terms[-1] if self._terms else self.base_term

    def term(self, index: int) -> int:
        """Return the term at `index`, which may be `base_index`. Raises BrokenInvariant for an index outside the
        log.
        """
        return self.base_term if index == self.base_index else self._terms[self._position(index)]

    def locations(self, first: int, last: int, bytes_max: int) -> list[tuple[int, Location]]:
        """Return (segment number, location) for the entries from `first` to `last`.

        The list ends before its payloads would exceed `bytes_max`, but has at least one entry. Raises BrokenInvariant
        for an index outside the log.
        """
        found: list[tuple[int, Location]] = []
        size = 0
        for at in range(self._position(first), self._position(last) + 1):
            size += self._lengths[at]
            if found and size > bytes_max:
                break
            location = Location(self._terms[at], self._kinds[at], self._offsets[at], self._lengths[at], self._crcs[at])
            found.append((self._segments[at], location))
        return found

    def replace(self, first_index: int, segment: int, locations: Sequence[Location]) -> None:
        """Replace all entries from `first_index` on, which is at most one past the end, with `locations`."""
        keep = first_index - self.base_index - 1
        if keep < len(self._terms):
            for column in self._columns:
                del column[keep:]
        for term, kind, offset, length, crc in locations:
            self._terms.append(term)
            self._kinds.append(kind)
            self._segments.append(segment)
            self._offsets.append(offset)
            self._lengths.append(length)
            self._crcs.append(crc)

    def rebase(self, index: int) -> None:
        """Drop the entries up to `index`, which must be in the log."""
        base_term = self.term(index)
        for column in self._columns:
            del column[: index - self.base_index]
        self.base_index, self.base_term = index, base_term

    def reset(self, index: int, term: int) -> None:
        """Empty the index, so that the log begins after (`index`, `term`)."""
        for column in self._columns:
            del column[:]
        self.base_index, self.base_term = index, term

    @property
    def _columns(self) -> tuple[array[int], ...]:
        return self._terms, self._kinds, self._segments, self._offsets, self._lengths, self._crcs

    def _position(self, index: int) -> int:
        if not self.base_index < index <= self.last_index:
            raise BrokenInvariant(
                f"internal error: log index {index} is outside the log, which holds entries {self.base_index + 1} to"
                f" {self.last_index}"
            )
        return index - self.base_index - 1


BYTES_PER_ENTRY = sum(column.itemsize for column in LogIndex()._columns)
