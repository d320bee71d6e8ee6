"""Tracks which membership is in force at each index of the log."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence

from vaultdb.errors import BrokenInvariant
from vaultdb.raft.membership import Membership


class MembershipHistory:
    """The membership in force at the start of the log (the base index), and all later memberships in the log.

    Invariant: the history is never empty, its indexes ascend, and the first is the base index.
    """

    def __init__(self, base_index: int, at_base: Membership) -> None:
        self._history = [(base_index, at_base)]

    @property
    def oldest(self) -> Membership:
        """The membership at the base index, which can no longer be rolled back."""
        return self._history[0][1]

    @property
    def newest(self) -> Membership:
        return self._history[-1][1]

    def all(self) -> tuple[tuple[int, Membership], ...]:
        return tuple(self._history)

    def copy(self) -> MembershipHistory:
        duplicate = MembershipHistory(*self._history[0])
        duplicate._history += self._history[1:]
        return duplicate

    def replace(self, first_index: int, changes: Sequence[tuple[int, Membership]]) -> None:
        """Replace the memberships from `first_index` on with `changes`.

        Raises BrokenInvariant if `first_index` is not above the index of the oldest membership.
        """
        if first_index <= self._history[0][0]:
            raise BrokenInvariant(
                f"internal error: cannot replace the log from index {first_index}: the membership at index"
                f" {self._history[0][0]} is already committed"
            )
        while self._history[-1][0] >= first_index:
            self._history.pop()
        self._history += changes

    def rebase(self, index: int) -> None:
        """Forget the memberships that were superseded at or before `index`, which becomes the new base index.

        Nothing below `index` may be queried or rolled back afterwards. The base index never moves down.
        """
        if index <= self._history[0][0]:
            return
        at = bisect_right(self._history, index, key=lambda held: held[0])
        self._history[:at] = [(index, self._history[at - 1][1])]
