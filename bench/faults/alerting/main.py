"""Injects faults into five hosts, one after another, and checks that the operator is alerted in time.

    python -m bench alerting [--scenarios slow-disk,frozen-node] [--quiet-minutes 60]

Five secured nodes run on separate hosts (network namespaces), with a monitor and a webhook that receives its alerts.
Within 10 s of the start of each fault, `vaultdb health`, `GET /cluster/health` on another node, the monitor and the
webhook must report the expected message, and the webhook only once. The end of the fault must be reported too, and
there must be no false alarm. The exit status is 0 if all of this holds, and 77 if this machine cannot run it. It takes
a quarter of an hour, and needs root, iproute2, nftables, e2fsprogs, strace and a C compiler.
"""

from __future__ import annotations

import os
import sys

from bench.faults.alerting.run import QUIET_S, run
from bench.faults.alerting.scenarios import SCENARIOS
from bench.harness import results
from bench.harness.isolation import SKIPPED
from bench.harness.machines import missing_requirement


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--scenarios", help=f"some of {', '.join(SCENARIOS)}; default: all")
    parser.add_argument("--quiet-minutes", type=float, default=QUIET_S / 60, help="how long nothing happens at first")
    arguments = results.parse(parser)
    if reason := missing_requirement():
        print(f"NOT RUN: {reason}", file=sys.stderr)
        return SKIPPED
    names = [*SCENARIOS] if arguments.scenarios is None else arguments.scenarios.split(",")
    rows = run(names, quiet_s=60 * arguments.quiet_minutes)
    print(f"load average: {os.getloadavg()[0]:.1f}")
    faults = [f"{row.what}: {one}" for row in rows for one in row.violations]
    figures = {
        "scenarios": len(rows),
        "reported_s_max": max((s for row in rows for s in row.reported_s.values()), default=0),
    }
    return results.report(results.CampaignResult(figures, faults), arguments.json)
