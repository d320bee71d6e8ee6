"""Records the history of a client process: each request with its timing and outcome."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from bench.chaos.transports.base import OpResult, OpTransport
from bench.chaos.workload.base import OUTPUT_ERROR_CODES, WorkloadOp, WorkloadState
from bench.checkers.history import HistoryResult, LockHold, RecordedOp
from bench.checkers.queues import QueueHistory
from bench.checkers.watches import WatchSegment
from vaultdb.errors import Unknown, VaultError
from vaultdb.runtime.clock import monotonic_ns

DONE, REFUSED, UNKNOWN = "done", "refused", "unknown"


@dataclass
class ClientRecord:
    """The history and the statistics of one client process."""

    transport: str
    operations: list[RecordedOp] = field(default_factory=list)
    """The recorded operations. Refused requests and reads without a reply are omitted, since they say nothing about the
    store's state.
    """
    outcomes: Counter[tuple[str, str]] = field(default_factory=Counter)
    """The number of requests for each pair of a kind of operation and an outcome."""
    errors: Counter[str] = field(default_factory=Counter)
    """The number of errors by error code. Errors that are regular results, such as a failed precondition, are not
    counted (`OUTPUT_ERROR_CODES`).
    """
    examples: dict[str, str] = field(default_factory=dict)
    """Error code → the first message that had this code."""
    lock_holds: list[LockHold] = field(default_factory=list)
    history_results: list[HistoryResult] = field(default_factory=list)
    queued_bursts: list[list[RecordedOp]] = field(default_factory=list)
    """The sequences of puts that were acknowledged within one term, and so must have been applied in that order."""
    queues: dict[str, QueueHistory] = field(default_factory=dict)
    """The pushes and pops of each Redis collection."""
    wrong_imports: list[str] = field(default_factory=list)
    """A message for each read that found an imported list incomplete or out of date."""
    script_outcomes: dict[str, str] = field(default_factory=dict)
    """The outcome of each booking that was made with a script, by its unique name."""
    lost_increments: list[tuple[int, str]] = field(default_factory=list)
    """For each increment that used an overdue counter, the time at which its round began, and a message."""
    wrong_pipelines: list[str] = field(default_factory=list)
    """A message for each rule that a mixed Redis pipeline has broken."""
    segments: list[Sequence[WatchSegment]] = field(default_factory=list)
    """The events that each watcher received, grouped by the connection on which they arrived."""

    async def invoke(self, transport: OpTransport, request: WorkloadOp, workload: WorkloadState) -> None:
        """Sends a request and records its outcome."""
        invoked_ns = monotonic_ns()
        outcome: OpResult | VaultError
        try:
            outcome = await transport.execute(request)
        except VaultError as error:
            outcome = error
        returned_ns = monotonic_ns()
        parts = request.parts
        part_outcomes = [outcome] * len(parts)
        if isinstance(outcome, OpResult) and parts != (request,):
            assert isinstance(outcome.output, list)
            part_outcomes = outcome.output
        for part, part_outcome in zip(parts, part_outcomes, strict=True):
            self._add(part, part_outcome, workload, invoked_ns, returned_ns)

    def _add(
        self,
        request: WorkloadOp,
        outcome: OpResult | VaultError,
        workload: WorkloadState,
        invoked_ns: int,
        returned_ns: int,
    ) -> None:
        kind, level = type(request).__name__.removesuffix("Op"), request.level
        operation = RecordedOp(workload.client, request, invoked_ns, is_point_read=request.is_point_read)
        if isinstance(outcome, VaultError) and outcome.code not in OUTPUT_ERROR_CODES:
            if self.count_error(kind, outcome) == UNKNOWN and not request.is_read:
                operation.renews = request.renews(None)
                self.operations.append(operation)
            return
        self.outcomes[kind, DONE] += 1
        if isinstance(outcome, OpResult) and isinstance(outcome.output, HistoryResult):
            self.history_results.append(outcome.output)
            return
        self.operations.append(operation)
        operation.returned_ns = returned_ns
        operation.age_ns_max, operation.revision_min = level.age_ns_max, level.revision
        if isinstance(outcome, VaultError):
            operation.output, operation.revision = outcome.code, outcome.revision
            return
        operation.output, operation.revision, operation.versions = outcome[:3]
        operation.renews = request.renews(outcome)
        request.update_state(workload, outcome)
        workload.revision = max(workload.revision, outcome.revision or 0)

    def count_error(self, kind: str, error: VaultError) -> str:
        """Counts an error, and returns the outcome of its request: UNKNOWN or REFUSED."""
        outcome = UNKNOWN if isinstance(error, Unknown) else REFUSED
        self.outcomes[kind, outcome] += 1
        self.errors[error.code] += 1
        self.examples.setdefault(error.code, str(error))
        return outcome
