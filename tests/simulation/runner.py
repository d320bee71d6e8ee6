"""Runs many seeds on all cores, and summarizes the results."""

from __future__ import annotations

import logging
import multiprocessing
import os
import traceback
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from itertools import count, islice
from typing import Any, NamedTuple

import structlog

from bench.harness.results import CampaignResult
from tests.simulation import rendering
from tests.simulation.checkers import Violation
from tests.simulation.cluster import Cluster
from tests.simulation.disk_loss import DiskLossCluster
from tests.simulation.links import LinkCluster
from tests.simulation.plan import (
    DISK_LOSS_SEEDS,
    LINK_SEEDS,
    READ_PATH_SEEDS,
    SLOW_LINK_SEEDS,
    STANDBY_SEEDS,
    TRANSACTION_SEEDS,
)
from tests.simulation.read_path.cluster import ReadPathCluster
from tests.simulation.slow_links import slow_cluster
from tests.simulation.standby import StandbyCluster
from tests.simulation.transactions.cluster import TransactionCluster
from tests.simulation.world import TRACE_LINES
from vaultdb.runtime.clock import NS_PER_S, monotonic_ns

_PROGRESS_NS = 10 * NS_PER_S
_FAILURES_SHOWN = 3
_SEEDS_AHEAD = 32
_UNDECIDED_ONE_IN = 1_000
"""At most one in this many histories (one per key and seed) may be too long for the linearizability checker."""


class Outcome(NamedTuple):
    seed: int
    figures: Counter[str]
    failure: str
    """The failure message, or an empty string if the seed passed."""


def quiet() -> None:
    """Silence the drivers' logging."""
    structlog.configure(
        wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL),
        logger_factory=structlog.ReturnLoggerFactory(),
        cache_logger_on_first_use=True,
    )


class SimulationFailed(AssertionError):
    """Reports the failure, the command that replays it, and the end of the trace."""

    def __init__(self, cluster: Cluster, cause: Exception) -> None:
        trace = "\n".join(rendering.lines(cluster.world.trace)[-TRACE_LINES:])
        where = "" if isinstance(cause, Violation) else "".join(traceback.format_exception(cause))
        super().__init__(
            f"seed {cluster.seed}: {cause}\n{where}"
            f"replay: python -m tests.simulation --first {cluster.seed} --seeds 1 --trace\n{trace}"
        )


def run_seed(seed: int, **options: Any) -> Cluster:
    """Run one seed, and raise SimulationFailed if it fails. `options` are passed to Cluster."""
    cluster = _cluster_of(seed, **options)
    try:
        cluster.run()
    except Exception as error:  # any exception from the product must be reported with its seed
        raise SimulationFailed(cluster, error) from error
    return cluster


def _cluster_of(seed: int, **options: Any) -> Cluster:
    if seed >= TRANSACTION_SEEDS:
        return TransactionCluster(seed, **options)
    if seed >= SLOW_LINK_SEEDS:
        return slow_cluster(seed, **options)
    if seed >= DISK_LOSS_SEEDS:
        return DiskLossCluster(seed, **options)
    if seed >= STANDBY_SEEDS:
        return (LinkCluster if seed >= LINK_SEEDS else StandbyCluster)(seed, **options)
    return (ReadPathCluster if seed >= READ_PATH_SEEDS else Cluster)(seed, **options)


def outcome_of(seed: int) -> Outcome:
    try:
        return Outcome(seed, run_seed(seed).figures(), "")
    except SimulationFailed as failure:
        return Outcome(seed, Counter(), str(failure))


def outcomes(first: int, seeds: int | None, limit_ns: int | None = None) -> Iterator[Outcome]:
    """Run seeds on all cores, and yield the outcomes as they finish. No seed is started after `limit_ns`."""
    waiting = count(first) if seeds is None else iter(range(first, first + seeds))
    running: set[Future[Outcome]] = set()
    context = multiprocessing.get_context("fork")
    with ProcessPoolExecutor(os.cpu_count(), mp_context=context, initializer=quiet) as pool:
        while True:
            if limit_ns is None or monotonic_ns() < limit_ns:
                running |= {pool.submit(outcome_of, seed) for seed in islice(waiting, _SEEDS_AHEAD - len(running))}
            if not running:
                return
            finished, running = wait(running, return_when=FIRST_COMPLETED)
            for future in finished:
                yield future.result()


def run_many(first: int, seeds: int | None, minutes: float | None) -> CampaignResult:
    """Run `seeds` seeds, or as many as fit in `minutes`.

    The run also fails if too many histories were too long to check, because it then proves too little.
    """
    began_ns = shown_ns = monotonic_ns()
    limit_ns = None if minutes is None else began_ns + int(minutes * 60 * NS_PER_S)
    figures: Counter[str] = Counter()
    done = 0
    faults: list[str] = []
    for outcome in outcomes(first, seeds, limit_ns):
        done += 1
        figures.update(outcome.figures)
        if outcome.failure:
            faults.append(outcome.failure if len(faults) < _FAILURES_SHOWN else outcome.failure.partition("\n")[0])
        if monotonic_ns() - shown_ns > _PROGRESS_NS:
            shown_ns = monotonic_ns()
            print(_summary(done, len(faults), figures, shown_ns - began_ns), flush=True)
    elapsed_s = (monotonic_ns() - began_ns) / NS_PER_S
    for name, total in sorted(figures.items()):
        print(f"{name:28} {total:14}  {total / max(1, done):12.2f} a seed")
    print(_summary(done, len(faults), figures, monotonic_ns() - began_ns))
    simulated_s = figures["simulated_ns"] / NS_PER_S
    found = {
        "runs": done,
        "violations": len(faults),
        "simulated_hours": simulated_s / 3600,
        "times_real_time": simulated_s / elapsed_s,
    }
    if figures["undecided_keys"] * _UNDECIDED_ONE_IN > figures["keys"]:
        faults.append(f"more than one history in {_UNDECIDED_ONE_IN} was too long to be decided")
    return CampaignResult(found, faults, first)


def _summary(done: int, failed: int, figures: Counter[str], elapsed_ns: int) -> str:
    elapsed_s = elapsed_ns / NS_PER_S
    simulated_s = figures["simulated_ns"] / NS_PER_S
    return (
        f"{done} seeds, {failed} violations, {figures['undecided_keys']} of {figures['keys']} histories undecided;"
        f" {done / elapsed_s:.1f} seeds/s;"
        f" {simulated_s / 3600:.2f} simulated hours in {elapsed_s:.0f} s, {simulated_s / elapsed_s:.0f} x real time"
    )


def trace(seed: int) -> int:
    """Run one seed and print everything that happened."""
    quiet()
    cluster = _cluster_of(seed, keep_all=True)
    try:
        cluster.run()
        end, status = "all promises kept", 0
    except Exception as error:  # noqa: BLE001 - whatever it was, what came before is wanted
        end, status = f"{type(error).__name__}: {error}", 1
    print("\n".join(rendering.lines(cluster.world.trace)))
    print(f"seed {seed}: {end}")
    return status
