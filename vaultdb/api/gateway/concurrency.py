"""Limits the number of concurrent requests of one kind."""

from __future__ import annotations

from vaultdb.errors import Busy


class ConcurrencyLimit:
    """A context manager that each request enters. Entering raises Busy while `limit` requests are inside."""

    def __init__(self, limit: int, description: str) -> None:
        """`description` names the requests in the error message, such as "history queries"."""
        self.in_flight = 0
        self._limit = limit
        self._description = description

    def __enter__(self) -> None:
        if self.in_flight >= self._limit:
            raise Busy(
                f"this node has reached its limit of {self._limit} concurrent {self._description}; try again later"
            )
        self.in_flight += 1

    def __exit__(self, *_: object) -> None:
        self.in_flight -= 1
