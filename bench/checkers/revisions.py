"""Carries out the whole history again, revision by revision. 100,000 operations take seconds.

The store tells which revision each write made and which one each read saw, and a watch of every key tells what each
revision changed. So no search is needed:

- Each operation is carried out again on the state of its revision: it must give the same answer and the same changes.
- Revisions respect real time. A write that returned before another one was invoked has the smaller revision. A read
  sees what anybody had seen before it began, or so long before as it may be stale.
- Each revision has one author: a write, or the end of leases and times to live. An operation whose outcome is unknown
  is the author of one revision at most; a write that was told no revision, of exactly one that fits its answer.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain

from bench.checkers.account import Account
from bench.checkers.answers import Answers
from bench.checkers.authors import Authors
from bench.checkers.history import Changes, Operation, State
from bench.checkers.past import Past, Sight, Sights
from bench.checkers.watches import CHANGE, Frame


def check(
    operations: Sequence[Operation],
    frames: Sequence[Frame],
    initial: State | None = None,
    revision: int = 0,
    silent: int = 0,
) -> Account:
    """Judges operations by their revisions. `frames` are what a watcher of every key was told, over all its
    connections. `initial` is the state at `revision`, with which the history begins. Up to `silent` revisions may
    have changed only the store's own keys.
    """
    asked = (Sight(one.returned_ns, _seen(one), one) for one in operations if one.returned_ns is not None)
    told = (Sight(frame.at_ns, frame.revision, None) for frame in frames if frame.kind == CHANGE and frame.at_ns)
    account = Account(Past(initial or {}, revision), Sights(chain(asked, told)))
    changes: dict[int, Changes] = {}
    for frame in frames:
        if frame.kind == CHANGE and len(frame.changes) > len(changes.get(frame.revision, ())):
            changes[frame.revision] = (
                frame.changes
            )  # the most that any watcher was told; a watcher that was told less is judged for it
    Authors(account, operations, changes).find(silent)
    Answers(account).check(operations)
    return account


def _seen(operation: Operation) -> int:
    """Returns the highest revision that the answer names."""
    return max([operation.revision or 0, *operation.versions.values()])
