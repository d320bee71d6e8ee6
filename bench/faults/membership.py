"""Measures how long writes are held up when members join and leave and the leadership moves, under a steady load of
writes.

    python -m bench membership [--cycles 1] [--transfers 10] [--calm-minutes 0] [--rate 100] [--seed S]

Three real nodes are grown to five over HTTP, with the new ones as learners first, and shrunk to three again. The leader
is among those that leave, and each cycle replaces two nodes. In every second cycle the leader is killed (-9) while the
new nodes are promoted, at a random moment of the joint change. Then the leadership is handed from node to node, nothing
happens for a while, and at last the leader's node is stopped cleanly. The gap of a step is the longest time without an
acknowledged write from its start until it has settled. The exit status is 0 only if every acknowledged write is there
at the end, all nodes have the same state, no membership stayed joint, nodes that left disturbed no other, and no write
failed during a transfer.
"""

from __future__ import annotations

import contextlib
import json
import random
import shutil
import threading
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from bench.harness import results
from bench.harness.cluster import QUICK_RESTARTS, HttpReply, kill_now
from bench.harness.nodes import StandaloneCluster
from bench.harness.results import CampaignResult
from bench.load.steady import Writer, lost_writes, running
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import NS_PER_MS, deadline_after_ms, monotonic_ns, ms_until, sleep_ms

FOUNDERS = 3
NODES = 5
SETTINGS = QUICK_RESTARTS
_KILLED_WITHIN_MS = 60
"""The usual duration of a membership change by joint consensus. The leader is killed at a random moment within this
time.
"""
_SETTLE_MS = 500
"""How long the measurement continues after an administrative action, since the action's effects may come a little
later.
"""
_CALM_MS = 3_000
"""How long to watch for disturbances by removed nodes: five times the longest election timeout."""
_CHANGE_TIMEOUT_MS = 30_000
_POLL_MS = 20

Document = dict[str, Any]


class MeasuredStep(NamedTuple):
    """The duration of an administrative step, and its effect on writes."""

    what: str
    took_ms: float
    gap_ms: float
    failed: int
    """The number of write attempts that were rejected or got no reply. Each was retried."""

    def __str__(self) -> str:
        return f"{self.what:34} {self.took_ms:7.0f} ms   gap {self.gap_ms:6.1f} ms   {self.failed} tries failed"


class Administrator:
    """Changes members and leadership over HTTP, and keeps the writer on nodes that belong to the cluster."""

    def __init__(self, cluster: StandaloneCluster, writer: Writer) -> None:
        self.cluster = cluster
        self.writer = writer
        self.steps: list[MeasuredStep] = []

    @contextlib.contextmanager
    def step(self, what: str) -> Iterator[None]:
        """Measure and print what happens inside the block and shortly after it."""
        failed = self.writer.refused + self.writer.unknown
        begun_ns = monotonic_ns()
        yield
        took_ms = (monotonic_ns() - begun_ns) / NS_PER_MS
        sleep_ms(_SETTLE_MS)
        gap_ms = self.writer.longest_gap_ms(begun_ns, monotonic_ns())
        self.steps.append(MeasuredStep(what, took_ms, gap_ms, self.writer.refused + self.writer.unknown - failed))
        print(self.steps[-1], flush=True)

    @property
    def active_nodes(self) -> list[int]:
        return self.writer.nodes

    def members(self) -> Document:
        """Return the members as the leader knows them. Raises Unavailable if no running node knows a leader."""
        for node in self.active_nodes:
            with contextlib.suppress(Unavailable, Unknown):
                reply = self.cluster.request(node, "GET", "/cluster/members")
                if reply.status == 200:
                    return reply.json
        raise Unavailable("no node knows the members")

    def row(self, node: int) -> Document | None:
        return next((row for row in self.members()["members"] if row["name"] == f"node{node}"), None)

    def id_of(self, node: int) -> int:
        row = self.row(node)
        if row is None:
            raise Unavailable(f"node{node} is no member")
        member: int = row["id"]
        return member

    def voters(self) -> list[int]:
        """Return the node numbers of the voters. These differ from member ids."""
        rows = self.members()["members"]
        return sorted(int(row["name"].removeprefix("node")) for row in rows if row["role"] == "voter")

    def leader(self) -> int:
        """Return the node number of the leader. It may differ from the member id, since ids are never reused."""
        document = self.members()
        names = {row["id"]: row["name"] for row in document["members"]}
        return int(names[document["leader"]].removeprefix("node"))

    def term(self) -> int:
        term: int = self.members()["term"]
        return term

    def wait_until(self, condition: Callable[[], object], what: str) -> None:
        deadline_ns = deadline_after_ms(_CHANGE_TIMEOUT_MS)
        while ms_until(deadline_ns) > 0:
            with contextlib.suppress(Unavailable, Unknown):
                if condition():
                    return
            sleep_ms(_POLL_MS)
        raise TimeoutError(f"{what} did not come about within {_CHANGE_TIMEOUT_MS} ms; members: {self.members()}")

    def wait_for_leader(self, node: int) -> None:
        self.wait_until(lambda: self.leader() == node, f"node{node} as leader")

    # Membership changes. Each returns once the change is committed and the configuration is no longer joint.

    def join(self, node: int) -> None:
        self.cluster.join(node, via=self.active_nodes[0])
        self.wait_until(lambda: (self.row(node) or {}).get("caught_up"), f"node{node} as a learner that has caught up")

    def promote(self, nodes: Sequence[int]) -> None:
        """Promote the learners to voters in one change, which uses joint consensus if there are several. The request is
        repeated if the leader dies during it.
        """

        def are_voters() -> bool:
            if not {*nodes} <= {*self.voters()}:
                self.change([{"change": "promote", "id": self.id_of(node)} for node in nodes])
            return {*nodes} <= {*self.voters()} and not self.members()["joint"]

        self.wait_until(are_voters, f"voters {nodes}")
        self.writer.nodes = [*self.active_nodes, *nodes]

    @contextlib.contextmanager
    def leader_killed_after(self, ms: float) -> Iterator[None]:
        """Kill the leader's consensus process after `ms`, during the block or at its end."""
        pids = self.cluster.pids(self.leader())
        timer = threading.Timer(ms / 1000, kill_now, (pids, "consensus"))
        timer.start()
        yield
        timer.join()

    def remove(self, node: int) -> None:
        """Remove the node from the cluster. Its process keeps running."""
        member = self.id_of(node)
        self.writer.nodes = [other for other in self.active_nodes if other != node]
        self.request(self.active_nodes[0], "DELETE", f"/cluster/members/{member}", None)
        self.wait_until(lambda: self.row(node) is None and not self.members()["joint"], f"the removal of node{node}")

    def transfer(self, node: int) -> None:
        """Transfer the leadership to the node. Raises Unavailable if that fails.

        The transfer is attempted three times, because it times out if the node stalls for a moment.
        """
        for _ in range(3):
            reply = self.request(self.active_nodes[0], "POST", "/cluster/leader", {"id": self.id_of(node)})
            if b"leadership transfer timed out" not in reply.body:
                break
        if reply.status != 200:
            raise Unavailable(f"no transfer to node{node}: {reply.status} {reply.body.decode()}")

    def change(self, changes: list[Document]) -> None:
        """Request changes of members. Raises Unavailable if they were refused."""
        reply = self.request(self.active_nodes[0], "POST", "/cluster/members", {"changes": changes})
        if reply.status not in (200, 504):  # after 504 the change may have happened; the caller checks
            raise Unavailable(f"{changes} were refused: {reply.status} {reply.body.decode()}")

    def request(self, node: int, method: str, path: str, body: Document | None) -> HttpReply:
        """Send a JSON request to one node and return the reply, without checking its status."""
        sent = None if body is None else json.dumps(body).encode()
        return self.cluster.request(node, method, path, sent, {"Content-Type": "application/json"}, timeout_s=20)


def grow(admin: Administrator, kill_after_ms: float | None = None) -> None:
    """Grow the cluster from three voters to five. With `kill_after_ms`, the leader is killed that many milliseconds
    after the promotion starts.
    """
    joining = [node for node in range(NODES) if node not in admin.active_nodes]
    for node in joining:
        with admin.step(f"node{node} joins as a learner"):
            admin.join(node)
    with admin.step("both are promoted at once"):
        if kill_after_ms is None:
            admin.promote(joining)
        else:
            with admin.leader_killed_after(kill_after_ms):
                admin.promote(joining)


def shrink(admin: Administrator) -> list[str]:
    """Shrink the cluster to three voters, removing the leader first.

    The removed nodes keep running. Return a message if they cause an election.
    """
    leader = admin.leader()
    with admin.step(f"the leader, node{leader}, is removed"):
        admin.remove(leader)
    follower = next(node for node in admin.active_nodes if node != admin.leader())
    with admin.step(f"a follower, node{follower}, is removed"):
        admin.remove(follower)
    return check_stability(admin, _CALM_MS)


def check_stability(admin: Administrator, for_ms: float) -> list[str]:
    """Wait for `for_ms`, and return a message if the leader or the term changed in that time."""
    before = admin.leader(), admin.term()
    with admin.step("nothing happens for a while"):
        sleep_ms(for_ms)
    after = admin.leader(), admin.term()
    return [] if after == before else [f"nothing happened, and leader and term were {before} and are {after}"]


def wipe_removed(admin: Administrator) -> None:
    """Stop the removed nodes and delete their data, so that they can join again as new members."""
    for node in set(range(NODES)) - set(admin.active_nodes):
        admin.cluster.terminate(node)
        shutil.rmtree(admin.cluster.data_of(node))


def hand_over(admin: Administrator, transfers: int) -> list[float]:
    """Transfer the leadership from voter to voter in turn. Return, for each transfer, the longest time in ms without an
    acknowledged write.
    """
    for number in range(transfers):
        voters = admin.voters()
        target = voters[(voters.index(admin.leader()) + 1) % len(voters)]
        with admin.step(f"transfer {number + 1} to node{target}"):
            admin.transfer(target)
            admin.wait_for_leader(target)
    return [step.gap_ms for step in admin.steps[-transfers:]] if transfers else []


def stop_cleanly(admin: Administrator) -> None:
    """Stop the leader's node with SIGTERM, while writes go to the others."""
    leader = admin.leader()
    admin.writer.nodes = [node for node in admin.active_nodes if node != leader]
    with admin.step(f"the leader's node{leader} is stopped"):
        admin.cluster.terminate(leader)
        admin.wait_until(lambda: admin.leader() != leader, "another leader")


def campaign(cycles: int, transfers: int, calm_minutes: float, rate: float, seed: int) -> CampaignResult:
    rng = random.Random(seed)
    violations: list[str] = []
    differing: list[str] = []
    needless = 0
    with StandaloneCluster(NODES, founders=FOUNDERS, settings=SETTINGS) as cluster:
        writer = Writer(cluster, rate, cluster.founders)
        admin = Administrator(cluster, writer)
        for number in range(cycles):
            with running(writer):
                grow(admin, rng.uniform(0, _KILLED_WITHIN_MS) if number % 2 else None)
                violations += shrink(admin)
                wipe_removed(admin)
            differing += cluster.differing_states(among=admin.active_nodes)
        with running(writer):
            gaps = hand_over(admin, transfers)
            failed = sum(step.failed for step in admin.steps[-transfers:]) if gaps else 0
            if calm_minutes:
                changes = check_stability(admin, calm_minutes * 60_000)
                needless += len(changes)
                violations += changes
            stop_cleanly(admin)
        is_joint = admin.members()["joint"]
        lost = lost_writes(cluster, writer, writer.nodes)
    violations += [f"{key} was acknowledged and is not there" for key in lost]
    violations += [f"{failed} tries of writes failed during transfers"] if failed else []
    violations += [f"{writer.given_up} writes were given up"] if writer.given_up else []
    violations += ["the membership has stayed joint"] if is_joint else []
    figures = {
        "cycles": cycles,
        "transfers": transfers,
        **results.spread("transfer_gap_ms", gaps),
        "tries_failed_in_transfers": failed,
        "calm_minutes": calm_minutes,
        "needless_elections": needless,
        "writes_acknowledged": len(writer.acknowledged),
        "writes_lost": len(lost),
        "memberships_stuck": int(is_joint),
        "states_compared": cycles,
        "states_differing": len(differing),
    }
    return CampaignResult(figures, violations + differing, seed)


def main() -> int:
    parser = results.parser(__doc__)
    parser.add_argument("--cycles", type=int, default=1)
    parser.add_argument("--transfers", type=int, default=10)
    parser.add_argument("--calm-minutes", type=float, default=0.0, help="in which no election may happen")
    parser.add_argument("--rate", type=float, default=100.0, help="writes begun per second")
    arguments = results.parse(parser)
    found = campaign(arguments.cycles, arguments.transfers, arguments.calm_minutes, arguments.rate, arguments.seed)
    return results.report(found, arguments.json)
