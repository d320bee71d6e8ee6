"""Runs NautilusTrader, cryptofeed, Celery and RQ on a secure cluster, while its leaders are killed, frozen and cut off.

    python -m bench software-faults [--rounds 4] [--seconds 10] [--programs celery rq]

The programs run together, use a learner (cluster.py), and have tokens that are limited to their own keys and channels.
Each round injects the three faults in turn, just after the programs have been given work. A fault lasts until every
program has also completed work that it was given during the fault. The first and the last round end with 8 s without a
quorum, in which no program may complete anything new.

The programs are then killed, and new processes read their results. The exit status is 0 only if every order, trade and
job is there exactly once, no program has logged an error, and all nodes have the same state. `make release-tools`
installs the programs.
"""

from __future__ import annotations

import contextlib
import random
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from bench.harness import results
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult
from bench.software.applications import Application, ApplicationFailed, missing_requirement
from bench.software.cluster import LEARNER, VOTERS, LearnerCluster
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

OUTAGE_MS = 8_000
_PAUSE_MS = 500
_FAULTS = {"killed": LearnerCluster.killed, "frozen": LearnerCluster.paused, "cut_off": LearnerCluster.cut_off}


class Program(NamedTuple):
    unit: str
    batch: int
    database: int
    prefixes: tuple[str, ...]
    """The keys and channels that its token can read and write."""


PROGRAMS = {
    "nautilus": Program("orders", 4, 0, ("trader-",)),
    "celery": Program("jobs", 8, 3, ("__redis_db3__/", "/3.", "celery-task-meta-")),
    "rq": Program("jobs", 3, 4, ("__redis_db4__/", "rq:")),
    "cryptofeed": Program("trades", 200, 5, ("__redis_db5__/",)),
}


class FaultRounds:
    """Injects faults while the applications work. Its methods raise ApplicationFailed or TimeoutError."""

    def __init__(self, cluster: LearnerCluster, applications: Sequence[Application], seconds: float, seed: int) -> None:
        self._cluster = cluster
        self._applications = applications
        self._phase_ms = 1_000 * seconds / 2
        self._random = random.Random(seed)
        self.survived: Counter[str] = Counter()

    def run(self, rounds: int) -> None:
        self._work()
        for number in range(rounds):
            for name in _FAULTS:
                self._fail_leader(name)
            if number in (0, rounds - 1):
                self._lose_quorum("cut_off" if number else "frozen")

    def _fail_leader(self, name: str) -> None:
        leader = self._prepare()
        with _FAULTS[name](self._cluster, leader):
            self._work()
        self._recover(f"leaders_{name}")

    def _lose_quorum(self, name: str) -> None:
        self._prepare()
        with _FAULTS[name](self._cluster, *self._random.sample(VOTERS, 2)):
            self._submit()
            sleep_ms(OUTAGE_MS)
            if names := [application.name for application in self._applications if application.is_complete()]:
                raise ApplicationFailed(f"{', '.join(names)} completed work without a quorum")
        self._recover("quorums_lost")

    def _prepare(self) -> int:
        """Wait for all nodes, start work for the next fault to interrupt, and return the leader."""
        leader = self._cluster.leader_of_all()
        self._submit()
        sleep_ms(self._random.uniform(0, 100))
        return leader

    def _recover(self, figure: str) -> None:
        self._work()
        self.survived[figure] += 1
        totals = ", ".join(f"{application.name} {application.submitted}" for application in self._applications)
        print(f"{self.survived.total():3} {figure:16} completed: {totals}", flush=True)

    def _submit(self) -> None:
        for application in self._applications:
            application.submit(PROGRAMS[application.name].batch)

    def _work(self) -> None:
        """Have every application complete new batches for one phase, and at least one."""
        deadline_ns = deadline_after_ms(self._phase_ms)
        while True:
            self._submit()
            sleep_ms(_PAUSE_MS)
            for application in self._applications:
                application.wait()
            if ms_until(deadline_ns) <= 0:
                return


def _start(stack: contextlib.ExitStack, cluster: LearnerCluster, name: str) -> Application:
    token = cluster.create_token(name, PROGRAMS[name].prefixes)
    if name == "nautilus":  # It cannot be given the cluster's CA.
        url = f"redis://:{token}@127.0.0.1:{stack.enter_context(cluster.tls_proxy())}"
    else:
        url = cluster.url(token, PROGRAMS[name].database)
    application = stack.enter_context(Application(name, url))
    application.start()
    return application


def campaign(names: Sequence[str], rounds: int, seconds: float, seed: int) -> CampaignResult:
    with LearnerCluster() as cluster, contextlib.ExitStack() as stack:
        applications = [_start(stack, cluster, name) for name in dict.fromkeys(names)]
        faults = FaultRounds(cluster, applications, seconds, seed)
        try:
            faults.run(rounds)
        except (ApplicationFailed, TimeoutError) as error:
            return CampaignResult(faults.survived, [str(error)], seed)
        violations = [message for application in applications for message in application.audit()]
        violations += cluster.differing_states()
        resent = cluster.full_status(LEARNER)["consensus"]["counters"]["proposals_resent_total"]
    totals = {f"{one.name}_{PROGRAMS[one.name].unit}": one.submitted for one in applications}
    return CampaignResult({**faults.survived, **totals, "proposals_resent": resent}, violations, seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--rounds", type=int, default=4, help="of three faults each")
    parser.add_argument("--seconds", type=float, default=10, help="of work for each fault, half of it afterwards")
    parser.add_argument("--programs", nargs="+", choices=PROGRAMS, default=list(PROGRAMS))
    options = results.parse(parser)
    if options.rounds < 1:
        parser.error("there must be at least one round")
    if reason := missing_requirement("haproxy"):
        print(f"SKIPPED, NOT TESTED: {reason}")
        return SKIPPED
    return results.report(campaign(options.programs, options.rounds, options.seconds, options.seed), options.json)
