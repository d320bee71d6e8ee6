"""Gives each write of a batch its own outcome, even if a node executes only a part of the batch or refuses it as a
whole. This module does no I/O.

A node refuses a whole batch if one operation is malformed, or if its release does not support transactions in batches.
The batch is then sent in smaller parts, one after another. A write keeps its sequence number however it is sent, so it
still happens only once.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from copy import copy
from dataclasses import dataclass
from typing import Any

from vaultdb import limits
from vaultdb.client._core.requests import TRANSACTIONS, Batch, Get, KeyState, NodeReply, Request, WriteId
from vaultdb.client._core.steps import Steps
from vaultdb.errors import (
    AnswerTooLarge,
    BadRequest,
    LeaseExists,
    LeaseFull,
    LeaseNotFound,
    NotANumber,
    OutOfRange,
    PreconditionFailed,
    SessionNotFound,
    TooLarge,
    TooMuchAtOnce,
    Unauthorized,
    Unavailable,
    Undecided,
    Unknown,
    VaultError,
)
from vaultdb.runtime.clock import NS_PER_S
from vaultdb.runtime.interrupts import raise_if_foreign

_TRIAL_TRANSACTIONS = 4
_TRIAL_INTERVAL_S = 60
_STORED = (PreconditionFailed, OutOfRange, NotANumber, LeaseNotFound, LeaseExists, LeaseFull, AnswerTooLarge)
"""The errors that only the state machine returns for a write, and that it stores under the write's id."""


class TxnSupport:
    """Tracks whether the nodes accept transactions in a batch, which releases before 0.4.0 do not."""

    def __init__(self, now_ns: Callable[[], int]) -> None:
        self._now_ns = now_ns
        self._is_confirmed = False
        self._next_trial_ns = 0

    @property
    def per_batch(self) -> int:
        """How many transactions a batch may have. The first batch has few, because a refusal delays all of them."""
        if self._is_confirmed:
            return limits.BATCH_OPERATIONS_MAX
        return _TRIAL_TRANSACTIONS if self._now_ns() >= self._next_trial_ns else 0

    def accepted(self, batch: Batch) -> None:
        self._is_confirmed = self._is_confirmed or any(type(one) in TRANSACTIONS for one in batch.operations)

    def refused(self, error: VaultError) -> None:
        if '"txn"' in str(error).lower():  # Both protocols quote the word that they do not know.
            self._is_confirmed = False
            self._next_trial_ns = self._now_ns() + _TRIAL_INTERVAL_S * NS_PER_S


@dataclass(slots=True)
class Attempts:
    """What is known about the earlier attempts to send a request."""

    unknown: Unknown | None = None
    """The error of the latest attempt that may have taken effect, if there was one."""


class BatchSender:
    """Sends one batch, in as many consecutive parts as necessary. `send` sends a part with retries."""

    def __init__(
        self,
        batch: Batch,
        write_id: WriteId,
        send: Callable[[Request, WriteId, Attempts], Steps[NodeReply]],
        support: TxnSupport,
    ) -> None:
        self._batch = batch
        self._write_id = write_id
        self._send = send
        self._support = support
        self._results: list[Any] = []
        self._revision = 0
        self._unknown: list[Unknown | None] = [None] * len(batch.operations)
        """For each operation, the error of an attempt that may have executed it."""

    def run(self) -> Steps[NodeReply]:
        """Return the result or error of each operation. An error is raised only if no operation has an outcome yet."""
        try:
            yield from self._send_until(len(self._batch.operations))
        except VaultError as error:
            raise_if_foreign(error)
            if not self._results or (isinstance(error, SessionNotFound) and not may_have_written(self._results)):
                raise
            if type(error) is Unknown:  # The sending thread was interrupted.
                raise
            not_sent = Unavailable(f"the write was not sent, because an earlier write failed: {error}")
            for unknown in self._unknown[len(self._results) :]:
                if isinstance(error, Undecided):
                    self._results.append(copy(error if unknown else not_sent))
                else:
                    self._results.append(undecided(unknown, error) if unknown else copy(error))
        return NodeReply(self._results, self._revision)

    def _send_until(self, end: int) -> Steps[None]:
        while (start := len(self._results)) < end:
            try:
                yield from self._send_part(start, end)
            except VaultError as error:
                raise_if_foreign(error)
                boundaries = [one for one in self._batch.boundaries if start < one < end]
                is_shared = error.retry_after_s is not None or isinstance(error, Unknown | SessionNotFound)
                refusal = error.__cause__ if isinstance(error, Undecided) else error
                if boundaries and isinstance(refusal, BadRequest | TooLarge):
                    self._support.refused(refusal)
                    yield from self._send_until(boundaries[len(boundaries) // 2])
                elif is_shared or boundaries or not self._batch.boundaries:
                    raise
                else:  # The error belongs to a single call.
                    self._results += [error] * (end - start)

    def _send_part(self, start: int, end: int) -> Steps[None]:
        operations = self._batch.operations[start:end]
        request = (
            operations[0] if len(operations) == 1 and isinstance(operations[0], TRANSACTIONS) else Batch(operations)
        )
        write_id = self._write_id._replace(sequence=self._write_id.sequence + start)
        attempts = Attempts(self._unknown[start])
        try:
            answer = yield from self._send(request, write_id, attempts)
        except Undecided as error:
            attempts.unknown = error
            raise
        finally:
            if attempts.unknown is not None:
                self._unknown[start:end] = [attempts.unknown] * len(operations)
        self._revision = max(self._revision, answer.revision)
        if type(request) is Batch:
            self._support.accepted(request)
            self._results += answer.result  # type: ignore[arg-type]
        else:
            self._results.append(answer)


def final_results(
    batch: Batch, answer: NodeReply, unknown: Unknown | None, has_new_token: Callable[[], bool]
) -> NodeReply:
    """Return the reply to a batch with those results that are final, or raise an error that has the batch resent. A
    node does not repeat the operations that succeeded. `unknown` is the error of an earlier attempt that may have taken
    effect.
    """
    results: Any = answer.result
    for position, one in enumerate(results):
        if not isinstance(one, VaultError):
            continue
        if isinstance(one, Unauthorized) and has_new_token():  # The token was revoked while the operation waited.
            one.retry_after_s = 0
        if one.retry_after_s is not None or isinstance(one, SessionNotFound):
            if position and isinstance(one, TooMuchAtOnce) and not may_have_written(results[position:]):
                # Only the rest is resent, because replaying these results could use up the next entry's budget too.
                results = results[:position]
                break
            if isinstance(one, SessionNotFound | Unknown) or not may_have_written(results):
                raise one
            # The refusal of a retry must not make the batch look as if it had no effect.
            raise Unknown(f"the batch may have been partly applied; at least one write was refused ({one})")
    if unknown is not None:
        results = [
            final_error(one, unknown) if isinstance(one, VaultError) and type(operation) is not Get else one
            for operation, one in zip(batch.operations, results, strict=False)
        ]
    return NodeReply(results, answer.revision)


def final_error(refusal: VaultError, unknown: Unknown) -> VaultError:
    """Return the error for a write whose retry was refused for good, after the attempt that ended with `unknown`.

    Only a stored result says what became of that attempt. The caller handles an expired session, which proves that the
    write was not executed unless the attempt was long ago.
    """
    is_stored = isinstance(refusal, _STORED) and "extension" not in refusal.about
    return refusal if is_stored or isinstance(refusal, SessionNotFound | Undecided) else undecided(unknown, refusal)


def has_written(results: Sequence[object]) -> bool:
    """Return whether the results of a batch prove that the state machine has executed one of its writes."""
    return not all(isinstance(one, VaultError | KeyState) for one in results)


def may_have_written(results: Sequence[object]) -> bool:
    return has_written(results) or any(isinstance(one, Unknown) for one in results)


def undecided(unknown: Unknown, later: VaultError | None = None) -> Undecided:
    """Return the error for a write whose outcome remains unknown. `later` is the last error of a retry."""
    reasons = str(unknown) if later in (None, unknown) else f"{unknown}; {later}"
    return Undecided(f"the outcome of the write is unknown: {reasons}")
