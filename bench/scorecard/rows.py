"""Defines the rows of the scorecard: their targets, the campaigns that measure them, and the format of the figures."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

Figures = Mapping[str, float]


class CampaignRun(NamedTuple):
    """The command line of a campaign that writes a `CampaignResult` to the file given with --json."""

    command: str
    """The module and arguments that follow `python -m` on the command line."""
    arguments: str = ""
    quick: str | None = None
    """The campaign's arguments when the scorecard runs with --quick, or None if they are the same as in a full run."""


class ScorecardRow(NamedTuple):
    """One reliability target, and how it is measured."""

    number: int
    what: str
    """The row's title, for a reader who is choosing a store."""
    target: str
    minutes: int
    """The expected duration of this target's campaigns on one store, without --quick."""
    runs: tuple[CampaignRun, ...]
    """The campaigns, which run one after another. Figures of the same name are added up."""
    figure: str
    """The format string for the result cell. It may name any figure that the campaigns measure, and `wrong`, the number
    of violations.
    """
    is_met: Callable[[Figures], bool] = lambda _: True
    """Returns whether the figures meet the target. It is called only if no campaign reported a violation."""
    has_etcd: bool = False
    """Whether the same campaigns also measure etcd, with `--store etcd`."""
    needs_full_run: bool = False
    """Whether `is_met` requires more work than a run with --quick does, and so does not apply to such a run."""


POWER_CUTS = CampaignRun("bench power-cut", "--cycles 100", quick="--cycles 20")
MEMBERS = CampaignRun("bench membership", "--cycles 30 --transfers 0", quick="--cycles 6 --transfers 0")
PROCESS_KILLS = CampaignRun("bench process-kills", "--kills 50", quick="--kills 20")
ELECTION_TIMEOUT_MS = 600
"""The longest election timeout of the default configuration."""

ROWS = (
    ScorecardRow(
        1,
        "Every type of fault is injected while all interfaces are in use",
        "0 violations in 100,000 operations",
        12,
        (CampaignRun("bench chaos", "--minutes 10", quick="--minutes 2"),),
        "{wrong} violations in {operations:,} operations and {events_of_watches:,} events, with {faults} faults",
        lambda found: found["operations"] >= 100_000,
        needs_full_run=True,
    ),
    ScorecardRow(
        2,
        "The checkers are tested against known bugs and histories",
        "no incorrect verdicts",
        8,
        (
            CampaignRun("tests.simulation", "--bugs --pinned"),
            CampaignRun("bench power-cut", "--control"),
            CampaignRun("bench exactly-once", "--control"),
            CampaignRun("bench checkers"),
        ),
        "{bugs_found} of {bugs_planted} bugs found, {verdicts_agreed} of {verdicts} histories classified correctly",
    ),
    ScorecardRow(
        3,
        "Random faults are simulated",
        "0 violations at 40× real time",
        5,
        (CampaignRun("tests.simulation", "--minutes 5", quick="--minutes 1"),),
        "{violations} violations in {runs:,} runs, which simulate {simulated_hours:.1f} hours",
        lambda found: found["times_real_time"] >= 40,
    ),
    ScorecardRow(
        4,
        "All machines lose power at once",
        "no data loss or manual repairs",
        10,
        (POWER_CUTS,),
        "{writes_lost} of {writes_acknowledged:,} writes lost in {cuts} power cuts, {manual_repairs} repairs",
        has_etcd=True,
    ),
    ScorecardRow(
        5,
        "Leadership is transferred, nodes rejoin, and the cluster runs undisturbed",
        f"99% of gaps under {ELECTION_TIMEOUT_MS} ms, no unnecessary elections",
        15,
        (
            CampaignRun(
                "bench membership",
                "--cycles 0 --transfers 50 --calm-minutes 10",
                quick="--cycles 0 --transfers 50 --calm-minutes 1",
            ),
            CampaignRun("bench prevote", "--only on --rounds 3 --election-ms 300", quick="--only on --rounds 3"),
        ),
        "In {transfers} transfers, 99% of the gaps were within {transfer_gap_ms_p99:.0f} ms,"
        " and {tries_failed_in_transfers} writes failed. There were {needless_elections} elections"
        " in {calm_minutes:.0f} min without faults, and {with_terms_lost} when nodes rejoined.",
        lambda found: found["transfer_gap_ms_p99"] < ELECTION_TIMEOUT_MS,
    ),
    ScorecardRow(
        6,
        "Leaders are killed during membership changes",
        "no data loss or stalled changes",
        12,
        (MEMBERS,),
        "{writes_lost} of {writes_acknowledged:,} writes lost"
        " and {memberships_stuck} changes stalled in {cycles} cycles",
    ),
    ScorecardRow(
        7,
        "Clients retry after lost responses and crashes",
        "each increment is applied once",
        4,
        (CampaignRun("bench exactly-once", "--increments 20000", quick="--increments 5000"),),
        "{increments_counted:,} of {increments:,} increments applied, with {replies_dropped:,} responses lost",
    ),
    ScorecardRow(
        8,
        "Watches stay open during crashes and snapshots",
        "no incorrect events or unreported gaps",
        6,
        (CampaignRun("bench watch-events", "--revisions 50000", quick="--revisions 20000"),),
        "{events_wrong} of {events_received:,} events were incorrect; gaps reported: {gaps_announced}",
    ),
    ScorecardRow(
        9,
        "Replicas are compared after faults",
        "no differences",
        12,
        (POWER_CUTS, PROCESS_KILLS, MEMBERS),
        "{states_differing} differences in {states_compared} comparisons",
    ),
    ScorecardRow(
        10,
        "A byte on disk is flipped",
        "no incorrect values or data loss",
        8,
        (CampaignRun("bench byte-flips", "--flips 200", quick="--flips 40"),),
        "{noticed} flips detected, {harmless} harmless, and {wrong_values} incorrect values returned",
    ),
    ScorecardRow(
        11,
        "Disks fail, fill up, slow down or hang",
        "automatic recovery without data loss",
        6,
        (CampaignRun("bench disk-faults"),),
        "{writes_lost} of {writes_acknowledged:,} writes lost in {faults} faults;"
        " the longest gap was {gap_ms_max:.0f} ms",
    ),
    ScorecardRow(
        12,
        "Clients send three times the peak load while a follower is stopped",
        "at least 70% of peak throughput and at most 256 MB per process; excess requests are rejected",
        12,
        (CampaignRun("bench overload", quick="--seconds 20 --cases 'http writes'"),),
        "Throughput was {http_writes_goodput_percent:.0f}% of the earlier peak of {http_writes_peak_per_second:,.0f}"
        " writes per second. The largest process used {memory_mb_max:.0f} MB,"
        " and none grew by more than {growth_mb_max:.0f} MB."
        " Latency was normal again after {http_writes_recovery_s:.0f} s.",
        has_etcd=True,
    ),
    ScorecardRow(
        13,
        "Every port receives malformed input and connection floods",
        "no failures in 5,000 cases",
        8,
        (CampaignRun("bench garbage", quick="--cases 1000 --megabytes 20 --connections 500"),),
        "{wrong} failures in {plain_cases:,} plaintext and {encrypted_cases:,} encrypted cases",
        lambda found: found["plain_cases"] + found["encrypted_cases"] >= 5_000,
        needs_full_run=True,
    ),
    ScorecardRow(
        14,
        "A random process is killed",
        "the node recovers within 2 s in 99% of cases",
        5,
        (PROCESS_KILLS,),
        "the node recovers with a median of {serving_ms_median:.0f} ms"
        " and a 99th percentile of {serving_ms_p99:,.0f} ms over {kills} kills",
        lambda found: found["serving_ms_p99"] < 2_000,
    ),
)
