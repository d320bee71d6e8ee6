"""The rules for commands that were merged although they need not be atomic together.

A pipeline's commands (merging.py), the transactions that share a key (scheduler.py) and the commits of one round
(commits.py) are merged. If such a batch is refused, it has changed nothing, and is tried again in smaller parts.
"""

from __future__ import annotations

from collections.abc import Sequence

from vaultdb.api.resp.replies import CommandError
from vaultdb.api.resp.txn.attempt import KeysHeld, MustSplit
from vaultdb.api.resp.txn.buffer import CommandCall
from vaultdb.errors import Busy, Rejected, TooMuchAtOnce, Unauthorized, Unavailable


class MergeLimit:
    """How many items may be merged. The limit is halved after a refusal, and grows by an eighth after a success."""

    __slots__ = ("_count_max", "count")

    def __init__(self, count_max: int) -> None:
        self.count = self._count_max = count_max

    def on_success(self) -> None:
        if self.count < self._count_max:
            self.count = min(self.count + 1 + self.count // 8, self._count_max)

    def on_refusal(self, count: int) -> None:
        """Record that a batch of `count` items was refused."""
        self.count = (count + 1) // 2


def may_succeed_in_parts(outcome: object) -> bool:
    """Return whether merged commands did nothing, for a reason that may lie in their number or in only one of them."""
    if isinstance(outcome, Unavailable | Busy | Unauthorized):
        return isinstance(outcome, TooMuchAtOnce)
    return isinstance(outcome, Rejected | CommandError | MustSplit | KeysHeld)


def overtakes_waiter(calls: Sequence[CommandCall], awaited_keys: frozenset[bytes]) -> bool:
    """Return whether a pop may take an element that an earlier call adds, and that a blocked client is due to get."""
    filled: set[bytes] = set()
    for call in calls:
        if call.writes and (keys := awaited_keys.intersection(call.keys)):
            if call.pops and not filled.isdisjoint(keys):
                return True
            if call.moves or not call.pops:
                filled |= keys
    return False
