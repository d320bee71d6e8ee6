"""Rules about single nodes: whether each runs, serves and keeps up."""

from __future__ import annotations

from collections.abc import Iterator

from vaultdb.health import commands
from vaultdb.health.cluster import Cluster, Seen
from vaultdb.health.findings import Finding, Order, Severity, duration
from vaultdb.health.reading import NodeStatus, Process

DOWN = "node_down"
SILENT = "node_silent"
UNREACHED = "node_unreached"
NO_REPORT = "no_report"
NOT_A_MEMBER = "not_a_member"
NOT_ADMITTED = "not_admitted"
RECEIVING = "receiving_snapshot"
NOT_SERVING = "not_serving"
REBUILD = "rebuild"
BEHIND = "behind"
FLAPPING = "flapping"
PROCESS = "process"
WRONG_ADDRESS = "wrong_address"
_ABSENCE = "absence"

BEHIND_ENTRIES = 5_000
"""A follower that keeps up lacks what was committed since the leader was asked."""
STARTS_MAX = 2
"""In an hour: a restart on purpose and the one that takes it back."""
RECENTLY_S = 600
"""For so long a process that runs again is spoken of."""
_ON_PURPOSE = "stopped"
"""As supervisor/starts.py calls that end."""
_ELSEWHERE = "its clients have to use another node"
_REBUILD_PROCESS = "rebuild"
"""It runs only while the node is rebuilt without an operator (vaultdb/supervisor/rebuilding.py)."""
_WITHOUT_PROCESS = "requests to this node may fail until it runs again"


def silent(cluster: Cluster, seen: Seen) -> Iterator[Finding]:
    """A node that did not answer. What the others know of it tells a dead node from one that only this observer does
    not reach.
    """
    if seen.status is not None or seen.is_awaited or seen.distrust:  # machines.certificate speaks of the last
        return
    if _rebuild_of(seen) is not None:
        return
    if seen.is_refusing or seen.wants_token:
        if seen.has_lost_data:
            yield _lost_data(cluster, seen, "its data is lost")
        elif seen.awaits_cluster:
            yield _not_a_member(cluster, seen)
        elif cluster.answers:  # else none does, and that is one finding
            yield Finding(
                code=NO_REPORT,
                severity=Severity.WARNING,
                what=f"{seen.name} does not report its state",
                why=seen.silence,
                effect="it may serve its clients all the same",
                node=seen.name,
                order=commands.logs(cluster, seen),
            )
        return
    name, is_reached = seen.name, cluster.is_reached(seen.address.id)
    if seen.is_down and not is_reached:
        code, what = DOWN, f"{name} is down"
    elif is_reached:
        code, what = UNREACHED, f"{name} does not answer, although the other nodes reach it"
    else:
        code, what = SILENT, f"{name} does not answer"
    yield Finding(
        code=code,
        topic=_ABSENCE,
        severity=Severity.WARNING,
        what=what,
        why=seen.silence,
        effect=_ELSEWHERE,
        node=name,
        since_ms=cluster.parted_since_ms(seen.address.id),
        order=revive(cluster, seen),
    )


def revive(cluster: Cluster, seen: Seen) -> Order:
    """Return the command for a node that does not take part in the cluster."""
    if seen.has_lost_data or (seen.status is not None and seen.status.has_lost_data):
        return commands.rebuild(cluster, seen)
    if seen.distrust or seen.is_refusing or (seen.status is not None and seen.status.consensus_serves):
        return commands.logs(cluster, seen)  # it runs, so a restart would change nothing
    return commands.restart(cluster, seen)


def rebuilding(cluster: Cluster, seen: Seen) -> Iterator[Finding]:
    """A node that replaces its damaged data, or would if it could."""
    if (process := _rebuild_of(seen)) is None:
        return
    if process.last_words is None:
        received = None if seen.status is None else seen.status.received_percent
        yield Finding(
            code=REBUILD,
            severity=Severity.WARNING,
            what=f"{seen.name} has lost data and is being rebuilt from the other nodes"
            + ("" if received is None else f", and has {received} %"),
            effect=_ELSEWHERE,
            node=seen.name,
            order=commands.logs(cluster, seen),
        )
    else:
        yield Finding(
            code=REBUILD,
            severity=Severity.WARNING,
            what=f"{seen.name} has lost data and is not rebuilt by itself",
            why=process.last_words,
            effect=_ELSEWHERE,
            node=seen.name,
            order=commands.rebuild(cluster, seen),
        )


def _rebuild_of(seen: Seen) -> Process | None:
    return next((process for process in _processes_of(seen) if process.name == _REBUILD_PROCESS), None)


def _processes_of(seen: Seen) -> tuple[Process, ...]:
    return seen.processes or (() if seen.status is None else seen.status.processes)


def unready(cluster: Cluster, seen: Seen) -> Iterator[Finding]:
    """A node that answers, and is no member, or does not serve, or is far behind."""
    status = seen.status
    if status is None or _rebuild_of(seen) is not None:
        return
    logs = commands.logs(cluster, seen)
    since_ms = cluster.now_ms - status.unready_ms if status.unready_ms else None
    if status.has_lost_data:
        yield _lost_data(cluster, seen, status.notice or "its data is lost", since_ms)
    elif status.is_awaited:
        yield _not_a_member(cluster, seen)
    elif not status.admitted:
        yield Finding(
            code=NOT_ADMITTED,
            severity=Severity.WARNING,
            what=f"{seen.name} is not admitted",
            why=status.notice or "the other nodes ignore it",
            effect=_ELSEWHERE,
            node=seen.name,
            since_ms=since_ms,
            order=logs,
        )
    elif status.received_percent is not None:
        yield Finding(
            code=RECEIVING,
            severity=Severity.INFO,
            what=f"{seen.name} is receiving a snapshot, and has {status.received_percent} %",
            effect="it serves once it has all",
            node=seen.name,
            since_ms=since_ms,
        )
    elif status.unready is not None:
        if cluster.leader is None:
            return  # none of them can, and that is one finding
        missing = _lag(cluster, status)
        yield Finding(
            code=NOT_SERVING,
            severity=Severity.WARNING,
            what=f"{seen.name} does not serve" + (f" and is {missing:,} entries behind" if missing > 0 else ""),
            why=status.unready.replace("this node", seen.name),
            effect=_ELSEWHERE,
            node=seen.name,
            since_ms=since_ms,
            order=logs,
        )
    elif (missing := _lag(cluster, status)) >= BEHIND_ENTRIES:
        yield Finding(
            code=BEHIND,
            severity=Severity.WARNING,
            what=f"{seen.name} is {missing:,} entries behind",
            effect="its reads wait until it has caught up",
            node=seen.name,
            order=logs,
        )


def _lost_data(cluster: Cluster, seen: Seen, why: str, since_ms: int | None = None) -> Finding:
    in_container = "; to rebuild it in its container, set cluster.auto_rebuild = true and restart it"
    return Finding(
        code=NOT_ADMITTED,
        severity=Severity.WARNING,
        what=f"{seen.name} is not admitted",
        why=why,
        effect=_ELSEWHERE + (in_container if commands.is_container(cluster, seen) else ""),
        node=seen.name,
        since_ms=since_ms,
        order=commands.rebuild(cluster, seen),
    )


def _not_a_member(cluster: Cluster, seen: Seen) -> Finding:
    return Finding(
        code=NOT_A_MEMBER,
        severity=Severity.INFO,
        what=f"{seen.name} has no data and is not a member yet",
        effect=_ELSEWHERE,
        node=seen.name,
        order=Order(cluster.observer.command("add", seen.name)),
    )


def _lag(cluster: Cluster, status: NodeStatus) -> int:
    """Entries that the leader has committed and this node has not applied."""
    newest = None if cluster.leaders_word is None else cluster.leaders_word.commit_index
    return 0 if newest is None or status.applied_index is None else newest - status.applied_index


def flapping(cluster: Cluster, seen: Seen) -> Iterator[Finding]:
    """Not a node that was last stopped on purpose."""
    starts = None if seen.status is None else seen.status.starts
    if starts is not None and starts.last_hour > STARTS_MAX and starts.last_end != _ON_PURPOSE:
        yield Finding(
            code=FLAPPING,
            severity=Severity.WARNING,
            what=f"{seen.name} was started {starts.last_hour} times in the last hour"
            + (f"; last end: {starts.last_end}" if starts.last_end else ""),
            effect="each time, its clients lose their connections",
            has_duration=False,
            node=seen.name,
            order=commands.logs(cluster, seen),
        )


def processes(cluster: Cluster, seen: Seen) -> Iterator[Finding]:
    """Processes that hang, or that ended and are not running again, or have not been for long."""
    for process in _processes_of(seen):
        if process.name != _REBUILD_PROCESS and (told := _end_of(process)) is not None:
            severity, what, effect = told
            yield Finding(
                code=PROCESS,
                severity=severity,
                what=f"The {process.name} process of {seen.name} {what}",
                why=process.last_words or "it did not say why",
                effect=effect,
                has_duration=False,
                node=seen.name,
                part=process.name,
                order=commands.logs(cluster, seen),
            )


def _end_of(process: Process) -> tuple[Severity, str, str] | None:
    """The severity, what happened, and what clients notice."""
    if process.state == "waiting":
        return Severity.WARNING, "exited and will be restarted", _WITHOUT_PROCESS
    if process.state == "hangs":
        return (
            Severity.WARNING,
            "hangs and has been killed, but cannot exit until its device responds",
            _WITHOUT_PROCESS,
        )
    uptime_s = process.uptime_s or 0
    if not process.last_words or process.state == "stopped" or uptime_s >= RECENTLY_S:
        return None
    return Severity.INFO, f"was restarted {duration(uptime_s)} ago", "requests to this node may have failed until then"


def wrong_addresses(cluster: Cluster, seen: Seen) -> Iterator[Finding]:  # noqa: ARG001
    if seen.status is not None and seen.status.address_faults:
        yield Finding(
            code=WRONG_ADDRESS,
            severity=Severity.WARNING,
            what=f"{seen.name} has found wrong addresses",
            why="; ".join(seen.status.address_faults),
            effect="nodes that start with them may not find the others",
            node=seen.name,
        )


RULES = (silent, rebuilding, unready, flapping, processes, wrong_addresses)
