"""Rules about a node's environment: its disk, network links and clock, and the expiry of certificates, tokens and
backups.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from statistics import median

from vaultdb.health import remedies
from vaultdb.health.findings import Finding, Remedy, Severity, capitalize, duration, minute_stamp
from vaultdb.health.node_status import NodeStatus
from vaultdb.health.observations import ClusterObservation, NodeObservation
from vaultdb.health.status_model import PeerLink
from vaultdb.net.tls import CALLER
from vaultdb.runtime.disks import slow_disk_message

SLOW_DISK = "slow_disk"
SLOW_WRITES = "slow_writes"
DISK_FULL = "disk_full"
DISK_FILLS = "disk_fills"
BAD_LINK = "bad_link"
CLOCK_OFF = "clock_off"
CERTIFICATE = "certificate"
TOKEN_ENDS = "token_ends"
NO_BACKUP = "no_backup"

CLOCK_DIFFERENCE_MS = 5_000
"""The largest clock difference that is not reported. Smaller ones are normal while clocks are being synchronized."""
LOST_PERCENT_MIN = 1
"""The packet loss, in percent, at or above which a bad link is reported as lossy. Below it, the link is reported as
slow.
"""
SLOW_WRITES_MS = 70_000
"""How long writes must have been slow before that is reported."""
DAYS_LEFT_MIN = 30
_DAY_MS = 24 * 3600 * 1000
_ENDED = "has expired"
_EXPIRED = "certificate has expired"
"""OpenSSL's error message for an expired certificate."""


def slow_disk(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    sync = None if node.status is None else node.status.sync
    if sync is not None and sync.since_ms is not None:
        leads = cluster.leader is not None and cluster.leader.node_id == node.address.id
        yield Finding(
            code=SLOW_DISK,
            severity=Severity.WARNING,
            what=capitalize(slow_disk_message(node.name, sync.typical_ms)),
            effect="every write waits for it"
            if leads
            else "clients are not affected as long as enough other disks are fast",
            node=node.name,
            since_ms=_to_observer_ms(node, sync.since_ms),
            remedy=remedies.on_machine(cluster, node, "sudo dmesg --ctime | tail -n 30"),
        )


def slow_writes(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a p99 write latency that has been high for SLOW_WRITES_MS. That delay avoids reporting the slow writes
    caused by an election, which drop out of the statistics after a minute.
    """
    slow = None if node.status is None else node.status.machine.writes
    if slow is None or slow.since_ms is None or slow.p99_ms is None:
        return
    if cluster.now_ms - _to_observer_ms(node, slow.since_ms) >= SLOW_WRITES_MS:
        yield Finding(
            code=SLOW_WRITES,
            severity=Severity.WARNING,
            what=f"The p99 write latency of {node.name} is {slow.p99_ms:,.0f} ms",
            effect="its clients see slow writes",
            node=node.name,
            since_ms=_to_observer_ms(node, slow.since_ms),
            remedy=remedies.logs(cluster, node),
        )


def full_disk(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a disk that is full, or soon will be. On a newly started node, the forecast covers a shorter period."""
    status = node.status
    if status is None:
        return
    remedy = remedies.in_node_environment(cluster, node, "df -h")
    left = "" if status.disk_free_bytes is None else f"{status.disk_free_bytes >> 20} MiB left"
    if status.disk_full:
        yield Finding(
            code=DISK_FULL,
            severity=Severity.CRITICAL,
            what=f"The disk of {node.name} is full",
            why=left,
            effect="it refuses writes until space is freed",
            node=node.name,
            remedy=remedy,
        )
    elif status.machine.full_in_s is not None:
        yield Finding(
            code=DISK_FILLS,
            severity=Severity.WARNING,
            what=f"The disk of {node.name} will be full in about {approximate_duration(status.machine.full_in_s)}",
            why=left,
            effect="it will refuse writes then",
            has_duration=False,
            node=node.name,
            remedy=remedy,
        )


def bad_links(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report slow or lossy links to other nodes. Loopback links are skipped, because they cross no network."""
    for link in () if node.status is None or not node.host else node.status.peers:
        if link.bad_ms is not None:
            peer = next((one for one in cluster.nodes if one.address.id == link.id), None)
            yield Finding(
                code=BAD_LINK,
                severity=Severity.WARNING,
                what=f"The link from {node.name} to {cluster.name_of(link.id)} {_describe_link_fault(link)}",
                effect="writes may be delayed if either node is the leader",
                node=node.name,
                part=cluster.name_of(link.id),
                since_ms=cluster.now_ms - link.bad_ms,
                remedy=remedies.on_machine(cluster, node, f"ping -c 100 -i 0.2 {peer.address.host}" if peer else ""),
                witnesses=(cluster.name_of(link.id),),
            )


def _describe_link_fault(link: PeerLink) -> str:
    lost_percent = link.lost_percent or 0
    if lost_percent >= LOST_PERCENT_MIN:
        return f"loses about {lost_percent:.0f} % of the packets"
    return f"has a round-trip time of {link.round_trip_ms or 0:.0f} ms"


def clock_off(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a node whose clock differs from the median of all nodes' clocks. If at most two nodes answered, compare
    with the clock of the program that polled them instead.
    """
    if node.status is None:
        return
    answered = [one.clock_ahead_ms for one in cluster.nodes if one.status is not None]
    usual_ms = median(answered) if len(answered) > 2 else 0
    ahead_ms = node.clock_ahead_ms - usual_ms
    if abs(ahead_ms) <= CLOCK_DIFFERENCE_MS:
        return
    reference = "those of the other nodes" if len(answered) > 2 else "the clock of this machine"
    direction = "ahead of" if ahead_ms > 0 else "behind"
    yield Finding(
        code=CLOCK_OFF,
        severity=Severity.WARNING,
        what=f"The clock of {node.name} is {duration(abs(ahead_ms) / 1000)} {direction} {reference}",
        effect="the times in its log are wrong, and it may refuse valid certificates",
        node=node.name,
        remedy=remedies.on_machine(cluster, node, "sudo timedatectl set-ntp true"),
    )


def certificate(cluster: ClusterObservation, node: NodeObservation) -> Iterator[Finding]:
    """Report a certificate that is invalid or expires soon.

    Besides the node's own check, a failed TLS handshake with the node counts too, because the node may not have noticed
    the problem yet.
    """
    if node.is_client_certificate:
        yield Finding(
            code=CERTIFICATE,
            severity=Severity.CRITICAL,
            what=f"{node.name} cannot be checked",
            why=node.certificate_error,
            effect="nodes refuse every program that presents this certificate",
            node=node.name,
            remedy=Remedy(cluster.observer.command("config", "keys", CALLER)),
        )
        return
    machine = None if node.status is None else node.status.machine
    fault = node.certificate_error or (None if machine is None else machine.certificate_fault)
    ends_ms = None if machine is None else machine.certificate_ends_ms
    left = "" if node.status is None or ends_ms is None else _describe_expiry(node.status, ends_ms)
    if fault == _EXPIRED:
        fault, left = None, _ENDED
    if fault is None and not left:
        return
    is_refused = fault is not None or left == _ENDED
    host = () if remedies.is_configured(cluster, node) else ("--host", node.address.host)
    yield Finding(
        code=CERTIFICATE,
        severity=Severity.CRITICAL if is_refused else Severity.WARNING,
        what=f"The certificate of {node.name} {left if fault is None else 'is not accepted'}",
        why=fault or "",
        effect=f"clients and browsers refuse to connect to it{'' if is_refused else ' from then on'}",
        has_duration=is_refused,
        node=node.name,
        remedy=Remedy(cluster.observer.command("config", "keys", node.name, *host)),
    )


def tokens(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report tokens that expire soon. Every node knows all tokens, so each token is reported once for the whole
    cluster.
    """
    ending = {
        token.name: left
        for status in cluster.statuses.values()
        for token in status.machine.tokens
        if (left := _describe_expiry(status, token.ends_ms))
    }
    for name, left in sorted(ending.items()):
        yield Finding(
            code=TOKEN_ENDS,
            severity=Severity.WARNING,
            what=f"The token {name} {left}",
            effect="programs that use it are refused once it has expired",
            has_duration=False,
            part=name,
            witnesses=(cluster.name_of(min(cluster.statuses)),),
            remedy=Remedy(cluster.observer.command("token", "list")),
        )


def backups(cluster: ClusterObservation) -> Iterator[Finding]:
    """Report that the newest verified backup is too old, or that there is none. A backup covers the whole cluster, so
    the newest backup that any node reports is used.
    """
    reported = [
        (info.created_ms, info, node.status.time_ms or 0, node)
        for node in cluster.nodes
        if node.status is not None and (info := node.status.machine.backups) is not None
    ]
    if not reported:
        return
    created_ms, info, now_ms, node = max(reported, key=lambda one: (one[0], one[1].fault or ""))
    if now_ms - created_ms <= info.age_max_ms:
        return
    remedy = remedies.vaultdb_command(cluster, node, "backup", f"{info.directory}/{minute_stamp(now_ms)}")
    if created_ms:
        what = f"The newest verified backup is {approximate_duration((now_ms - created_ms) / 1000)} old"
    elif info.fault:
        what = f"The directory of backups {info.directory} cannot be read"
        remedy = remedies.in_node_environment(cluster, node, shlex.join(["namei", "-l", info.directory]))
    else:
        what = f"There is no verified backup in {info.directory}"
    yield Finding(
        code=NO_BACKUP,
        severity=Severity.WARNING,
        what=what,
        why=info.fault or "",
        effect="if a majority of the disks fails, all writes since the last backup are lost",
        has_duration=False,
        remedy=remedy,
        witnesses=(node.name,),
    )


def _describe_expiry(status: NodeStatus, ends_ms: int) -> str:
    """Return "ends in ..." or "has expired" by the node's own clock, or an empty string if `ends_ms` is still far
    away.
    """
    left_ms = ends_ms - (status.time_ms or 0)
    if status.time_ms is None or left_ms > DAYS_LEFT_MIN * _DAY_MS:
        return ""
    return (f"expires in {approximate_duration(left_ms / 1000)}") if left_ms > 0 else _ENDED


def _to_observer_ms(node: NodeObservation, node_ms: int) -> int:
    """Convert a time from the node's wall clock to the wall clock of the program that polled the node."""
    return node_ms - node.clock_ahead_ms


def approximate_duration(seconds: float) -> str:
    """Format a duration in the largest unit that fits at least twice, such as "3 days"."""
    for unit_s, unit in ((24 * 3600, "days"), (3600, "hours"), (60, "minutes")):
        if seconds >= 2 * unit_s:
            return f"{seconds / unit_s:.0f} {unit}"
    return f"{max(1, seconds):.0f} seconds"


RULES = (slow_disk, slow_writes, full_disk, bad_links, clock_off, certificate)
