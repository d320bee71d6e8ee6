"""Builds node statuses and cluster observations for the health tests."""

from __future__ import annotations

from typing import Any

from tests.monitor.fakes import member, status, with_members
from vaultdb.config import NodeAddress
from vaultdb.health.evaluation import evaluate
from vaultdb.health.findings import Finding
from vaultdb.health.node_status import parse_status
from vaultdb.health.observations import ClusterObservation, NodeObservation, Observer

NOW_MS = 1_800_000_000_000
"""The clock of the observer, and of every node unless a test says otherwise."""
REFUSED = "connection refused"
TIMEOUT = "no answer within 1 s"


def address(node_id: int, host: str = "127.0.0.1") -> NodeAddress:
    first = 20_000 + 3 * node_id
    return NodeAddress(node_id, f"node{node_id}", host, first, first + 1, first + 2)


def answer(node_id: int, **changes: Any) -> dict[str, Any]:
    """Return the /status of one of five nodes.

    `changes` replace its fields, or are merged into fields that are objects. `machine` sets `api.machine`.
    """
    document = with_members(status(node_id), *(member(i) for i in range(5)))
    document["api"]["time_ms"] = NOW_MS
    document["api"]["machine"] = changes.pop("machine", {})
    for name, value in changes.items():
        document[name] = (
            document[name] | value if isinstance(document.get(name), dict) and isinstance(value, dict) else value
        )
    return document


def observed(node_id: int, reply: dict[str, Any] | str, *, host: str = "127.0.0.1", **changes: Any) -> NodeObservation:
    """Return a node's observation. `reply` is its /status, or the error message if it gave none."""
    where = address(node_id, host)
    if isinstance(reply, str):
        return NodeObservation(address=where, error=reply, **({"is_down": reply == REFUSED} | changes))
    return NodeObservation(address=where, status=parse_status(reply), **changes)


def cluster(*nodes: NodeObservation, observer: Observer | None = None) -> ClusterObservation:
    """Return a cluster of five nodes: `nodes`, and healthy ones for the missing ids."""
    given = {one.address.id: one for one in nodes}
    whole = tuple(given.get(i) or observed(i, answer(i)) for i in range(max(5, len(given))))
    return ClusterObservation(whole, NOW_MS, observer or Observer())


def findings_by_code(*nodes: NodeObservation, observer: Observer | None = None) -> dict[str, Finding]:
    """Evaluate the cluster, and return the first finding of each code."""
    return {finding.code: finding for finding in reversed(evaluate(cluster(*nodes, observer=observer)))}


def disconnected_peers(node_id: int, *gone: int, ms: int = 205_000) -> list[dict[str, Any]]:
    """Return the `peers` field of a node that is disconnected from the nodes in `gone`."""
    return [
        {"id": peer, "connected": peer not in gone, "disconnected_ms": ms if peer in gone else None}
        for peer in range(5)
        if peer != node_id
    ]
