"""Runs a real cluster under load while injecting faults of all kinds, and checks every reply that clients get.

    python -m bench chaos [--minutes 4] [--seed N] [--faults killed-node,cut-off]
    python -m bench chaos --distant         three sites 80 ms apart, slow and lossy links, and large values
    python -m bench chaos --control         plants violations, and succeeds if all of them are found
    python -m bench chaos --judge FILE      checks the record of an earlier run again

Five members run on separate hosts, and clients on another host send requests to all of them over HTTP, the native port
and the Python client. Hot keys are read at every member all the time, so the faults hit nodes that hold read leases. At
the end all faults are undone: every member must serve again and have the same state, every client must finish, and
watchers must catch up. The checkers treat VaultDB as a black box. A run with too few operations or faults is void, and
fails. The record of a failed run is kept in build/chaos.

The previous release creates the cluster, and two members still run it during the first fifth of the faults. They are
then upgraded under load, and the cluster switches to the newest formats. Puts and linearizable reads must succeed
whenever a majority is healthy.

The seed determines the faults. A multiple of four also requires tokens, and adds clients whose token has a low limit.
How clients interleave depends on the machine. The exit status is 0 if the run passes, and 77 if this machine cannot run
it. It needs root, iproute2, nftables, e2fsprogs, strace and a C compiler.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from pathlib import Path

from bench.chaos import controls
from bench.chaos.analysis import analyze, violations
from bench.chaos.cluster import missing_requirement
from bench.chaos.faults import FAULTS
from bench.chaos.run import ChaosRun, run
from bench.harness import results
from bench.harness.cluster import ROOT
from bench.harness.isolation import SKIPPED

RECORDS_DIR = ROOT / "build" / "chaos"


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--minutes", type=float, default=4.0)
    parser.add_argument("--faults", help=f"some of {', '.join(sorted(FAULTS))}; default: all")
    parser.add_argument("--control", action="store_true")
    parser.add_argument("--distant", action="store_true")
    parser.add_argument("--judge", type=Path, metavar="FILE")
    arguments = results.parse(parser)
    if arguments.judge is not None:
        return _report(pickle.loads(arguments.judge.read_bytes()), arguments.json)
    if reason := missing_requirement():
        print(f"NOT RUN: {reason}", file=sys.stderr)
        return SKIPPED
    faults = None if arguments.faults is None else arguments.faults.split(",")
    chaos_run = run(
        60 * arguments.minutes, arguments.seed, faults, is_control=arguments.control, is_distant=arguments.distant
    )
    if arguments.control:
        messages = [violation.message for violation in violations(chaos_run)]
        missed = controls.undetected_bugs(messages, has_collections=True)
        print("\n".join(f"NOT FOUND: {bug}" for bug in missed) or "all planted violations were found")
        return 1 if missed else 0
    RECORDS_DIR.mkdir(parents=True, exist_ok=True)
    record_path = RECORDS_DIR / f"seed-{arguments.seed}.pickle"
    record_path.write_bytes(pickle.dumps(chaos_run))
    status = _report(chaos_run, arguments.json)
    if status == 0:
        record_path.unlink()
    else:
        print(f"to judge it again: python -m bench chaos --judge {os.path.relpath(record_path)}")
    return status


def _report(chaos_run: ChaosRun, path: Path | None) -> int:
    commit = subprocess.run(["git", "describe", "--always", "--dirty"], cwd=ROOT, capture_output=True, text=True)
    print(f"{chaos_run.format_table()}\n\n{chaos_run.format_events()}\n\ncommit {commit.stdout.strip() or 'unknown'}")
    return results.report(analyze(chaos_run), path)
