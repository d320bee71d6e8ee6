"""Attributes each revision to its writer: the operation that created it."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from bench.checkers.history import UNMODELLED_PREFIX, Changes, ModelCommand, RecordedOp, binding, removed, visible
from bench.checkers.replay import ExpiryRevision, HistoryReplay
from bench.checkers.violations import format_changes
from vaultdb.limits import TAPE_NUMBER_DIGITS

_SHOWN_MAX = 3


class RevisionAttributor:
    """Replays the revisions in order, and finds the write operation that created each of them."""

    def __init__(self, replay: HistoryReplay, operations: Sequence[RecordedOp], watched: Mapping[int, Changes]) -> None:
        self._account = replay
        self._watched = watched
        """The changes of each revision, as watchers received them."""
        self._claims: dict[int, list[RecordedOp]] = defaultdict(list)
        """Maps each revision to the operations whose replies reported it, both reads and writes."""
        upcoming: dict[int, list[RecordedOp]] = defaultdict(list)
        for operation in operations:
            if operation.returned_ns is not None and operation.revision is not None:
                self._claims[operation.revision].append(operation)
            else:
                upcoming[max(replay.states.last, replay.observations.before(operation.invoked_ns).revision)].append(
                    operation
                )
        self._pending = _PendingOps(upcoming)

    def find(self, max_silent: int) -> None:
        """Adds every revision, with its changes and the operation that created it, to the replay. Up to `max_silent`
        revisions may have changed only internal keys, which watchers do not see.
        """
        replay = self._account
        for revision in range(replay.states.last + 1, max([0, *self._watched, *self._claims]) + 1):
            self._pending.begin(revision)
            changes = self._changes(revision)
            if changes is None and max_silent:
                changes, max_silent = {}, max_silent - 1
            if changes is None:
                replay.report(f"nobody tells what revision {revision} changed: it takes a watcher of every key")
                return
            replay.states.add(revision, changes)
            replay.changes[revision] = visible(changes)

    def _changes(self, revision: int) -> Changes | None:
        """Returns the changes of this revision, including which leases its keys are attached to, or None if neither a
        watch event nor an operation reveals them.
        """
        watched = self._watched.get(revision)
        if watched and any(key.startswith(UNMODELLED_PREFIX) for key in watched):
            # Other keys can share the revision only if they expired at the same moment.
            others = {key: value for key, value in watched.items() if not key.startswith(UNMODELLED_PREFIX)}
            if (expired := self._expiry(revision, others) if others else {}) is not None:
                return {**expired, **watched}
        latest = self._account.states.latest
        claims = [(op, *op.command.step(latest)) for op in self._claims.get(revision, ())]
        for writer, output, changes in claims:
            effect = visible(changes)
            if effect and output == writer.output and watched in (None, effect):
                self._set_writer(revision, writer)
                return changes
        if watched is None:
            return None
        explained = self._match_pending(revision, watched) or self._expiry(revision, watched)
        if explained is None:
            self._report_unexplained(revision, watched, claims)
        return {**removed(watched), **(explained or {}), **watched}

    def _report_unexplained(
        self, revision: int, watched: Changes, claims: Sequence[tuple[RecordedOp, object, Changes]]
    ) -> None:
        """Handles a revision whose changes, as watchers saw them, match no operation in both effect and output.

        If an operation made these changes but had a wrong output, that is reported later. Every other case is reported
        here.
        """
        for writer, _, changes in claims:
            if visible(changes) == watched:
                self._set_writer(revision, writer)  # OutputChecker reports its wrong output
                return
        for writer, output, changes in claims:
            if visible(changes) and output == writer.output:
                self._set_writer(revision, writer)
                effect = format_changes(visible(changes))
                self._account.report(
                    f"revision {revision} is reported as {format_changes(watched)}, but its author made {effect}",
                    writer,
                )
                return
        states, writers = self._account.states, self._account.writers
        involved = [writers.get(states.value(key, revision)[1]) for key in sorted(watched)] + [
            op for op, _, _ in claims
        ]
        message = f"revision {revision} changed {format_changes(watched)}, and nobody asked for that"
        self._account.report(message, None, *involved[:_SHOWN_MAX])

    def _set_writer(self, revision: int, writer: RecordedOp) -> None:
        self._account.writers[revision] = writer
        self._pending.end(writer.invoked_ns)

    def _match_pending(self, revision: int, watched: Changes) -> Changes | None:
        """Looks for operations that returned no revision and would make exactly the changes that watchers saw
        (`watched`). Records these operations as candidates for having created `revision`, and returns their changes.
        Returns None if no operation fits.
        """
        key, value = next(iter(watched.items()))
        candidates: list[RecordedOp] = []
        effect: Changes | None = None
        for command, operations in self._pending.touching(key):
            output, changes = command.step(self._account.states.latest)
            if changes.get(key, "") == value and visible(changes) == watched:
                fitting = [op for op in operations if op.returned_ns is None or op.output == output]
                candidates += fitting
                effect = changes if fitting else effect
        if effect is None:
            return None
        self._account.candidates[revision] = candidates
        if self._leases(watched):
            self._account.may_be_expiry.add(revision)
        return effect

    def _expiry(self, revision: int, watched: Changes) -> Changes | None:
        leases = self._leases(watched)
        if not leases:
            return None
        remaining_keys = (
            frozenset[str]().union(*(self._account.states.bound(lease) for lease in leases)) - watched.keys()
        )
        self._account.expiries.append(ExpiryRevision(revision, leases, remaining_keys))
        return removed(watched)

    def _leases(self, watched: Changes) -> frozenset[str]:
        """Returns the leases whose expiry would explain the `watched` changes. The set is empty unless every change
        deletes a key that is attached to a lease.
        """
        state = self._account.states.latest
        leases = {state.get(binding(key)) if value is None else None for key, value in watched.items()}
        return frozenset(lease for lease in leases if lease is not None) if None not in leases else frozenset()


class _PendingOps:
    """The operations whose revision is not known, and which may therefore have created the next revision of the
    replay.
    """

    def __init__(self, upcoming: Mapping[int, Sequence[RecordedOp]]) -> None:
        self._upcoming = upcoming
        """The operations that are not pending yet, keyed by the highest revision that any client had seen before they
        began.
        """
        self._by_key: dict[str, dict[ModelCommand, dict[int, RecordedOp]]] = defaultdict(dict)
        self._returns: list[tuple[int, int, RecordedOp]] = []

    def begin(self, revision: int) -> None:
        for operation in self._upcoming.get(revision - 1, ()):
            for key in operation.command.keys:
                self._by_key[key].setdefault(operation.command, {})[id(operation)] = operation
            if operation.returned_ns is not None:
                heapq.heappush(self._returns, (operation.returned_ns, id(operation), operation))

    def end(self, at_ns: int) -> None:
        """Drops the operations that returned before `at_ns`. The caller passes the invocation time of the write that
        created the current revision, so the dropped operations cannot have created a later revision.
        """
        while self._returns and self._returns[0][0] < at_ns:
            _, op_id, operation = heapq.heappop(self._returns)
            for key in operation.command.keys:
                equal = self._by_key[key][operation.command]
                del equal[op_id]
                if not equal:
                    del self._by_key[key][operation.command]

    def touching(self, key: str) -> Iterator[tuple[ModelCommand, Iterable[RecordedOp]]]:
        """Yields each pending command that may write `key`, together with the operations that sent it. If the key could
        be an entry of a tape (a sequence of numbered keys), the appends to that tape are included.
        """
        appends = self._by_key[key[:-TAPE_NUMBER_DIGITS]]
        for command, operations in (*self._by_key[key].items(), *appends.items()):
            yield command, operations.values()
