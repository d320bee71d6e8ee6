"""The reasons for which a well-formed command can fail without changing anything.

The codes are part of the replicated state, because results are stored for retries. Messages and details are not stored,
so they may change between versions, and only the first reply has the details.
"""

from __future__ import annotations

from typing import Any

OUT_OF_RANGE = "out_of_range"
NOT_A_NUMBER = "not_a_number"
LEASE_NOT_FOUND = "lease_not_found"
LEASE_EXISTS = "lease_exists"
LEASE_FULL = "lease_full"
SESSION_NOT_FOUND = "session_not_found"
SESSION_EXISTS = "session_exists"
SEQUENCE_NOT_OPEN = "sequence_not_open"
IDEMPOTENCY_MISMATCH = "idempotency_mismatch"
TOO_MANY = "too_many"
ANSWER_TOO_LARGE = "answer_too_large"
RESERVATION_ENDED = "busy"
TOO_MUCH_AT_ONCE = "too_much_at_once"
"""The commands of one log entry together read or removed too much.

This failure is not stored for retries, because a retry is in another entry and may succeed.
"""

MESSAGES = {
    OUT_OF_RANGE: "the sum is outside the given bounds, or is too large to store",
    NOT_A_NUMBER: "the stored value is not a decimal number, or is not the 64-bit integer that this increment needs",
    LEASE_NOT_FOUND: "there is no such lease: it has expired, was revoked, or was never granted",
    LEASE_EXISTS: "a lease with this id already exists",
    LEASE_FULL: "the lease would exceed its limit on the number or total size of keys; use another lease",
    SESSION_NOT_FOUND: "there is no such session: it has expired, was closed, or was never opened",
    SESSION_EXISTS: "a session with this id already exists",
    SEQUENCE_NOT_OPEN: "the sequence number is already acknowledged, or too far ahead of the oldest unacknowledged one",
    IDEMPOTENCY_MISMATCH: "this idempotency key or sequence number was already used for a different command",
    TOO_MANY: "the cluster has too many sessions or leases; close unused ones, or wait until they expire",
    ANSWER_TOO_LARGE: "the transaction reads or returns too much data; split it into smaller transactions",
    RESERVATION_ENDED: "the change took too long to replicate, so nothing was changed; send it again",
    TOO_MUCH_AT_ONCE: "the command was rejected because concurrent commands read or deleted too much; send it again",
}


class CommandFailed(Exception):
    """A command failed before it changed anything."""

    def __init__(self, code: str, message: str = "", **details: str | int | bytes) -> None:
        """`message` replaces the default from MESSAGES.

        `details` are added to the error that the client gets. A database key among them is given as bytes.
        """
        self.code = code
        self.details = details
        super().__init__(message or MESSAGES[code])

    def in_operation(self, operation: str, key: bytes) -> CommandFailed:
        """Return a copy of this failure that names the operation of a transaction in which it occurred."""
        return CommandFailed(self.code, f"{operation}: {self}", **{"operation": operation, "key": key, **self.details})

    def body(self) -> list[Any]:
        """Return the body of a FAILED result: [code, message, details]."""
        return [self.code, str(self), self.details]
