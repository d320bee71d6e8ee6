"""Rules about running members that cannot reach each other."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from itertools import chain

from vaultdb.health import remedies
from vaultdb.health.findings import NO_REMEDY, Finding, Severity
from vaultdb.health.node_status import NodeStatus
from vaultdb.health.observations import ClusterObservation
from vaultdb.health.status_model import PeerLink
from vaultdb.net.topology import Link, cut_off_from, link, tolerated_failures

BROKEN_LINK = "broken_link"
LINKS_AT_RISK = "links_at_risk"

_CONNECT_S = 3
"""How long nodes may take to connect after one of them has started, or after a connection has broken."""


def broken_links(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report each broken link once, at the end that has the most, so that an isolated node is a single finding."""
    down = {ends: one for ends, one in _connections_down(cluster).items() if _is_lasting(one, cluster.statuses[one.id])}
    broken = _broken(cluster, down)
    while broken:
        [(node, _)] = Counter(chain(*sorted(broken))).most_common(1)
        others = cut_off_from(node, {*chain(*broken)}, broken)
        broken -= (own := {link(node, other) for other in others})
        faults = [(src, one.fault) for (src, dst), one in down.items() if link(src, dst) in own and one.fault]
        names = tuple(map(cluster.name_of, others))
        observed = next((one for one in cluster.nodes if one.address.id == node), None)
        yield Finding(
            code=BROKEN_LINK,
            severity=Severity.WARNING,
            what=f"There is no working link between {cluster.name_of(node)} and {' or '.join(names)}",
            why="; ".join(f"on {cluster.name_of(src)}, {fault}" for src, fault in faults),
            effect="while the node at one end of a link leads, the other cannot serve requests",
            node=cluster.name_of(node),
            remedy=NO_REMEDY if observed is None else remedies.logs(cluster, observed),
            witnesses=names,
        )


def links_at_risk(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report that enough voters are up to tolerate a failure, but that their links do not allow it."""
    count, running = len(cluster.voters), cluster.reachable_voters
    broken = {*filter(running.issuperset, _broken(cluster, _connections_down(cluster)))}
    if not broken or cluster.leader is None or len(running) <= cluster.quorum:
        return
    if tolerated_failures(count, running, broken) < 1:
        yield Finding(
            code=LINKS_AT_RISK,
            severity=Severity.WARNING,
            what="Too few voters can reach each other",
            why="there is no working link between " + ", or between ".join(map(cluster.names_of, sorted(broken))),
            effect="writes may be refused if one voter is lost or restarted",
        )


RULES = (broken_links, links_at_risk)


def _connections_down(cluster: ClusterObservation) -> dict[tuple[int, int], PeerLink]:
    """Return the missing connections between members that have both reported their status, by source and target."""
    running = {node: status for node, status in cluster.statuses.items() if status.admitted}
    return {
        (node, peer.id): peer
        for node, status in running.items()
        for peer in status.peers
        if not peer.connected and peer.id in running and any(one.id == node for one in running[peer.id].peers)
    }


def _broken(cluster: ClusterObservation, down: Collection[tuple[int, int]]) -> set[Link]:
    """Return the links with a connection in `down`, and those that the leader knows of and the observer cannot see."""
    reported = () if cluster.leader_status is None else cluster.leader_status.members.broken_links
    return {link(*ends) for ends in (*down, *(one for one in reported if not cluster.statuses.keys() >= {*one}))}


def _is_lasting(connection: PeerLink, target: NodeStatus) -> bool:
    is_old = connection.fault is not None or (connection.disconnected_ms or 0) >= 1000 * _CONNECT_S
    return is_old and not any(one.name == "consensus" and (one.uptime_s or 0) < _CONNECT_S for one in target.processes)
