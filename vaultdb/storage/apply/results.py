"""Sends the results of commands to the api process, split into messages of limited size."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import NamedTuple

from vaultdb import limits
from vaultdb.kv.store import FullResult, Result
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.storage.counters import StorageCounters
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

BUFFER_MS = 2_000
"""How long results are buffered for a disconnected api. It needs up to 200 ms to reconnect after storage restarts."""
BUFFER_BYTES_MAX = limits.API_OUTBOX_BYTES_MAX

RESULTS_BYTES_MAX = limits.MESSAGE_BYTES_MAX // 2
_PLAIN_BYTES = 1 + 4 * 9
"""The largest packed size of a PlainResult."""


class _UnsentMessage(NamedTuple):
    created_ns: int
    result_count: int
    message: bytes


class ResultSender:
    """Sends results, and buffers them while the api is not connected.

    A restarted storage process reapplies commands that its predecessor never answered, usually before the api has
    reconnected.
    """

    def __init__(self, send: Callable[[bytes], bool], counters: StorageCounters) -> None:
        """`send` returns False if the api is not connected, or its queue is full."""
        self._send = send
        self._counters = counters
        self._buffer: deque[_UnsentMessage] = deque()
        self._buffer_bytes = 0

    @property
    def is_waiting(self) -> bool:
        return bool(self._buffer)

    def send(self, instance_id: int, results: list[Result], now_ns: int, arrived_ns: int) -> None:
        """Send the results of commands to the api process `instance_id`, which proposed them. `arrived_ns` is the time
        at which their log entries reached the storage process.
        """
        for part in split_into_messages(results):
            message = ipc.encode(ipc.Results(instance_id, part, arrived_ns))
            if self._buffer or not self._send(message):
                self._buffer.append(_UnsentMessage(now_ns, len(part), message))
                self._buffer_bytes += len(message)

    def advance(self, now_ns: int) -> None:
        """Send the buffered messages. Drop the oldest if they are too old, or the buffer is too large."""
        while self._buffer and self._send(self._buffer[0].message):
            self._pop_oldest()
        while self._buffer and (
            now_ns - self._buffer[0].created_ns >= BUFFER_MS * NS_PER_MS or self._buffer_bytes > BUFFER_BYTES_MAX
        ):
            self._counters.results_dropped_total += self._pop_oldest()

    def _pop_oldest(self) -> int:
        _, count, message = self._buffer.popleft()
        self._buffer_bytes -= len(message)
        return count


def split_into_messages(results: list[Result]) -> list[list[Result]]:
    """Split results into lists that each fit into a message. A single result always fits."""
    if len(results) * _PLAIN_BYTES <= RESULTS_BYTES_MAX and FullResult not in map(type, results):
        return [results]
    parts, start, size_bytes = [], 0, 0
    for end, result in enumerate(results):
        result_bytes = len(pack(result)) if type(result) is FullResult else _PLAIN_BYTES
        if size_bytes + result_bytes > RESULTS_BYTES_MAX and end > start:
            parts.append(results[start:end])
            start, size_bytes = end, 0
        size_bytes += result_bytes
    return [*parts, results[start:]]
