"""Limits the number of concurrent requests of one kind."""

from __future__ import annotations

from vaultdb.errors import Busy


class ConcurrencyLimit:
    """A context manager that each request enters. Entering raises Busy while `limit` requests are inside."""

    def __init__(self, limit: int, description: str) -> None:
        """`description` follows the number in the error message, as in "24 pages are being read already"."""
        self.in_flight = 0
        self._limit = limit
        self._description = description

    def __enter__(self) -> None:
        if self.in_flight >= self._limit:
            raise Busy(f"{self._limit} {self._description} already")
        self.in_flight += 1

    def __exit__(self, *_: object) -> None:
        self.in_flight -= 1
