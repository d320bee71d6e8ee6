"""Lets a client with a decimal codec add whole amounts to fractional values. This module does no I/O.

A node refuses an integer increment of a value such as 187.50, so these increments are sent as decimal ones, unless the
cluster is too old to have them. Whole numbers in their results and errors are converted back to int.
"""

from __future__ import annotations

from collections.abc import Callable
from decimal import Decimal
from typing import Any

from vaultdb.client._core.requests import Batch, Comparison, Get, Increment, NodeReply, Txn
from vaultdb.client._core.steps import Steps
from vaultdb.errors import BadRequest, ChangeRefused, Forbidden, OutOfRange, VaultError
from vaultdb.runtime.clock import NS_PER_S

_PROBE_INTERVAL_NS = 10 * NS_PER_S


class WholeAmount(int):
    """The amount of an increment whose key may hold a fraction."""


class DecimalSupport:
    """Tracks whether the cluster has decimal increments."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self.is_needed = False
        """Whether the client has ever created a WholeAmount. If not, its writes need not be searched for one."""
        self._now_ns = now_ns
        self._is_confirmed = False
        self._next_probe_ns = 0

    def write(
        self, request: Any, read: Callable[[Txn], Steps[NodeReply]], write: Callable[[Any], Steps[NodeReply]]
    ) -> Steps[NodeReply]:
        """Execute a request with `write`, with its whole amounts as decimals if possible."""
        if not (keys := _whole_keys(request)) or not (yield from self._probe(keys[0], read)):
            return (yield from write(request))
        try:
            reply = yield from write(_as_decimal(request))
        except OutOfRange as error:
            _as_whole(request, error)
            raise
        return reply._replace(result=_as_whole(request, reply.result))

    def _probe(self, key: str, read: Callable[[Txn], Steps[NodeReply]]) -> Steps[bool]:
        """Find out with a transaction that changes nothing. Trying the write itself would not do, because its second
        attempt could follow a later write of the same batch.
        """
        if self._is_confirmed or self._now_ns() < self._next_probe_ns:
            return self._is_confirmed
        # The relation ">=" is as new as decimal increments. The second probe is for tokens that may only write.
        for probe in Txn([Comparison(key, "revision", ">=", 0)], [Get(key)]), Txn((), (), [Increment(key, Decimal(0))]):
            try:
                yield from read(probe)
            except Forbidden:
                continue
            except (BadRequest, ChangeRefused):
                self._next_probe_ns = self._now_ns() + _PROBE_INTERVAL_NS
            else:
                self._is_confirmed = True
            break
        return self._is_confirmed


def _whole_keys(request: Any) -> list[str]:
    if type(request) is Increment:
        return [request.key] if type(request.by) is WholeAmount else []
    if type(request) is Txn:
        return [key for one in (*request.then, *request.otherwise) for key in _whole_keys(one)]
    return [key for one in request.operations for key in _whole_keys(one)] if type(request) is Batch else []


def _as_decimal(request: Any) -> Any:
    if type(request) is Batch:
        return request._replace(operations=[*map(_as_decimal, request.operations)])
    if type(request) is Txn:
        then, otherwise = [*map(_as_decimal, request.then)], [*map(_as_decimal, request.otherwise)]
        return request._replace(then=then, otherwise=otherwise)
    if _whole_keys(request):
        return request._replace(**{name: Decimal(number) for name, number in request.amounts().items()})
    return request


def _as_whole(request: Any, result: Any) -> Any:
    """Return a request's result or error, with the types that its integer increments would have given it."""
    if isinstance(result, VaultError):
        if isinstance(result, OutOfRange) and result.about.get("key") in _whole_keys(request):
            numbers = result.about.keys() & {"value", "by", "min", "max"}
            result.naming(**{name: _int_if_whole(result.about[name]) for name in numbers})
        return result
    if type(result) is NodeReply:
        return result._replace(result=_as_whole(request, result.result))
    if type(request) is Batch:
        return [*map(_as_whole, request.operations, result)]
    if type(request) is Txn:
        done = request.then if result.succeeded else request.otherwise
        return result._replace(results=[*map(_as_whole, done, result.results)])
    return _int_if_whole(result) if _whole_keys(request) else result


def _int_if_whole(number: Any) -> Any:
    return int(number) if str(number).removeprefix("-").isdigit() else number
