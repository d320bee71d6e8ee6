"""Rules about the whole cluster: whether it is available, and how close it is to an outage."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb.health import remedies
from vaultdb.health.findings import NO_REMEDY, Finding, Remedy, Severity, capitalize, minute_stamp
from vaultdb.health.observations import ClusterObservation, NodeObservation
from vaultdb.health.rules import archive, members

NO_TOKEN = "no_token"
SPLIT = "split"
STATES_DIFFER = "states_differ"
NO_QUORUM = "no_quorum"
NO_LEADER = "no_leader"
QUORUM_AT_RISK = "quorum_at_risk"
RELEASES_DIFFER = "releases_differ"

_NO_SERVICE = "writes and linearizable reads are refused"
RELEASES_DIFFER_S = 24 * 3600
"""How long nodes must have run different releases before that is reported. A rolling upgrade takes less time."""


def no_token(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report that the nodes reject the token with which they were polled, or that an extension refuses the polls."""
    if cluster.rejects_token and any(node.is_intercepted for node in cluster.nodes):
        yield Finding(
            code=NO_TOKEN,
            severity=Severity.WARNING,
            what="The nodes refuse to report their status",
            why=next(node.error for node in cluster.nodes if node.is_intercepted),
            effect="the cluster cannot be checked until you set that extension up in `own_routes_only`",
        )
    elif cluster.rejects_token and any(node.is_over_limit for node in cluster.nodes):
        yield Finding(
            code=NO_TOKEN,
            severity=Severity.WARNING,
            what=f"The token of {cluster.observer.name} has exceeded a limit",
            why=next(node.error for node in cluster.nodes if node.is_over_limit),
            effect="the cluster cannot be checked until you raise the limit or use another token",
        )
    elif cluster.rejects_token:
        observer = cluster.observer
        place = observer.token_file or "its place"
        # The advice is not given to a user of a command, who would need the missing token to create another. The name
        # has a timestamp, because a token with the old name may still exist.
        create = observer.command("token", "create", f"monitor-{minute_stamp(cluster.now_ms)}", "--may", "metrics")
        yield Finding(
            code=NO_TOKEN,
            severity=Severity.WARNING,
            what=f"{capitalize(observer.name)} has no valid token",
            why=next(node.error for node in cluster.nodes if node.rejects_token),
            effect=f"it cannot check the cluster until you put a token with the `metrics` right into {place}",
            remedy=NO_REMEDY if observer.is_command else Remedy(create),
        )


def split(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report nodes that have the same cluster name but different cluster ids."""
    if len(cluster.clusters) > 1:
        reported = "; ".join(f"{', '.join(names)} (id {one})" for one, names in cluster.clusters.items())
        smallest = min(cluster.clusters.values(), key=len)
        yield Finding(
            code=SPLIT,
            severity=Severity.CRITICAL,
            what=f"There are {len(cluster.clusters)} clusters with the same name but different data",
            why=reported,
            effect=(
                "to keep one of them, stop all nodes, move the data directories of the other clusters' nodes away, and"
                " start again: those nodes then join it"
            ),
            witnesses=tuple(smallest),
        )


def states_differ(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report nodes whose state hashes differ, at the newest log index for which several nodes have a hash."""
    reported: dict[int, dict[str, list[str]]] = {}
    for node_id, status in cluster.statuses.items():
        for state in status.state_hashes:
            reported.setdefault(state.applied_index, {}).setdefault(state.digest, []).append(cluster.name_of(node_id))
    compared = [index for index, states in reported.items() if sum(map(len, states.values())) > 1]
    if not compared or len(states := reported[max(compared)]) < 2:
        return
    groups = sorted((sorted(names) for names in states.values()), key=len, reverse=True)
    outlier = groups[-1][0] if len(groups[0]) > len(groups[1]) else ""
    remedy = next((remedies.rebuild(cluster, node) for node in cluster.nodes if node.name == outlier), NO_REMEDY)
    yield Finding(
        code=STATES_DIFFER,
        severity=Severity.CRITICAL,
        what=f"Nodes have different data at log index {max(compared)}",
        why="; ".join(" and ".join(names) for names in groups),
        effect="clients may read wrong values",
        node=outlier,
        remedy=remedy,
        witnesses=tuple(groups[-1] if outlier else [name for names in groups for name in names]),
    )


def no_quorum(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report that fewer than a majority of the voters are up, or that the cluster is waiting for a founder."""
    if (waiting := _waiting_for_founders(cluster)) is not None:
        yield waiting
        return
    if cluster.rejects_token or cluster.is_starting or len(cluster.reachable_voters) >= cluster.quorum:
        return
    missing = _missing_voters(cluster)
    remedy = members.recovery_remedy(cluster, missing[0]) if missing else NO_REMEDY
    if not cluster.statuses:
        is_refusing = any(node.refuses_status for node in cluster.nodes)
        yield Finding(
            code=NO_QUORUM,
            severity=Severity.CRITICAL,
            what="No node reports its status" if is_refusing else "No node answers",
            why=", ".join(sorted({node.error for node in cluster.nodes if node.error})),
            effect=(
                "clients are refused too"
                if is_refusing
                else "clients get no answer either, unless only this machine is cut off"
            ),
            remedy=remedy,
        )
        return
    up = len(cluster.reachable_voters)
    yield Finding(
        code=NO_QUORUM,
        severity=Severity.CRITICAL,
        what="There is no quorum",
        why=f"only {up} of {len(cluster.voters)} voters are up, and {cluster.quorum} are needed",
        effect=archive.with_restorable_time(cluster, _NO_SERVICE),
        since_ms=_unavailable_since_ms(cluster),
        remedy=remedy,
    )


def _waiting_for_founders(cluster: ClusterObservation) -> Finding | None:
    """A leader knows best. Without one, the node with the newest membership knows which voters have joined."""
    statuses = [*cluster.statuses.values()] if cluster.leader is None else [cluster.leader_status]
    status = max(filter(None, statuses), key=lambda one: (one.membership_index, one.awaited_founders), default=None)
    if status is None or not status.awaited_founders:
        return None
    startable = {*status.awaited_founders} - {*status.lost_founders}
    if startable:
        what = f"The cluster is waiting for {cluster.names_of(startable)}"
        why = "the nodes that founded it are needed until the other voters have joined"
        effect = f"writes are refused until you start {cluster.names_of(startable)}"
    else:
        what = f"The data of {cluster.names_of(status.lost_founders)} is lost"
        why = "the cluster needs it, because the other voters have never joined"
        effect = (
            f"{_NO_SERVICE} until you put that data back or use `{cluster.observer.command('recover')}`, which can lose"
            " acknowledged writes (docs/operating/backup.md)"
        )
    remedy = next((members.recovery_remedy(cluster, n) for n in cluster.nodes if n.address.id in startable), NO_REMEDY)
    since_ms = _unavailable_since_ms(cluster)
    return Finding(
        code=NO_QUORUM, severity=Severity.CRITICAL, what=what, why=why, effect=effect, since_ms=since_ms, remedy=remedy
    )


def no_leader(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report that a quorum is up but has no leader."""
    if _waiting_for_founders(cluster) is not None:
        return
    if cluster.statuses and cluster.leader is None and len(cluster.reachable_voters) >= cluster.quorum:
        first = next(node for node in cluster.nodes if node.status is not None)
        yield Finding(
            code=NO_LEADER,
            severity=Severity.CRITICAL,
            what="There is no leader",
            effect=archive.with_restorable_time(cluster, _NO_SERVICE),
            since_ms=_unavailable_since_ms(cluster),
            remedy=remedies.logs(cluster, first),
        )


def quorum_at_risk(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report that the loss of one more voter would end the quorum.

    A cluster of one or two voters can never tolerate a loss, so it is not reported.
    """
    up, voters = len(cluster.reachable_voters), len(cluster.voters)
    if cluster.leader is not None and up == cluster.quorum < voters:
        missing = _missing_voters(cluster)
        remedy = members.recovery_remedy(cluster, missing[0]) if missing else NO_REMEDY
        yield Finding(
            code=QUORUM_AT_RISK,
            severity=Severity.WARNING,
            what=f"Only {up} of {voters} voters are up",
            effect="if one more is lost, writes are refused",
            since_ms=max(
                (ms for one in missing if (ms := cluster.disconnected_since_ms(one.address.id))), default=None
            ),
            remedy=remedy,
        )


def releases_differ(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report nodes that have run different releases for RELEASES_DIFFER_S, counted from the latest start of a node."""
    releases: dict[str, list[NodeObservation]] = {}
    uptimes_s: list[float] = []
    for node in cluster.nodes:
        if node.status is not None and node.status.version is not None:
            releases.setdefault(node.status.version, []).append(node)
            uptimes_s.append(max((process.uptime_s or 0 for process in node.status.processes), default=0))
    if len(releases) < 2 or min(uptimes_s) < RELEASES_DIFFER_S:
        return
    rarest = min(releases.values(), key=len)
    yield Finding(
        code=RELEASES_DIFFER,
        severity=Severity.WARNING,
        what="The nodes run different releases",
        why=", ".join(f"{version} on {' and '.join(node.name for node in on)}" for version, on in releases.items()),
        effect="the features of the newer release are unavailable",
        since_ms=cluster.now_ms - int(1000 * min(uptimes_s)),
        remedy=remedies.version(cluster, rarest[0]),
        witnesses=tuple(node.name for node in rarest),
    )


RULES = (no_token, split, states_differ, no_quorum, no_leader, quorum_at_risk, releases_differ)


def _missing_voters(cluster: ClusterObservation) -> list[NodeObservation]:
    """Return the voters that the rest of the cluster cannot reach. Those that also gave no status come first."""
    absent = [node for node in cluster.nodes if node.address.id in cluster.voters - cluster.reachable_voters]
    return sorted(absent, key=lambda node: node.status is not None)


def _unavailable_since_ms(cluster: ClusterObservation) -> int | None:
    """Return when the cluster stopped serving, or None if that is unknown.

    This is when the last node became unready, since another may have been unready earlier for a reason of its own.
    """
    reported = [status.not_ready_ms for status in cluster.statuses.values() if status.not_ready_reason is not None]
    unready_ms = min(reported, default=0)
    return cluster.now_ms - unready_ms if unready_ms else None
