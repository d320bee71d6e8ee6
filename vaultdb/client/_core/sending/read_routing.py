"""Chooses the node that a client reads from. This module does no I/O.

If followers can hold read leases, any node answers a read as quickly as the leader does. A client then measures its
distance to the nodes in the background, picks one of the nearest at random, and stays with it. Different clients thus
spread over the nodes, while each client makes only one node hold a lease. In other clusters a follower has to ask the
leader for each linearizable read, so reads go to the leader, like writes.

Routing begins after the client's first ten calls. The distance to a ready node is the latency of its /health/live. The
client switches nodes only if its node fails, lags or is no longer among the nearest.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence

from vaultdb.client._core.requests import CheckHealth, Get, GetMany, MemberList, ReadRequest, Request, ScanPage
from vaultdb.client._core.sending.nodes import NodeEndpoint, NodeSelector
from vaultdb.client._core.steps import SendStep, SpawnStep, Steps, resumable
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S, NS_PER_US

SURVEY_INTERVAL_NS = 120 * NS_PER_S
"""How often a client measures its distance to all nodes."""
_RECHECK_NS = 10 * NS_PER_S
"""The time after which a node that has failed may be measured again."""
_CHECK_TIMEOUT_S = 2.0
_ROUND_TRIPS = 3
"""The number of round trips that are timed. The shortest one counts, since the client itself may be busy."""
_NEAR_FACTOR = 1.5
_NEAR_MARGIN_NS = 500 * NS_PER_US
"""A node is near if its round trip takes at most _NEAR_FACTOR times as long as the shortest one, plus this margin."""
_SITE_NS = 10 * NS_PER_MS
"""A node is at another site if its round trip takes this much longer than the shortest one."""
_SLOW_NS = 100 * NS_PER_MS
SLOW_READS_MAX = 3
"""A node is considered to lag if this many consecutive single-key reads are slow. A read is slow if it takes _SLOW_NS
longer than three round trips to the most distant node, which a follower needs while the leader has no lease.
"""
REPLICATION_NS = 100 * NS_PER_MS
"""How long after a write the followers may still lack it."""
_ROUTED = (Get, GetMany, ScanPage)


class ReadRouter:
    """Orders the nodes by preference for reads. It needs no lock, because its collections are replaced, not changed."""

    def __init__(self, nodes: NodeSelector, generator: random.Random, now_ns: Callable[[], int]) -> None:
        self._nodes = nodes
        self._shuffled = generator.sample(nodes.all, len(nodes.all))
        self._now_ns = now_ns
        self._round_trips_ns: dict[NodeEndpoint, int] = {}
        """The measured round-trip time to each node, leaving out nodes that have failed or are lagging."""
        self._near: Sequence[NodeEndpoint] = ()
        """The nodes whose round-trip time is close to the shortest one measured. The client reads from the first of
        them.
        """
        self._order: Sequence[NodeEndpoint] | None = None
        self._local: Sequence[NodeEndpoint] = ()
        """The nodes at the client's site. It is empty unless there are others."""
        self._has_leases = False
        self._next_survey_ns = 0
        self._slow_ns = _SLOW_NS
        self._slow_reads = 0
        self._replicated_ns = 0

    def order(self, request: Request, now_ns: int) -> Sequence[NodeEndpoint] | None:
        """Return the nodes in order of preference for a request, or None to use the default order, which begins with
        the leader.

        Right after a write, a read that is not linearizable goes to the leader if the leader is nearby, because the
        followers may not have that write yet.
        """
        if self._order is None or not isinstance(request, _ROUTED):
            return None
        follows_write = now_ns < self._replicated_ns and request.level.read != "linearizable"
        return None if follows_write and self._nodes.by_rank[0] in self._near else self._order

    def first_order(self, request: Request, now_ns: int) -> Sequence[NodeEndpoint] | None:
        """Like `order`, for a first attempt, which never spills to another site: a busy node is quicker."""
        order = self.order(request, now_ns)
        if not self._local:
            return order
        nodes = order or self._nodes.by_rank
        return [one for one in nodes if (one is nodes[0] or one in self._local) and one.retry_at_ns <= now_ns] or order

    def update(self, members: MemberList) -> Steps[None]:
        """Take the cluster's member list into account, and start measuring the nodes if that is due."""
        self._has_leases = members.has_read_leases
        behind = {(one.host, one.http_port) for one in members.all if one.is_behind}
        candidates = [node for node in self._shuffled if (node.host, node.port) not in behind]
        self._avoid(set(self._shuffled).difference(candidates))
        if self._has_leases and len(self._shuffled) > 1 and self._now_ns() >= self._next_survey_ns:
            self._next_survey_ns = self._now_ns() + SURVEY_INTERVAL_NS
            yield from resumable(SpawnStep(self._survey(candidates)))

    def answered(self, node: NodeEndpoint, request: Request, started_ns: int) -> None:
        """Record that a node has answered a request. After several slow reads in a row, the client stops preferring
        that node.
        """
        if self._order is None:
            return
        if type(request) is Get or (type(request) is GetMany and len(request.keys) == 1):
            self._slow_reads = self._slow_reads + 1 if self._now_ns() - started_ns > self._slow_ns else 0
            if self._slow_reads >= SLOW_READS_MAX:
                self.failed(node, request)
        elif not isinstance(request, ReadRequest):
            self._replicated_ns = self._now_ns() + REPLICATION_NS

    def failed(self, node: NodeEndpoint, request: Request) -> None:
        """Record that a node has failed to execute a request."""
        if isinstance(request, _ROUTED):
            self._slow_reads = 0
            self._avoid({node})

    def _avoid(self, nodes: set[NodeEndpoint]) -> None:
        """Stop preferring these nodes until they have been measured again."""
        round_trips_ns = self._round_trips_ns
        if not nodes.isdisjoint(round_trips_ns):
            self._next_survey_ns = min(self._next_survey_ns, self._now_ns() + _RECHECK_NS)
        self._reorder({node: time_ns for node, time_ns in round_trips_ns.items() if node not in nodes})

    def _survey(self, nodes: Sequence[NodeEndpoint]) -> Steps[None]:
        """Measure the round-trip time to each of `nodes` that can answer a linearizable read, and update the order of
        preference.
        """
        round_trips_ns = {}
        for node in nodes:
            times_ns = []
            try:
                yield SendStep(node.http, CheckHealth("ready"), None, _CHECK_TIMEOUT_S)  # this also connects
                for _ in range(_ROUND_TRIPS):
                    started_ns = self._now_ns()
                    yield SendStep(node.http, CheckHealth("live"), None, _CHECK_TIMEOUT_S)
                    times_ns.append(self._now_ns() - started_ns)
            except VaultError:
                continue
            round_trips_ns[node] = min(times_ns)
        self._reorder(round_trips_ns)

    def _reorder(self, round_trips_ns: dict[NodeEndpoint, int]) -> None:
        """Rebuild the order in which nodes are preferred for reads from their round-trip times. The nearest nodes come
        first, beginning with the node in use if it is among them. The more distant nodes follow, and the unmeasured
        nodes come last.
        """
        self._round_trips_ns = round_trips_ns
        if not round_trips_ns or not self._has_leases:
            self._near, self._local, self._order = (), (), None
            return
        limit_ns = _NEAR_FACTOR * min(round_trips_ns.values()) + _NEAR_MARGIN_NS
        measured = [node for node in (*self._near[:1], *self._shuffled) if node in round_trips_ns]
        near = [node for node in measured if round_trips_ns[node] <= limit_ns]
        by_distance = sorted(round_trips_ns, key=round_trips_ns.__getitem__)
        self._near, self._order = near, [*dict.fromkeys((*near, *by_distance, *self._nodes.by_rank))]
        local = [node for node in measured if round_trips_ns[node] <= round_trips_ns[by_distance[0]] + _SITE_NS]
        self._local = local if len(local) < len(measured) else ()
        self._slow_ns = _SLOW_NS + 3 * max(round_trips_ns.values())
