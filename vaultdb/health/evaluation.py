"""Runs all health rules on an observation of the cluster."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from vaultdb.health.findings import SEVERITIES, Finding, Severity
from vaultdb.health.node_status import NodeStatus
from vaultdb.health.observations import ClusterObservation, NodeObservation
from vaultdb.health.rules import archive, availability, clients, links, machines, members, standby

_CLUSTER_RULES: tuple[Callable[[ClusterObservation], Iterator[Finding]], ...] = (
    *availability.RULES,
    *links.RULES,
    machines.tokens,
    machines.backups,
    clients.tables,
    archive.archive,
)
_NODE_RULES: tuple[Callable[[ClusterObservation, NodeObservation], Iterator[Finding]], ...] = (
    *members.RULES,
    *machines.RULES,
    *clients.RULES,
)

FAULT_CODES = frozenset(
    {
        availability.NO_TOKEN,
        availability.SPLIT,
        availability.NO_QUORUM,
        availability.NO_LEADER,
        links.LINKS_AT_RISK,
        members.DOWN,
        members.SILENT,
        members.UNREACHED,
        members.NO_REPORT,
        members.NOT_A_MEMBER,
        members.NOT_ADMITTED,
        members.RECEIVING,
        members.NOT_SERVING,
        members.REBUILD,
        machines.DISK_FULL,
    }
)
"""The codes of the health problems which mean that a node is not up, accepted by its peers and caught up, that its
disk is full, or that the quorum depends on a single voter's links.

While there is such a problem, no other node should be taken down on purpose.
"""


def is_fault(finding: Finding) -> bool:
    """Return whether a health problem makes it unsafe to take another node down. That is so if the problem's code is in
    FAULT_CODES, or if a node cannot be checked because its certificate is rejected.
    """
    return finding.code in FAULT_CODES or (finding.code, finding.severity) == (machines.CERTIFICATE, Severity.CRITICAL)


def evaluate(cluster: ClusterObservation) -> list[Finding]:
    """Run all health rules, and return the problems that they find, the most severe first. Within a severity, those of
    the whole cluster precede those of a node.
    """
    found = [finding for rule in _CLUSTER_RULES for finding in rule(cluster)]
    found += [finding for node in cluster.nodes for rule in _NODE_RULES for finding in rule(cluster, node)]
    found += [finding for rule in standby.RULES for finding in rule(cluster)]  # after the advice to restart the node
    return sorted(found, key=lambda finding: SEVERITIES.index(finding.severity))


def evaluate_node(status: NodeStatus, now_ms: int) -> list[Finding]:
    """Return the health problems that can be seen from one node's status alone. The list is empty until the node knows
    the cluster's members.
    """
    members = () if status.membership is None else status.membership.members
    nodes = [
        NodeObservation(address=one.address, status=status)
        if one.address.id == status.id
        else NodeObservation(address=one.address, is_pending=True)
        for one in members
    ]
    return evaluate(ClusterObservation(tuple(nodes), now_ms)) if any(one.status is not None for one in nodes) else []
