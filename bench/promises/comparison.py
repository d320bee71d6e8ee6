"""Sends the loads of the promises to the source build and to other stores, for the published comparison.

Only one store runs at a time, so that the promises have the same conditions as in ./test_cluster.sh. The machine's
speed can change meanwhile, so the table shows it for each store.
"""

from __future__ import annotations

import statistics
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from bench.harness import tables
from bench.harness.builds import PROGRAM, ROOT
from bench.load.player import compile_player
from bench.perf.ycsb import report, systems
from bench.perf.ycsb.main import KEYS, YcsbBenchmark, timeit_ms
from bench.perf.ycsb.report import YcsbRound
from bench.perf.ycsb.rows import PUT, REDIS_PIPELINED, SUMMARY, YcsbRow
from bench.promises import speed
from bench.promises.report import CHECK_ERRORS, MissingTool, Overloaded, Violation
from bench.promises.speed import Measurement
from vaultdb import __version__

_OURS = "VaultDB"
_PEERS: dict[str, Callable[[], AbstractContextManager[systems.SystemUnderTest]]] = {
    "etcd": systems.etcd,
    "Redis": systems.redis,
    systems.VALKEY: systems.valkey,
}
_STORES = (_OURS, systems.SOURCE, *_PEERS)
COLUMNS = (*report.SUMMARY_COLUMNS, *_STORES)


class Comparison:
    """Collects the figures of all stores. If a store or a load fails, the others are still measured."""

    def __init__(self) -> None:
        self.has_failed = False
        self._found: dict[YcsbRow, dict[str, list[YcsbRound]]] = {load: {} for load in SUMMARY}
        self._versions: dict[str, str] = {}
        self._timeit_ms: dict[str, list[float]] = {}

    def sample_core_speed(self, name: str = _OURS) -> None:
        self._timeit_ms.setdefault(name, []).append(timeit_ms())

    def measure_vaultdb(
        self, known: Mapping[YcsbRow, Measurement], name: str = _OURS, program: Path = PROGRAM
    ) -> dict[YcsbRow, Measurement]:
        """Measure the loads that are not `known` yet, and return the results of all loads."""
        measured = dict(known)
        self._versions[name] = __version__
        self.sample_core_speed(name)
        with self._step(name), speed.loaded_cluster(program) as loaded:
            # As in the promises, the heavy writes come first, so that the other loads find the history full.
            loaded.run(REDIS_PIPELINED, PUT, speed.WRITE_RATE_S)
            loaded.wait_until_flushed()
            for load in (load for load in reversed(SUMMARY) if load not in known):
                with self._step(f"{name}: {SUMMARY[load]}"):
                    measured[load] = loaded.measure(load)
        for load, one in measured.items():
            self._found[load][name] = [YcsbRound(one.played, sum(map(sum, one.cpu_us)))]
        return measured

    def measure_others(self) -> None:
        for name, start in _PEERS.items():
            self.sample_core_speed(name)
            with self._step(name), TemporaryDirectory(prefix="vdb") as directory, start() as system:
                self._measure_peer(system, compile_player(Path(directory)))
        if PROGRAM != ROOT:
            self.measure_vaultdb({}, systems.SOURCE, ROOT)

    def _measure_peer(self, system: systems.SystemUnderTest, player: Path) -> None:
        self._versions[system.name] = system.version
        bench = YcsbBenchmark(player, [system], KEYS, speed.RATE_S, rounds=1, is_summary=True)
        if faults := report.faults({}, bench.load()):
            raise Violation(faults[0])
        for load, title in SUMMARY.items():
            with self._step(f"{system.name}: {title}"):
                found = bench.measure(load, speed.duration_s(load))
                if faults := report.faults({load: found}, {}):
                    raise Violation(faults[0])
                self._found[load] |= found

    @contextmanager
    def _step(self, what: str) -> Iterator[None]:
        """Show the progress, and report an error of the block instead of raising it."""
        print(f"  Measuring {what}.", file=sys.stderr, flush=True)
        try:
            yield
        except (*CHECK_ERRORS, MissingTool, Overloaded) as error:
            print(f"  This step has failed: {error}", file=sys.stderr, flush=True)
            self.has_failed = True

    def table(self) -> str:
        speeds = {name: f"{statistics.mean(samples):.1f}" for name, samples in self._timeit_ms.items()}
        conditions = {"Version": self._versions, "timeit (ms)": speeds}
        rows = ([title, *(cells.get(name, "–") for name in _STORES)] for title, cells in conditions.items())
        return "\n".join([report.summary(self._found, _STORES), *map(tables.row, rows)])
