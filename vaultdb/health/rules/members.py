"""Rules about single nodes: whether each is running, ready and caught up."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb.health import remedies
from vaultdb.health.findings import Finding, Remedy, Severity, duration
from vaultdb.health.node_status import NodeStatus
from vaultdb.health.observations import ClusterObservation, NodeObservation
from vaultdb.health.status_model import ProcessStatus

DOWN = "node_down"
SILENT = "node_silent"
UNREACHED = "node_unreached"
NO_REPORT = "no_report"
NOT_A_MEMBER = "not_a_member"
NOT_ADMITTED = "not_admitted"
NEVER_JOINED = "never_joined"
RECEIVING = "receiving_snapshot"
NOT_SERVING = "not_serving"
REBUILD = "rebuild"
BEHIND = "behind"
FLAPPING = "flapping"
PROCESS = "process"
WRONG_ADDRESS = "wrong_address"
_ABSENCE = "absence"

BEHIND_ENTRIES = 5_000
"""The number of log entries by which a follower must lag before it is reported. Even a healthy follower seems to lag a
little, because the nodes are polled at different moments.
"""
STARTS_MAX = 2
"""The most starts of a node per hour that are not reported. This allows for one deliberate restart, and a second
restart to undo the change.
"""
RECENTLY_S = 600
"""How long the restart of a process is still reported after it has happened."""
_DELIBERATE_STOP = "stopped"
"""The supervisor's name for a deliberate stop, in `StartCounts.last_end`."""
_USE_ANOTHER_NODE = "its clients have to use another node"
_REBUILD_PROCESS = "rebuild"
"""The name of the process that runs only during an automatic rebuild of the node."""
_WITHOUT_PROCESS = "requests to this node may fail until it runs again"


def unresponsive(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a node that gave no status.

    Whether the other nodes are connected to it shows if it is dead, or only unreachable from the program that polled
    it.
    """
    # A rejected certificate is reported by machines.certificate instead.
    if node.status is not None or node.is_pending or node.certificate_error:
        return
    if _rebuild_process(node) is not None:
        return
    if node.refuses_status or node.rejects_token:
        if node.has_lost_data:
            yield _lost_data(cluster, node, "its data is lost")
        elif node.awaits_cluster:
            yield _not_a_member(cluster, node)
        elif cluster.statuses:  # if no node gives a status, there is one finding for the cluster instead
            yield Finding(
                code=NO_REPORT,
                severity=Severity.WARNING,
                what=f"{node.name} does not report its state",
                why=node.error,
                effect="it may still be serving clients",
                node=node.name,
                remedy=remedies.logs(cluster, node),
            )
        return
    name, is_reachable = node.name, cluster.is_reachable(node.address.id)
    if node.is_down and not is_reachable:
        code, what = DOWN, f"{name} is down"
    elif is_reachable:
        code, what = UNREACHED, f"{name} is not responding, although the other nodes can reach it"
    else:
        code, what = SILENT, f"{name} is not responding"
    yield Finding(
        code=code,
        topic=_ABSENCE,
        severity=Severity.WARNING,
        what=what,
        why=node.error,
        effect=_USE_ANOTHER_NODE,
        node=name,
        since_ms=cluster.disconnected_since_ms(node.address.id),
        remedy=recovery_remedy(cluster, node),
    )


def recovery_remedy(cluster: ClusterObservation, node: NodeObservation) -> Remedy:
    """Return the command to suggest for a node that does not take part in the cluster: a rebuild if it has lost its
    data, a look at its log if it is running, and otherwise a restart.
    """
    if node.has_lost_data or (node.status is not None and node.status.has_lost_data):
        return remedies.rebuild(cluster, node)
    if node.certificate_error or node.refuses_status or (node.status is not None and node.status.consensus_serves):
        return remedies.logs(cluster, node)  # it runs, so a restart would change nothing
    return remedies.restart(cluster, node)


def rebuilding(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a node that is being rebuilt automatically, or whose automatic rebuild is blocked."""
    if (process := _rebuild_process(node)) is None:
        return
    if process.exit_reason is None:
        received = None if node.status is None else node.status.received_percent
        yield Finding(
            code=REBUILD,
            severity=Severity.WARNING,
            what=f"{node.name} has lost data and is being rebuilt from the other nodes"
            + ("" if received is None else f" ({received} % received)"),
            effect=_USE_ANOTHER_NODE,
            node=node.name,
            remedy=remedies.logs(cluster, node),
        )
    else:
        yield Finding(
            code=REBUILD,
            severity=Severity.WARNING,
            what=f"{node.name} has lost data and is not being rebuilt automatically",
            why=process.exit_reason,
            effect=_USE_ANOTHER_NODE,
            node=node.name,
            remedy=remedies.rebuild(cluster, node),
        )


def _rebuild_process(node: NodeObservation) -> ProcessStatus | None:
    return next((process for process in _processes_of(node) if process.name == _REBUILD_PROCESS), None)


def _processes_of(node: NodeObservation) -> tuple[ProcessStatus, ...]:
    return node.processes or (() if node.status is None else node.status.processes)


def not_ready(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a node that answers, but is not a member, is not ready, or is far behind."""
    status = node.status
    if status is None or _rebuild_process(node) is not None:
        return
    logs = remedies.logs(cluster, node)
    since_ms = cluster.now_ms - status.not_ready_ms if status.not_ready_ms else None
    if status.has_lost_data:
        yield _lost_data(cluster, node, status.notice or "its data is lost", since_ms)
    elif status.awaits_cluster:
        yield _not_a_member(cluster, node)
    elif not status.admitted:
        yield Finding(
            code=NOT_ADMITTED,
            severity=Severity.WARNING,
            what=f"{node.name} is not admitted to the cluster",
            why=status.notice or "the other nodes ignore it",
            effect=_USE_ANOTHER_NODE,
            node=node.name,
            since_ms=since_ms,
            remedy=logs,
        )
    elif status.received_percent is not None:
        yield Finding(
            code=RECEIVING,
            severity=Severity.INFO,
            what=f"{node.name} is receiving a snapshot ({status.received_percent} % received)",
            effect="it serves requests once the snapshot is complete",
            node=node.name,
            since_ms=since_ms,
        )
    elif status.not_ready_reason is not None:
        if cluster.leader is None:
            return  # no node is ready without a leader, which is one finding for the cluster
        missing = _lag(cluster, status)
        yield Finding(
            code=NOT_SERVING,
            severity=Severity.WARNING,
            what=f"{node.name} is not serving requests"
            + (f" and is {missing:,} entries behind" if missing > 0 else ""),
            why=status.not_ready_reason.replace("this node", node.name),
            effect=_USE_ANOTHER_NODE,
            node=node.name,
            since_ms=since_ms,
            remedy=logs,
        )
    elif (missing := _lag(cluster, status)) >= BEHIND_ENTRIES:
        yield Finding(
            code=BEHIND,
            severity=Severity.WARNING,
            what=f"{node.name} is {missing:,} entries behind",
            effect="its reads wait until it has caught up",
            node=node.name,
            remedy=logs,
        )


def _lost_data(cluster: ClusterObservation, node: NodeObservation, why: str, since_ms: int | None = None) -> Finding:
    in_container = "; to rebuild it in its container, set cluster.auto_rebuild = true and restart it"
    return Finding(
        code=NOT_ADMITTED,
        severity=Severity.WARNING,
        what=f"{node.name} is not admitted to the cluster",
        why=why,
        effect=_USE_ANOTHER_NODE + (in_container if remedies.is_container(cluster, node) else ""),
        node=node.name,
        since_ms=since_ms,
        remedy=remedies.rebuild(cluster, node),
    )


def _not_a_member(cluster: ClusterObservation, node: NodeObservation) -> Finding:
    return Finding(
        code=NOT_A_MEMBER,
        severity=Severity.INFO,
        what=f"{node.name} has no data and is not a member yet",
        effect=_USE_ANOTHER_NODE,
        node=node.name,
        remedy=Remedy(cluster.observer.command("add", node.name)),
    )


def _lag(cluster: ClusterObservation, status: NodeStatus) -> int:
    """Return the number of entries that the leader has committed and this node has not applied, or 0 if that is
    unknown.
    """
    newest = None if cluster.leader_status is None else cluster.leader_status.commit_index
    return 0 if newest is None or status.applied_index is None else newest - status.applied_index


def never_joined(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a voter whose log id the leader has not recorded, although it has recorded others."""
    listed = () if cluster.leader_status is None else cluster.leader_status.members.members
    recorded = {member.id for member in listed if member.incarnation}
    if recorded and node.address.id in cluster.voters - recorded:
        yield Finding(
            code=NEVER_JOINED,
            severity=Severity.WARNING,
            what=f"{node.name} is a voter, but has never joined the cluster",
            effect="until you start it, it cannot replace a failed voter, and may found a second cluster",
            has_duration=False,
            node=node.name,
            remedy=recovery_remedy(cluster, node),
        )


def flapping(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a node that keeps restarting, unless it was last stopped on purpose."""
    starts = None if node.status is None else node.status.starts
    if starts is not None and starts.last_hour > STARTS_MAX and starts.last_end != _DELIBERATE_STOP:
        yield Finding(
            code=FLAPPING,
            severity=Severity.WARNING,
            what=f"{node.name} was started {starts.last_hour} times in the last hour"
            + (f"; last exit: {starts.last_end}" if starts.last_end else ""),
            effect="each time, its clients lose their connections",
            has_duration=False,
            node=node.name,
            remedy=remedies.logs(cluster, node),
        )


def processes(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report processes that hang, are waiting to be restarted, or were restarted recently."""
    for process in _processes_of(node):
        if process.name != _REBUILD_PROCESS and (description := _describe_exit(process)) is not None:
            severity, what, effect = description
            yield Finding(
                code=PROCESS,
                severity=severity,
                what=f"The {process.name} process of {node.name} {what}",
                why=process.exit_reason or "no reason was reported",
                effect=effect,
                has_duration=False,
                node=node.name,
                part=process.name,
                remedy=remedies.logs(cluster, node),
            )


def _describe_exit(process: ProcessStatus) -> tuple[Severity, str, str] | None:
    """Return (severity, what happened, effect on clients) for a process with a problem, or None for a healthy one."""
    if process.state == "waiting":
        return Severity.WARNING, "exited and will be restarted", _WITHOUT_PROCESS
    if process.state == "hangs":
        return (
            Severity.WARNING,
            "hangs and has been killed, but cannot exit until its device responds",
            _WITHOUT_PROCESS,
        )
    uptime_s = process.uptime_s or 0
    if not process.exit_reason or process.state == "stopped" or uptime_s >= RECENTLY_S:
        return None
    return (
        Severity.INFO,
        f"was restarted {duration(uptime_s)} ago",
        "requests to this node may have failed during the restart",
    )


def wrong_addresses(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:  # noqa: ARG001
    if node.status is not None and node.status.address_faults:
        yield Finding(
            code=WRONG_ADDRESS,
            severity=Severity.WARNING,
            what=f"{node.name} has found incorrect node addresses",
            why="; ".join(node.status.address_faults),
            effect="nodes that start with these addresses may not find the others",
            node=node.name,
        )


RULES = (unresponsive, rebuilding, not_ready, never_joined, flapping, processes, wrong_addresses)
