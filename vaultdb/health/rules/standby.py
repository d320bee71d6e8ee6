"""Rules about learners that should get a vote, and spares that cannot. They use the leader's status only."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb.health.findings import Finding, Remedy, Severity
from vaultdb.health.node_status import LEARNER
from vaultdb.health.observations import ClusterObservation
from vaultdb.health.status_model import Member, Members
from vaultdb.net.topology import cut_off_from, link

NO_SPARE = "no_spare"
SPARE_DOWN = "spare_down"
WEAK_VOTERS = "weak_voters"


def no_spare(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report an unreachable voter that a learner could replace, unless that will happen automatically."""
    if cluster.leader_status is None or (members := cluster.leader_status.members).joint:
        return
    learners = _promotable(members)
    for voter in members.members:
        if not learners or voter.role == LEARNER or voter.connected or voter.id in members.replaceable:
            continue
        learner = next((one for one in learners if one.site == voter.site), learners[0])
        learners.remove(learner)
        old, new = cluster.name_of(voter.id), cluster.name_of(learner.id)
        where = "" if learner.site == voter.site else ", although it is at another site"
        yield Finding(
            code=NO_SPARE,
            severity=Severity.WARNING,
            what=f"The unreachable voter {old} will not be replaced automatically",
            effect=f"if it is lost, the learner {new} can take its place{where}",
            node=old,
            since_ms=cluster.disconnected_since_ms(voter.id),
            remedy=Remedy(cluster.observer.command("promote", new, "--replace", old)),
        )


def spare_down(cluster: ClusterObservation) -> Iterator[Finding]:
    for member in () if cluster.leader_status is None else cluster.leader_status.members.members:
        if member.spare and not member.connected:
            name = cluster.name_of(member.id)
            yield Finding(
                code=SPARE_DOWN,
                severity=Severity.WARNING,
                what=f"The spare {name} is unreachable",
                effect="it cannot replace a voter, and should be removed if it is lost",
                node=name,
                since_ms=cluster.disconnected_since_ms(member.id),
                remedy=Remedy(cluster.observer.command("remove", name)),
            )


def weak_voters(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report an even number of voters beside a learner that could be promoted, and a single voter beside spares.

    The leader does not promote a spare by itself here, because a vote may be missing only while a node is rebuilt.
    """
    if cluster.leader_status is None or (members := cluster.leader_status.members).joint:
        return
    voters = [one for one in members.members if one.role != LEARNER]
    learners = [one for one in _promotable(members) if one.spare or len(voters) > 1]
    wanted = max(3, len(voters) | 1)
    if not voters or not 0 < wanted - len(voters) <= len(learners):
        return
    sites = {one.site for one in voters}
    learner = max(learners, key=lambda one: (one.spare, one.site in sites))
    name, where = cluster.name_of(learner.id), "" if learner.site in sites else ", although it is at another site"
    yield Finding(
        code=WEAK_VOTERS,
        severity=Severity.WARNING,
        what="The cluster has only one voter" if len(voters) == 1 else f"The cluster has {len(voters)} voters",
        effect=f"it would tolerate one more failure with {wanted}, and {name} can be promoted{where}",
        remedy=Remedy(cluster.observer.command("promote", name)),
    )


RULES = (no_spare, spare_down, weak_voters)


def _promotable(members: Members) -> list[Member]:
    """Return the learners that have caught up, have disk space, and reach the running voters."""
    voters = [one.id for one in members.members if one.role != LEARNER]
    broken = {link(*ends) for ends in members.broken_links}
    ready = [one for one in members.members if one.role == LEARNER and one.connected and one.caught_up]
    return [one for one in ready if not one.disk_full and not cut_off_from(one.id, voters, broken)]
