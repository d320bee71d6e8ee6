"""Injects planned faults into a cluster, and undoes all of them at the end.

    nemesis = ChaosNemesis(cluster, seed=7)
    nemesis.run(60.0)       call this in the thread that started the nodes
    nemesis.heal()          afterwards every member is up, and all have the same state

The seed determines the faults: their kinds, times, durations and targets. A target such as "the leader" is resolved to
a node when the fault starts. Normally at most a minority of the members is affected at any time, so the cluster has to
keep serving; only a few steps may take out a majority. Each round of faults ends with a few quiet seconds.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Collection
from contextlib import AbstractContextManager
from typing import NamedTuple

from bench.chaos import plan
from bench.chaos.faults import ALL, FAULTS, LEADER, TWO, FaultScope
from bench.chaos.progress import Impairment
from bench.chaos.target import FaultableCluster
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_S, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

NOT_INJECTED = "did not come about"
"""The words that mark the event of a fault whose injection has failed."""
_HEAL_TIMEOUT_MS = 300_000
"""The time limit for the cluster to recover after all faults are undone. Only a hang exceeds it."""
_TEND_INTERVAL_MS = 1_000
_POLL_MS = 200


class NemesisEvent(NamedTuple):
    at_ns: int
    """The time of the event, on the monotonic clock."""
    text: str


class ActiveFault(NamedTuple):
    """A fault in progress."""

    until_ns: int
    victims: str
    name: str
    nodes: frozenset[int]
    """The nodes that this fault takes out of service. The set is empty if they are expected to keep serving."""
    context: AbstractContextManager[str]
    since_ns: int
    impaired: frozenset[int]
    """The nodes that are out of service or may stall."""


class ChaosNemesis:
    def __init__(
        self, cluster: FaultableCluster, seed: int, *, every_s: float = 4.0, faults: Collection[str] | None = None
    ) -> None:
        """`faults` names the kinds of faults to inject, by default all in `FAULTS`. `every_s` is the usual time between
        two faults.
        """
        self.events: list[NemesisEvent] = []
        """The faults and repairs so far, for timelines and reports."""
        self.impairments: list[Impairment] = []
        """The periods in which nodes could not be expected to serve. A fault is added when it is undone."""
        self._cluster = cluster
        kinds = [FAULTS[name].kind for name in (sorted(FAULTS) if faults is None else sorted(faults))]
        self._steps = plan.steps(seed, kinds, every_s)
        self._next_step = next(self._steps)
        self._scheduled_s = 0.0
        """The part of the schedule that `run` has covered."""
        self._active_faults: list[ActiveFault] = []
        self._earlier_failures = {*cluster.unexpected_failures()}

    def run(self, seconds: float) -> None:
        """Injects and undoes faults on the seed's schedule for this many seconds. Some may still be in progress when it
        returns. A further call continues the schedule.
        """
        start_ns = monotonic_ns() - int(self._scheduled_s * NS_PER_S)
        self._scheduled_s += seconds
        while self._next_step.at_s < self._scheduled_s:
            self._undo_until(start_ns + int(self._next_step.at_s * NS_PER_S))
            self._inject(self._next_step)
            self._next_step = next(self._steps)
        self._undo_until(start_ns + int(self._scheduled_s * NS_PER_S))

    def finish_faults(self) -> None:
        """Lets the active faults run out, and starts no others."""
        self._undo_until(max((active.until_ns for active in self._active_faults), default=0))

    def tend_while(self, obstacle: Callable[[], str], failure: str) -> None:
        """Tends the cluster while `obstacle` returns a reason. Raises TimeoutError with the text `failure`."""
        deadline_ns = deadline_after_ms(_HEAL_TIMEOUT_MS)
        while reason := obstacle():
            if ms_until(deadline_ns) < 0:
                raise TimeoutError(f"{failure} after {_HEAL_TIMEOUT_MS} ms: {reason}")
            sleep_ms(_POLL_MS)
            self._tend()

    def excuse(self, nodes: Collection[int], since_ns: int) -> None:
        """Records that these nodes could not be expected to serve from `since_ns` until now."""
        if nodes:
            self.impairments.append(Impairment(frozenset(nodes), since_ns, monotonic_ns()))

    def heal(self) -> None:
        """Undoes all faults and starts every member. Raises TimeoutError if the members do not all serve, with the same
        state, within the time limit.
        """
        while self._active_faults:
            self._undo(self._active_faults[0])
        for node in sorted(self._cluster.members):
            self._cluster.revive(node)
        self.log_event("all faults are undone")
        self.tend_while(self._cluster.unhealthy_reason, "not all members serve")
        self._cluster.digests(within_ms=_HEAL_TIMEOUT_MS)
        self.log_event("all members serve, with the same state")

    def unexpected_failures(self) -> list[str]:
        """Returns a message for each failure since the start that no injected fault explains: processes that exited
        because of a bug, and nodes that their service could not restart.
        """
        return [failure for failure in self._cluster.unexpected_failures() if failure not in self._earlier_failures]

    def _tend(self) -> None:
        self.excuse(self._cluster.members.intersection(self._cluster.changing), monotonic_ns())
        for text in self._cluster.tend():
            self.log_event(text)

    def _undo_until(self, at_ns: int) -> None:
        """Waits until `at_ns`, and meanwhile undoes each active fault when its scheduled duration is over."""
        while True:
            active = min(self._active_faults, key=lambda fault: fault.until_ns, default=None)
            due_ns = at_ns if active is None else min(at_ns, active.until_ns)
            while (left_ms := ms_until(due_ns)) > 0:
                sleep_ms(min(left_ms, _TEND_INTERVAL_MS))
                self._tend()
            if active is None or active.until_ns > at_ns:
                return
            self._undo(active)

    def _inject(self, step: plan.FaultStep) -> None:
        rng = random.Random(step.seed)
        fault = FAULTS[step.fault]
        nodes = self._resolve(step, rng)
        victims = ", ".join(f"node{node}" for node in nodes) if len(nodes) < len(self._cluster.members) else ALL
        context = fault.inject(FaultScope(self._cluster, nodes, rng))
        since_ns = monotonic_ns()
        try:
            description = context.__enter__()
        except (VaultError, OSError) as error:
            self.log_event(f"{step.fault} of {victims} {NOT_INJECTED}: {error}")
            return
        self.log_event(f"{victims}: {description} ({step.fault}, {step.lasts_s:.1f} s)")
        affected = frozenset(nodes if fault.disables_nodes else ())
        impaired = frozenset(nodes) if fault.may_stall_nodes else affected
        until_ns = deadline_after_ms(step.lasts_s * 1000)
        self._active_faults.append(ActiveFault(until_ns, victims, step.fault, affected, context, since_ns, impaired))

    def _undo(self, active: ActiveFault) -> None:
        self._active_faults.remove(active)
        active.context.__exit__(None, None, None)
        self.excuse(active.impaired, active.since_ns)
        self.log_event(f"{active.victims}: {active.name} is over")

    def _resolve(self, step: plan.FaultStep, rng: random.Random) -> list[int]:
        """Chooses the nodes that a scheduled fault hits, by resolving its target, such as "the leader", in the current
        cluster.
        """
        members = sorted(self._cluster.members)
        if step.target == ALL:
            return members
        leader = self._cluster.leader_now()
        order = rng.sample(members, len(members))
        if step.target != TWO:
            order.sort(key=lambda node: (node == leader) != (step.target == LEADER))
        affected = set(self._cluster.changing).union(*(active.nodes for active in self._active_faults))
        is_unlimited = step.may_break_quorum or not FAULTS[step.fault].disables_nodes
        budget = len(members) if is_unlimited else (len(members) - 1) // 2 - len(affected)
        chosen: list[int] = []
        for node in order:
            if node in affected or budget > 0:
                chosen.append(node)
                budget -= node not in affected
            if len(chosen) == (2 if step.target == TWO else 1):
                break
        return sorted(chosen)

    def log_event(self, text: str) -> None:
        self.events.append(NemesisEvent(monotonic_ns(), text))
