"""Measures what a follower's return costs the others, with PreVote and without: the write gap after a partition is
healed.

    python -m bench prevote [--rounds 5] [--nodes 5] [--election-ms 100] [--rate 200] [--only on]

Real nodes talk through relays (bench.harness.partition). In each round one follower is cut off in both directions for
100 of the longest election timeouts, and then healed, while writes go to the other nodes at a fixed rate. Without
PreVote the follower returns with a term that is about a hundred higher, and the leader must step down. The gap is the
longest time without an acknowledged write in the window after healing. The same figure for an undisturbed window before
it shows how much is due to the writer's own rhythm and the machine. Timings keep the ratios of the defaults (300 to 600
ms, heartbeats every 100 ms); --election-ms 300 gives the defaults themselves.
"""

from __future__ import annotations

from typing import NamedTuple

from bench.harness import results
from bench.harness.nodes import StandaloneCluster
from bench.harness.results import CampaignResult
from bench.load.steady import Writer, lost_writes, running
from vaultdb.runtime.clock import NS_PER_MS, monotonic_ns, sleep_ms

TIMEOUTS = 100
"""The duration of a follower's partition, in election timeouts."""
_WINDOW_TIMEOUTS = 15
"""How long the gap is measured after healing, in election timeouts. This allows for an election, and for another one
after a split vote.
"""


class ReturnRound(NamedTuple):
    """The effect of one follower's return on the rest of the cluster."""

    baseline_ms: float
    gap_ms: float
    leader_changed: bool
    terms: int
    """How much the term increased."""


def timings(election_ms: int) -> dict[str, str]:
    """Return Raft timing settings in which the shortest election timeout is `election_ms`, and the other times keep
    their default ratios to it.
    """
    return {
        "raft.tick_ms": str(max(1, election_ms // 30)),
        "raft.heartbeat_ms": str(election_ms // 3),
        "raft.election_timeout_min_ms": str(election_ms),
        "raft.election_timeout_max_ms": str(2 * election_ms),
        "raft.unreachable_delay_max_ms": str(max(1, election_ms * 80 // 300)),
    }


def isolate_and_return(
    cluster: StandaloneCluster,
    writer: Writer,
    timeout_ms: int,
    timeouts: int = TIMEOUTS,
    window_timeouts: int = _WINDOW_TIMEOUTS,
) -> ReturnRound:
    """Cut a follower off, reconnect it, and measure the effect on writes. `timeout_ms` is the longest election timeout.
    On return, all nodes are in the same term.
    """
    leader = cluster.leader()
    term = cluster.full_status(leader)["term"]
    away = (leader + 1) % cluster.nodes
    writer.nodes = [node for node in range(cluster.nodes) if node != away]
    cluster.partitions.cut(*cluster.partitions.around(away))
    sleep_ms(timeouts * timeout_ms)
    window_ms = window_timeouts * timeout_ms
    healed_ns = monotonic_ns()
    cluster.partitions.heal()
    sleep_ms(window_ms)
    calm_ms = writer.longest_gap_ms(healed_ns - window_ms * NS_PER_MS, healed_ns)
    gap_ms = writer.longest_gap_ms(healed_ns, healed_ns + window_ms * NS_PER_MS)
    leader_after = cluster.leader()
    return ReturnRound(calm_ms, gap_ms, leader_after != leader, cluster.full_status(leader_after)["term"] - term)


def campaign(nodes: int, rounds: int, election_ms: int, rate: float, *, pre_vote: bool) -> CampaignResult:
    """Cut off and reconnect a follower `rounds` times. With PreVote, it is a violation if its return changes the leader
    or the term.
    """
    settings = {**timings(election_ms), "raft.pre_vote": str(pre_vote).lower()}
    with StandaloneCluster(nodes, settings=settings, is_relayed=True) as cluster:
        writer, found = Writer(cluster, rate), []
        with running(writer):
            for number in range(rounds):
                found.append(isolate_and_return(cluster, writer, 2 * election_ms))
                print(f"PreVote {'on ' if pre_vote else 'off'} round {number + 1:2}: {describe(found[-1])}", flush=True)
        lost = lost_writes(cluster, writer)
    changes = sum(one.leader_changed for one in found)
    terms = sum(one.terms for one in found)
    violations = [f"{key} was acknowledged and is not there" for key in lost]
    violations += [f"returns cost {changes} leaders and {terms} terms"] if pre_vote and (changes or terms) else []
    name = "with" if pre_vote else "without"
    figures = {
        **results.spread(f"{name}_gap_ms", [one.gap_ms for one in found]),
        **results.spread(f"{name}_undisturbed_ms", [one.baseline_ms for one in found]),
        f"{name}_leaders_lost": changes,
        f"{name}_terms_lost": terms,
    }
    return CampaignResult(figures, violations)


def describe(result: ReturnRound) -> str:
    leader = "new leader" if result.leader_changed else "same leader"
    return f"gap {result.gap_ms:7.1f} ms (undisturbed {result.baseline_ms:5.1f} ms), {leader}, term {result.terms:+d}"


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument(
        "--election-ms", type=int, default=100, help="shortest election timeout; the longest is twice it"
    )
    parser.add_argument("--rate", type=float, default=200.0, help="writes begun per second")
    parser.add_argument("--only", choices=("on", "off"), help="measure PreVote switched on, or off, alone")
    arguments = results.parse(parser)
    found = [
        campaign(arguments.nodes, arguments.rounds, arguments.election_ms, arguments.rate, pre_vote=mode == "on")
        for mode in ("on", "off")
        if arguments.only in (None, mode)
    ]
    figures = {name: value for one in found for name, value in one.figures.items()}
    return results.report(CampaignResult(figures, [fault for one in found for fault in one.faults]), arguments.json)
