"""Checks every figure that VaultDB promises, on five nodes of its own. It takes about four minutes.

    ./test_cluster.sh [--strict] [--json] [--only CHECK ...]     measures this checkout as it is
    python -m bench promises [the same options]                  measures its compiled copy
    python -m bench promises --comparison                        adds other stores and CPU times, in 11 minutes

It needs no root, and can run beside another cluster. The data is stored below TMPDIR, and deleted at the end. The
check "speed" needs a C compiler. docs/measurements/benchmarks.md describes the loads.

The exit status is 1 if a reply is wrong, a write is lost or the cluster does not recover, and 130 after Ctrl-C. With
--comparison, it is also 1 if a store is missing or fails.
"""

from __future__ import annotations

import json
import os
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple, NoReturn

from bench.harness import builds, tables
from bench.harness.results import plain_parser
from bench.perf import capacity
from bench.perf.ycsb.main import sync_p50_ms, timeit_ms
from bench.perf.ycsb.rows import YcsbRow
from bench.promises import faults, speed
from bench.promises.comparison import Comparison
from bench.promises.report import (
    CHECK_ERRORS,
    FAILED,
    MET,
    MISSED,
    NOT_MEASURED,
    Machine,
    MissingTool,
    Overloaded,
    Result,
    Row,
)

COLUMNS = Row._fields
MACHINE_COLUMNS = ("build", "cores", "timeit (ms)", "fdatasync (ms)")
_STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Check(NamedTuple):
    activity: str
    rows: Sequence[tuple[str, str]]
    """The promise and the load of each row."""
    measure: Callable[[], Iterator[Result]]
    """Runs a cluster, and yields the result of each row."""


CHECKS = {
    "speed": Check("Measuring rates and latencies", speed.ROWS, speed.measure),
    "failover": Check("Killing and freezing leaders", faults.FAILOVER_ROWS, faults.failover),
    "quorum": Check("Killing two nodes, and then freezing and killing a third", faults.QUORUM_ROWS, faults.quorum),
    "prevote": Check("Cutting off a follower, with and without PreVote", faults.PREVOTE_ROWS, faults.prevote),
    "availability": Check("Killing and freezing nodes", faults.AVAILABILITY_ROWS, faults.availability),
}


def run(check: Check) -> list[Row]:
    """Return all rows of a check, even if it fails, and show each as soon as it is known."""
    rows: list[Row] = []

    def add(result: str, verdict: str) -> None:
        promise, load = check.rows[len(rows)]
        rows.append(Row(promise, load, result, verdict))
        _progress(f"  {verdict:6}  {promise} ({load.partition(':')[0]}): {result}")

    reason = "the check has already failed"
    try:
        for result in check.measure():
            add(result.text, MET if result.is_met else MISSED)
    except MissingTool as error:
        reason = str(error)
    except Overloaded as error:
        reason = "the machine is overloaded"
        add(str(error), MISSED)
    except CHECK_ERRORS as error:
        del rows[len(check.rows) - 1 :]  # If the cluster fails to stop, the last row reports that.
        add(" ".join(str(error).replace("|", " ").split()), FAILED)
    while len(rows) < len(check.rows):
        add(reason, NOT_MEASURED)
    return rows


def describe_machine() -> Machine:
    build = "compiled" if builds.is_compiled(builds.prepared(builds.PROGRAM)) else "source"
    return Machine(build, len(os.sched_getaffinity(0)), round(timeit_ms(), 1), round(sync_p50_ms(), 2))


def _progress(message: str) -> None:
    print(message, file=sys.stderr, flush=True)


def _interrupt(*_: object) -> NoReturn:
    """Raise KeyboardInterrupt only once, so that a second Ctrl-C does not interrupt the cleanup."""
    for number in _STOP_SIGNALS:
        signal.signal(number, lambda *_: None)
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # The command that stops the nodes inherits this.
    raise KeyboardInterrupt


def _isolate_process() -> None:
    """Handle the signals that end a run, and remove the variables that could point the nodes to the user's data."""
    for number in _STOP_SIGNALS:
        if signal.getsignal(number) != signal.SIG_IGN:
            signal.signal(number, _interrupt)
    for name in [name for name in os.environ if name.startswith("VAULTDB_")]:
        del os.environ[name]


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--strict", action="store_true", help="also fail if a figure is missed or not measured")
    output = parser.add_mutually_exclusive_group()
    output.add_argument("--json", action="store_true", help="print the rows as JSON")
    output.add_argument("--comparison", action="store_true", help="also measure etcd, Redis, Valkey and the sources")
    parser.add_argument(
        "--only", nargs="+", choices=CHECKS, default=list(CHECKS), metavar="CHECK", help=", ".join(CHECKS)
    )
    arguments = parser.parse_args()
    measured: dict[YcsbRow, speed.Measurement] = {}
    checks, comparison = {name: CHECKS[name] for name in arguments.only}, Comparison()
    if arguments.comparison and "speed" in checks:  # It moves to the end, so that the other stores follow at once.
        checks["speed"] = checks.pop("speed")._replace(measure=lambda: speed.measure(measured))
    try:
        _isolate_process()
        machine, found = describe_machine(), {}
        for number, (name, check) in enumerate(checks.items(), 1):
            _progress(f"[{number}/{len(checks)}] {check.activity}.")
            if arguments.comparison and name == "speed":
                comparison.sample_core_speed()
            found[name] = run(check)
        rows = [row for name in arguments.only for row in found[name]]
        if arguments.json:
            print(json.dumps({"machine": machine._asdict(), "rows": [row._asdict() for row in rows]}, indent=2))
        else:
            print(f"\n{tables.table(MACHINE_COLUMNS, [machine])}\n\n{tables.table(COLUMNS, rows)}")
        if arguments.comparison:
            try:
                print(f"\n{capacity.table(comparison.measure_vaultdb(measured))}")
                comparison.measure_others()
            finally:
                print(f"\n{comparison.table()}")
    except KeyboardInterrupt:
        _progress("The run was interrupted. Its nodes are stopped, and their data is deleted.")
        return 130
    has_failed = any(row.verdict == FAILED or (arguments.strict and row.verdict != MET) for row in rows)
    return int(has_failed or comparison.has_failed)
