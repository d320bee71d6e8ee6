"""Patches bugs into the real code, and removes them again."""

from __future__ import annotations

import inspect
import textwrap
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from tests.simulation.plan import Plan
from vaultdb.raft.state import Role

FOLLOWERS = (Role.FOLLOWER, Role.PRE_CANDIDATE, Role.CANDIDATE)
"""The roles that accept messages from a leader."""

# Symptoms that several bugs share, as regular expressions for the checkers' messages.
STALE = r"was committed when it was asked|stale:|not linearizable"
LOST = r"without the committed|committed at|is durable on|to overwrite|below the commit index|applied b|has term"
TWO_LEADERS = r"has two leaders|wrote \d+/\d+ as"
"""Two leaders in one term. The second leader's entries may be detected before its leadership is."""
TWICE = r"and again at"
DEAD = r"within \d+ ms after healing"


class Patches:
    """Replaces attributes and dictionary items until `undo` is called."""

    def __init__(self) -> None:
        self._undo: list[Callable[[], None]] = []

    def setattr(self, target: Any, name: str, value: Any) -> None:
        before = target.__dict__[name]
        self._undo.append(lambda: setattr(target, name, before))
        setattr(target, name, value)

    def edit(self, target: Any, name: str, old: str, new: str) -> None:
        """Replace the only occurrence of `old` in the source code of a function or method."""
        function = target.__dict__[name]
        source = textwrap.dedent(inspect.getsource(function))
        assert source.count(old) == 1, f"{name} does not contain {old!r} exactly once"
        defined: dict[str, Any] = {}
        exec(source.replace(old, new), function.__globals__, defined)
        self.setattr(target, name, defined[name])

    def setitem(self, target: dict[Any, Any], key: Any, value: Any) -> None:
        before = target[key]
        self._undo.append(lambda: target.__setitem__(key, before))
        target[key] = value

    def undo(self) -> None:
        while self._undo:
            self._undo.pop()()


Plant = Callable[[Patches], None]


class Bug(NamedTuple):
    plant: Plant
    seeds: int
    """The bug must be found within this many seeds, starting at 1."""
    pinned: int
    """A starting seed that finds the bug quickly. It may need updating when the code changes."""
    symptom: str
    """A regular expression that the failure's first line must contain."""
    needs: Callable[[Plan], bool]
    """Selects the plans that can expose the bug. Other seeds are skipped, but still count towards `seeds`."""
    first: int
    """An offset that is added to all seeds, including `pinned`."""

    @property
    def name(self) -> str:
        return self.plant.__name__.replace("_", " ")


BUGS: list[Bug] = []


def _nothing(_plan: Plan) -> bool:
    return True


def leases(plan: Plan) -> bool:
    return plan.leases


def voters_change(plan: Plan) -> bool:
    """Select plans that change voters. Those that lose disks only add learners and remove the lost nodes."""
    return not plan.loses_disks


def lost_disks(plan: Plan) -> bool:
    return plan.loses_disks


def bug(
    *, seeds: int, symptom: str, pinned: int = 1, needs: Callable[[Plan], bool] = _nothing, first: int = 0
) -> Callable[[Plant], Plant]:
    """Register the decorated function in BUGS. See Bug for the parameters."""

    def register(plant: Plant) -> Plant:
        BUGS.append(Bug(plant, seeds, pinned, symptom, needs, first))
        return plant

    return register


@contextmanager
def planted(plant: Plant) -> Iterator[None]:
    patches = Patches()
    plant(patches)
    try:
        yield
    finally:
        patches.undo()
