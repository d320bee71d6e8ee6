"""Sends requests as a sensible client does: to all nodes in turn, and to the next one if a node does not carry one out.

A node that failed is avoided for a second. Each write has a new key, so it can safely be repeated. A read is
linearizable, and must show the last write that was acknowledged when it started. Unknown outcomes are counted, although
the client can cope with them, because a clean stop of a node must not cause any.
"""

from __future__ import annotations

import asyncio
import itertools
from collections.abc import Sequence

from bench.load.steady import Reader, SteadyLoad, Writer
from vaultdb.client.http import Response
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import NS_PER_MS

_AVOID_S = 1.0


class _FailoverLoad(SteadyLoad):
    """Its thread must be on the clients' host: see `HostCluster.on_client_host`."""

    try_timeout_s = 2.0  # longer than a node waits for a leader before it refuses (`api.leader_wait_ms`)
    _members: Sequence[int] = ()

    async def _attempt(self, node: int, method: str, key: str, value: str) -> Response:
        try:
            response = await super()._attempt(node, method, key, value)
        except (Unavailable, Unknown):
            self._avoid(node)
            raise
        if response.status in (503, 504, 507):
            self._avoid(node)
        return response

    def set_members(self, nodes: Sequence[int]) -> None:
        """Sets the members that get requests from now on."""
        self._members = self.nodes = list(nodes)

    def _avoid(self, node: int) -> None:
        for connection in self._idle.pop(node, []):
            connection.close()  # the address may belong to another machine by now
        others = [other for other in self.nodes if other != node]
        if node in self.nodes and others:
            self.nodes = others
            asyncio.get_running_loop().call_later(_AVOID_S, self._stop_avoiding, node)

    def _stop_avoiding(self, node: int) -> None:
        if node not in self.nodes and node in self._members:
            self.nodes = [*self.nodes, node]


class SteadyWriter(Writer, _FailoverLoad):
    pass


class SteadyReader(Reader, _FailoverLoad):
    pass


def longest_gap_ms(loads: Sequence[SteadyLoad], from_ns: int, to_ns: int) -> float:
    """Returns the longest time between the two moments in which no request of any load succeeded."""
    ends = sorted(ended for load in loads for _, ended in list(load.times) if from_ns <= ended <= to_ns)
    moments = [from_ns, *ends, to_ns]
    return max(after - before for before, after in itertools.pairwise(moments)) / NS_PER_MS


def slowest_ms(loads: Sequence[SteadyLoad], from_ns: int, to_ns: int) -> float:
    """Returns the longest time that a request took, including all tries, among those that ended between the two
    moments.
    """
    took = [ended - begun for load in loads for begun, ended in list(load.times) if from_ns <= ended <= to_ns]
    return max(took, default=0) / NS_PER_MS
