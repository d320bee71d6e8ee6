"""Prints one table of the gaps in writes that each failure of the leader causes, compared with etcd.

    python -m bench failover [--kills 50] [--rounds 9] [--faults kill pause ...]

It runs `leader-kills` without and with reads, and then `leader-faults` on VaultDB and on etcd. All use the default
timeouts, but the two campaigns define the gap differently; see their --help. etcd is left out if it is not installed.
The exit status is 0 only if VaultDB lost no write, gave up no request and served no stale read. It needs root,
iproute2, nftables and strace.
"""

from __future__ import annotations

import argparse
import statistics
import sys
from collections.abc import Sequence

from bench.faults import leader_faults, leader_kills
from bench.harness import tables
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult

COLUMNS = ("fault", "configuration", "rounds", "VaultDB gap (ms)", "etcd gap (ms)")
FAULTS = {
    "kill": "The leader is killed and restarted",
    "pause": "The leader is frozen",
    "blackhole": "The leader's host is unreachable",
    "deaf": "The leader cannot receive messages from its peers",
    "mute": "The leader cannot send messages to its peers",
    "stall": "The leader's disk hangs",
}
_KILLS = {"node": "The leader is killed", "consensus": "The leader's consensus process is killed"}
_RATE = 100.0


def kill_rows(kills: int) -> tuple[list[Sequence[object]], bool]:
    """Kill leaders on one host. Return the rows, and whether both campaigns passed."""
    plain, leased = leader_kills.campaign(kills, _RATE), leader_kills.campaign(kills, _RATE, _RATE)
    groups = [(title, "one host", [one for one in plain.kills if one.what == what]) for what, title in _KILLS.items()]
    groups.append(("The leader or its consensus process is killed", "one host, with reads", leased.kills))
    rows: list[Sequence[object]] = []
    for title, configuration, group in groups:
        if gaps := [one.gap_ms for one in group]:
            rows.append((title, configuration, len(gaps), f"{statistics.median(gaps):,.0f} / {max(gaps):,.0f}", "–"))
    return rows, plain.has_passed and leased.has_passed


def gap(result: CampaignResult | None, fault: str) -> str:
    """Format the median and the worst gap of a fault as a table cell."""
    if result is None or f"{fault}_gap_ms_max" not in result.figures:
        return "–"
    return f"{result.figures[f'{fault}_gap_ms_median']:,.0f} / {result.figures[f'{fault}_gap_ms_max']:,.0f}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--kills", type=int, default=50, help="on one host, without reads and again with reads")
    parser.add_argument("--rounds", type=int, default=9, help="of each fault on five hosts")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    arguments = parser.parse_args()
    faults, rounds = arguments.faults, arguments.rounds
    if reason := leader_faults.missing_requirement(faults, "vaultdb"):
        print(f"NOT RUN: {reason}", file=sys.stderr)
        return SKIPPED
    rows, has_passed = kill_rows(arguments.kills)
    result, etcd = leader_faults.campaign(faults, rounds, _RATE, 0, "vaultdb"), None
    if not leader_faults.missing_requirement(faults, "etcd"):
        etcd = leader_faults.campaign(faults, rounds, _RATE, 0, "etcd")
    rows += [(FAULTS[fault], "five hosts", rounds, gap(result, fault), gap(etcd, fault)) for fault in faults]
    print(tables.table(COLUMNS, rows))
    violations = [*result.faults, *([] if has_passed else ["a request failed, was lost or was stale on one host"])]
    for violation in violations:
        print(f"WRONG: {violation}")
    return 1 if violations else 0
