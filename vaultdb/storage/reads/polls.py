"""Serves PollChanges, the long poll by which the api follows the changes for its watches."""

from __future__ import annotations

from typing import Any

from vaultdb.kv.machine import StateMachine
from vaultdb.storage.db.engine import Engine
from vaultdb.storage.db.event_history import ROW_BYTES_MAX
from vaultdb.wire import ipc

POLLS_MAX = 8
"""The most long polls that may wait. If one more arrives, the oldest is answered without events, since its sender may
have abandoned it.
"""


class HistoryPolls:
    """Holds long polls for changes until they have events or time out. Call it only when all applied entries have been
    written to RocksDB.
    """

    def __init__(self, engine: Engine, machine: StateMachine, reply: ipc.Send) -> None:
        self._engine = engine
        self._machine = machine
        self._reply = reply
        self._waiting: list[ipc.PollChanges] = []
        self._events_total = 0

    @property
    def next_ns(self) -> int | None:
        """The earliest deadline of a waiting poll, or None."""
        return min((poll.deadline_ns for poll in self._waiting), default=None)

    def submit(self, poll: ipc.PollChanges, now_ns: int) -> None:
        """Answer the long poll now if it has events or has timed out, or else hold it. Waiting polls from an earlier
        api process are dropped.
        """
        self._waiting = [other for other in self._waiting if other.instance_id == poll.instance_id]
        has_events = poll.from_revision <= self._machine.revision
        if has_events or poll.deadline_ns <= now_ns:
            self._answer(poll)
            return
        self._waiting.append(poll)
        if len(self._waiting) > POLLS_MAX:
            self._answer(self._waiting.pop(0))

    def advance(self, now_ns: int) -> None:
        """Answer the polls that have events or have timed out. Call this after each write, and at `next_ns`."""
        if not self._waiting:
            return
        revision = self._machine.revision
        still_waiting = []
        for poll in self._waiting:
            if poll.from_revision <= revision or poll.deadline_ns <= now_ns:
                self._answer(poll)
            else:
                still_waiting.append(poll)
        self._waiting = still_waiting

    def statistics(self) -> dict[str, int]:
        return {"polls_waiting": len(self._waiting), "events_sent_total": self._events_total}

    def _answer(self, poll: ipc.PollChanges) -> None:
        revision, oldest = self._machine.revision, self._engine.history.extent.oldest
        events: list[list[Any]] = []
        if oldest <= poll.from_revision <= revision:
            history, purges = self._engine.history, self._engine.purges
            if poll.part is None:
                events = history.read(poll.from_revision, min(poll.bytes_max, ROW_BYTES_MAX), purges)
            else:
                events = history.read_part(poll.from_revision, poll.part, purges)
        self._events_total += len(events)
        self._reply(ipc.Changes(poll.instance_id, poll.batch, revision, oldest, events))
