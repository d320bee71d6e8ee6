"""Rules about the whole cluster: whether it serves, and how far it is from not serving."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb.health import commands, members
from vaultdb.health.cluster import Cluster, Seen
from vaultdb.health.findings import NO_ORDER, Finding, Order, Severity, capital, stamp

NO_TOKEN = "no_token"
SPLIT = "split"
STATES_DIFFER = "states_differ"
NO_QUORUM = "no_quorum"
NO_LEADER = "no_leader"
QUORUM_AT_RISK = "quorum_at_risk"
RELEASES_DIFFER = "releases_differ"

_NO_SERVICE = "writes and linearizable reads are refused, stale reads continue"
RELEASES_DIFFER_S = 24 * 3600
"""An upgrade takes less."""


def no_token(cluster: Cluster) -> Iterator[Finding]:
    if cluster.wants_token:
        observer = cluster.observer
        place = observer.token_file or "its place"
        # A command would need the missing token to create one, and a token with the old name may still exist.
        create = observer.command("token", "create", f"monitor-{stamp(cluster.now_ms)}", "--may", "metrics")
        yield Finding(
            code=NO_TOKEN,
            severity=Severity.WARNING,
            what=f"{capital(observer.name)} has no valid token",
            why=next(seen.silence for seen in cluster.nodes if seen.wants_token),
            effect=f"it cannot tell how the cluster is until you put one with the right `metrics` into {place}",
            order=NO_ORDER if observer.is_command else Order(create),
        )


def split(cluster: Cluster) -> Iterator[Finding]:
    if len(cluster.clusters) > 1:
        told = "; ".join(f"{', '.join(names)} (id {one})" for one, names in cluster.clusters.items())
        smallest = min(cluster.clusters.values(), key=len)
        yield Finding(
            code=SPLIT,
            severity=Severity.CRITICAL,
            what=f"There are {len(cluster.clusters)} clusters with the same name but different data",
            why=told,
            effect=(
                "to keep one of them, stop all nodes, move the data directories of the other clusters' nodes away, and"
                " start again: those nodes then join it"
            ),
            witnesses=tuple(smallest),
        )


def states_differ(cluster: Cluster) -> Iterator[Finding]:
    """At the newest log index for which several nodes have a hash."""
    told: dict[int, dict[str, list[str]]] = {}
    for node_id, status in cluster.answers.items():
        for index, digest in status.state_hashes:
            told.setdefault(index, {}).setdefault(digest, []).append(cluster.name_of(node_id))
    compared = [index for index, states in told.items() if sum(map(len, states.values())) > 1]
    if not compared or len(states := told[max(compared)]) < 2:
        return
    groups = sorted((sorted(names) for names in states.values()), key=len, reverse=True)
    odd = groups[-1][0] if len(groups[0]) > len(groups[1]) else ""
    order = next((commands.rebuild(cluster, seen) for seen in cluster.nodes if seen.name == odd), NO_ORDER)
    yield Finding(
        code=STATES_DIFFER,
        severity=Severity.CRITICAL,
        what=f"Nodes have different data at log index {max(compared)}",
        why="; ".join(" and ".join(names) for names in groups),
        effect="clients may read wrong values",
        node=odd,
        order=order,
        witnesses=tuple(groups[-1] if odd else [name for names in groups for name in names]),
    )


def no_quorum(cluster: Cluster) -> Iterator[Finding]:
    if cluster.wants_token or cluster.is_starting or len(cluster.reached) >= cluster.quorum:
        return
    missing = _missing(cluster)
    order = members.revive(cluster, missing[0]) if missing else NO_ORDER
    if not cluster.answers:
        is_refusing = any(seen.is_refusing for seen in cluster.nodes)
        yield Finding(
            code=NO_QUORUM,
            severity=Severity.CRITICAL,
            what="No node says how it is" if is_refusing else "No node answers",
            why=", ".join(sorted({seen.silence for seen in cluster.nodes if seen.silence})),
            effect=(
                "clients are refused too"
                if is_refusing
                else "clients get no answer either, unless only this machine is cut off"
            ),
            order=order,
        )
        return
    yield Finding(
        code=NO_QUORUM,
        severity=Severity.CRITICAL,
        what="There is no quorum",
        why=f"only {len(cluster.reached)} of {len(cluster.voters)} voters are up, and {cluster.quorum} are needed",
        effect=_NO_SERVICE,
        since_ms=_unserved_since_ms(cluster),
        order=order,
    )


def no_leader(cluster: Cluster) -> Iterator[Finding]:
    if cluster.answers and cluster.leader is None and len(cluster.reached) >= cluster.quorum:
        first = next(seen for seen in cluster.nodes if seen.status is not None)
        yield Finding(
            code=NO_LEADER,
            severity=Severity.CRITICAL,
            what="There is no leader",
            effect=_NO_SERVICE,
            since_ms=_unserved_since_ms(cluster),
            order=commands.logs(cluster, first),
        )


def quorum_at_risk(cluster: Cluster) -> Iterator[Finding]:
    """Clusters of one or two voters can never lose any, and are not blamed for that."""
    up, voters = len(cluster.reached), len(cluster.voters)
    if cluster.leader is not None and up == cluster.quorum < voters:
        missing = _missing(cluster)
        order = members.revive(cluster, missing[0]) if missing else NO_ORDER
        yield Finding(
            code=QUORUM_AT_RISK,
            severity=Severity.WARNING,
            what=f"Only {up} of {voters} voters are up",
            effect="if one more is lost, writes are refused",
            since_ms=max((ms for one in missing if (ms := cluster.parted_since_ms(one.address.id))), default=None),
            order=order,
        )


def releases_differ(cluster: Cluster) -> Iterator[Finding]:
    """Since the last node was started; before that, the releases were others."""
    releases: dict[str, list[Seen]] = {}
    uptimes_s: list[float] = []
    for seen in cluster.nodes:
        if seen.status is not None and seen.status.version is not None:
            releases.setdefault(seen.status.version, []).append(seen)
            uptimes_s.append(max((process.uptime_s or 0 for process in seen.status.processes), default=0))
    if len(releases) < 2 or min(uptimes_s) < RELEASES_DIFFER_S:
        return
    rarest = min(releases.values(), key=len)
    yield Finding(
        code=RELEASES_DIFFER,
        severity=Severity.WARNING,
        what="The nodes run different releases",
        why=", ".join(f"{version} on {' and '.join(seen.name for seen in on)}" for version, on in releases.items()),
        effect="what only the newer release can do fails or is switched off",
        since_ms=cluster.now_ms - int(1000 * min(uptimes_s)),
        order=commands.version(cluster, rarest[0]),
        witnesses=tuple(seen.name for seen in rarest),
    )


RULES = (no_token, split, states_differ, no_quorum, no_leader, quorum_at_risk, releases_differ)


def _missing(cluster: Cluster) -> list[Seen]:
    """Voters that are not up. Those that do not answer either come first."""
    away = [seen for seen in cluster.nodes if seen.address.id in cluster.voters - cluster.reached]
    return sorted(away, key=lambda seen: seen.status is not None)


def _unserved_since_ms(cluster: Cluster) -> int | None:
    """All nodes stop to serve then: the last of them, since one may have had a reason of its own before."""
    told = [status.unready_ms for status in cluster.answers.values() if status.unready is not None]
    unready_ms = min(told, default=0)
    return cluster.now_ms - unready_ms if unready_ms else None
