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
    Bytes,
    Digest,
    FileName,
    Host,
    LogLevel,
    MemberId,
    Ms,
    Name,
    Port,
    without_faults,
)
from vaultdb.net import hosts


@dataclass(frozen=True, config=STRICT)
class NodeAddress:
    """One member: where it listens. `id` is its number in Raft and must never be reused for another machine."""

    id: MemberId
    name: Name
    host: Host
    http_port: Port
    peer_port: Port
    native_port: Port

    @property
    def http_url(self) -> str:
        """Where no TLS is spoken; `Config.url_of` knows."""
        return f"http://{self.http_address}"

    @property
    def http_address(self) -> str:
        return hosts.with_port(self.host, self.http_port)

    @property
    def peer_address(self) -> str:
        return hosts.with_port(self.host, self.peer_port)


@dataclass(frozen=True, config=STRICT)
class ClusterSettings:
    name: Name = "local"
    """Nodes of clusters with different names never talk to each other, and never open each other's data."""
    founding_timeout_ms: Ms = 10_000
    """Nodes without data found a cluster once all answer each other; a majority does so after waiting this long for the
    others.
    """
    self_healing: bool = True
    """Leadership leaves a node whose disk is slow, whose links lose packets or which is started again and again, if
    another is known to do better. The launcher starts nodes again that were killed.
    """
    auto_rebuild: bool = False
    """A node whose data is damaged or lost is rebuilt from the others without an operator, once a day at most and only
    while all other members are well (maintenance/auto_rebuild.py).
    """


@dataclass(frozen=True, config=STRICT)
class RaftSettings:
    tick_ms: Annotated[int, Field(ge=1, le=1000)] = 10
    heartbeat_ms: Ms = 100
    election_timeout_min_ms: Ms = 300
    election_timeout_max_ms: Ms = 600
    unreachable_delay_max_ms: Ms = 80
    """A follower whose connection to the leader broke starts a pre-vote within this."""
    pre_vote: bool = True
    """Ask before standing, so that a node that was cut off deposes nobody. Off only to measure what it is good for."""
    leases: bool = True
    """A leader answers reads without asking its followers, while their promises last. Bounds how fast clocks may drift
    apart (raft/state.py, CLOCK_DRIFT_PERCENT).
    """
    lease_promise_ms: Ms = 90
    """While reads come in, followers promise to support no other leader for this long: so much later a dead leader is
    replaced. Heartbeats then come every third of it. To set `election_timeout_min_ms` below what this was, restart all
    nodes with a shorter promise first: a node that starts is bound for the former only.
    """

    @model_validator(mode="after")
    def _times_fit(self) -> Self:
        faults = []
        if self.heartbeat_ms < self.tick_ms:
            faults.append(f"heartbeat_ms {self.heartbeat_ms} is shorter than tick_ms {self.tick_ms}")
        if self.election_timeout_min_ms < 3 * self.heartbeat_ms:
            faults.append(
                f"election_timeout_min_ms {self.election_timeout_min_ms} is less than three times"
                f" heartbeat_ms {self.heartbeat_ms}"
            )
        if not 3 * self.tick_ms <= self.lease_promise_ms <= self.election_timeout_min_ms:
            faults.append(
                f"lease_promise_ms {self.lease_promise_ms} is not between three times tick_ms {self.tick_ms} and"
                f" election_timeout_min_ms {self.election_timeout_min_ms}"
            )
        if self.election_timeout_max_ms <= self.election_timeout_min_ms:
            faults.append(
                f"election_timeout_max_ms {self.election_timeout_max_ms} is not above"
                f" election_timeout_min_ms {self.election_timeout_min_ms}"
            )
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class LogSettings:
    segment_bytes: Annotated[int, Field(ge=64 * limits.KIB, le=limits.GIB)] = 64 * limits.MIB
    """Recovery reads one file at a time into memory, whole."""
    memory_bytes: Bytes = 16 * limits.MIB
    """Recent entries kept in memory by the consensus process."""
    retain_bytes: Bytes = 256 * limits.MIB
    """So much is kept for members that lack it, however long they are away; who lacks more is brought a snapshot."""
    disk_bytes_max: Bytes = 2 * limits.GIB
    """A leader keeps at most this for members that are catching up. More only while RocksDB cannot be flushed."""
    stall_timeout_ms: Ms = 5_000
    """A consensus process whose disk keeps one write waiting for longer ends, so that another node leads."""
    scrub_bytes_per_s: Annotated[int, Field(ge=0, le=1 << 40)] = 4 * limits.MIB
    """Older files of the log are read again at this rate, once in an hour, to find damage early; 0 turns it off."""

    @model_validator(mode="after")
    def _sizes_fit(self) -> Self:
        faults = []
        if self.disk_bytes_max < self.retain_bytes + self.segment_bytes:
            faults.append(
                f"disk_bytes_max {self.disk_bytes_max} is less than retain_bytes {self.retain_bytes} and"
                f" segment_bytes {self.segment_bytes} together"
            )
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class SnapshotSettings:
    bytes_per_s: Bytes = 64 * limits.MIB
    """How fast a node sends snapshots, to all receivers together."""


@dataclass(frozen=True, config=STRICT)
class DiskSettings:
    reserve_bytes: Bytes = 64 * limits.MIB
    """With less than this free where the data lies, writes are refused, and nothing but the log is written any more.
    The database is compacted only while so much stays free beside what a compaction writes.
    """


@dataclass(frozen=True, config=STRICT)
class StorageSettings:
    cache_bytes: Bytes = 64 * limits.MIB
    """Caches the values that transactions read. If the api has no cache, it also holds those that clients read."""
    block_cache_bytes: Bytes = 32 * limits.MIB
    memtable_bytes: Bytes = 32 * limits.MIB
    flush_interval_ms: Ms = 10_000
    """RocksDB is flushed at least this often while it is written to: bounds the replay after a crash. While the disk
    has no room to compact, only memtables that are full are flushed.
    """
    bloom_bits_per_key: Annotated[int, Field(ge=1, le=64)] = 10
    scrub_bytes_per_s: Annotated[int, Field(ge=0, le=1 << 40)] = 4 * limits.MIB
    """All keys and values are read again at this rate, to find damage early, from the disk where no cache holds them; 0
    turns it off.
    """
    history_revisions: Annotated[int, Field(ge=1, le=1 << 32)] = 100_000
    """The changes of at most so many revisions are kept, for watches that go on where they were interrupted."""
    history_bytes: Bytes = 64 * limits.MIB
    """And at most so many bytes of changes, on disk; before they are compacted."""


@dataclass(frozen=True, config=STRICT)
class ApiSettings:
    request_timeout_ms: Ms = 5_000
    """A request is answered within this: done, rejected or unknown."""
    leader_wait_ms: Ms = 1_500
    """A request waits this long for a leader before it is refused with 503."""
    body_timeout_ms: Ms = 10_000
    """Headers, and then the body, must have arrived within this."""
    connections_max: Annotated[int, Field(ge=1, le=65_536)] = limits.HTTP_CONNECTIONS_MAX
    cache_bytes: Annotated[int, Field(ge=0, le=1 << 40)] = 64 * limits.MIB
    """Of values that this process answers without asking storage; 0: it always asks. If you do not set it, this is
    the minimum, and `cache_percent` applies.
    """
    cache_percent: Annotated[int, Field(ge=0, le=100)] = 2
    """The caches of the nodes that are started together share this much of the machine's memory, or of their cgroup's
    limit. That gives each at most 512 MiB. A configuration that sets only `cache_bytes` gets exactly that size.
    """
    slow_request_ms: Annotated[int, Field(ge=0, le=3_600_000)] = 1_000
    """HTTP requests that take at least as long are logged, with the time of each stage; 0: none is."""
    idle_timeout_ms: Ms = 400_000
    """An HTTP connection without a request is closed after this time. Load balancers keep theirs for up to 350 s by
    default, and lose a request that they send just as a node closes the connection.
    """


@dataclass(frozen=True, config=STRICT)
class SupervisorSettings:
    silence_timeout_ms: Ms = 5_000
    """A process that did not beat for this long is killed and restarted."""
    backoff_min_ms: Ms = 20
    backoff_max_ms: Ms = 5_000
    crash_loop_restarts: Annotated[int, Field(ge=1, le=1000)] = 10
    """More restarts of one process within the window end the node loudly."""
    crash_loop_window_ms: Ms = 30_000
    stop_deadline_ms: Ms = 5_000
    """A clean stop of the node takes at most this; a process that is late for its share of it is killed."""
    caches_percent: Annotated[int, Field(ge=0, le=100)] = 50
    """Caches take at most this share of the memory that the machine has, or the node's cgroup allows. Larger ones are
    made smaller when the node starts. 0: they stay as they are.
    """

    @model_validator(mode="after")
    def _times_fit(self) -> Self:
        faults = []
        if self.backoff_max_ms < self.backoff_min_ms:
            faults.append(f"backoff_max_ms {self.backoff_max_ms} is below backoff_min_ms {self.backoff_min_ms}")
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class BackupSettings:
    target_dir: FileName = ""
    """Where backups are kept, each in a directory of its own. Nodes whose machine has this directory tell when the
    newest verified backup is too old.
    """
    age_max_ms: Annotated[int, Field(ge=60_000, le=366 * 86_400_000)] = 26 * 3_600_000


@dataclass(frozen=True, config=STRICT)
class MonitorSettings:
    host: Host = "127.0.0.1"
    port: Port = 11100
    poll_ms: Ms = 1_000
    history_dir: FileName = ""
    """Empty: the directory `monitor.history` in `data_dir`."""
    writes: bool = False
    """Visitors may change and delete keys on the page, as far as their tokens may."""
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
    """Files with certificates and keys. `{name}` in a name stands for that of the node, `monitor` or `client`, so that
    all of them can have the same configuration. A relative name in the file counts from the file's directory.
    """

    cert_file: FileName = ""
    """PEM, with those that it was signed with. HTTP, the native port and the monitor speak TLS where it is set."""
    key_file: FileName = ""
    ca_file: FileName = ""
    """The authorities that callers of a node trust to sign certificates. If empty, they trust those of their
    machine.
    """
    client_certs: Literal["none", "optional", "required"] = "none"
    """Whether callers show a certificate that `ca_file` has signed."""
    peer_key_file: FileName = ""
    """The node's secret key. Nodes speak with CURVE to each other where it is set."""
    peers_file: FileName = ""
    """The public keys with which the cluster is founded, a line each: name and key. Then the membership has them."""
    tokens: bool = False
    """Requests are taken with a token only, and do what that may (docs/security.md)."""
    root_token_sha256: Digest = ""
    """Of the token that may do everything, whatever the cluster holds; empty: there is none. `config init --secure`
    makes one.
    """
    token_file: FileName = ""
    """Where the commands and the monitor of this machine find their token, unless VAULTDB_TOKEN is set."""
    cut_off_ms: Annotated[int, Field(ge=30_000, le=86_400_000)] = 60_000
    """A node that hears of no leader goes on taking tokens for so long: it cannot know which were revoked."""
    audit_writes: tuple[str, ...] = ()
    """The audit log names each write of keys with one of these prefixes; an empty one has every key."""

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
            faults.append("tokens = true needs root_token_sha256, or nobody could make the first token")
        for one, other in (("cert_file", "key_file"), ("peer_key_file", "peers_file")):
            if bool(getattr(self, one)) != bool(getattr(self, other)):
                faults.append(f"{one} and {other} go together")
        if self.client_certs != "none" and not (self.has_tls and self.ca_file):
            faults.append(f"client_certs {self.client_certs!r} needs cert_file and ca_file")
        return without_faults(self, faults)


@dataclass(frozen=True, config=STRICT)
class LoggingSettings:
    level: LogLevel = "info"
    format: Literal["json", "console"] = "json"
