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
    is_met: Callable[[Figures], bool]
    """Returns whether the figures meet the target. It is called only if no campaign reported a violation."""
    etcd_figure: str | None = None
    """The format string for etcd's result cell, or None if etcd is not measured. Its figures come from the same
    campaigns, run with `--store etcd`.
    """
    is_quick: bool = False
    """Whether this target is among those that --quick measures by default."""
    section: str = ""
    """The section of the reliability page that already shows this target's figures, or empty. As long as the target is
    met, its row in the scorecard only refers to that section.
    """


def _no_faults(_: Figures) -> bool:
    """Return True, for targets that require nothing but the absence of violations."""
    return True


POWER_CUTS = CampaignRun("bench power-cut", "--cycles 100", quick="--cycles 20")
MEMBERS = CampaignRun("bench membership", "--cycles 30 --transfers 0", quick="--cycles 6 --transfers 0")
PROCESS_KILLS = CampaignRun("bench process-kills", "--kills 50", quick="--kills 20")
GAPS = "median {kill_gap_ms_median:.0f}, 99% {kill_gap_ms_p99:.0f}, worst {kill_gap_ms_max:.0f} ms"
WORST_GAPS = (
    "paused {pause_gap_ms_max:.0f}, unreachable {blackhole_gap_ms_max:.0f}, cannot receive {deaf_gap_ms_max:.0f},"
    " cannot send {mute_gap_ms_max:.0f}, disk stalled {stall_gap_ms_max:.0f} ms"
)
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
        _no_faults,
        is_quick=True,
    ),
    ScorecardRow(
        3,
        "Random faults are simulated",
        "0 violations at 40× real time",
        5,
        (CampaignRun("tests.simulation", "--minutes 5", quick="--minutes 2"),),
        "{violations} violations in {runs:,} runs ({simulated_hours:.1f} h) at {times_real_time:.0f}× real time",
        lambda found: found["times_real_time"] >= 40,
        is_quick=True,
    ),
    ScorecardRow(
        4,
        "All machines lose power at once",
        "no data loss or manual repairs",
        10,
        (POWER_CUTS,),
        "{writes_lost} of {writes_acknowledged:,} writes lost in {cuts} power cuts, {manual_repairs} repairs",
        _no_faults,
        etcd_figure="{writes_lost} of {writes_acknowledged:,} writes lost in {cuts} power cuts,"
        " {manual_repairs} repairs",
        is_quick=True,
    ),
    ScorecardRow(
        5,
        "The leader is killed",
        f"median gap under {2 * ELECTION_TIMEOUT_MS:,} ms",
        8,
        (CampaignRun("bench leader-faults", "--faults kill --rounds 50", quick="--faults kill --rounds 10"),),
        "{rounds} kills: " + GAPS,
        lambda found: found["kill_gap_ms_median"] < 2 * ELECTION_TIMEOUT_MS,
        etcd_figure=GAPS,
        is_quick=True,
        section="Failover",
    ),
    ScorecardRow(
        6,
        "The leader stops responding",
        "writes continue",
        10,
        (
            CampaignRun(
                "bench leader-faults",
                "--faults pause blackhole deaf mute stall --rounds 9",
                quick="--faults pause blackhole deaf mute stall --rounds 3",
            ),
        ),
        "{rounds} of each: " + WORST_GAPS,
        _no_faults,
        etcd_figure=WORST_GAPS,
        section="Failover",
    ),
    ScorecardRow(
        7,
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
        "99% of gaps within {transfer_gap_ms_p99:.0f} ms over {transfers} transfers,"
        " with {tries_failed_in_transfers} failed writes;"
        " {needless_elections} elections in {calm_minutes:.0f} min, and {with_terms_lost} when nodes rejoined",
        lambda found: found["transfer_gap_ms_p99"] < ELECTION_TIMEOUT_MS,
    ),
    ScorecardRow(
        8,
        "Leaders are killed during membership changes",
        "no data loss or stalled changes",
        12,
        (MEMBERS,),
        "{writes_lost} of {writes_acknowledged:,} writes lost"
        " and {memberships_stuck} changes stalled in {cycles} cycles",
        _no_faults,
    ),
    ScorecardRow(
        9,
        "Clients retry after lost responses and crashes",
        "each increment is applied once",
        4,
        (CampaignRun("bench exactly-once", "--increments 20000", quick="--increments 5000"),),
        "{increments_counted:,} of {increments:,} applied, with {replies_dropped:,} responses lost",
        _no_faults,
        is_quick=True,
    ),
    ScorecardRow(
        10,
        "Watches stay open during crashes and snapshots",
        "no incorrect events or unreported gaps",
        6,
        (CampaignRun("bench watch-events", "--revisions 50000", quick="--revisions 20000"),),
        "{events_wrong} of {events_received:,} events were incorrect; gaps reported: {gaps_announced}",
        _no_faults,
    ),
    ScorecardRow(
        11,
        "Replicas are compared after faults",
        "no differences",
        12,
        (POWER_CUTS, PROCESS_KILLS, MEMBERS),
        "{states_differing} differences in {states_compared} comparisons",
        _no_faults,
        is_quick=True,
    ),
    ScorecardRow(
        12,
        "A byte on disk is flipped",
        "no incorrect values or data loss",
        8,
        (CampaignRun("bench byte-flips", "--flips 200", quick="--flips 40"),),
        "{noticed} flips detected, {harmless} harmless, and {wrong_values} incorrect values returned",
        _no_faults,
    ),
    ScorecardRow(
        13,
        "Disks fail, fill up, slow down or hang",
        "automatic recovery without data loss",
        6,
        (CampaignRun("bench disk-faults"),),
        "{writes_lost} of {writes_acknowledged:,} writes lost in {faults} faults;"
        " the longest gap was {gap_ms_max:.0f} ms",
        _no_faults,
    ),
    ScorecardRow(
        14,
        "Clients send three times the peak load while a follower is stopped",
        "at least 70% of peak throughput and at most 256 MB per process; excess requests are rejected",
        6,
        (CampaignRun("bench overload", quick="--seconds 20"),),
        "{http_writes_goodput_percent:.0f}% of {http_writes_peak_per_second:,.0f}/s,"
        " {http_writes_memory_mb_max:.0f} MB, recovery in {http_writes_recovery_s:.0f} s",
        _no_faults,
        etcd_figure="{etcd_writes_goodput_percent:.0f}% of {etcd_writes_peak_per_second:,.0f}/s,"
        " {etcd_writes_memory_mb_max:.0f} MB, recovery in {etcd_writes_recovery_s:.0f} s",
    ),
    ScorecardRow(
        15,
        "Every port receives malformed input and connection floods",
        "no failures in 5,000 cases",
        8,
        (CampaignRun("bench garbage", quick="--cases 1000 --megabytes 20 --connections 500"),),
        "{wrong} failures in {plain_cases:,} plaintext and {encrypted_cases:,} encrypted cases",
        lambda found: found["plain_cases"] + found["encrypted_cases"] >= 5_000,
    ),
    ScorecardRow(
        16,
        "A random process is killed",
        "the node recovers within 2 s in 99% of cases",
        5,
        (PROCESS_KILLS,),
        "the node recovers with a median of {serving_ms_median:.0f} ms"
        " and a 99th percentile of {serving_ms_p99:,.0f} ms over {kills} kills",
        lambda found: found["serving_ms_p99"] < 2_000,
    ),
)
