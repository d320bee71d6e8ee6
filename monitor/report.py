"""Builds the JSON that /api/state, /api/stream and /api/history return. A report has these fields:

    {incarnation, version, full, at_ms, poll_ms, history_ms, cluster, availability, findings, nodes, samples, events,
    archive, backup, has_login, exposure, silences}

`incarnation` identifies one run of the monitor; versions of different runs are unrelated. If `full` is true, the client
replaces its state, and otherwise it appends `samples` and `events`. A report is also full if nodes have joined or been
removed since the client's version.

A sample is [at_ms, writes/s, reads/s, lag, write_ms, read_ms, failures/s, ...]: three lists in the order of `nodes`,
the three of `ClusterLoad`, and a list in the order of `nodes` for each field of `NodeFigures`.

Ages (`age_ms`, `contact_ms`, `leaderless_ms`) are relative to the time of the report, so the client's clock does not
matter.

Until a node completes its first verification after startup, its key count is RocksDB's estimate, which may count
overwritten keys more than once.
"""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from monitor import limits
from monitor.collector import Collector, Contact, TrackedNode, total
from monitor.events import MonitorEvent
from monitor.history import ChartSample, NodeFigures, describe_availability
from monitor.load import quantile_ms
from vaultdb.health.findings import Finding, Severity
from vaultdb.health.rules import availability
from vaultdb.health.status_model import LoopStatus, PeerLink, ProcessStatus
from vaultdb.runtime.clock import NS_PER_MS


def report(collector: Collector, *, incarnation: str, since: int, now_ns: int, wall_ms: int) -> dict[str, Any]:
    """Return the current state, with the samples and events after version `since`. Pass 0 for a full report."""
    if since < collector.nodes_version:
        since = 0
    return {
        "incarnation": incarnation,
        "version": collector.version,
        "full": since == 0,
        "at_ms": wall_ms,
        "poll_ms": collector.poll_ms,
        "history_ms": limits.HISTORY_MS,
        "cluster": cluster_summary(collector, now_ns),
        "availability": _availability(collector, wall_ms),
        "archive": collector.archive and asdict(collector.archive),
        "findings": [_finding(finding, wall_ms) for finding in collector.tracker.current],
        "nodes": [_node(collector, node, now_ns) for node in collector.nodes],
        "backup": _backup(collector),
        "samples": [_sample(sample, collector.node_ids) for sample in collector.samples_since(since)],
        "events": [_event(event) for event in collector.events.since(since)],
    }


def history_report(collector: Collector, minutes: int, wall_ms: int) -> dict[str, Any]:
    """Return the chart data of the last `minutes` as {step_ms, samples}, with one sample for each history bucket."""
    begin_ms = wall_ms - minutes * 60_000
    series = collector.history.since(begin_ms)
    node_ids = collector.node_ids
    return {
        "step_ms": series.step_ms,
        "samples": [_sample(step.sample(node_ids), node_ids) for step in series.steps if step.at_ms >= begin_ms],
    }


def _availability(collector: Collector, wall_ms: int) -> dict[str, Any]:
    """Return the fraction of the time in which the cluster accepted writes, for the last hour, day and week. Only the
    time in which the monitor was polling counts.
    """
    windows = collector.history.availability(wall_ms)
    return {
        "sentence": describe_availability(windows),
        "windows": [{**window._asdict(), "accepted": window.accepted} for window in windows],
    }


def _backup(collector: Collector) -> dict[str, Any] | None:
    """Return the newest verified backup that any node reports, or None if no node has a backup directory."""
    reported = [info for status in collector.cluster.statuses.values() if (info := status.machine.backups) is not None]
    newest = max(reported, key=lambda info: (info.created_ms, info.fault), default=None)
    return (
        None
        if newest is None
        else newest.model_dump(include={"directory", "created_ms"}) | {"fault": newest.fault or ""}
    )


def cluster_summary(collector: Collector, now_ns: int) -> dict[str, Any]:
    """Return the report's `cluster` object.

    Its `condition` is one of: starting, serving, impaired (serving, but something needs attention), no_leader,
    no_quorum, split (several clusters have this name) and unknown (the nodes reject the monitor's token).
    `nodes_running` counts the nodes that answer, and `nodes_up` those of them that are ready. A refusal is an answer
    too: a node that has long been without a leader cannot check the monitor's token.
    """
    condition, headline = _condition(collector)
    leader = collector.leader
    processes = [
        p for node in collector.nodes if node.contact is Contact.UP and node.status for p in node.status.processes
    ]
    up = [node.status for node in collector.nodes if node.contact is Contact.UP and node.status]
    counts = ((status.keys_exact, status.keys_estimate) for status in up if status.keys_estimate is not None)
    voters = [node for node in collector.nodes if node.votes]
    keys_exact, keys = max(counts, default=(False, None))
    return {
        "name": collector.config.cluster.name,
        "condition": condition,
        "headline": headline,
        "leader": None if leader is None else leader.name,
        "term": max((status.term for status in up if status.term is not None), default=None),
        "leaderless_ms": _age_ms(collector.leaderless_since_ns, now_ns),
        "nodes_total": len(collector.nodes),
        "nodes_running": len(up) + sum(node.refuses for node in collector.nodes),
        "nodes_up": sum(node.is_up for node in collector.nodes),
        "voters_total": len(voters),
        "voters_running": sum(node.contact is Contact.UP or node.refuses for node in voters),
        "quorum": collector.cluster.quorum if collector.cluster.statuses else len(voters) // 2 + 1,
        "commit_index": max((status.commit_index for status in up if status.commit_index is not None), default=None),
        "revision": max((status.revision for status in up if status.revision is not None), default=None),
        "writes_per_s": total([node.writes_per_s for node in collector.nodes]),
        "reads_per_s": total([node.reads_per_s for node in collector.nodes]),
        "memory_bytes": total([process.memory_bytes for process in processes]),
        "cpu_percent": total([process.cpu_percent for process in processes]),
        "processes": len(processes),
        "keys_estimate": keys,
        "keys_exact": keys_exact,
        "has_tls": collector.config.security.has_tls,
    }


_CONDITIONS = {code: code for code in (availability.SPLIT, availability.NO_QUORUM, availability.NO_LEADER)}
_CONDITIONS[availability.NO_TOKEN] = "unknown"


def _condition(collector: Collector) -> tuple[str, str]:
    """Return the cluster's condition and the page's headline."""
    if collector.version == 0 or collector.cluster.is_starting:
        return "starting", "Waiting for the first answers"
    findings = [finding for finding in collector.tracker.current if finding.severity is not Severity.INFO]
    for finding in findings:
        if finding.code in _CONDITIONS:
            return _CONDITIONS[finding.code], finding.what
    if not findings:
        return "serving", "Serving"
    is_critical = any(finding.severity is Severity.CRITICAL for finding in findings)
    if not is_critical and any(finding.code == availability.QUORUM_AT_RISK for finding in findings):
        return "impaired", "Serving – losing one more node stops writes"
    return "impaired", f"Serving – {findings[0].what if len(findings) == 1 else f'{len(findings)} findings'}"


def _node(collector: Collector, node: TrackedNode, now_ns: int) -> dict[str, Any]:
    address, status = node.address, node.status
    fields = {
        "id": address.id,
        "name": address.name,
        "http_address": address.http_address,
        "docs_url": f"{collector.config.url_of(address)}/docs",
        "status_url": f"{collector.config.url_of(address)}/status",
        "member_role": node.member_role,
        "spare": node.is_spare,
        "site": node.site,
        "contact": node.contact,
        "contact_ms": _age_ms(node.contact_since_ns or None, now_ns),
        "reason": node.reason,
        "refuses": node.refuses,
        "up": node.is_up,
        "not_ready_reason": status.not_ready_reason if status is not None and node.is_unready else None,
        "not_ready_ms": status.not_ready_ms if status is not None and node.is_unready else None,
        "age_ms": _age_ms(node.answered_ns, now_ns),
        "leads": collector.leader is not None and collector.leader.node_id == address.id,
        "lag": collector.lag(node),
        "writes_per_s": node.writes_per_s,
        "reads_per_s": node.reads_per_s,
        "status": None,
    }
    if status is not None:
        fields["status"] = {
            "version": status.version,
            "role": node.role,
            "term": status.term,
            "commit_index": status.commit_index,
            "applied_index": status.applied_index,
            "revision": status.revision,
            "last_index": status.last_index,
            "stable_index": status.stable_index,
            "flushed_index": status.flushed_index,
            "keys_estimate": status.keys_estimate,
            "keys_exact": status.keys_exact,
            "data_bytes": status.data_bytes,
            "log_bytes": status.log_bytes,
            "cache_hits": status.cache_hits,
            "cache_misses": status.cache_misses,
            "holds_lease": status.holds_lease,
            "local_reads_percent": status.local_reads_percent,
            "lease_waits": status.lease_waits_total,
            "connections": status.connections,
            "degraded": list(status.degraded),
            "memory_bytes": total([process.memory_bytes for process in status.processes]),
            "cpu_percent": total([process.cpu_percent for process in status.processes]),
            "restarts": total([process.restarts for process in status.processes]),
            "processes": [] if node.contact is Contact.DOWN else [_process(process) for process in status.processes],
            "loops": [_loop(name, loop) for name, loop in status.loops.items()],
            "links": [_link(collector, peer) for peer in status.peers],
            "disk": {
                "sync_ms": None if status.sync is None else status.sync.typical_ms,
                "is_slow": status.sync is not None and status.sync.since_ms is not None,
                "free_bytes": status.disk_free_bytes,
                "is_full": status.disk_full,
                "full_in_s": status.machine.full_in_s,
            },
            "clock_ahead_ms": 0 if node.latest is None else node.latest.clock_ahead_ms,
            "certificate_ends_ms": status.machine.certificate_ends_ms,
            "certificate_fault": status.machine.certificate_fault,
            "starts_last_hour": None if status.starts is None else status.starts.last_hour,
            "last_end": None if status.starts is None else status.starts.last_end,
        }
    return fields


def _finding(finding: Finding, wall_ms: int) -> dict[str, Any]:
    """Return a health problem as JSON, with the parts of its message as extra fields, which the page formats
    separately.
    """
    parts = {"what": finding.what, "why": finding.why, "effect": finding.effect, "has_duration": finding.has_duration}
    return finding.to_json(wall_ms) | parts


def _link(collector: Collector, peer: PeerLink) -> dict[str, Any]:
    """Return a node's link to `peer` as JSON. The round-trip time and the loss are null while it is disconnected."""
    return {
        "to": collector.cluster.name_of(peer.id),
        "connected": peer.connected,
        "round_trip_ms": peer.round_trip_ms,
        "lost_percent": peer.lost_percent,
        "is_bad": peer.bad_ms is not None,
    }


def _process(process: ProcessStatus) -> dict[str, Any]:
    return {
        "name": process.name,
        "pid": process.pid,
        "state": process.state,
        "uptime_s": process.uptime_s,
        "restarts": process.restarts,
        "last_exit": process.last_exit,
        "memory_bytes": process.memory_bytes,
        "cpu_percent": process.cpu_percent,
    }


def _loop(process: str, loop: LoopStatus) -> dict[str, Any]:
    return {
        "process": process,
        "p99_ms": quantile_ms(loop.iterations.counts, 0.99),
        "p999_ms": quantile_ms(loop.iterations.counts, 0.999),
        "stalls": loop.stalls_total,
        "last_stall": None if loop.last_stall is None else loop.last_stall.to_json(),
    }


def _sample(sample: ChartSample, node_ids: tuple[int, ...]) -> list[Any]:
    columns: list[list[Any]] = [_short(sample.writes_per_s), _short(sample.reads_per_s), list(sample.lag)]
    columns += map(list, zip(*(sample.figures or [NodeFigures()] * len(sample.node_ids)), strict=True))
    if sample.node_ids != node_ids:
        place = {node_id: index for index, node_id in enumerate(sample.node_ids)}
        columns = [[column[place[i]] if i in place else None for i in node_ids] for column in columns]
    return [sample.at_ms, *columns[:3], *sample.load, *columns[3:]]


def _short(rates: tuple[float | None, ...]) -> list[float | None]:
    """Round rates to one decimal. A chart cannot show more precision, and shorter numbers matter because every new
    client receives the whole history.
    """
    return [None if rate is None else round(rate, 1) for rate in rates]


def _event(event: MonitorEvent) -> dict[str, Any]:
    details = event.news
    return {
        "number": event.number,
        "at_ms": event.at_ms,
        "kind": details.kind,
        "level": details.level,
        "node": details.node,
        "term": details.term,
        "text": details.text,
    }


def _age_ms(since_ns: int | None, now_ns: int) -> int | None:
    return None if since_ns is None else max(0, (now_ns - since_ns) // NS_PER_MS)
