"""Prints one table of the gaps in writes that each failure of the leader causes, compared with etcd.

    python -m bench failover [--rounds 9] [--faults kill pause ...]

It runs `leader-faults` on VaultDB without and with reads, and on etcd unless that is not installed. All use the default
timeouts. The exit status is 0 only if VaultDB lost no write, gave up no request, served no stale read, and
replaced a killed leader within two election timeouts in the median. It needs root, iproute2, nftables and strace.
"""

from __future__ import annotations

import sys

from bench.faults import leader_faults
from bench.harness import tables
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult, plain_parser

COLUMNS = ("fault", "rounds", "VaultDB gap (ms)", "with reads (ms)", "etcd gap (ms)")
FAULTS = {
    "kill": "The leader is killed and restarted",
    "two": "A follower and the leader are killed and restarted",
    "consensus": "The leader's consensus process is killed",
    "pause": "The leader is frozen",
    "blackhole": "The leader's host is unreachable",
    "deaf": "The leader cannot receive messages from its peers",
    "mute": "The leader cannot send messages to its peers",
    "stall": "The leader's disk hangs",
}
_RATE = 100.0
_KILL_GAP_MS_MAX = 1_200


def gap(result: CampaignResult | None, fault: str) -> str:
    """Format the median and the worst gap of a fault as a table cell."""
    if result is None or f"{fault}_gap_ms_max" not in result.figures:
        return "–"
    return f"{result.figures[f'{fault}_gap_ms_median']:,.0f} / {result.figures[f'{fault}_gap_ms_max']:,.0f}"


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--rounds", type=int, default=9, help="of each fault")
    parser.add_argument("--faults", nargs="+", choices=FAULTS, default=list(FAULTS))
    arguments = parser.parse_args()
    faults, rounds = arguments.faults, arguments.rounds
    if reason := leader_faults.missing_requirement(faults, "vaultdb"):
        print(f"NOT RUN: {reason}", file=sys.stderr)
        return SKIPPED
    ours = [leader_faults.campaign(faults, rounds, _RATE, read_rate, "vaultdb") for read_rate in (0, _RATE)]
    etcd, etcd_faults = None, [fault for fault in faults if fault != "consensus"]
    if etcd_faults and not leader_faults.missing_requirement(faults, "etcd"):
        etcd = leader_faults.campaign(etcd_faults, rounds, _RATE, 0, "etcd")
    rows = [(FAULTS[fault], rounds, *(gap(result, fault) for result in (*ours, etcd))) for fault in faults]
    print(tables.table(COLUMNS, rows))
    violations = [violation for result in ours for violation in result.faults]
    if ours[0].figures.get("kill_gap_ms_median", 0) >= _KILL_GAP_MS_MAX:
        violations.append(f"the median gap after a kill is not below {_KILL_GAP_MS_MAX:,} ms")
    for violation in violations:
        print(f"WRONG: {violation}")
    return 1 if violations else 0
