"""Converts the status page to Prometheus' text format, in Prometheus' base units. This module does no I/O.

Unknown values are left out. Never rename a metric: users' alert rules rely on the names.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from itertools import accumulate
from typing import Any, NamedTuple

from prometheus_client.exposition import generate_latest
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.registry import Collector

from vaultdb.api.model.levels import LEVELS
from vaultdb.api.model.results import Fields
from vaultdb.health.evaluation import evaluate_node
from vaultdb.health.node_status import NodeStatus, parse_status
from vaultdb.health.rules.clients import TABLES
from vaultdb.health.status_model import Histogram
from vaultdb.runtime.histograms import BOUNDS_US

CONTENT_TYPE = b"text/plain; version=0.0.4; charset=utf-8"
_MS = 1e-3
_US = 1e-6
_NS = 1e-9
_ROLES = ("leader", "follower", "candidate", "pre-candidate")
_PROCESSES = ("consensus", "storage", "api")
_BUCKETS = [*(str(bound_us / 1_000_000) for bound_us in BOUNDS_US), "+Inf"]


class MetricField(NamedTuple):
    """A metric whose value is one field of the status page."""

    name: str
    path: str
    """The path of the field in the model `Status`."""
    description: str
    scale: float = 1
    """The factor from the field's unit to the base unit."""


METRIC_FIELDS = (
    MetricField("vaultdb_ready", "ready", "1 while this node answers linearizable reads, else 0."),
    MetricField("vaultdb_unready_seconds", "not_ready_ms",
        "How long this node has been unable to serve linearizable reads. Absent while it is ready.", _MS),
    # Consensus.
    MetricField("vaultdb_term", "term", "This node's current Raft term."),
    MetricField("vaultdb_commit_index", "commit_index", "The last log entry that this node knows to be committed."),
    MetricField("vaultdb_last_index", "consensus.last_index", "The last entry in this node's log."),
    MetricField("vaultdb_admitted", "consensus.admitted",
        "1 if the other nodes accept this node as a member, or 0 if they exclude it."),
    MetricField("vaultdb_leader_changes_total", "consensus.counters.leader_changes_total",
        "Leader changes that this node has seen."),
    MetricField("vaultdb_proposals_refused_total", "consensus.counters.proposals_refused_total",
        "Batches of writes or reads that the consensus process refused."),
    MetricField("vaultdb_proposals_resent_total", "consensus.counters.proposals_resent_total",
        "Batches of writes that were sent again because a change of leader had discarded them."),
    MetricField("vaultdb_read_lease", "consensus.read_lease.held",
        "1 while this node holds a lease that lets it serve linearizable reads locally, else 0."),
    MetricField("vaultdb_lease_waits_total", "consensus.counters.lease_waits_total",
        "Times that this node, as leader, delayed writes until an unresponsive node's read lease expired."),
    MetricField("vaultdb_log_bytes", "consensus.log_bytes", "The size of the write-ahead log on disk."),
    MetricField("vaultdb_uncommitted_bytes", "consensus.uncommitted_bytes",
        "The size of the log entries that are not committed yet."),
    MetricField("vaultdb_snapshots_received_total", "consensus.counters.snapshots_received_total",
        "Snapshots that this node received because it had fallen too far behind."),
    MetricField("vaultdb_snapshot_sent_bytes_total", "consensus.counters.snapshot_bytes_sent_total",
        "Bytes of snapshots that were sent to other nodes."),
    # Disk.
    MetricField("vaultdb_disk_free_bytes", "consensus.disk_free_bytes",
        "Free bytes on the disk of the data directory."),
    MetricField("vaultdb_disk_full", "consensus.disk_full",
        "1 while writes are refused because free disk space is below `disk.reserve_bytes`, else 0."),
    MetricField("vaultdb_log_sync_seconds", "consensus.sync.typical_ms",
        "The median duration of recent syncs of the write-ahead log.", _MS),
    # Storage.
    MetricField("vaultdb_applied_index", "applied_index", "The last log entry that this node has applied."),
    MetricField("vaultdb_revision", "revision", "The revision of this node's data."),
    MetricField("vaultdb_log_time_seconds", "storage.clock_ms",
        "The cluster's clock for key expiry, in Unix time.", _MS),
    MetricField("vaultdb_keys", "storage.keys_estimate", "The number of keys. Above 16,384, it may be an estimate."),
    MetricField("vaultdb_database_bytes", "storage.rocksdb.sst_bytes", "The size of the database files."),
    MetricField("vaultdb_kept_changes", "storage.retention.rows", "Past changes that retention rules currently keep."),
    MetricField("vaultdb_kept_changes_bytes", "storage.retention.bytes",
        "The uncompressed size of the past changes that retention rules keep."),
    MetricField("vaultdb_kept_changes_removed_total", "storage.retention.removed_total",
        "Past changes that were removed because no retention rule required them any longer."),
    MetricField("vaultdb_compaction_pending_bytes", "storage.rocksdb.pending_compaction_bytes",
        "Bytes that RocksDB still has to compact."),
    MetricField("vaultdb_write_stall_seconds_total", "storage.rocksdb.write_stall_us",
        "The time for which RocksDB has stalled writes since the database was opened.", _US),
    MetricField("vaultdb_takes_writes", "storage.takes_writes",
        "1 while RocksDB accepts writes, or 0 while committed writes have to wait for it."),
    MetricField("vaultdb_compaction_paused", "storage.compaction_paused",
        "1 while compaction is paused for lack of disk space, else 0."),
    MetricField("vaultdb_commands_total", "storage.counters.commands_total",
        "Write commands applied on this node, including those that other nodes received."),
    MetricField("vaultdb_keys_written_total", "storage.counters.keys_written_total",
        "Keys written on this node, including writes that other nodes received."),
    MetricField("vaultdb_keys_deleted_total", "storage.counters.keys_deleted_total",
        "Keys deleted or expired on this node."),
    # The node.
    MetricField("vaultdb_starts_last_hour", "starts.last_hour", "How often this node was started in the last hour."),
    MetricField("vaultdb_certificate_end_seconds", "api.machine.certificate.ends_ms",
        "When this node's TLS certificate expires, in Unix time.", _MS),
    MetricField("vaultdb_backup_time_seconds", "api.machine.backups.created_ms",
        "When the newest verified backup was made, in Unix time; 0 if there is none.", _MS),
    MetricField("vaultdb_archive_lag_seconds", "consensus.archive.lag_ms",
        "The age of the latest point in time that can be restored from the archive.", _MS),
    MetricField("vaultdb_archive_base_time_seconds", "consensus.archive.report.base_ms",
        "When the archive's last base backup was taken, in Unix time; 0 if there is none.", _MS),
    MetricField("vaultdb_archive_check_time_seconds", "consensus.archive.report.check_ms",
        "When the archive last passed a restore check, in Unix time; 0 if it has not.", _MS),
    # The api.
    MetricField("vaultdb_writes_total", "api.writes_total", "Successful writes by this node's clients."),
    MetricField("vaultdb_reads_total", "api.reads_total", "Key reads requested by this node's clients."),
    MetricField("vaultdb_cached_reads_total", "api.cached_reads",
        "Key reads that the api process served from the cache."),
    MetricField("vaultdb_local_reads_total", "api.local_reads",
        "Linearizable key reads that this node served under its lease, without contacting another node."),
    MetricField("vaultdb_slow_requests_total", "api.slow_total", "Requests that took at least `api.slow_request_ms`."),
    MetricField("vaultdb_operations", "api.operations", "Reads and writes in progress."),
    MetricField("vaultdb_watches", "api.watches", "Open watches."),
    MetricField("vaultdb_scans", "api.scans", "Scans that are being streamed."),
    MetricField("vaultdb_connections", "api.connections", "Open HTTP connections."),
    MetricField("vaultdb_redis_connections", "api.redis.connections", "Open Redis protocol connections."),
    MetricField("vaultdb_redis_commands_total", "api.redis.commands_total", "Redis protocol commands processed."),
    MetricField("vaultdb_redis_unsupported_total", "api.redis.unsupported_total", "Unsupported Redis commands."),
    MetricField("vaultdb_outbox_bytes", "api.outbox_bytes", "The size of the writes that are waiting for a result."),
    MetricField("vaultdb_time_seconds", "api.time_ms", "This node's clock, in Unix time.", _MS),
)  # fmt: skip

TOKEN_METRICS = {
    "requests_total": "Requests by token, over HTTP and the Redis protocol.",
    "write_requests_total": "Write requests by token.",
    "errors_total": "Failed requests by token, excluding refused requests and reads of missing keys.",
    "refused_total": "Requests refused because of a limit, overload, a full disk or a missing leader, by token.",
    "received_bytes_total": "Bytes received from clients, by token.",
    "sent_bytes_total": "Bytes sent to clients, by token.",
    "connections": "Open connections by token.",
}
"""The help texts of the metrics by token, by their names in `api.tokens`."""

HISTOGRAMS = {
    "write_queued": "The time from a write's arrival at this node until it is logged or forwarded to the leader.",
    "write_synced": "On the leader, the time from creating a write's log entry until it is synced to the local disk.",
    "write_replicated": "On the leader, the time from creating a write's log entry until a majority has it on disk.",
    "write_applied": "The time taken to apply a write to the database, on the node that received the request.",
    "write_answered": "The time from a write's arrival at this node until its result is known, including failures.",
}
"""The help texts of the latency histograms, by their names in each process's `times`."""


def exposition(status: Fields) -> Iterator[bytes]:
    """Yield the body of GET /metrics, one metric at a time. Any field of `status` may be missing."""
    return (generate_latest(_OneMetric(metric)) for metric in _metrics(parse_status({"node": None} | status)))


class _OneMetric(Collector):
    def __init__(self, metric: Metric) -> None:
        self._metric = metric

    def collect(self) -> Iterable[Metric]:
        return (self._metric,)


def _metrics(status: NodeStatus) -> Iterator[Metric]:
    yield _metric("vaultdb_node_info", "Always 1. The labels identify the node and its release.", [_identity(status)])
    for field in METRIC_FIELDS:
        value = _field(status, field.path)
        if value is not None:
            yield _metric(field.name, field.description, [({}, value * field.scale)])
    yield from _findings(status)
    yield from _cluster(status)
    yield from _tables(status)
    yield from _processes(status)
    yield from _requests(status)
    yield from _times(status)


_Samples = Iterable[tuple[Mapping[str, str], float]]
"""The samples of a metric, as pairs of labels and value."""


def _metric(name: str, description: str, samples: _Samples) -> Metric:
    """Return a counter if `name` ends with _total, and otherwise a gauge."""
    metric = CounterMetricFamily(name, description) if name.endswith("_total") else GaugeMetricFamily(name, description)
    for labels, value in samples:
        metric.add_sample(name, dict(labels), value)
    return metric


def _field(status: NodeStatus, path: str) -> Any:
    """The value of a field, or None if the node has not reported it. The model's defaults are not measurements."""
    found: Any = status.document
    for name in path.split("."):
        if isinstance(found, dict):
            found = found.get(name)
        elif found is not None:
            found = getattr(found, name) if name in found.model_fields_set else None
    return found


def _identity(status: NodeStatus) -> tuple[dict[str, str], float]:
    return {"cluster": status.cluster or "", "node": status.node or "", "version": status.version or ""}, 1


def _findings(status: NodeStatus) -> Iterator[Metric]:
    findings = evaluate_node(status, status.time_ms or 0) if status.consensus_serves else []
    yield _metric(
        "vaultdb_finding",
        "1 for each health problem that this node detects locally; see docs/operating/health.md.",
        [({"code": one.code, "severity": one.severity, "member": one.node, "part": one.part}, 1) for one in findings],
    )
    names = {one.id: one.name for one in status.members.members}
    links = [({"member": names.get(peer.id) or str(peer.id)}, peer) for peer in status.peers]
    yield _metric(
        "vaultdb_link_round_trip_seconds",
        "The network round-trip time to each member.",
        [(labels, link.round_trip_ms * _MS) for labels, link in links if link.round_trip_ms is not None],
    )
    yield _metric(
        "vaultdb_link_lost_ratio",
        "The fraction of recent packets to each member that were lost.",
        [(labels, link.lost_percent / 100) for labels, link in links if link.lost_percent is not None],
    )


def _cluster(status: NodeStatus) -> Iterator[Metric]:
    """Yield the metrics about the leader and the members, as this node sees them."""
    role = status.role
    if role is None:
        return
    yield _metric(
        "vaultdb_role", "1 for this node's current Raft role, else 0.", [({"role": r}, r == role) for r in _ROLES]
    )
    has_leader = status.leader_id is not None
    yield _metric("vaultdb_has_leader", "1 while this node knows a leader, else 0.", [({}, has_leader)])
    rows = [({"member": row.name or str(row.id), "role": row.role}, row) for row in status.members.members]
    yield _metric(
        "vaultdb_member_connected",
        "1 for each member that this node is connected to, and for itself; 0 for the others.",
        [(labels, row.connected) for labels, row in rows],
    )
    last_index = status.last_index or 0
    yield _metric(
        "vaultdb_member_lag_entries",
        "Log entries that each member has not acknowledged yet. Only the leader reports this.",
        [(labels, last_index - row.match_index) for labels, row in rows if row.match_index is not None],
    )


def _tables(status: NodeStatus) -> Iterator[Metric]:
    if known := [({"table": name}, count, TABLES[name][0]) for name, count in status.tables.items() if name in TABLES]:
        yield _metric("vaultdb_table_rows", "The rows in each cluster-wide table.", [(one[0], one[1]) for one in known])
        yield _metric("vaultdb_table_rows_limit", "The limit of each such table.", [(one[0], one[2]) for one in known])


def _processes(status: NodeStatus) -> Iterator[Metric]:
    yield _metric(
        "vaultdb_process_answers",
        "1 if the process reported its status in time. If 0, its metrics are missing from this scrape.",
        [({"process": name}, _field(status, name) is not None) for name in ("consensus", "storage")],
    )
    rows = [({"process": row.name}, row) for row in status.processes]
    yield _metric(
        "vaultdb_process_restarts_total",
        "Times that the supervisor has restarted each process.",
        [(labels, row.restarts) for labels, row in rows if row.restarts is not None],
    )
    yield _metric(
        "vaultdb_process_start_time_seconds",
        "When a process was started, in Unix time.",
        [(labels, row.create_time) for labels, row in rows if row.create_time is not None],
    )
    yield _metric(
        "vaultdb_process_resident_memory_bytes",
        "The resident memory of each process, including shared memory.",
        [(labels, row.rss_bytes) for labels, row in rows if row.rss_bytes is not None],
    )


def _requests(status: NodeStatus) -> Iterator[Metric]:
    totals = (_field(status, f"{part}.requests_total") for part in ("api", "api.redis"))
    both, redis = (one.to_json() if one else {} for one in totals)
    http = {name: count - redis.get(name, 0) for name, count in both.items()}
    yield _metric(
        "vaultdb_requests_total",
        "Requests by protocol and outcome. `refused` counts those rejected before reaching a route or command.",
        [
            ({"protocol": protocol, "outcome": name}, count)
            for protocol, outcomes in (("http", http), ("redis", redis))
            for name, count in outcomes.items()
        ],
    )
    samples = [({"outcome": name}, count) for name, count in http.items()]
    yield _metric("vaultdb_http_requests_total", "HTTP requests by outcome.", samples)
    tokens = (_field(status, "api.tokens") or {}).items()
    for name, description in TOKEN_METRICS.items():
        samples = [({"token": token}, getattr(row, name)) for token, row in tokens]
        yield _metric(f"vaultdb_token_{name}", description, samples)


def _times(status: NodeStatus) -> Iterator[Metric]:
    times: dict[str, Histogram] = {}
    for process in _PROCESSES:
        times |= _field(status, f"{process}.times") or {}
    for name, description in HISTOGRAMS.items():
        if name in times:
            metric = HistogramMetricFamily(f"vaultdb_{name}_seconds", description)
            metric.add_metric([], *_histogram(times[name]))
            yield metric
    reads = HistogramMetricFamily(
        "vaultdb_read_seconds",
        "The latency of key reads by consistency level, including failed reads.",
        labels=["level"],
    )
    for level in LEVELS:
        if (histogram := times.get(f"read_{level}")) is not None:
            reads.add_metric([level], *_histogram(histogram))
    yield reads
    loops = HistogramMetricFamily(
        "vaultdb_loop_iteration_seconds",
        "The duration of each process's event loop iterations, excluding the wait for input.",
        labels=["process"],
    )
    for process in _PROCESSES:
        if (histogram := _field(status, f"{process}.loop.iterations")) is not None:
            loops.add_metric([process], *_histogram(histogram))
    yield loops


def _histogram(histogram: Histogram) -> tuple[list[tuple[str, float]], float]:
    """Return the cumulative buckets that Prometheus expects, and the sum in seconds."""
    return list(zip(_BUCKETS, accumulate(histogram.counts), strict=True)), histogram.sum_ns * _NS
