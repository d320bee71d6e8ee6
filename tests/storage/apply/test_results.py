"""Results are buffered while the api is not connected."""

from __future__ import annotations

import pytest
from msgspec.structs import astuple

from vaultdb.kv.store import Result
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.storage.apply import results
from vaultdb.storage.apply.results import BUFFER_MS, ResultSender
from vaultdb.storage.counters import StorageCounters
from vaultdb.wire import ipc

_API = 42


class _Api:
    """A fake api process that accepts messages only while it is connected."""

    def __init__(self) -> None:
        self.is_connected = False
        self.requests: list[int] = []

    def take(self, message: bytes) -> bool:
        if self.is_connected:
            instance_id, rows, _ = astuple(ipc.decode(message))
            assert instance_id == _API
            self.requests += [request for request, *_ in rows]
        return self.is_connected


def _result(request: int) -> Result:
    return request, 0, 1, 1


def test_results_arrive_in_order_when_the_api_is_back() -> None:
    api, counters = _Api(), StorageCounters()
    sender = ResultSender(api.take, counters)
    sender.send(_API, [_result(1), _result(2)], now_ns=0, arrived_ns=0)
    api.is_connected = True
    sender.send(_API, [_result(3)], now_ns=1, arrived_ns=0)
    assert api.requests == []
    sender.advance(2)
    assert api.requests == [1, 2, 3]
    assert not sender.is_waiting
    assert counters.results_dropped_total == 0


def test_undelivered_results_are_dropped_and_counted() -> None:
    api, counters = _Api(), StorageCounters()
    sender = ResultSender(api.take, counters)
    sender.send(_API, [_result(1), _result(2)], now_ns=0, arrived_ns=0)
    sender.send(_API, [_result(3)], now_ns=1, arrived_ns=0)
    sender.advance(BUFFER_MS * NS_PER_MS - 1)
    assert counters.results_dropped_total == 0
    sender.advance(BUFFER_MS * NS_PER_MS)
    assert counters.results_dropped_total == 2
    api.is_connected = True
    sender.advance(BUFFER_MS * NS_PER_MS)
    assert api.requests == [3]


@pytest.mark.sources
def test_the_oldest_results_are_dropped_when_they_are_too_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(results, "BUFFER_BYTES_MAX", 40)
    api, counters = _Api(), StorageCounters()
    sender = ResultSender(api.take, counters)
    for request in range(1, 11):
        sender.send(_API, [_result(request)], now_ns=0, arrived_ns=0)
    sender.advance(0)
    api.is_connected = True
    sender.advance(0)
    assert api.requests
    assert api.requests == list(range(11 - len(api.requests), 11))
    assert counters.results_dropped_total == 10 - len(api.requests)
