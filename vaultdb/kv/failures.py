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
TOO_MUCH_AT_ONCE = "too_much_at_once"
"""The commands of one log entry together read or removed too much.

This failure is not stored for retries, because a retry is in another entry and may succeed.
"""

MESSAGES = {
    OUT_OF_RANGE: "the sum is outside the given bounds, or is too large to store",
    NOT_A_NUMBER: "the value is not a decimal number, or for an integer increment not a signed 64-bit integer",
    LEASE_NOT_FOUND: "there is no such lease: it has expired, was revoked, or was never granted",
    LEASE_EXISTS: "there is a lease of this name already",
    LEASE_FULL: "the lease would have too many keys, or too large ones",
    SESSION_NOT_FOUND: "there is no such session: it has expired, was closed, or was never opened",
    SESSION_EXISTS: "there is a session of this name already",
    SEQUENCE_NOT_OPEN: "the sequence number was acknowledged already, or is too far above the lowest that was not",
    IDEMPOTENCY_MISMATCH: "another command was sent under this idempotency key or sequence number before",
    TOO_MANY: "there are too many sessions or leases",
    ANSWER_TOO_LARGE: "the values that the transaction reads are too large for one answer, or for one step",
    TOO_MUCH_AT_ONCE: "the commands that came at the same time read or remove too much together: send it again",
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
