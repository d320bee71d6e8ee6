"""Bounds how many requests of one kind are under way."""

from __future__ import annotations

from vaultdb.errors import Busy


class ConcurrencyLimit:
    """A context for each of them, which raises Busy while there are `limit` already."""

    def __init__(self, limit: int, description: str) -> None:
        """`description` says in the refusal what there are so many of: "streams are under way"."""
        self.in_flight = 0
        self._limit = limit
        self._description = description

    def __enter__(self) -> None:
        if self.in_flight >= self._limit:
            raise Busy(f"{self._limit} {self._description} already")
        self.in_flight += 1

    def __exit__(self, *_: object) -> None:
        self.in_flight -= 1
