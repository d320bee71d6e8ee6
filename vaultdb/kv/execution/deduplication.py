"""Exactly-once writes: a command's result is stored with its effect, and a retry gets the stored result.

A request identifies its command with a deduplication key, in one of two forms:

    [0, idempotency key, fingerprint]
    [1, session, sequence, lowest unacknowledged sequence, fingerprint]

The fingerprint detects a different command that reuses the same key. Only the code of a failure is stored, because its
message may differ between the program versions that two nodes run.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from vaultdb import limits
from vaultdb.kv.commands import INTEGER_MAX
from vaultdb.kv.encoding import rows
from vaultdb.kv.execution.budget import EntryBudget
from vaultdb.kv.execution.put_runs import BY_SESSION, PutRun
from vaultdb.kv.execution.sessions import SessionTable
from vaultdb.kv.failures import (
    IDEMPOTENCY_MISMATCH,
    MESSAGES,
    RESERVATION_ENDED,
    SEQUENCE_NOT_OPEN,
    TOO_MANY,
    TOO_MUCH_AT_ONCE,
    CommandFailed,
)
from vaultdb.kv.state.deadlines import DeadlineEntry, DeadlineIndex
from vaultdb.kv.state.overlay import ReplicatedState
from vaultdb.kv.store import FAILED, FullResult

BY_KEY = 0

_EVICTED_FRACTION = 1_000
WEIGHT_BYTES = limits.KIB
"""Large results count extra against the limit on idempotency keys: as one more key for every this many bytes.

The results of a million keys therefore take at most a GiB.
"""
_NOT_STORED = (TOO_MUCH_AT_ONCE, TOO_MANY, RESERVATION_ENDED)
"""Failures that are not stored, because the client is asked to send the same command again."""


class DedupKey(NamedTuple):
    """Identifies a command across retries, either by an idempotency `key` or by `session` and `sequence`.

    The unused one of `key` and `session` is empty. `lowest` is the session's lowest unacknowledged sequence number.
    """

    key: bytes
    session: bytes
    sequence: int
    lowest: int
    fingerprint: bytes


class Deduplicator:
    """Stores the results of commands that may be retried. Methods raise CommandFailed before they change anything."""

    def __init__(
        self, state: ReplicatedState, deadlines: DeadlineIndex, sessions: SessionTable, budget: EntryBudget
    ) -> None:
        self._state = state
        self._budget = budget
        self._deadlines = deadlines
        self._sessions = sessions

    def find(self, dedup_key: DedupKey) -> list[Any] | None:
        """Return the command's stored [outcome, revision, count, body], or None if the command is new.

        If the command belongs to a session, this keeps the session alive.
        """
        self._budget.charge_read()
        if not dedup_key.session:
            row = self._state.row(rows.idempotency_key(dedup_key.key))
            self._budget.charge_read(len(row or b""))
            return _stored_result(row, dedup_key, has_deadline=True)
        session, row = self._sessions.look_up(dedup_key.session, dedup_key.sequence)
        lowest = max(session.lowest, dedup_key.lowest)
        if not lowest <= dedup_key.sequence < lowest + limits.SESSION_WINDOW:
            raise CommandFailed(SEQUENCE_NOT_OPEN)
        self._budget.charge_read(len(row or b""))
        answer = _stored_result(row, dedup_key, has_deadline=False)
        self._sessions.touch(dedup_key.session, session, lowest)
        return answer

    def reserve_rows(self, run: PutRun) -> Iterator[bytes] | None:
        """Reserve the sequence numbers for `run`, which holds consecutive puts of one session.

        Return the internal keys under which to store their results. Return None if any of the puts might be a retry.
        The caller must then use `find` for each put.
        """
        if not self._budget.may_read:
            return None
        end = run.sequence + len(run.requests)
        prefix = self._sessions.reserve(run.session, run.sequence, end, run.lowest)
        return None if prefix is None else rows.numbered_keys(prefix, range(run.sequence, end))

    def store(self, dedup_key: DedupKey, result: FullResult) -> None:
        """Store a result for `find` to return. Nothing is stored if the command itself closed its session."""
        body = result.body
        if result.outcome == FAILED:
            code, _, _ = body
            if code in _NOT_STORED:
                return
            body = code
        stored = [result.outcome, result.revision, result.keys, body]
        if dedup_key.session:
            self._sessions.store_answer(
                dedup_key.session, dedup_key.sequence, rows.pack_answer(dedup_key.fingerprint, stored)
            )
            return
        if self._state.count(rows.IDEMPOTENCY_KEYS) >= limits.IDEMPOTENCY_KEYS_MAX:
            # Evict several keys at a time, because finding the oldest ones has to skip over all unwritten changes.
            evicted = max(1, limits.IDEMPOTENCY_KEYS_MAX // _EVICTED_FRACTION)
            for due in self._deadlines.oldest(rows.IDEMPOTENCY_KEYS, evicted):
                self.evict(due)
        deadline_ms = self._state.clock_ms + limits.IDEMPOTENCY_TTL_MS
        answer = rows.pack_answer(dedup_key.fingerprint, stored, deadline_ms)
        weight = 1 + len(answer) // WEIGHT_BYTES
        self._state.set_row(rows.idempotency_key(dedup_key.key), answer)
        self._state.add_to_count(rows.IDEMPOTENCY_KEYS, weight)
        note = rows.number(weight) if weight > 1 else b""
        self._deadlines.add(rows.IDEMPOTENCY_KEYS, deadline_ms, dedup_key.key, note)

    def evict(self, due: DeadlineEntry) -> None:
        """Delete an idempotency key with its stored result."""
        self._state.set_row(rows.idempotency_key(due.name), None)
        self._state.add_to_count(rows.IDEMPOTENCY_KEYS, -(rows.parse_number(due.note) or 1))
        self._deadlines.remove(rows.IDEMPOTENCY_KEYS, due.deadline_ms, due.name)


def parse_dedup_key(dedup_key: object) -> DedupKey | None:
    """Parse the deduplication key of a request. Return None if it is malformed."""
    if type(dedup_key) is not list:
        return None
    if len(dedup_key) == 3:
        kind, key, fingerprint = dedup_key
        parsed = DedupKey(key, b"", 1, 1, fingerprint)
        name_is_valid = kind == BY_KEY and _is_bytes(key, limits.IDEMPOTENCY_KEY_BYTES_MAX)
    elif len(dedup_key) == 5:
        kind, session, sequence, lowest, fingerprint = dedup_key
        parsed = DedupKey(b"", session, sequence, lowest, fingerprint)
        name_is_valid = kind == BY_SESSION and _is_bytes(session, limits.SESSION_BYTES_MAX)
        name_is_valid = name_is_valid and _is_positive(sequence) and _is_positive(lowest)
    else:
        return None
    fingerprint_is_valid = type(fingerprint) is bytes and len(fingerprint) == limits.FINGERPRINT_BYTES
    return parsed if type(kind) is int and name_is_valid and fingerprint_is_valid else None


def _is_bytes(name: object, bytes_max: int) -> bool:
    return type(name) is bytes and 1 <= len(name) <= bytes_max


def _is_positive(number: object) -> bool:
    return type(number) is int and 1 <= number <= INTEGER_MAX


def _stored_result(row: bytes | None, dedup_key: DedupKey, *, has_deadline: bool) -> list[Any] | None:
    """Decode a stored result, if there is one. Raise CommandFailed if it belongs to a different command."""
    if row is None:
        return None
    fingerprint, _, result = rows.parse_answer(row, has_deadline=has_deadline)
    if fingerprint != dedup_key.fingerprint:
        raise CommandFailed(IDEMPOTENCY_MISMATCH)
    outcome, revision, count, body = result
    if outcome == FAILED:  # only the code was stored
        return [outcome, revision, count, [body, MESSAGES.get(body, body), {}]]
    return result
