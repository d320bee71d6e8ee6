"""Defines the rows of the scorecard: their targets, the campaigns that measure them, and the format of the figures."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

Figures = Mapping[str, float]


class CampaignRun(NamedTuple):
    """The command line of a campaign that writes a `CampaignResult` to the file given with --json."""

    command: str
    """The words after `python -m`."""
    arguments: str = ""
    quick: str | None = None
    """The arguments for --quick, or None if they are the same."""


class ScorecardRow(NamedTuple):
    """One reliability target, and how it is measured."""

    number: int
    what: str
    """The row's title, for a reader who is choosing a store."""
    target: str
    minutes: int
    """The expected duration of the full run, for each store."""
    runs: tuple[CampaignRun, ...]
    """The campaigns, which run one after another. Figures of the same name are added up."""
    figure: str
    """A format string for the figures, and for `wrong`, the number of faults."""
    is_met: Callable[[Figures], bool]
    """Returns whether the figures meet the target. It is called only if no campaign reported a violation."""
    etcd_figure: str | None = None
    """A format string for the figures of etcd, which the same runs measure with `--store etcd`."""
    is_quick: bool = False
    """Whether the row runs with --quick."""


def _no_faults(_: Figures) -> bool:
    """Return True, for targets that require nothing but the absence of violations."""
    return True


POWER_CUTS = CampaignRun("bench power-cut", "--cycles 100", quick="--cycles 20")
MEMBERS = CampaignRun("bench membership", "--cycles 30 --transfers 0", quick="--cycles 6 --transfers 0")
PROCESS_KILLS = CampaignRun("bench process-kills", "--kills 50", quick="--kills 20")
GAPS = "median {kill_gap_ms_median:.0f}, 99 % {kill_gap_ms_p99:.0f}, worst {kill_gap_ms_max:.0f} ms"
WORST_GAPS = (
    "paused {pause_gap_ms_max:.0f}, unreachable {blackhole_gap_ms_max:.0f}, hears nobody {deaf_gap_ms_max:.0f},"
    " heard by nobody {mute_gap_ms_max:.0f}, disk stalled {stall_gap_ms_max:.0f} ms"
)
ELECTION_TIMEOUT_MS = 600
"""The longest election timeout of the default configuration."""

ROWS = (
    ScorecardRow(
        1,
        "Everything at once: nodes are killed, paused, cut off and replaced, disks fill and fail, clocks jump, while"
        " clients read and write a few hot keys through every interface; checkers judge every answer",
        "0 violations in 100,000 operations",
        12,
        (CampaignRun("bench chaos", "--minutes 10", quick="--minutes 2"),),
        "{wrong} violations in {operations:,} operations and {events_of_watches:,} events, {faults} faults",
        lambda found: found["operations"] >= 100_000,
    ),
    ScorecardRow(
        2,
        "The judges themselves: bugs are planted in nodes and clients, and histories with known verdicts are judged",
        "all bugs found, all verdicts agree",
        8,
        (
            CampaignRun("tests.simulation", "--bugs --pinned"),
            CampaignRun("bench power-cut", "--control"),
            CampaignRun("bench exactly-once", "--control"),
            CampaignRun("bench checkers"),
        ),
        "{bugs_found} of {bugs_planted} bugs, {verdicts_agreed} of {verdicts} verdicts",
        _no_faults,
        is_quick=True,
    ),
    ScorecardRow(
        3,
        "Five simulated nodes lose messages, disks and processes at random, and then recover; no promise is broken",
        "0 violations, 40 times as fast as real time",
        5,
        (CampaignRun("tests.simulation", "--minutes 5", quick="--minutes 2"),),
        "{violations} violations in {runs:,} runs, {simulated_hours:.1f} h of cluster time, {times_real_time:.0f} ×",
        lambda found: found["times_real_time"] >= 40,
        is_quick=True,
    ),
    ScorecardRow(
        4,
        "All machines lose their power at the same instant; acknowledged writes are still there",
        "0 lost, every node recovers by itself",
        10,
        (POWER_CUTS,),
        "{writes_lost} of {writes_acknowledged:,} lost in {cuts} cuts, {manual_repairs} nodes repaired by hand",
        _no_faults,
        etcd_figure="{writes_lost} of {writes_acknowledged:,} in {cuts}, {manual_repairs} repaired by hand",
        is_quick=True,
    ),
    ScorecardRow(
        5,
        "The leader is killed under 100 writes a second: the longest time in which no write succeeds",
        f"median below {2 * ELECTION_TIMEOUT_MS:,} ms, two election timeouts",
        8,
        (CampaignRun("bench leader-faults", "--faults kill --rounds 50", quick="--faults kill --rounds 10"),),
        "{rounds} kills: " + GAPS,
        lambda found: found["kill_gap_ms_median"] < 2 * ELECTION_TIMEOUT_MS,
        etcd_figure=GAPS,
        is_quick=True,
    ),
    ScorecardRow(
        6,
        "The leader falls silent in other ways, for 5 s and more: the same gap, the worst of several times",
        "writes go on while the fault lasts",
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
    ),
    ScorecardRow(
        7,
        "An operator moves the leadership, a node that was cut off comes back, or nothing happens at all",
        f"gap below {ELECTION_TIMEOUT_MS} ms (99 %), no failed write, no needless election",
        15,
        (
            CampaignRun(
                "bench membership",
                "--cycles 0 --transfers 50 --calm-minutes 10",
                quick="--cycles 0 --transfers 50 --calm-minutes 1",
            ),
            CampaignRun("bench prevote", "--only on --rounds 3 --election-ms 300", quick="--only on --rounds 3"),
        ),
        "gap {transfer_gap_ms_p99:.0f} ms in {transfers} moves, {tries_failed_in_transfers} failed writes,"
        " {needless_elections} elections in {calm_minutes:.0f} min, {with_terms_lost} after a return",
        lambda found: found["transfer_gap_ms_p99"] < ELECTION_TIMEOUT_MS,
    ),
    ScorecardRow(
        8,
        "Members join and leave under load, the leader among them, and it dies in the middle of a change",
        "0 writes lost, no change left half done",
        12,
        (MEMBERS,),
        "{writes_lost} of {writes_acknowledged:,} lost, {memberships_stuck} changes stuck;"
        " {cycles} times from three members to five and back",
        _no_faults,
    ),
    ScorecardRow(
        9,
        "Every tenth answer is lost, clients send again, leaders are killed; each increment counts once",
        "as many counted as asked for",
        4,
        (CampaignRun("bench exactly-once", "--increments 20000", quick="--increments 5000"),),
        "{increments_counted:,} of {increments:,} counted, {replies_dropped:,} answers lost",
        _no_faults,
        is_quick=True,
    ),
    ScorecardRow(
        10,
        "Watchers live through kills, restarts, snapshots and discarded history",
        "no event missing, twice or out of order; gaps are announced",
        6,
        (CampaignRun("bench watch-events", "--revisions 50000", quick="--revisions 20000"),),
        "{events_wrong} wrong of {events_received:,} events, {gaps_announced} gaps announced",
        _no_faults,
    ),
    ScorecardRow(
        11,
        "After power cuts, kills and changes of members all copies of the data are compared, by a hash of all of it",
        "0 differ",
        12,
        (POWER_CUTS, PROCESS_KILLS, MEMBERS),
        "{states_differing} differ in {states_compared} comparisons of all nodes",
        _no_faults,
        is_quick=True,
    ),
    ScorecardRow(
        12,
        "One byte is changed in the files of a node, and it is started again",
        "noticed or harmless; no wrong value, no write lost",
        8,
        (CampaignRun("bench byte-flips", "--flips 200", quick="--flips 40"),),
        "{flips} bytes: {noticed} noticed, {harmless} harmless, {wrong_values} wrong values",
        _no_faults,
    ),
    ScorecardRow(
        13,
        "Disks fail, are full, slow or hang",
        "0 writes lost, nodes recover by themselves",
        6,
        (CampaignRun("bench disk-faults"),),
        "{writes_lost} of {writes_acknowledged:,} lost in {faults} faults, longest gap {gap_ms_max:.0f} ms",
        _no_faults,
    ),
    ScorecardRow(
        14,
        "Three times as many writes as the cluster can take, while one follower is stopped: how much is still done, in"
        " how much memory, and how soon all is well again",
        "70 % of the peak, every refusal says so (429 or 503), 256 MB a process",
        6,
        (CampaignRun("bench overload", quick="--seconds 20"),),
        "{http_writes_goodput_percent:.0f} % of {http_writes_peak_per_second:,.0f}/s,"
        " at most {http_writes_memory_mb_max:.0f} MB, well after {http_writes_recovery_s:.0f} s",
        _no_faults,
        etcd_figure="{etcd_writes_goodput_percent:.0f} % of {etcd_writes_peak_per_second:,.0f}/s,"
        " at most {etcd_writes_memory_mb_max:.0f} MB, well after {etcd_writes_recovery_s:.0f} s",
    ),
    ScorecardRow(
        15,
        "Garbage is thrown at every port, with and without encryption, and thousands of connections are held open",
        "0 crashes, elections and failed requests of others; 5,000 cases, 100 MB",
        8,
        (CampaignRun("bench garbage", quick="--cases 1000 --megabytes 20 --connections 500"),),
        "{wrong} noticed; {plain_cases:,} + {encrypted_cases:,} cases, {plain_megabytes} + {encrypted_megabytes} MB",
        lambda found: found["plain_cases"] + found["encrypted_cases"] >= 5_000,
    ),
    ScorecardRow(
        16,
        "Any process is killed: the time until its node serves again. Other programs' processes are left alone, and one"
        " that always dies is given up",
        "99 % below 2 s",
        5,
        (PROCESS_KILLS,),
        "{kills} kills: median {serving_ms_median:.0f}, 99 % {serving_ms_p99:.0f} ms;"
        " {strangers_killed} strangers killed; given up after {restarts_in_crash_loop} restarts",
        lambda found: found["serving_ms_p99"] < 2_000,
    ),
)
