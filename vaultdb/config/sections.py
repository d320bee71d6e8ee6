"""The sections of the configuration, with their defaults and the rules between their fields."""

from __future__ import annotations

from dataclasses import field
from typing import Annotated, Literal, Self

from pydantic import Field, model_validator
from pydantic.dataclasses import dataclass

from vaultdb import limits
from vaultdb.config.alerts import HeartbeatSettings, MailSettings, WebhookSettings
from vaultdb.config.fields import (
    STRICT,
    ArchiveLocation,
    Bytes,
    Digest,
    FileName,
    Host,
    LogLevel,
    LongMs,
    MemberId,
    Ms,
    Name,
    Port,
    without_faults,
)
from vaultdb.net import hosts


@dataclass(frozen=True, config=STRICT)
class NodeAddress:
    """The identity and addresses of one member."""

    id: MemberId
    """The node's Raft id. Another node can use it only after this one has been removed from the cluster."""
    name: Name
    """The node's name, which may contain lower-case letters, digits and hyphens."""
    host: Host
    """The node's host name or IP address. To listen on a different address, set `listen`."""
    http_port: Port
    """The port for the HTTP API."""
    peer_port: Port
    """The port for connections from other nodes."""
    native_port: Port
    """The port for the Redis protocol."""

    @property
    def http_url(self) -> str:
        """The node's URL without TLS. `Config.url_of` takes TLS into account."""
        return f"http://{self.http_address}"

    @property
    def http_address(self) -> str:
        return hosts.with_port(self.host, self.http_port)

    @property
    def peer_address(self) -> str:
        return hosts.with_port(self.host, self.peer_port)


@dataclass(frozen=True, config=STRICT)
class NodePlacement:
    """The fields of a [[node]] table that concern voting and leadership."""

    learner: bool = False
    """Whether the node begins without a vote. Once it is a member, the replicated membership decides."""
    spare: bool = False
    """Whether the node is a learner that may replace an unreachable voter automatically."""
    site: Name | None = None
    """The name of the node's data centre or zone."""
    leader_priority: Annotated[int, Field(ge=0, le=1_000)] = 0
    """Leadership returns to the healthy voter with the highest priority."""

    @model_validator(mode="after")
    def _spare_is_learner(self) -> Self:
        return without_faults(self, ["a spare cannot have learner = false"] if self.spare and not self.learner else [])


@dataclass(frozen=True, config=STRICT)
class ClusterSettings:
    name: Name = "local"
    """The cluster's name. Nodes with different cluster names never communicate or open each other's data."""
    founding_timeout_ms: Ms = 10_000
    """How long new nodes wait for all the others before forming a cluster. After that, a majority is enough."""
    self_healing: bool = True
    """Whether leadership moves by itself, spares replace voters, and the launcher restarts nodes that were killed."""
    auto_rebuild: bool = False
    """Whether a node whose data is damaged or lost is rebuilt automatically (maintenance/auto_rebuild.py)."""
    replace_after_ms: LongMs = 60_000
    """How long a voter must be unreachable before a spare replaces it."""
    stable_ms: Ms = 10_000
    """How long a node must have been healthy before it replaces a voter, or leads because of its priority."""
    priority_pause_ms: LongMs = 600_000
    """How long `leader_priority` is suspended after a manual leadership transfer."""


@dataclass(frozen=True, config=STRICT)
class RaftSettings:
    tick_ms: Annotated[int, Field(ge=1, le=1000)] = 10
    """The resolution of Raft's timers."""
    heartbeat_ms: Ms = 100
    """The interval between the leader's heartbeats."""
    election_timeout_min_ms: Ms = 300
    """The minimum time without a leader before a follower starts an election."""
    election_timeout_max_ms: Ms = 600
    """The maximum time without a leader before a follower starts an election."""
    unreachable_delay_max_ms: Ms = 80
    """The maximum delay before a follower that is disconnected from the leader starts a pre-vote."""
    pre_vote: bool = True
    """Whether candidates hold a pre-vote, which keeps a rejoining node from deposing the leader. Turn it off only for
    benchmarks.
    """
    leases: bool = True
    """Whether nodes use leases to serve linearizable reads locally. Leases assume that clock drift is bounded
    (CLOCK_DRIFT_PERCENT in raft/state.py).
    """
    lease_promise_ms: Ms = 90
    """How long followers promise not to vote for another node while reads are being served. This can delay failover by
    the same amount.
    """
    lease_promise_max_ms: Ms = 300
    """The length up to which those promises grow while a busy machine delays their renewal. They never grow beyond
    `election_timeout_min_ms`, and do not grow at all if this is at most `lease_promise_ms`. Before you lower
    `election_timeout_min_ms` below either value, restart all nodes with shorter promises.
    """
    # The order of those changes matters because a restarted node withholds its vote only for election_timeout_min_ms.
    queued_collect_ms: Annotated[int, Field(ge=1, le=1000)] = 10
    """How long the leader collects writes with `ack=queued` before it replicates them. A longer time makes these writes
    cheaper, but they become visible later, and a crash can lose more of them.
    """

    @model_validator(mode="after")
    def _times_fit(self) -> Self:
        faults = []
        if self.heartbeat_ms < self.tick_ms:
            faults.append(f"heartbeat_ms {self.heartbeat_ms} must be at least tick_ms {self.tick_ms}")
        if self.election_timeout_min_ms < 3 * self.heartbeat_ms:
            faults.append(
                f"election_timeout_min_ms {self.election_timeout_min_ms} must be at least three times"
                f" heartbeat_ms {self.heartbeat_ms}"
            )
        if not 3 * self.tick_ms <= self.lease_promise_ms <= self.election_timeout_min_ms:
            faults.append(
                f"lease_promise_ms {self.lease_promise_ms} must be between three times tick_ms {self.tick_ms} and"
                f" election_timeout_min_ms {self.election_timeout_min_ms}"
            )
        if self.election_timeout_max_ms <= self.election_timeout_min_ms:
            faults.append(
                f"election_timeout_max_ms {self.election_timeout_max_ms} must be greater than"
                f" election_timeout_min_ms {self.election_timeout_min_ms}"
            )
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class LogSettings:
    segment_bytes: Annotated[int, Field(ge=64 * limits.KIB, le=limits.GIB)] = 64 * limits.MIB
    """The size of each log file. Recovery reads one whole file at a time into memory."""
    memory_bytes: Bytes = 16 * limits.MIB
    """The amount of memory used for recent log entries."""
    retain_bytes: Bytes = 256 * limits.MIB
    """The amount of log data retained for lagging or offline members and the archiver. A member that falls further
    behind receives a snapshot.
    """
    disk_bytes_max: Bytes = 2 * limits.GIB
    """The maximum amount of log data that a leader retains while members catch up. This limit is exceeded only while
    RocksDB cannot be flushed.
    """
    stall_timeout_ms: Ms = 5_000
    """The disk write timeout. If it expires, the consensus process exits so that another node can take over."""
    scrub_bytes_per_s: Annotated[int, Field(ge=0, le=1 << 40)] = 4 * limits.MIB
    """The rate at which older log files are checked for corruption; 0 disables the check."""

    @model_validator(mode="after")
    def _sizes_fit(self) -> Self:
        faults = []
        if self.disk_bytes_max < self.retain_bytes + self.segment_bytes:
            faults.append(
                f"disk_bytes_max {self.disk_bytes_max} must be at least the sum of retain_bytes {self.retain_bytes} and"
                f" segment_bytes {self.segment_bytes}"
            )
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class SnapshotSettings:
    bytes_per_s: Bytes = 64 * limits.MIB
    """The total rate at which a node sends snapshots to other nodes."""


@dataclass(frozen=True, config=STRICT)
class DiskSettings:
    reserve_bytes: Bytes = 64 * limits.MIB
    """The free disk space below which the node rejects client writes."""


@dataclass(frozen=True, config=STRICT)
class StorageSettings:
    cache_bytes: Bytes = 64 * limits.MIB
    """The base size of the value cache, to which `api.cache_bytes` is added."""
    block_cache_bytes: Bytes = 32 * limits.MIB
    """The size of RocksDB's block cache."""
    memtable_bytes: Bytes = 32 * limits.MIB
    """The size of a RocksDB memtable."""
    flush_interval_ms: Ms = 10_000
    """The maximum interval between RocksDB flushes, which limits how much is replayed after a crash. While the disk has
    no room for compaction, only full memtables are flushed.
    """
    bloom_bits_per_key: Annotated[int, Field(ge=1, le=64)] = 10
    """The size of RocksDB's Bloom filters."""
    scrub_bytes_per_s: Annotated[int, Field(ge=0, le=1 << 40)] = 4 * limits.MIB
    """The rate at which keys and values are checked for corruption; 0 disables the check."""
    history_revisions: Annotated[int, Field(ge=1, le=1 << 32)] = 100_000
    """The number of recent revisions to keep, so that interrupted watches can resume."""
    history_bytes: Bytes = 64 * limits.MIB
    """The disk space limit for recent revisions, before compaction. Revisions above 8 MiB have a further 256 MiB."""


@dataclass(frozen=True, config=STRICT)
class ApiSettings:
    request_timeout_ms: Ms = 5_000
    """Each read or commit ends within this time, even if its outcome is still unknown. A request can take longer if it
    needs several, or waits for other requests: up to 30 s for a held key, and a long Redis request may run for 120 s.
    The time for which the node is applying a large Redis transaction does not count.
    """
    leader_wait_ms: Ms = 1_500
    """How long a request waits for a leader before it fails with 503."""
    body_timeout_ms: Ms = 10_000
    """The timeout for receiving a request. It applies separately to the headers and the body."""
    connections_max: Annotated[int, Field(ge=1, le=65_536)] = limits.HTTP_CONNECTIONS_MAX
    """The maximum number of client connections."""
    cache_bytes: Annotated[int, Field(ge=0, le=1 << 40)] = 64 * limits.MIB
    """The memory for the value cache, in addition to its base size of 64 MiB. If it is not set, nodes that are started
    together share 2% of the machine's memory, and each gets between 64 and 512 MiB.
    """
    cache_percent: Annotated[int, Field(ge=0, le=100)] = 2
    """The percentage of machine or cgroup memory to divide among nodes started together. Each node's `cache_bytes` is
    raised to its share, up to 512 MiB. If you set only `cache_bytes`, that exact size is used.
    """
    slow_request_ms: Annotated[int, Field(ge=0, le=3_600_000)] = 1_000
    """Requests that take at least this long are logged as slow; 0 disables the slow request log."""
    idle_timeout_ms: Ms = 400_000
    """Idle HTTP connections are closed after this time. Set it higher than your load balancer's idle timeout (often up
    to 350 s), or requests can be lost.
    """
    extensions: tuple[str, ...] = ()
    """Functions that extend the node's Flask application, such as `"package.module:init_app"`."""
    fast_path: bool | None = None
    """Whether ordinary reads and writes of keys bypass Flask and its hooks. By default, they do unless `extensions` is
    set.
    """
    allowed_hosts: tuple[Host, ...] = ()
    """Further host names that browsers may use for the nodes and the monitor if the cluster has no tokens."""
    shared_memory_reads: bool = True
    """Whether the api process reads the cache, the lease and the state of the tokens from shared memory. If not, it
    asks the other processes for every read, which costs much more CPU time.
    """
    json_hash_bytes_max: Annotated[int, Field(ge=0, le=limits.VALUE_BYTES_MAX)] = limits.VALUE_BYTES_MAX
    """A Redis hash that grows beyond this size is stored as a collection instead of a JSON value."""


@dataclass(frozen=True, config=STRICT)
class SupervisorSettings:
    silence_timeout_ms: Ms = 5_000
    """A process that sends no heartbeat for this long is killed and restarted."""
    backoff_min_ms: Ms = 20
    """The initial delay before a failing process is restarted. The delay doubles after each failure."""
    backoff_max_ms: Ms = 5_000
    """The maximum delay before a failing process is restarted. A process that has run for this long is considered
    healthy again.
    """
    crash_loop_restarts: Annotated[int, Field(ge=1, le=1000)] = 10
    """If a process is restarted more than this many times within `crash_loop_window_ms`, the node exits with an error.
    """
    crash_loop_window_ms: Ms = 30_000
    """The time window for counting restarts."""
    stop_deadline_ms: Ms = 5_000
    """The time allowed for the node to shut down cleanly. A process that exceeds its share of this time is killed."""
    caches_percent: Annotated[int, Field(ge=0, le=100)] = 50
    """The maximum share of the machine's or cgroup's memory that the caches may use. Larger caches are scaled down at
    startup; 0 disables the limit.
    """

    @model_validator(mode="after")
    def _times_fit(self) -> Self:
        faults = []
        if self.backoff_max_ms < self.backoff_min_ms:
            faults.append(f"backoff_max_ms {self.backoff_max_ms} must be at least backoff_min_ms {self.backoff_min_ms}")
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class BackupSettings:
    target_dir: FileName = ""
    """The parent directory of your backups. If it exists on a node's host, that node warns when the newest verified
    backup is too old.
    """
    age_max_ms: Annotated[int, Field(ge=60_000, le=366 * 86_400_000)] = 26 * 3_600_000
    """The age at which the newest verified backup is reported as too old."""
    archive: ArchiveLocation = ""
    """The archive's directory, or a URL such as `s3://bucket/path`. If it is set, the launcher starts an archiver, and
    nodes retain log entries for it. The archiver expands `~` and `${VARIABLE}`.
    """
    base_interval_ms: LongMs = 6 * 3_600_000
    """The interval between base backups in the archive. A restore replays up to this much of the log."""
    check_interval_ms: LongMs = 4 * 3_600_000
    """The interval at which the archiver restores the latest state and compares it with the cluster's data."""
    keep_ms: LongMs = 7 * 86_400_000
    """How far back in time you can restore from the archive."""
    lag_max_ms: LongMs = 60_000
    """How far the archive may fall behind before a warning is raised."""
    scratch_dir: FileName = ""
    """The directory for the archiver's temporary files. It needs room for a copy of the database. The default is
    `<data_dir>/archiver.scratch`.
    """


@dataclass(frozen=True, config=STRICT)
class MonitorSettings:
    host: Host = "127.0.0.1"
    """The monitor's listen address."""
    port: Port = 11100
    """The port that the monitor listens on."""
    poll_ms: Ms = 1_000
    """The interval at which the monitor polls each node."""
    history_dir: FileName = ""
    """The directory where the monitor stores its history. The default is `<data_dir>/monitor.history`."""
    writes: bool = False
    """Whether users may change and delete keys in the monitor, subject to their tokens' rights."""
    webhook: tuple[WebhookSettings, ...] = ()
    mail: MailSettings = field(default_factory=MailSettings)
    heartbeat: HeartbeatSettings = field(default_factory=HeartbeatSettings)

    @property
    def address(self) -> str:
        return hosts.with_port(self.host, self.port)


def _with_name(pattern: str, name: str) -> str:
    return pattern.replace("{name}", name)


@dataclass(frozen=True, config=STRICT)
class SecuritySettings:
    """The settings for TLS, peer encryption and tokens.

    `{name}` in a file name is replaced by the node's name, `monitor` or `client`, so that all of them can share one
    configuration. Relative names are resolved against the configuration file's directory.
    """

    cert_file: FileName = ""
    """The certificate and its chain, in PEM format. If it is set, HTTP, the Redis protocol and the monitor use TLS."""
    key_file: FileName = ""
    """The certificate's private key, in PEM format."""
    ca_file: FileName = ""
    """The CA bundle that clients use to verify the nodes. If it is empty, they use the system's CAs."""
    client_certs: Literal["none", "optional", "required"] = "none"
    """Whether clients must present a certificate signed by a CA in `ca_file`."""
    peer_key_file: FileName = ""
    """The node's secret CURVE key. If it is set, traffic between nodes is encrypted."""
    peers_file: FileName = ""
    """A file that lists the founding members' public keys, with one name and key per line. Once the cluster exists, the
    keys are stored in its member list.
    """
    tokens: bool = False
    """Whether requests require an access token."""
    root_token_sha256: Digest = ""
    """The SHA-256 hash of the root token, which has all rights."""
    token_file: FileName = ""
    """The token file used by commands and the monitor on this machine, unless VAULTDB_TOKEN is set."""
    cut_off_ms: Annotated[int, Field(ge=5_000, le=86_400_000)] = 60_000
    """How long a node keeps accepting tokens after losing contact with the leader."""
    audit_writes: tuple[str, ...] = ()
    """Writes to keys with these prefixes are recorded in the audit log. An empty prefix matches every key."""

    @property
    def has_tls(self) -> bool:
        return self.cert_file != ""

    @property
    def http_scheme(self) -> str:
        return "https" if self.has_tls else "http"

    def cert_of(self, name: str) -> tuple[str, str]:
        """The files with the certificate and the key of `name`."""
        return _with_name(self.cert_file, name), _with_name(self.key_file, name)

    def peer_key_of(self, name: str) -> str:
        """The file with the secret key of the node `name`."""
        return _with_name(self.peer_key_file, name)

    @model_validator(mode="after")
    def _files_fit(self) -> Self:
        faults = []
        if self.tokens and not self.root_token_sha256:
            faults.append("tokens = true needs root_token_sha256, because the root token creates all other tokens")
        for one, other in (("cert_file", "key_file"), ("peer_key_file", "peers_file")):
            if bool(getattr(self, one)) != bool(getattr(self, other)):
                faults.append(f"{one} and {other} must be set together")
        if self.client_certs != "none" and not (self.has_tls and self.ca_file):
            faults.append(f"client_certs {self.client_certs!r} needs cert_file and ca_file")
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class LoggingSettings:
    level: LogLevel = "info"
    """The minimum log level: debug, info, warning or error."""
    format: Literal["json", "console"] = "json"
    """The log format: json or console."""
