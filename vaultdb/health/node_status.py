"""Parses a node's /status into pydantic models, keeping only the fields that health checks and the monitor use.

Parsing is lenient, because the status may come from another release or from a node with a process down. A field that
is missing, null or invalid gets its default. An object that lacks a required field is dropped as a whole.
"""

from __future__ import annotations

import signal
import threading
from copy import copy
from functools import cached_property
from typing import Annotated, Any, TypeVar

from pydantic import (
    AliasPath,
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    GetPydanticSchema,
    OnErrorOmit,
    StrictBool,
    StrictInt,
    ValidationError,
    ValidationInfo,
    ValidatorFunctionWrapHandler,
    field_validator,
    model_validator,
)
from pydantic_core import PydanticUseDefault, core_schema

from vaultdb.config import NodeAddress, node_address
from vaultdb.errors import ConfigInvalid, ExitCode
from vaultdb.runtime.histograms import BOUNDS_US
from vaultdb.runtime.service import Container, Service, SystemdUnit

LEADER = "leader"
FOLLOWER = "follower"
LEARNER = "learner"

MEMBERS_MAX = 64
"""The most members that a status may list. A longer member list is ignored. Other lists of objects, except the list of
processes, are cut to this length.
"""
PROCESSES_MAX = 16
"""The length to which the list of processes and all lists of strings in a status are cut."""
TEXT_CHARACTERS_MAX = 500
"""Names, versions and error messages from a node are cut to this length."""
_WORDS_MAX = 128
_ADDRESS_FIELDS = ("id", "name", "host", "http_port", "peer_port", "native_port")
_FIRST_USE = threading.Lock()
"""The lock that is held while parsing. Pydantic builds the validators on first use, which saves 30 ms in commands that
parse no status but is not thread-safe.
"""


# The field types.


def _clean_text(value: object) -> str:
    """Shorten a non-empty string, and replace lone surrogates, which JSON allows but UTF-8 does not."""
    if not isinstance(value, str) or not value:
        raise ValueError("must be a non-empty string")
    return value[:TEXT_CHARACTERS_MAX].encode(errors="replace").decode()


def _first(limit: int) -> BeforeValidator:
    return BeforeValidator(lambda value: value[:limit] if isinstance(value, list) else None)


def _at(path: str, default: object = None) -> Any:
    """Declare a field whose value is at the dotted `path` of the JSON object."""
    return Field(default, validation_alias=AliasPath(*path.split(".")))


def _schema(schema: core_schema.CoreSchema) -> GetPydanticSchema:
    """Return an annotation that gives a type a ready-made pydantic schema. This is quicker to build than pydantic's
    constraints, which are merged anew for each field.
    """
    return GetPydanticSchema(lambda _type, _handler: copy(schema))


_NUMBER = core_schema.float_schema(strict=True, ge=0, lt=1e18, allow_inf_nan=False)
_COUNT = core_schema.union_schema(
    [core_schema.int_schema(strict=True, ge=0, lt=10**18), core_schema.no_info_after_validator_function(int, _NUMBER)],
    mode="left_to_right",
)

T = TypeVar("T")
Number = Annotated[float, _schema(_NUMBER)]
Count = Annotated[int, _schema(_COUNT)]
CountOrZero = Annotated[int, _schema(core_schema.with_default_schema(_COUNT, default=0, on_error="default"))]
Text = Annotated[str, _schema(core_schema.no_info_plain_validator_function(_clean_text))]
Rows = Annotated[tuple[OnErrorOmit[T], ...], _first(MEMBERS_MAX)]
"""A list whose invalid elements are skipped."""
FewRows = Annotated[tuple[OnErrorOmit[T], ...], _first(PROCESSES_MAX)]


class _Lenient(BaseModel):
    """The base of all models here: an invalid value is replaced by the field's default, if it has one."""

    model_config = ConfigDict(frozen=True, defer_build=True)

    @field_validator("*", mode="wrap")
    @classmethod
    def _use_default(cls, value: object, validate: ValidatorFunctionWrapHandler, info: ValidationInfo) -> object:
        try:
            return validate(value)
        except ValidationError:
            if cls.model_fields[str(info.field_name)].is_required():
                raise
            raise PydanticUseDefault from None


# The parts of a status.


class ProcessInfo(_Lenient):
    """One process of a node, as its supervisor reports it."""

    name: Text = "unnamed"
    pid: Count | None = None
    create_time: Number | None = None
    state: Text | None = None
    uptime_s: Number | None = None
    restarts: Count | None = None
    pss_bytes: Count | None = None
    rss_bytes: Count | None = None
    cpu_percent: Number | None = None
    exit_status: StrictInt | Text | None = _at("last_exit")
    """The last exit code, a negated signal number, or a description. None if the process has never exited."""
    exit_reason: Text | None = _at("last_words")
    """The error message of the last exit, from the process itself or from its supervisor."""

    @property
    def identity(self) -> tuple[int | None, float | None]:
        """The pid and the creation time, because a pid alone may be reused."""
        return self.pid, self.create_time

    @property
    def memory_bytes(self) -> int | None:
        """The proportional set size if it is known, and otherwise the resident set size."""
        return self.rss_bytes if self.pss_bytes is None else self.pss_bytes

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


class MemberInfo(_Lenient):
    """A member of the cluster whose address is valid by the rules of the configuration."""

    address: Annotated[NodeAddress, _schema(core_schema.is_instance_schema(NodeAddress))]
    role: Text = ""
    """The role: "voter" or "learner", or "joining" or "leaving" during a membership change."""

    @model_validator(mode="before")
    @classmethod
    def _parse_address(cls, row: object) -> object:
        if not isinstance(row, dict):
            return row
        try:
            return row | {"address": node_address({name: row.get(name) for name in _ADDRESS_FIELDS}, "a member")}
        except ConfigInvalid as error:
            raise ValueError("has no valid address") from error

    @property
    def votes(self) -> bool:
        return self.role != LEARNER


class MembershipInfo(_Lenient):
    """The cluster's members according to one node's log. If any member's entry is invalid, the whole list is rejected,
    because leaving that member out would make it look removed.
    """

    index: Count
    """The index of the log entry that created this membership. A higher index means a newer membership."""
    members: Annotated[tuple[MemberInfo, ...], Field(min_length=1, max_length=MEMBERS_MAX), _first(MEMBERS_MAX + 1)]


class MemberRole(_Lenient):
    """A member's id and role. These are available even when the member's address is not known yet."""

    id: Count
    role: Text = ""


class PeerLink(_Lenient):
    """The connection from a node's consensus process to another member."""

    id: Count
    connected: StrictBool = False
    disconnected_ms: Count | None = None
    """How long there has been no connection."""
    round_trip_ms: Number | None = None
    lost_percent: Number | None = None
    """The percentage of recent packets that the node had to retransmit."""
    bad_ms: Count | None = None
    """How long the link has been slow or lossy, or None if it is healthy."""


class ForeignNode(_Lenient):
    """A node that has contacted this one, but belongs to another cluster of the same name."""

    id: Count
    cluster_id: Text


class SnapshotTransfer(_Lenient):
    """A snapshot that the node is sending or receiving."""

    role: Text = ""
    bytes_done: Count = 0
    bytes_total: Count = 0


class StateHash(_Lenient):
    """A hash of the node's data at one log index."""

    applied_index: Count
    digest: Text


class SyncLatency(_Lenient):
    """How long a sync of the log's disk takes."""

    typical_ms: Number
    since_ms: Count | None = None
    """When syncs became slow, by the node's wall clock, or None if they are not slow."""


class StartCounts(_Lenient):
    """How often the node was started in the last hour, and how its previous run ended."""

    last_hour: Count
    last_end: Text | None = None


class SlowWrites(_Lenient):
    """A report that the p99 write latency is too high: the latency, and since when by the node's wall clock."""

    p99_ms: Number
    since_ms: Count


class TokenExpiry(_Lenient):
    """A token that expires soon."""

    name: Text
    ends_ms: Count


class BackupInfo(_Lenient):
    """The state of the backup directory, as a node sees it."""

    directory: Text = _at("dir", ...)
    created_ms: Count
    """When the newest verified backup was made, or 0 if there is none."""
    age_max_ms: Count
    fault: Text = ""
    """The reason why the directory cannot be read, or empty."""


class ArchiverReport(_Lenient):
    """The last progress report that the active archiver sent to the node. Timestamps are by the archiver's wall clock,
    and are 0 if the event has never happened.
    """

    owner: Text
    timeline: Text
    active_since_ms: Count
    base_ms: Count
    base_interval_ms: Count
    check_ms: Count
    check_interval_ms: Count
    gap_ms: Count
    log_fault: Text = ""
    base_fault: Text = ""
    check_fault: Text = ""


class ArchiveInfo(_Lenient):
    """The state of the archive, as a node knows it."""

    lag_ms: Count
    lag_max_ms: Count
    silent_ms: Count = 0
    """The time since the node received the archiver's last report."""
    report: ArchiverReport | None = None


class MachineInfo(_Lenient):
    """What the node's api process has observed about its disk, write latency, certificate, tokens and backups."""

    full_in_s: Number | None = _at("disk_full_in_s")
    """The time until the disk is full at the recent rate, or None if it is not filling up."""
    slow_writes: SlowWrites | None = _at("writes")
    certificate_ends_ms: Count | None = _at("certificate.ends_ms")
    certificate_fault: Text | None = _at("certificate.fault")
    """The reason why clients will reject the certificate, or None if it is valid."""
    tokens: Rows[TokenExpiry] = ()
    backups: BackupInfo | None = _at("backup")
    """The state of the backup directory, or None if the node knows of no such directory."""


class _Histogram(_Lenient):
    counts: Annotated[tuple[CountOrZero, ...], Field(min_length=len(BOUNDS_US) + 1, max_length=len(BOUNDS_US) + 1)]


def _unchanged(word: object) -> object:
    """Return a word of a command line unchanged. If the type `Text` would shorten or alter the word, return None
    instead, which fails validation, because an altered command would be wrong.
    """
    return word if _clean_text(word) == word else None


_Words = Annotated[tuple[Annotated[Text, BeforeValidator(_unchanged)], ...], Field(max_length=_WORDS_MAX)]


class _ServiceRecord(_Lenient):
    """How a node is run (its command line, and any systemd unit or container), as /status reports it. It is the JSON
    form of a `Service`.
    """

    program: Annotated[_Words, Field(min_length=1)]
    options: _Words
    launcher: StrictBool = False
    unit_name: Text | None = _at("unit.name")
    is_user_unit: StrictBool = _at("unit.user", False)
    container: dict[str, Any] | None = None
    engine: Text = _at("container.engine", "")
    container_name: Text = _at("container.name", "")
    namespace: Text = _at("container.namespace", "")
    node_ids: Rows[StrictInt] = ()

    def to_service(self) -> Service:
        return Service(
            is_launched=self.launcher,
            unit=None if self.unit_name is None else SystemdUnit(self.unit_name, self.is_user_unit),
            container=Container(self.engine, self.container_name, self.namespace) if self.container else None,
            program=self.program,
            options=self.options,
            node_ids=self.node_ids,
        )


# The status.


class NodeStatus(_Lenient):
    """What one node reports about itself. The fields of a process that is down have their defaults."""

    id: Count | None = None
    node: Text | None = None
    cluster: Text | None = None
    version: Text | None = None
    role: Text | None = None
    term: Count | None = None
    commit_index: Count | None = None
    applied_index: Count | None = None
    revision: Count | None = None
    leader_id: Count | None = None
    names_leader: Annotated[bool, BeforeValidator(lambda leader: leader is not None)] = _at("leader", False)
    """True if the status names a leader in its field `leader`."""
    ready: StrictBool | None = None
    """Whether the node can answer linearizable reads, or None if its release does not report that. Prefer
    `not_ready_reason`, which works for all releases.
    """
    reported_reason: Text | None = _at("not_ready_reason")
    not_ready_ms: Count = 0
    """How long the node has not been ready."""
    reported_degraded: FewRows[Text] = _at("degraded", ())
    starts: StartCounts | None = None
    processes: FewRows[ProcessInfo] = ()
    service_record: _ServiceRecord | None = _at("service")

    consensus_serves: Annotated[bool, BeforeValidator(lambda part: isinstance(part, dict) and bool(part))] = _at(
        "consensus", False
    )
    """True if the consensus process has contributed its part of the status."""
    admitted: StrictBool = _at("consensus.admitted", True)
    """Whether the other nodes accept this one as a member. While it is False, they ignore its messages."""
    notice: Text | None = _at("consensus.notice")
    """The reason why the other nodes ignore this one, or None if they do not."""
    has_lost_data: StrictBool = _at("consensus.lost_data", False)
    """True if the other nodes ignore this one because its data directory was wiped or replaced by an old copy."""
    awaits_cluster: Annotated[bool, BeforeValidator(bool)] = _at("consensus.awaited_cluster_id", False)
    """True if the node has no data, and waits to be added to a cluster that it has found."""
    transfers: Rows[SnapshotTransfer] = _at("consensus.transfers", ())
    address_faults: FewRows[Text] = _at("consensus.address_faults", ())
    """An error message for each wrong address that the node knows of."""
    disk_free_bytes: Count | None = _at("consensus.disk_free_bytes")
    disk_full: StrictBool = _at("consensus.disk_full", False)
    sync: SyncLatency | None = _at("consensus.sync")
    last_index: Count | None = _at("consensus.last_index")
    stable_index: Count | None = _at("consensus.stable_index")
    log_bytes: Count | None = _at("consensus.log_bytes")
    peers: Rows[PeerLink] = _at("consensus.peers", ())
    foreign: Rows[ForeignNode] = _at("consensus.foreign", ())
    membership: MembershipInfo | None = _at("consensus.membership")
    """The members with their addresses, or None if any member lacks a valid address. `membership_index`, `member_roles`
    and `cluster_id` are available in that case too.
    """
    membership_index: Count = _at("consensus.membership.index", 0)
    member_roles: Rows[MemberRole] = _at("consensus.membership.members", ())
    cluster_id: Text | None = _at("consensus.membership.cluster_id")
    holds_lease: StrictBool | None = _at("consensus.read_lease.held")
    """Whether the node holds a lease that lets it answer linearizable reads without asking other nodes, or None if its
    release does not report that.
    """
    lease_waits_total: Count | None = _at("consensus.counters.lease_waits_total")
    archive: ArchiveInfo | None = _at("consensus.archive")
    consensus_times: dict[str, OnErrorOmit[_Histogram]] | None = _at("consensus.times")

    state_hashes: Rows[StateHash] = _at("storage.state_hashes", ())
    flushed_index: Count | None = _at("storage.flushed_index")
    keys_estimate: Count | None = _at("storage.keys_estimate")
    keys_exact: StrictBool = _at("storage.keys_exact", False)
    """True if `keys_estimate` is an exact count."""
    data_bytes: Count | None = _at("storage.rocksdb.sst_bytes")
    """The size of the database's files. Memtables are left out, because their size drops with every flush."""
    storage_cache_hits: Count | None = _at("storage.cache.hits")
    cache_misses: Count | None = _at("storage.cache.misses")
    storage_times: dict[str, OnErrorOmit[_Histogram]] | None = _at("storage.times")

    api_incarnation: StrictInt | Text | None = _at("api.incarnation")
    """The instance id of the api process. Its counters start from zero whenever this changes."""
    time_ms: Count | None = _at("api.time_ms")
    """The time on the node's wall clock when it produced this status."""
    machine: MachineInfo = Field(default_factory=MachineInfo, validation_alias=AliasPath("api", "machine"))
    connections: Count | None = _at("api.connections")
    api_cache_hits: Count = _at("api.cached_reads", 0)
    local_reads: Count | None = _at("api.local_reads")
    writes_total: Count | None = _at("api.writes_total")
    reads_total: Count | None = _at("api.reads_total")
    failed_total: Count | None = _at("api.requests_total.failed")
    unknown_total: Count | None = _at("api.requests_total.unknown")
    refusals_total: Count | None = _at("api.unserved_total")
    """The number of valid requests that the node had to refuse."""
    api_times: dict[str, OnErrorOmit[_Histogram]] | None = _at("api.times")

    @property
    def leads(self) -> bool:
        return self.role == LEADER

    @property
    def degraded(self) -> tuple[str, ...]:
        """The names of the node's components, such as "storage" or "disk", that are missing or have a problem. "reads"
        is left out, because `not_ready_reason` explains that better.
        """
        return tuple(part for part in self.reported_degraded if part != "reads")

    @property
    def not_ready_reason(self) -> str | None:
        """The reason why the node cannot answer linearizable reads, or None if it is ready.

        If its release does not report readiness, the node is ready when all processes answer and it knows a leader.
        """
        if self.ready is not None:
            return None if self.ready else self.reported_reason or "it does not say why"
        if missing := [part for part in self.degraded if part != "disk"]:
            return f"the {missing[0]} process of this node does not answer"
        return None if self.leader_id is not None or self.names_leader else "no leader is known"

    @property
    def voters(self) -> tuple[int, ...]:
        return tuple(member.id for member in self.member_roles if member.role != LEARNER)

    @property
    def peers_connected(self) -> tuple[int, ...]:
        return tuple(peer.id for peer in self.peers if peer.connected)

    @property
    def received_percent(self) -> int | None:
        """How much of an incoming snapshot has arrived, or None if the node is not receiving one."""
        incoming = next((transfer for transfer in self.transfers if transfer.role == "receiving"), None)
        return None if incoming is None else 100 * incoming.bytes_done // max(1, incoming.bytes_total)

    @property
    def cache_hits(self) -> int | None:
        """The cache hits of the api and storage processes together."""
        return None if self.storage_cache_hits is None else self.storage_cache_hits + self.api_cache_hits

    @property
    def local_reads_percent(self) -> float | None:
        """The share of the linearizable reads that the node has answered by itself, or None if there were none."""
        total = sum(self.histograms.get("read_linearizable", ()))
        return None if self.local_reads is None or not total else min(100.0, 100 * self.local_reads / total)

    @property
    def errors_total(self) -> int | None:
        """The number of requests that failed, or whose outcome is unknown."""
        counts = [count for count in (self.failed_total, self.unknown_total) if count is not None]
        return sum(counts) if counts else None

    @cached_property
    def histograms(self) -> dict[str, tuple[int, ...]]:
        """The latency histograms of all processes by name, as counts for the buckets in `BOUNDS_US`."""
        parts = (self.consensus_times, self.storage_times, self.api_times)
        return {name: histogram.counts for part in parts for name, histogram in (part or {}).items()}

    @cached_property
    def service(self) -> Service | None:
        """How the node is run, or None if its release does not report that."""
        return None if self.service_record is None else self.service_record.to_service()


def parse_status(raw: object) -> NodeStatus:
    """Parse a decoded /status. Raises ValueError unless it is an object with at least one typical field."""
    if not isinstance(raw, dict) or not ({"role", "term", "node", "consensus"} & raw.keys()):
        raise ValueError("the answer is not a node's status")
    with _FIRST_USE:
        return NodeStatus.model_validate(raw)


def parse_process(raw: dict[str, Any]) -> ProcessInfo:
    """Parse one entry of `processes` in a status or in a supervisor's status file."""
    with _FIRST_USE:
        return ProcessInfo.model_validate(raw)


def parse_service(raw: object) -> Service | None:
    """Parse the JSON form of a `Service`, or return None if it is missing or has no valid command line."""
    if raw is None:
        return None
    try:
        with _FIRST_USE:
            return _ServiceRecord.model_validate(raw).to_service()
    except ValidationError:
        return None
