"""Injects planned faults into a cluster, and undoes all of them at the end.

    nemesis = Nemesis(site, seed=7)
    nemesis.run(60.0)       in the thread that started the nodes
    nemesis.heal()          every member is up, and all have the same state

The seed determines the faults: their kinds, times, durations and targets. A target such as "the leader" is resolved to
a node when the fault starts. At most a minority of the members is hit at any time, so the cluster has to keep serving;
only a few steps may take out the majority until they end. Each spell of faults ends with a few seconds without any.
"""

from __future__ import annotations

import random
from collections.abc import Collection
from contextlib import AbstractContextManager
from typing import NamedTuple

from bench.chaos import plan
from bench.chaos.faults import ALL, FAULTS, LEADER, TWO, Scene
from bench.chaos.target import Target
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_S, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

_HEALED_WITHIN_MS = 300_000
"""The time limit for healing. Only a hang exceeds it."""
_TURN_MS = 1_000
_POLL_MS = 200


class Event(NamedTuple):
    at_ns: int
    """Time of the monotonic clock."""
    text: str


class Trouble(NamedTuple):
    """A fault in progress."""

    until_ns: int
    who: str
    name: str
    nodes: frozenset[int]
    """The nodes that do not count as healthy."""
    context: AbstractContextManager[str]


class Nemesis:
    def __init__(self, site: Target, seed: int, *, every_s: float = 4.0, faults: Collection[str] | None = None) -> None:
        """`faults` are names from `faults.FAULTS`. The default is all of them."""
        self.events: list[Event] = []
        """The faults and repairs so far, for timelines and reports."""
        self._site = site
        kinds = [FAULTS[name].kind for name in (sorted(FAULTS) if faults is None else sorted(faults))]
        self._steps = plan.steps(seed, kinds, every_s)
        self._troubles: list[Trouble] = []
        self._old_complaints = {*site.complaints()}

    def run(self, seconds: float) -> None:
        """Follows the plan for this many seconds. Some faults may still be in progress when it returns."""
        begun_ns = monotonic_ns()
        for step in self._steps:
            if step.at_s >= seconds:
                break
            self._end_until(begun_ns + int(step.at_s * NS_PER_S))
            self._begin(step)
        self._end_until(begun_ns + int(seconds * NS_PER_S))

    def heal(self) -> None:
        """Undoes all faults and starts every member. Raises TimeoutError if the members do not all serve, with the same
        state, within the time limit.
        """
        while self._troubles:
            self._end(self._troubles[0])
        for node in sorted(self._site.members):
            self._site.revive(node)
        self._note("all faults are undone")
        deadline_ns = deadline_after_ms(_HEALED_WITHIN_MS)
        while ailment := self._site.ailment():
            if ms_until(deadline_ns) < 0:
                raise TimeoutError(f"not all members serve after {_HEALED_WITHIN_MS} ms: {ailment}")
            sleep_ms(_POLL_MS)
            self._tend()
        self._site.digests(within_ms=_HEALED_WITHIN_MS)
        self._note("all members serve, with the same state")

    def complaints(self) -> list[str]:
        """Returns the failures since the start that no fault excuses, as sentences: processes that ended because of a
        bug, and nodes that their service could not start again.
        """
        return [one for one in self._site.complaints() if one not in self._old_complaints]

    def _tend(self) -> None:
        for text in self._site.tend():
            self._note(text)

    def _end_until(self, at_ns: int) -> None:
        """Ends the faults that are due by `at_ns`, each at its time, and returns at `at_ns`."""
        while True:
            trouble = min(self._troubles, key=lambda one: one.until_ns, default=None)
            due_ns = at_ns if trouble is None else min(at_ns, trouble.until_ns)
            while (left_ms := ms_until(due_ns)) > 0:
                sleep_ms(min(left_ms, _TURN_MS))
                self._tend()
            if trouble is None or trouble.until_ns > at_ns:
                return
            self._end(trouble)

    def _begin(self, step: plan.Step) -> None:
        rng = random.Random(step.seed)
        fault = FAULTS[step.fault]
        nodes = self._resolve(step, rng)
        who = ", ".join(f"node{node}" for node in nodes) if len(nodes) < len(self._site.members) else ALL
        context = fault.begin(Scene(self._site, nodes, rng))
        try:
            what = context.__enter__()
        except (VaultError, OSError) as error:
            self._note(f"{step.fault} of {who} did not come about: {error}")
            return
        self._note(f"{who}: {what} ({step.fault}, {step.lasts_s:.1f} s)")
        hit = frozenset(nodes if fault.takes_out else ())
        self._troubles.append(Trouble(deadline_after_ms(step.lasts_s * 1000), who, step.fault, hit, context))

    def _end(self, trouble: Trouble) -> None:
        self._troubles.remove(trouble)
        trouble.context.__exit__(None, None, None)
        self._note(f"{trouble.who}: {trouble.name} is over")

    def _resolve(self, step: plan.Step, rng: random.Random) -> list[int]:
        """Returns the nodes that the step's target stands for now."""
        members = sorted(self._site.members)
        if step.part == ALL:
            return members
        leader = self._site.leader_now()
        order = rng.sample(members, len(members))
        if step.part != TWO:
            order.sort(key=lambda node: (node == leader) != (step.part == LEADER))
        hit = set(self._site.changing).union(*(trouble.nodes for trouble in self._troubles))
        is_free = step.is_greedy or not FAULTS[step.fault].takes_out
        to_spare = len(members) if is_free else (len(members) - 1) // 2 - len(hit)
        chosen: list[int] = []
        for node in order:
            if node in hit or to_spare > 0:
                chosen.append(node)
                to_spare -= node not in hit
            if len(chosen) == (2 if step.part == TWO else 1):
                break
        return sorted(chosen)

    def _note(self, text: str) -> None:
        self.events.append(Event(monotonic_ns(), text))
