"""The JSON Schemas of GET /status, which status/report.py builds, and of the archiver's requests."""

from __future__ import annotations

from vaultdb import limits
from vaultdb.api.gateway.counters import OUTCOMES
from vaultdb.api.http.endpoints import archiving
from vaultdb.api.http.schemas.json_schema import (
    BOOLEAN,
    COUNT,
    INTEGER,
    NUMBER,
    TEXT,
    Schema,
    array,
    between,
    closed,
    described,
    each,
    enum,
    mapping,
    nullable,
    record,
    ref,
)
from vaultdb.api.load.clients import COUNTERS

_TEXT_OR_NULL, _COUNT_OR_NULL, _NUMBER_OR_NULL = nullable(TEXT), nullable(COUNT), nullable(NUMBER)
_FIGURES = described("Counters and gauges by name. The names may change between releases.", mapping(NUMBER))
_OUTCOMES = record(dict.fromkeys(OUTCOMES, COUNT))
_UNTIL_JOINED = "The optional fields are missing until the node has founded or joined a cluster."
_REPORTED = between(0, archiving.NUMBER_MAX)
_TIMES = described("Latencies by stage.", mapping(ref("Histogram")))


def _figures(contents: str) -> Schema:
    return described(f"{contents} The names may change between releases.", _FIGURES)


_ARCHIVER_REPORT: dict[str, Schema] = {
    **each("owner timeline", TEXT | {"pattern": archiving.NAME_PATTERN}),
    "index": described("The last log entry in the archive.", _REPORTED),
    "active_since_ms": described("When this archiver took over.", _REPORTED),
    "base_ms": described("When the last base was taken, or 0.", _REPORTED),
    "check_ms": described("When a restore check last passed, or 0.", _REPORTED),
    "gap_ms": described("When the last gap in the archive ended, or 0.", _REPORTED),
    **each("base_interval_ms check_interval_ms", _REPORTED),
    **each("log_fault base_fault check_fault", nullable(TEXT | {"maxLength": limits.ARCHIVER_FAULT_CHARACTERS_MAX})),
}
"""The fields of the archiver's report that nodes show in their status. The archiver also sends `lag_ms`."""

SCHEMAS: dict[str, Schema] = {
    "Status": record({
        **each("node cluster version", TEXT),
        "id": COUNT,
        "ready": described("Whether the node serves linearizable reads.", BOOLEAN),
        **each("not_ready_reason role exposure", _TEXT_OR_NULL),
        **each("not_ready_ms term commit_index applied_index revision leader_id", _COUNT_OR_NULL),
        "me": ref("NodeAddress"),
        "leader": nullable(ref("NodeAddress")),
        "followers": array(ref("NodeAddress")),
        "consensus": described("Null if the process does not answer.", nullable(ref("ConsensusStatus"))),
        "storage": described("Null if the process does not answer.", nullable(ref("StorageStatus"))),
        "api": ref("ApiStatus"),
        "processes": array(ref("ProcessStatus")),
        "starts": nullable(record({"last_hour": COUNT, "last_end": _TEXT_OR_NULL})),
        "service": described("How the node was started.", nullable(record({
            "launcher": BOOLEAN,
            "unit": nullable(record({"name": TEXT, "user": BOOLEAN})),
            "container": nullable(record(each("engine name namespace", TEXT))),
            **each("program options", array(TEXT)),
            "node_ids": array(COUNT),
        }))),
        "degraded": array(enum("consensus", "storage", "reads", "disk")),
    }),
    "NodeAddress": record({
        "id": described("The name of the node.", TEXT),
        "address": described("The host and port for other nodes.", TEXT),
        "http": described("The URL for clients.", TEXT),
    }),
    "Histogram": record({"counts": array(COUNT), "sum_ns": COUNT}),
    "ConsensusStatus": described(_UNTIL_JOINED, record({
        "role": TEXT,
        "leader": described("Negative if no leader is known.", INTEGER),
        **each("term commit_index applied_index last_index stable_index", COUNT),
        **each("flushed_index? last_term? log_base_index? log_segments? log_bytes? uncommitted_bytes?", COUNT),
        **each("admitted has_lease? disk_full?", BOOLEAN),
        "lost_data?": described("Whether the others ignore the node because its data was wiped or is old.", BOOLEAN),
        **each("notice awaited_cluster_id? snapshot_failure?", _TEXT_OR_NULL),
        **each("transferring? disk_free_bytes? log_time_ms?", _COUNT_OR_NULL),
        "read_lease?": record({
            "held": described("Whether the node serves linearizable reads without asking another node.", BOOLEAN),
            "holders": described("On the leader, the ids of the other nodes that hold a lease.", array(COUNT)),
        }),
        "sync?": record({"typical_ms": NUMBER, "since_ms": _COUNT_OR_NULL}),
        "foreign?": array(record({"id": COUNT, "cluster_id": TEXT})),
        "address_faults?": array(TEXT),
        "peers": array(record({
            "id": COUNT,
            "connected": BOOLEAN,
            **each("disconnected_ms? bad_ms?", described("How long the link has been down or bad.", _COUNT_OR_NULL)),
            "match_index?": _COUNT_OR_NULL,
            **each("round_trip_ms? lost_percent?", described("Measured by the kernel.", _NUMBER_OR_NULL)),
            "state?": _TEXT_OR_NULL,
        })),
        "membership?": ref("Members"),
        "transfers?": array(record({
            "role": enum("sending", "receiving"), **each("peer index bytes_done bytes_total since_ms", COUNT),
        })),
        "archive?": described("Null if the cluster has no archive.", nullable(record({
            "lag_ms": described("The age of the last moment that is known to be restorable.", COUNT),
            "lag_max_ms": COUNT,
            "silent_ms": described("The age of the report.", _COUNT_OR_NULL),
            "report": described("Null until an archiver reports to this node.", nullable(record(_ARCHIVER_REPORT))),
        }))),
        **each("log_scrub? counters?", _FIGURES),
        "times?": _TIMES,
    })),
    "StorageStatus": record({
        **each("incarnation applied_index flushed_index revision clock_ms keys_estimate", COUNT),
        "next_due_ms": described("The log time at which the next key, lease or session expires.", COUNT),
        "disk_free_bytes": _COUNT_OR_NULL,
        "keys_exact": BOOLEAN,
        "takes_writes": described("False while RocksDB would block or fail a write. Entries wait in the log.", BOOLEAN),
        "compaction_paused": described("Whether the disk has no room for a compaction.", BOOLEAN),
        **each("cache checkpoints scrub counters", _FIGURES),
        "rocksdb": _figures("Sizes, files by level, pending compactions, write stalls and write amplification."),
        "retention": _figures("The changes that retention rules keep, have removed, or are still copying."),
        "scans": _figures("The open views of scans, and the memory that they pin."),
        "history": _figures("The size of the history, and the oldest revision at which a watch can resume."),
        "state_hashes": described(
            "Hashes of the data at the first log index of an hour, which is the same on all nodes.",
            array(record({"applied_index": COUNT, "digest": TEXT})),
        ),
        "times": _TIMES,
    }),
    "ApiStatus": record({
        "requests_total": described("Over HTTP and the Redis protocol together.", _OUTCOMES),
        "slow_total": COUNT,
        "tokens": described(
            "The requests of each token. Beyond a fixed number, tokens are counted together as `(other)`.",
            mapping(record({"connections": COUNT, **{f"{name}_total": COUNT for name in COUNTERS}})),
        ),
        **each("unserved_total writes_total reads_total resent_total stray_total watches scans connections", COUNT),
        **each("incarnation time_ms operations cached_reads local_reads outbox_bytes outbox_messages", COUNT),
        "uptime_s": NUMBER,
        "redis": record({
            "port": _COUNT_OR_NULL,
            "fault": _TEXT_OR_NULL,
            **each("connections commands_total", COUNT),
            "requests_total": _OUTCOMES,
        }),
        "times": _TIMES,
        "machine": record({
            "disk_full_in_s": described("The time until the disk is full, or null if it is stable.", _NUMBER_OR_NULL),
            "writes": described(
                "The p99 write latency of the last minute, and the time since which it has been too high.",
                record({"p99_ms": _NUMBER_OR_NULL, "since_ms": _COUNT_OR_NULL}),
            ),
            "certificate": described(
                "When the certificate expires, or why clients reject it.",
                nullable(record({"ends_ms": _COUNT_OR_NULL, "fault": _TEXT_OR_NULL})),
            ),
            "tokens": described("The tokens that expire soon.", array(record({"name": TEXT, "ends_ms": COUNT}))),
            "backup": described(
                "The newest verified backup, or why the directory is unreadable. Null without `backup.target_dir`.",
                nullable(record({"dir": TEXT, **each("age_max_ms created_ms", COUNT), "fault": _TEXT_OR_NULL})),
            ),
        }),
    }),
    "ArchiverReport": closed(_ARCHIVER_REPORT | {"lag_ms": nullable(_REPORTED)}),
    "Archiver": record({
        "owner": described("The archiver that holds the lease.", _TEXT_OR_NULL),
        "timeline": described("Null unless the caller holds the lease.", _TEXT_OR_NULL),
    }),
    "Released": record({"released": BOOLEAN}),
    "ProcessStatus": record({
        **each("name state", TEXT),
        "pid": _COUNT_OR_NULL,
        "create_time": _NUMBER_OR_NULL,
        **each("start last_words?", _TEXT_OR_NULL),
        "last_exit": described("An exit code, or the negative number of a signal.", nullable(INTEGER)),
        **each("restarts rss_bytes pss_bytes", COUNT),
        **each("uptime_s cpu_percent", NUMBER),
    }),
}  # fmt: skip
