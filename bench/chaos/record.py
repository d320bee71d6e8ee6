"""Records the outcomes of clients' requests, as their answers tell them."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass, field

from bench.chaos.asking import Told, Way
from bench.chaos.requests import REFUSALS, Hand, Request
from bench.checkers.history import Comparison, Holding, Operation, Telling
from bench.checkers.watches import Watching
from vaultdb.errors import Unknown, VaultError
from vaultdb.runtime.clock import monotonic_ns

DONE, REFUSED, UNKNOWN = "done", "refused", "unknown"


@dataclass
class Record:
    """The outcomes of the requests of one process."""

    way: str
    operations: list[Operation] = field(default_factory=list)
    """Excludes refused requests and reads without an answer, which tell a checker nothing."""
    fates: Counter[tuple[str, str]] = field(default_factory=Counter)
    """(operation, fate) → count."""
    errors: Counter[str] = field(default_factory=Counter)
    """Error code → count. Excludes errors that count as answers."""
    examples: dict[str, str] = field(default_factory=dict)
    """Error code → the first message with it."""
    holdings: list[Holding] = field(default_factory=list)
    tellings: list[Telling | Comparison] = field(default_factory=list)
    watchings: list[Sequence[Watching]] = field(default_factory=list)
    """The connections of each watcher."""

    async def ask(self, way: Way, request: Request, hand: Hand) -> None:
        """Sends a request and records its outcome."""
        invoked_ns = monotonic_ns()
        outcome: Told | VaultError
        try:
            outcome = await way.ask(request)
        except VaultError as error:
            outcome = error
        returned_ns = monotonic_ns()
        parts = request.parts
        outcomes = [outcome] * len(parts)
        if isinstance(outcome, Told) and parts != (request,):
            assert isinstance(outcome.answer, list)
            outcomes = outcome.answer
        for part, one in zip(parts, outcomes, strict=True):
            self._note(part, one, hand, invoked_ns, returned_ns)

    def _note(
        self, request: Request, outcome: Told | VaultError, hand: Hand, invoked_ns: int, returned_ns: int
    ) -> None:
        kind, level = type(request).__name__, request.level
        operation = Operation(hand.client, request, invoked_ns)
        if isinstance(outcome, VaultError) and outcome.code not in REFUSALS:
            if self.failed(kind, outcome) == UNKNOWN and not request.is_read:
                operation.renews = request.renews(None)
                self.operations.append(operation)
            return
        self.fates[kind, DONE] += 1
        if isinstance(outcome, Told) and isinstance(outcome.answer, Telling | Comparison):
            self.tellings.append(outcome.answer)
            return
        self.operations.append(operation)
        operation.returned_ns = returned_ns
        operation.age_ns_max, operation.revision_min = level.age_ns_max, level.revision
        if isinstance(outcome, VaultError):
            operation.answer, operation.revision = outcome.code, outcome.revision
            return
        operation.answer, operation.revision, operation.versions = outcome[:3]
        operation.renews = request.renews(outcome)
        request.learnt(hand, outcome)
        hand.revision = max(hand.revision, outcome.revision or 0)

    def failed(self, kind: str, error: VaultError) -> str:
        """Counts an error, and returns the fate of its request."""
        fate = UNKNOWN if isinstance(error, Unknown) else REFUSED
        self.fates[kind, fate] += 1
        self.errors[error.code] += 1
        self.examples.setdefault(error.code, str(error))
        return fate
