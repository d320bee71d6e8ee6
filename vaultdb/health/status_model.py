"""The model of GET /status. Nodes build it, health checks parse it, and it generates the OpenAPI schema.

A status may come from another release, so most fields have a default, and unknown fields are kept. A field has no
default only if its object is useless without it. The schema describes this release: it requires every field that is not
listed in `OPTIONAL`.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Sequence
from copy import deepcopy
from typing import Annotated, Any, ClassVar, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, StrictBool, StrictInt, ValidationError
from pydantic.json_schema import SkipJsonSchema, WithJsonSchema

from vaultdb.errors import ExitCode

WHOLE_LISTS = ("members", "program", "options", "counts")
"""The lists that would be misleading without one of their elements. A member would look removed, for example."""
_FIRST_USE = threading.Lock()
"""Pydantic builds the validators on first use, which saves time in commands that parse no status, but is not
thread-safe.
"""

Count = Annotated[int, Field(strict=True, ge=0)]
Number = Annotated[float, Field(strict=True, ge=0)]
Absent = Annotated[None, SkipJsonSchema()]
"""The value of a field that is missing or invalid. This release never sends null in such a field."""
Figures = dict[str, Annotated[Count | Number, WithJsonSchema({"type": "number"})]]


def _field(description: str, default: object = None, **options: Any) -> Any:
    return Field(default, description=description, **options)


def _figures(description: str) -> Any:
    return _field(f"{description} The names may change between releases.", {})


def _one_of(*values: str) -> WithJsonSchema:
    """List a string's values in the schema without enforcing them, since a later release may add some."""
    return WithJsonSchema({"type": "string", "enum": list(values)})


def _describe_this_release(schema: dict[str, Any], model: Any) -> None:
    schema["required"] = [name for name in schema["properties"] if name not in model.OPTIONAL]
    schema.pop("additionalProperties", None)
    for field in schema["properties"].values():
        field.pop("default", None)
        field.pop("title", None)


class _Part(BaseModel):
    model_config = ConfigDict(frozen=True, extra="allow", defer_build=True, json_schema_extra=_describe_this_release)

    OPTIONAL: ClassVar[Sequence[str]] = ()

    @classmethod
    def from_json(cls, document: dict[str, Any]) -> Self:
        """Validate `document`, dropping any invalid values. Raises ValueError if it lacks a required field."""
        while True:
            try:
                with _FIRST_USE:
                    return cls.model_validate(document)
            except ValidationError as error:
                paths = {_invalid_path(document, fault["loc"]) for fault in error.errors()}
                if () in paths:
                    raise
            document = deepcopy(document)
            for *parents, last in sorted(paths, reverse=True):  # This order keeps the remaining paths valid.
                target = document
                for key in parents:
                    target = target[key]
                del target[last]

    def to_json(self) -> dict[str, Any]:
        return self.model_dump(mode="json", by_alias=True, exclude_unset=True)


def _invalid_path(value: Any, location: Sequence[Any]) -> tuple[Any, ...]:
    """Return the path of what to drop for an error at `location`. For a missing field, that is its object."""
    path = []
    for key in location:
        if not (key in value if isinstance(value, dict) else isinstance(value, list) and isinstance(key, int)):
            break
        path.append(key)
        value = value[key]
    return tuple(path[:-1] if len(path) > 1 and path[-2] in WHOLE_LISTS else path)


class Histogram(_Part):
    """A latency histogram."""

    counts: tuple[Count, ...] = _field("The number of samples in each bucket. The buckets are those of /metrics.", ...)
    sum_ns: Count = _field("The sum of all samples.", 0)


class Stall(_Part):
    """An iteration of an event loop that took longer than 25 ms."""

    activity: str = _field("The kind of work that took the most time in the iteration.", ...)
    duration_ms: Count = _field("The duration of the iteration.", ...)
    cpu_ms: Count = _field("The CPU time of the iteration. The rest was spent waiting for a disk, lock or core.", ...)
    gc_ms: Count = _field("The time that garbage collection took during the iteration.", 0)
    time_ms: Count = _field("When the iteration ended.", ...)


class LoopStatus(_Part):
    """The event loop of a process. New requests wait until the current iteration ends."""

    iterations: Histogram = _field("The durations of all iterations, excluding the wait for input.", ...)
    stalls_total: Count = _field("The number of iterations that took longer than 25 ms.", 0)
    last_stall: Stall | None = _field("The most recent stall, or null if there has been none.")


# The consensus process.


class Member(_Part):
    """A member of the cluster. Its name and addresses are null while the cluster is being formed."""

    OPTIONAL = ("disk_full", "site", "leader_priority", "spare", "spare_override")

    id: Count = _field("The member's id.", ...)
    name: str | None = _field("The member's name.")
    host: str | None = _field("The host name or IP address.")
    http_port: Count | None = _field("The port for HTTP.")
    peer_port: Count | None = _field("The port for connections from other nodes.")
    native_port: Count | None = _field("The port for the Redis protocol.")
    role: Annotated[str, _one_of("voter", "learner", "joining", "leaving")] = _field("The member's role.", "")
    incarnation: str = _field("The id of the member's log.", "")
    public_keys: tuple[str, ...] = _field("The public keys that authenticate the member to other nodes.", ())
    connected: StrictBool = _field("Whether this node is connected to the member.", False)
    match_index: Count | None = _field("The last log entry that the member has. Only the leader reports this.")
    state: str | None = _field("The state of the leader's replication to the member.")
    caught_up: StrictBool | None = _field("Whether the member is ready for promotion. Only the leader reports this.")
    disk_full: StrictBool = _field("Whether the member has reported that its disk is full.", False)
    site: str | None = _field("The member's site, if it has one.")
    leader_priority: Count = _field("Leadership returns to the healthy voter with the highest priority.", 0)
    spare: StrictBool = _field("Whether the member is a learner that may replace an unreachable voter.", False)
    spare_override: StrictBool | None = _field("The value that overrides `spare` in its configuration, if any.")


class Members(_Part):
    """The cluster's members, according to one node's log."""

    OPTIONAL = ("read_leases", "broken_links", "replaceable", "priority_paused_ms")

    cluster_id: str = _field("The cluster's id, which changes with each restore or recovery.", "")
    leader: Count | None = _field("The leader's id, or null if no leader is known.")
    term: Count = _field("The current Raft term.", 0)
    index: Count | Absent = _field("The log entry that created this membership.")
    committed: StrictBool = _field("Whether this membership is committed.", False)
    joint: StrictBool = _field("Whether a change of voters is in progress.", False)
    members: tuple[Member, ...] = _field("The voters and learners.", ())
    read_leases: StrictBool = _field("Whether followers can serve linearizable reads without the leader.", False)
    broken_links: tuple[Annotated[tuple[Count, ...], Field(min_length=2, max_length=2)], ...] = _field(
        "On the leader, the pairs of members that it reaches, but that cannot reach each other.", ()
    )
    replaceable: tuple[Count, ...] = _field("On the leader, the unreachable voters that a spare can replace.", ())
    priority_paused_ms: Count = _field("How much longer a manual transfer suspends the leader priorities.", 0)


class ReadLease(_Part):
    """The state of read leases."""

    held: StrictBool = _field("Whether the node serves linearizable reads without asking another node.", ...)
    holders: tuple[Count, ...] = _field("On the leader, the ids of the other nodes that hold a lease.", ())
    lease_ms: Count | None = _field("On the leader, the current length of leases, if any are in use.", None)


class SyncLatency(_Part):
    """How long it takes to sync the log to disk."""

    typical_ms: Number = _field("The typical duration of recent syncs.", ...)
    since_ms: Count | None = _field("When syncs became slow, or null if they are not slow.")


class ForeignNode(_Part):
    """A node that has contacted this one, but belongs to another cluster of the same name."""

    id: Count = _field("The node's id.", ...)
    cluster_id: str = _field("The id of the cluster to which the node belongs.", ...)


class PeerLink(_Part):
    """The connection to another member."""

    OPTIONAL = ("disconnected_ms", "fault", "round_trip_ms", "lost_percent", "bad_ms", "match_index", "state")

    id: Count = _field("The member's id.", ...)
    connected: StrictBool = _field("Whether the connection is up.", False)
    disconnected_ms: Count | None = _field("How long the connection has been down.")
    fault: str | None = _field("Why the connection is down, once it has been down for 3 s.")
    round_trip_ms: Number | None = _field("The round-trip time, as measured by the kernel.")
    lost_percent: Number | None = _field("The percentage of recent packets that were retransmitted.")
    bad_ms: Count | None = _field("How long the link has been slow or lossy, or null if it is healthy.")
    match_index: Count | None = _field("On the leader, the last log entry that the member has.")
    state: str | None = _field("On the leader, the state of replication to the member.")


class SnapshotTransfer(_Part):
    """A snapshot that the node is sending or receiving."""

    role: Literal["sending", "receiving"] = _field("Whether this node sends or receives the snapshot.", ...)
    peer: Count = _field("The id of the other node.", 0)
    index: Count = _field("The last log entry that the snapshot includes.", 0)
    bytes_done: Count = _field("The amount transferred so far.", 0)
    bytes_total: Count = _field("The size of the snapshot.", 0)
    since_ms: Count = _field("When the transfer began.", 0)


class ArchiverStatus(_Part):
    """The last report of the active archiver. Timestamps are by the archiver's clock."""

    owner: str = _field("The archiver's name.", ...)
    timeline: str = _field("The archive timeline that the archiver writes to.", ...)
    index: Count = _field("The last log entry in the archive.", 0)
    active_since_ms: Count = _field("When this archiver took over.", ...)
    base_ms: Count = _field("When the last base backup was taken, or 0.", ...)
    base_interval_ms: Count = _field("The configured interval between base backups.", ...)
    check_ms: Count = _field("When a restore check last passed, or 0.", ...)
    check_interval_ms: Count = _field("The configured interval between restore checks.", ...)
    gap_ms: Count = _field("When the last gap in the archive ended, or 0.", ...)
    log_fault: str | None = _field("Why the log is not being archived.")
    base_fault: str | None = _field("Why the last base backup failed.")
    check_fault: str | None = _field("Why the last restore check failed.")


class ArchiveInfo(_Part):
    """What the node knows about the archive."""

    lag_ms: Count = _field("The age of the latest restorable time, or the process's uptime if that is unknown.", ...)
    lag_max_ms: Count = _field("The lag above which a warning is raised.", ...)
    silent_ms: Count | None = _field("The time since the archiver last reported.")
    report: ArchiverStatus | None = _field("The archiver's last report, or null if this node has received none.")


class ConsensusStatus(_Part):
    """The consensus process. The optional fields depend on whether the node has formed or joined a cluster."""

    OPTIONAL = (
        "flushed_index", "last_term", "log_base_index", "log_segments", "log_bytes", "uncommitted_bytes", "has_lease",
        "transferring", "read_lease", "disk_free_bytes", "disk_full", "sync", "lost_data", "awaited_cluster_id",
        "foreign", "address_faults", "membership", "transfers", "snapshot_failure", "log_scrub", "archive", "times",
        "loop", "counters", "log_time_ms", "elected_after_ms", "awaited_founders", "lost_founders",
    )  # fmt: skip

    role: str = _field("The node's Raft role.", "")
    term: Count = _field("The current Raft term.", 0)
    leader: StrictInt = _field("The leader's id, or a negative number if no leader is known.", -1)
    commit_index: Count = _field("The last log entry that is known to be committed.", 0)
    applied_index: Count = _field("The last log entry that storage has reported as applied.", 0)
    flushed_index: Count = _field("The last log entry that storage has reported as flushed.", 0)
    last_index: Count | Absent = _field("The last entry in the log.")
    last_term: Count = _field("The term of the last log entry.", 0)
    stable_index: Count | Absent = _field("The last log entry that is synced to disk.")
    log_base_index: Count = _field("The last entry that has been discarded from the log.", 0)
    log_segments: Count = _field("The number of log files.", 0)
    log_bytes: Count | Absent = _field("The size of the log.")
    uncommitted_bytes: Count = _field("The size of the entries that are not committed yet.", 0)
    has_lease: StrictBool = _field("Whether the node holds the leader lease.", False)
    transferring: Count | None = _field("The id of the node to which leadership is being transferred.")
    elected_after_ms: Count | None = _field("How long the node had heard no leader when it last won an election.")
    read_lease: ReadLease | Absent = None
    disk_free_bytes: Count | None = _field("The free space on the log's disk.")
    disk_full: StrictBool = _field("Whether the disk is too full to accept writes.", False)
    sync: SyncLatency | Absent = None
    admitted: StrictBool = _field("Whether the other nodes accept this one as a member.", True)
    notice: str | None = _field("Why this node is excluded from the cluster, or null if it is not.")
    lost_data: StrictBool = _field("Whether this node is excluded because its data was wiped or is outdated.", False)
    awaited_cluster_id: str | None = _field("The cluster to which this empty node is waiting to be added.")
    awaited_founders: tuple[Count, ...] = _field("The voters for which a new or incomplete cluster is waiting.", ())
    lost_founders: tuple[Count, ...] = _field("Those of `awaited_founders` that have lost their data.", ())
    foreign: tuple[ForeignNode, ...] = _field("The nodes of other clusters that have contacted this one.", ())
    address_faults: tuple[str, ...] = _field("An error message for each address that is known to be wrong.", ())
    peers: tuple[PeerLink, ...] = _field("The connections to the other members.", ())
    membership: Members | Absent = None
    transfers: tuple[SnapshotTransfer, ...] = _field("The snapshot transfers in progress.", ())
    snapshot_failure: str | None = _field("Why the last snapshot could not be received.")
    log_scrub: Figures = _figures("The progress of the background check of the log.")
    archive: ArchiveInfo | None = _field("The state of the archive, or null if the cluster has none.")
    times: dict[str, Histogram] = _field("Latencies by stage.", {})
    loop: LoopStatus | Absent = None
    counters: Figures = _figures("Counters and gauges.")
    log_time_ms: Count | None = _field("The current time of the cluster's clock for key expiry.")


# The storage process.


class StateHash(_Part):
    """A hash of the data at the first log entry of an hour. It must be the same on all nodes."""

    applied_index: Count = _field("The log index at which the data was hashed.", ...)
    digest: str = _field("The hash of the data.", ...)


class StorageStatus(_Part):
    """The storage process."""

    incarnation: Count = _field("A random number that changes when the process restarts.", 0)
    applied_index: Count = _field("The last log entry that has been applied.", 0)
    flushed_index: Count | Absent = _field("The last log entry that RocksDB has flushed to disk.")
    revision: Count = _field("The current revision.", 0)
    clock_ms: Count = _field("The log time of the last applied entry.", 0)
    keys_estimate: Count | Absent = _field("The approximate number of keys.")
    keys_exact: StrictBool = _field("Whether `keys_estimate` is exact.", False)
    cache: Figures = _figures("The size, hits and misses of the cache.")
    rocksdb: Figures = _figures("Sizes, files by level, pending compactions, write stalls and write amplification.")
    takes_writes: StrictBool = _field("False while RocksDB would block or fail a write. Entries wait in the log.", True)
    compaction_paused: StrictBool = _field("Whether the disk has no room for a compaction.", False)
    disk_free_bytes: Count | None = _field("The free space on the database's disk.")
    checkpoints: Figures = _figures("The checkpoints made for snapshots and backups.")
    scrub: Figures = _figures("The progress of the background check of the database.")
    state_hashes: tuple[StateHash, ...] = _field("The most recent hashes of the data.", ())
    retention: Figures = _figures("The changes that retention rules keep, have removed, or are still copying.")
    tables: dict[str, Count] = _field("The numbers of sessions, leases, idempotency keys and retention rules.", {})
    next_due_ms: Count = _field("The log time at which the next key, lease or session expires.", 0)
    scans: Figures = _figures("The database snapshots that scans hold open, and the memory that they use.")
    history: Figures = _figures("The size of the history, and the oldest revision at which a watch can resume.")
    times: dict[str, Histogram] = _field("Latencies by stage.", {})
    loop: LoopStatus | Absent = None
    counters: Figures = _figures("Counters and gauges.")


# The api process.


class Outcomes(_Part):
    """The number of requests with each outcome."""

    done: Count = _field("Requests that succeeded.", 0)
    rejected: Count = _field("Requests that were rejected, and changed nothing.", 0)
    unknown: Count = _field("Writes that may or may not have taken effect.", 0)
    failed: Count = _field("Requests that failed because of an internal error.", 0)
    refused: Count = _field("Requests that were refused before they reached a route or command.", 0)


class TokenTotals(_Part):
    """The traffic of one token."""

    connections: Count = _field("The number of open connections.", 0)
    requests_total: Count = _field("The number of requests.", 0)
    write_requests_total: Count = _field("The number of write requests.", 0)
    received_bytes_total: Count = _field("The size of all requests.", 0)
    sent_bytes_total: Count = _field("The size of all responses.", 0)
    errors_total: Count = _field("The number of requests that ended in an error.", 0)
    refused_total: Count = _field("The number of requests that exceeded a limit or could not be served.", 0)


class UnsupportedCommand(_Part):
    """A Redis command that VaultDB lacks or has refused at a limit, and a client that has sent it."""

    command: str = _field("The name of the command.", "")
    client: str = _field("The client's token, or else its name and address.", "")
    count: Count = _field("How often the client has sent it.", 0)
    age_ms: Count = _field("The time since the client last sent it.", 0)
    limit: str = _field("The limit that it has exceeded, or an empty string if the command is unsupported.", "")
    reason: str = _field("Why the command is unsupported, and what to do instead.", "")


class LargeHash(_Part):
    """A large hash that is stored as JSON, and is rewritten often."""

    key: str | None = _field("Its key in quotes, or null unless the token may read all keys.")
    size_bytes: Count = _field("Its size.", 0)


class RedisStatus(_Part):
    """The Redis port."""

    port: Count | None = _field("The port, or null if it is not open.")
    fault: str | None = _field("Why the port could not be opened.")
    connections: Count = _field("The number of open connections.", 0)
    commands_total: Count = _field("The number of commands received.", 0)
    unsupported_total: Count = _field("The number of unsupported commands, excluding the probes of libraries.", 0)
    unsupported: tuple[UnsupportedCommand, ...] = _field("The latest unsupported commands, the most recent first.", ())
    large_hash: LargeHash | None = _field("The largest JSON hash that this node rewrites often, if there is one.")
    requests_total: Outcomes | Absent = None


class WriteLatency(_Part):
    """The latency of writes in the last minute."""

    p99_ms: Number | None = _field("The 99th percentile, or null if there were too few writes.")
    since_ms: Count | None = _field("When the write latency became too high, or null if it is normal.")


class CertificateInfo(_Part):
    """The node's TLS certificate."""

    ends_ms: Count | None = _field("When the certificate expires.")
    fault: str | None = _field("Why clients will reject the certificate, or null if it is valid.")


class TokenExpiry(_Part):
    """A token that expires soon."""

    name: str = _field("The token's name.", ...)
    ends_ms: Count = _field("When the token expires.", ...)


class BackupInfo(_Part):
    """The directory of backups."""

    directory: str = _field("The path of the backup directory.", ..., alias="dir")
    age_max_ms: Count = _field("The age at which the newest backup is reported as too old.", ...)
    created_ms: Count = _field("When the newest verified backup was made, or 0 if there is none.", ...)
    fault: str | None = _field("Why the directory cannot be read.")


class MachineInfo(_Part):
    """What the node has observed about its disk, write latency, certificate, tokens and backups."""

    full_in_s: Number | None = _field("The time until the disk is full, if it is filling up.", alias="disk_full_in_s")
    writes: WriteLatency | Absent = None
    certificate: CertificateInfo | None = _field("The node's TLS certificate, or null without TLS.")
    tokens: tuple[TokenExpiry, ...] = _field("The tokens that expire soon.", ())
    backups: BackupInfo | None = _field("The backup directory, or null without `backup.target_dir`.", alias="backup")

    @property
    def certificate_ends_ms(self) -> int | None:
        return None if self.certificate is None else self.certificate.ends_ms

    @property
    def certificate_fault(self) -> str | None:
        return None if self.certificate is None else self.certificate.fault


class ApiStatus(_Part):
    """The api process. Its counters start from zero whenever `incarnation` changes."""

    requests_total: Outcomes | Absent = _field("The requests over HTTP and the Redis protocol together.")
    unserved_total: Count | Absent = _field("The number of valid requests that the node had to refuse.")
    slow_total: Count = _field("The number of requests that took longer than `api.slow_request_ms`.", 0)
    tokens: dict[str, TokenTotals] = _field("Traffic by token. Beyond a limit, tokens are counted as `(other)`.", {})
    writes_total: Count | Absent = _field("The number of writes that succeeded.")
    reads_total: Count | Absent = _field("The number of reads.")
    resent_total: Count = _field("The number of messages that were resent to the consensus or storage process.", 0)
    stray_total: Count = _field("The number of replies for which no request was waiting.", 0)
    watches: Count = _field("The number of open watches.", 0)
    scans: Count = _field("The number of streaming scans in progress.", 0)
    tables: dict[str, Count] = _field("The numbers of tokens and roles, if the node requires tokens.", {})
    connections: Count | Absent = _field("The number of open HTTP connections.")
    redis: RedisStatus | Absent = None
    uptime_s: Number = _field("The time since the process started.", 0)
    incarnation: Count | Absent = _field("A random number that changes when the process restarts.")
    time_ms: Count | Absent = _field("The time on the node's clock when it produced this status.")
    times: dict[str, Histogram] = _field("Latencies by stage.", {})
    loop: LoopStatus | Absent = None
    machine: MachineInfo | Absent = None
    operations: Count = _field("The number of operations in flight.", 0)
    cached_reads: Count = _field("The number of reads that were served from the shared cache.", 0)
    local_reads: Count | Absent = _field("The number of linearizable reads that needed no other node.")
    outbox_bytes: Count = _field("The size of the writes in flight.", 0)
    outbox_messages: Count = _field("The number of messages waiting to be sent to the other processes.", 0)


# The supervisor.


class ProcessStatus(_Part):
    """One process of the node, as its supervisor reports it."""

    OPTIONAL = ("last_words",)

    name: str = _field("The name of the process.", "unnamed")
    pid: Count | None = _field("The process id, or null if the process is not running.")
    create_time: Number | None = _field("When the process started, in seconds since 1970.")
    start: str | None = _field("The boot id and start ticks, which identify the process even if the clock changes.")
    uptime_s: Number | Absent = _field("The time since the process started.")
    state: str | Absent = _field("The state of the process, such as `running`.")
    restarts: Count | Absent = _field("The number of times that the process has been restarted.")
    exit_status: StrictInt | None = _field("The last exit code, or a negated signal number.", alias="last_exit")
    exit_reason: str | None = _field("The error message with which the process last exited.", alias="last_words")
    rss_bytes: Count | Absent = _field("The resident set size of the process.")
    pss_bytes: Count | Absent = _field("The proportional set size of the process.")
    cpu_percent: Number | Absent = _field("The CPU usage of the process, as a percentage of one core.")

    @property
    def identity(self) -> tuple[int | None, float | None]:
        """The pid and the creation time, because a pid alone may be reused."""
        return self.pid, self.create_time

    @property
    def memory_bytes(self) -> int | None:
        """The proportional set size if it is known, and otherwise the resident set size."""
        return self.pss_bytes or self.rss_bytes

    @property
    def last_exit(self) -> str | None:
        """A description of the last exit and its reason, or None if the process has never exited."""
        status = describe_exit(self.exit_status)
        return f"{status}: {self.exit_reason}" if status and self.exit_reason else status


def describe_exit(last_exit: object) -> str | None:
    """Describe how a process exited, given its exit code or negated signal number. A string is taken to be a
    description already. For any other type, return None.
    """
    if isinstance(last_exit, str):
        return last_exit
    if isinstance(last_exit, bool) or not isinstance(last_exit, int):
        return None
    if last_exit < 0:
        try:
            return f"killed by {signal.Signals(-last_exit).name}"
        except ValueError:
            return f"killed by signal {-last_exit}"
    try:
        meaning = ExitCode(last_exit).name.lower().replace("_", " ")
    except ValueError:
        return f"exit code {last_exit}"
    return f"exit code {last_exit}, {meaning}"


class StartCounts(_Part):
    """The node's recent starts."""

    last_hour: Count = _field("The number of starts and process restarts in the last hour.", ...)
    last_end: str | None = _field("How the previous run ended.")


class UnitInfo(_Part):
    """The systemd unit that runs the node."""

    name: str = _field("The name of the unit.", ...)
    user: StrictBool = _field("Whether the unit is a systemd user unit.", False)


class ContainerInfo(_Part):
    """The container that runs the node. Unknown values are empty."""

    engine: str = _field("The container engine.", "")
    name: str = _field("The name of the container or pod.", "")
    namespace: str = _field("The Kubernetes namespace.", "")


class ServiceInfo(_Part):
    """How the node was started."""

    launcher: StrictBool = _field("Whether the node was started by `vaultdb start`.", False)
    unit: UnitInfo | None = None
    container: ContainerInfo | None = None
    program: tuple[str, ...] = _field("The command that runs VaultDB.", ..., min_length=1)
    options: tuple[str, ...] = _field("The options that select the cluster.", ...)
    node_ids: tuple[Count, ...] = _field("The ids of the nodes in the configuration file.", ())


# The whole status.


class NodeAddress(_Part):
    """The name and addresses of a node."""

    id: str = _field("The node's name.", "")
    address: str = _field("The host and port to which other nodes connect.", "")
    http: str = _field("The URL for clients.", "")


class Status(_Part):
    """What a node reports about itself. Timestamps are in milliseconds since 1970, and unknown values are null."""

    node: str | Absent = _field("The node's name.")
    id: Count | Absent = _field("The node's id.")
    cluster: str | Absent = _field("The cluster's name.")
    version: str | Absent = _field("The release that the node runs.")
    ready: StrictBool | Absent = _field("Whether the node serves linearizable reads.")
    not_ready_reason: str | None = _field("Why the node is not ready.")
    not_ready_ms: Count | None = _field("How long the node has not been ready.")
    role: str | None = _field("The node's Raft role.")
    term: Count | None = _field("The current Raft term.")
    commit_index: Count | None = _field("The last log entry that is known to be committed.")
    applied_index: Count | None = _field("The last log entry that has been applied.")
    revision: Count | None = _field("The revision of the node's data.")
    leader_id: Count | None = _field("The leader's id.")
    me: NodeAddress | Absent = _field("The name and addresses of this node.")
    leader: NodeAddress | None = _field("The leader's name and addresses, or null if no leader is known.")
    followers: tuple[NodeAddress, ...] = _field("All members except the leader.", ())
    consensus: ConsensusStatus | None = _field("The consensus process, or null if it does not respond.")
    storage: StorageStatus | None = _field("The storage process, or null if it does not respond.")
    api: ApiStatus | Absent = None
    processes: tuple[ProcessStatus, ...] = _field("The node's processes.", ())
    starts: StartCounts | None = None
    service: ServiceInfo | None = None
    exposure: str | None = _field("A warning if other machines can reach the node without protection.")
    degraded: tuple[Annotated[str, _one_of("consensus", "storage", "reads", "disk")], ...] = _field(
        "The parts of the node that are not working.", ()
    )
