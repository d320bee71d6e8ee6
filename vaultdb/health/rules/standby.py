"""Rules about learners that could take a voter's place, and spares that cannot. They use the leader's status only."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb.health.findings import Finding, Remedy, Severity
from vaultdb.health.node_status import LEARNER
from vaultdb.health.observations import ClusterObservation

NO_SPARE = "no_spare"
SPARE_DOWN = "spare_down"


def no_spare(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report an unreachable voter that a learner could replace, unless that will happen automatically."""
    if cluster.leader_status is None or (members := cluster.leader_status.members).joint:
        return
    learners = [
        one for one in members.members if one.role == LEARNER and one.connected and one.caught_up and not one.disk_full
    ]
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


RULES = (no_spare, spare_down)
