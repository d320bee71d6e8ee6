"""Runs a real cluster under load while faults of all kinds hit it, and judges every answer that clients get.

    python -m bench chaos [--minutes 4] [--seed N] [--faults killed-node,cut-off]
    python -m bench chaos --control         plants violations, and succeeds if all of them are found
    python -m bench chaos --judge FILE      judges the record of an earlier run again

Five members run on separate hosts, and clients on another host send requests to all of them over HTTP, the native port
and the Python client. At the end all faults are undone: every member must serve again and have the same state, and
watchers must catch up. The checkers that judge the answers know nothing of VaultDB. A run in which too little happened
is void, and fails. The record of a failed run is kept in build/chaos.

The seed determines the faults, and with which version the cluster is founded: an odd one takes the released version,
to which members then go back as well, an even one the current version, with its newest formats. How clients interleave
depends on the machine. The exit status is 0 if everything is
right, and 77 if this machine cannot run it. It needs root, iproute2, nftables, e2fsprogs, strace and a C compiler.
"""

from __future__ import annotations

import os
import pickle
import subprocess
import sys
from pathlib import Path

from bench.chaos import controls
from bench.chaos.faults import FAULTS
from bench.chaos.judge import judged, violations
from bench.chaos.run import STORES, Run, run
from bench.chaos.site import missing_requirement
from bench.harness import results
from bench.harness.cluster import ROOT
from bench.harness.isolation import SKIPPED

KEPT = ROOT / "build" / "chaos"


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--minutes", type=float, default=4.0)
    parser.add_argument("--faults", help=f"some of {', '.join(sorted(FAULTS))}; default: all")
    parser.add_argument("--store", choices=STORES, default="vaultdb")
    parser.add_argument("--control", action="store_true")
    parser.add_argument("--judge", type=Path, metavar="FILE")
    arguments = results.parse(parser)
    if arguments.judge is not None:
        return _report(pickle.loads(arguments.judge.read_bytes()), arguments.json)
    if reason := missing_requirement():
        print(f"NOT RUN: {reason}", file=sys.stderr)
        return SKIPPED
    faults = None if arguments.faults is None else arguments.faults.split(",")
    found = run(60 * arguments.minutes, arguments.seed, faults, store=arguments.store, is_control=arguments.control)
    if arguments.control:
        missed = controls.missed([violation.sentence for violation in violations(found)])
        print("\n".join(f"NOT FOUND: {what}" for what in missed) or "all planted violations were found")
        return 1 if missed else 0
    KEPT.mkdir(parents=True, exist_ok=True)
    kept = KEPT / f"seed-{arguments.seed}.pickle"
    kept.write_bytes(pickle.dumps(found))
    status = _report(found, arguments.json)
    if status == 0:
        kept.unlink()
    else:
        print(f"to judge it again: python -m bench chaos --judge {os.path.relpath(kept)}")
    return status


def _report(found: Run, path: Path | None) -> int:
    commit = subprocess.run(["git", "describe", "--always", "--dirty"], cwd=ROOT, capture_output=True, text=True)
    print(f"{found.table()}\n\n{found.faults()}\n\ncommit {commit.stdout.strip() or 'unknown'}")
    return results.report(judged(found), path)
