"""Committed entries, from the stream through the state machine into one write a turn, of bounded size."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from typing import Any

from vaultdb import limits
from vaultdb.errors import IoFailed
from vaultdb.kv.machine import Result, StateMachine
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns
from vaultdb.runtime.histograms import Histogram
from vaultdb.storage.apply.entries import decode_entry, decode_in_use
from vaultdb.storage.counters import StorageCounters

_UNWRITTEN_MAX = 20_000
"""Changes and rows: what one write takes some 100 ms for."""
_READ_BYTES_MAX = limits.ENTRY_READ_BYTES_MAX
"""The results of the transactions that read it are in memory until they are sent."""
_BATCH_NS = 100 * NS_PER_MS
"""Small commands can cost much: reads wait no longer than that, and one entry, for those of a turn."""
_HASH_INTERVAL_MS = 3_600_000
"""Of log time, between two entries behind which the state is hashed."""
_SLICE_REQUESTS = 8
"""The process beats between so many of a large proposal. A transaction of 10,000 operations takes some 20 ms, on a busy
machine 200, and an entry may have a hundred of them.
"""
_SMALL_BYTES = 128 * limits.KIB
"""An entry of this size has no more to do than one such transaction."""


class Applier:
    """Between `apply` and `write` what was applied is in the machine only, and nothing of it may be answered."""

    def __init__(
        self,
        machine: StateMachine,
        node_id: int,
        counters: StorageCounters,
        heartbeat: Callable[[], None] = lambda: None,
    ) -> None:
        """`heartbeat` is called often enough for a supervisor, however much there is to apply."""
        self._heartbeat = heartbeat
        self._batch_deadline_ns = 0
        """0: nothing was applied since the last write."""
        self._machine = machine
        self._node_id = node_id
        self._counters = counters
        self._written_index = machine.applied_index
        self._results: dict[int, list[Result]] = {}
        self._read_bytes = 0
        self._backlog: deque[tuple[int, bytes]] = deque()
        self.is_at_hash_point = False
        """Whether the last entry was the first of an hour of log time. Nothing more is applied before it is written."""
        self.latencies = Histogram()
        """Of this node's own commands, from the beginning of the turn that executed them until they were written."""

    def apply(self, first_index: int, payloads: list[bytes]) -> bool:
        """Apply those of the entries that are new; what makes the applier full waits for `apply_backlog`. False: there
        is a gap before them, and nothing was applied.

        Raises CorruptData for an entry that cannot be read.
        """
        next_index = self._machine.applied_index + 1
        if first_index > next_index:
            return False
        self._backlog.extend(enumerate(payloads[next_index - first_index :], start=next_index))
        self.apply_backlog()
        return True

    @property
    def is_full(self) -> bool:
        """`write` before anything else is applied."""
        return (
            self.is_at_hash_point
            or self._machine.unwritten_count >= _UNWRITTEN_MAX
            or self._read_bytes >= _READ_BYTES_MAX
            or 0 < self._batch_deadline_ns <= monotonic_ns()
        )

    @property
    def has_backlog(self) -> bool:
        """Entries wait for `apply_backlog`; no others may be applied before them."""
        return bool(self._backlog)

    def apply_backlog(self) -> int:
        """Apply entries that wait, at least one, until it is full. Returns their bytes."""
        size_bytes = 0
        while self._backlog:
            index, payload = self._backlog.popleft()
            self._apply_entry(index, payload)
            size_bytes += len(payload)
            if self.is_full:
                break
        return size_bytes

    def write(self) -> dict[int, list[Result]] | None:
        """Write what was applied; then the results of this node's own commands may be sent, to each instance of its
        api its own. None: nothing was applied.

        After IoFailed nothing was: the entries may be applied again, and those that waited behind them.
        """
        self.is_at_hash_point = False
        if self._machine.applied_index == self._written_index:
            return None
        began_ns = self._batch_deadline_ns - _BATCH_NS
        try:
            self._machine.write()
        except IoFailed:
            self._machine.revert()
            self._results = {}
            self._backlog.clear()
            raise
        finally:
            self._read_bytes = self._batch_deadline_ns = 0
        self._written_index = self._machine.applied_index
        self._counters.batches_total += 1
        results, self._results = self._results, {}
        if results:
            self.latencies.observe(monotonic_ns() - began_ns, sum(map(len, results.values())))
        return results

    def _apply_entry(self, index: int, payload: bytes) -> None:
        in_use = decode_in_use(index, payload)
        self._batch_deadline_ns = self._batch_deadline_ns or monotonic_ns() + _BATCH_NS
        self._heartbeat()
        if in_use is not None:
            self._machine.begin(index, 0)
            self._machine.activate_versions(in_use)
            return
        stamp_ms, proposals, behind_ms = decode_entry(index, payload)
        hour = self._machine.clock_ms // _HASH_INTERVAL_MS
        self._machine.begin(index, stamp_ms, behind_ms)
        self.is_at_hash_point = self._machine.clock_ms // _HASH_INTERVAL_MS > hour
        for proposal in proposals:
            if proposal.requests is None:
                self._counters.proposals_unreadable_total += 1
            slices = _slices(proposal.requests) if len(payload) > _SMALL_BYTES else (proposal.requests,)
            for number, requests in enumerate(slices):
                results = self._machine.apply(requests, continues_proposal=number > 0)
                self._counters.commands_total += len(results)
                if proposal.origin == self._node_id and results:
                    self._results.setdefault(proposal.instance_id, []).extend(results)
                self._heartbeat()
        self._read_bytes += self._machine.read_bytes


def _slices(requests: Any) -> Iterator[Any]:
    """Anything but a list is the machine's to judge."""
    if type(requests) is not list or len(requests) <= _SLICE_REQUESTS:
        yield requests
        return
    for at in range(0, len(requests), _SLICE_REQUESTS):
        yield requests[at : at + _SLICE_REQUESTS]
