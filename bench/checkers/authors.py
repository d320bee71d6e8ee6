"""Finds the operation that made each revision."""

from __future__ import annotations

import heapq
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from bench.checkers.account import Account, Expiry
from bench.checkers.history import Changes, Command, Operation, binding, removed, visible
from bench.checkers.violations import changed

_SHOWN = 3


class Authors:
    """Goes through the revisions in order and finds the operation behind each."""

    def __init__(self, account: Account, operations: Sequence[Operation], told: Mapping[int, Changes]) -> None:
        self._account = account
        self._told = told
        """The changes of each revision, as watchers were told them."""
        self._claims: dict[int, list[Operation]] = defaultdict(list)
        """The operations that were answered with each revision."""
        coming: dict[int, list[Operation]] = defaultdict(list)
        for operation in operations:
            if operation.returned_ns is not None and operation.revision is not None:
                self._claims[operation.revision].append(operation)
            else:
                coming[max(account.past.last, account.sights.before(operation.invoked_ns).revision)].append(operation)
        self._open = _Open(coming)

    def find(self, silent: int) -> None:
        """Up to `silent` revisions may have changed nothing that can be told."""
        account = self._account
        for revision in range(account.past.last + 1, max([0, *self._told, *self._claims]) + 1):
            self._open.begin(revision)
            changes = self._changes(revision)
            if changes is None and silent:
                changes, silent = {}, silent - 1
            if changes is None:
                account.blame(f"nobody tells what revision {revision} changed: it takes a watcher of every key")
                return
            account.past.add(revision, changes)
            account.changes[revision] = visible(changes)

    def _changes(self, revision: int) -> Changes | None:
        """Returns the changes of this revision, with the bindings of its keys, or None if nothing tells them."""
        told = self._told.get(revision)
        present = self._account.past.present
        claims = [(one, *one.command.step(present)) for one in self._claims.get(revision, ())]
        for author, answer, changes in claims:
            made = visible(changes)
            if made and answer == author.answer and told in (None, made):
                self._found(revision, author)
                return changes
        if told is None:
            return None
        explained = self._open_ones(revision, told) or self._expiry(revision, told)
        if explained is None:
            self._blame(revision, told, claims)
        return {**removed(told), **(explained or {}), **told}

    def _blame(self, revision: int, told: Changes, claims: Sequence[tuple[Operation, object, Changes]]) -> None:
        """Reports changes that nothing explains. The author may be an operation whose answer is wrong, or one that made
        only some of the changes.
        """
        for author, _, changes in claims:
            if visible(changes) == told:
                self._found(revision, author)  # its answer is judged with all others
                return
        for author, answer, changes in claims:
            if visible(changes) and answer == author.answer:
                self._found(revision, author)
                made = changed(visible(changes))
                self._account.blame(
                    f"revision {revision} is told as {changed(told)}, but its author made {made}", author
                )
                return
        past, authors = self._account.past, self._account.authors
        involved = [authors.get(past.value(key, revision)[1]) for key in sorted(told)] + [one for one, _, _ in claims]
        sentence = f"revision {revision} changed {changed(told)}, and nobody asked for that"
        self._account.blame(sentence, None, *involved[:_SHOWN])

    def _found(self, revision: int, author: Operation) -> None:
        self._account.authors[revision] = author
        self._open.end(author.invoked_ns)

    def _open_ones(self, revision: int, told: Changes) -> Changes | None:
        """Returns the changes of the open operations that explain what watchers were told, or None."""
        key, value = next(iter(told.items()))
        found: list[Operation] = []
        made: Changes | None = None
        for command, operations in self._open.touching(key):
            answer, changes = command.step(self._account.past.present)
            if changes.get(key, "") == value and visible(changes) == told:
                fitting = [one for one in operations if one.returned_ns is None or one.answer == answer]
                found += fitting
                made = changes if fitting else made
        if made is None:
            return None
        self._account.candidates[revision] = found
        if self._leases(told):
            self._account.may_be_expiry.add(revision)
        return made

    def _expiry(self, revision: int, told: Changes) -> Changes | None:
        leases = self._leases(told)
        if not leases:
            return None
        left = frozenset[str]().union(*(self._account.past.bound(lease) for lease in leases)) - told.keys()
        self._account.expiries.append(Expiry(revision, leases, left))
        return removed(told)

    def _leases(self, told: Changes) -> frozenset[str]:
        """Returns the leases whose end explains the changes, which is so only if all of them delete bound keys."""
        state = self._account.past.present
        found = {state.get(binding(key)) if value is None else None for key, value in told.items()}
        return frozenset(lease for lease in found if lease is not None) if None not in found else frozenset()


class _Open:
    """Operations that were told no revision, for as long as they may have made the next one."""

    def __init__(self, coming: Mapping[int, Sequence[Operation]]) -> None:
        self._coming = coming
        """Highest revision seen before an operation began → the operations."""
        self._by_key: dict[str, dict[Command, dict[int, Operation]]] = defaultdict(dict)
        self._returns: list[tuple[int, int, Operation]] = []

    def begin(self, revision: int) -> None:
        for operation in self._coming.get(revision - 1, ()):
            for key in operation.command.keys:
                self._by_key[key].setdefault(operation.command, {})[id(operation)] = operation
            if operation.returned_ns is not None:
                heapq.heappush(self._returns, (operation.returned_ns, id(operation), operation))

    def end(self, at_ns: int) -> None:
        """Drops the operations that returned before `at_ns`, when the author of the current revision was invoked."""
        while self._returns and self._returns[0][0] < at_ns:
            _, number, operation = heapq.heappop(self._returns)
            for key in operation.command.keys:
                equal = self._by_key[key][operation.command]
                del equal[number]
                if not equal:
                    del self._by_key[key][operation.command]

    def touching(self, key: str) -> Iterator[tuple[Command, Iterable[Operation]]]:
        for command, operations in self._by_key[key].items():
            yield command, operations.values()
