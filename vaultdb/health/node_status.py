"""Parses a node's /status with its model, and derives the values that health checks and the monitor use.

Parsing is lenient, because the status may come from another release or from a node with a process down. A field that
is missing or invalid gets its default. An object that lacks a required field is dropped as a whole.
"""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Any

from vaultdb.config import NodeAddress, node_address
from vaultdb.errors import ConfigInvalid
from vaultdb.health.status_model import (
    WHOLE_LISTS,
    ApiStatus,
    ConsensusStatus,
    MachineInfo,
    Member,
    Members,
    ProcessStatus,
    ServiceInfo,
    Status,
    StorageStatus,
)
from vaultdb.runtime.histograms import BOUNDS_US
from vaultdb.runtime.service import Container, Service, SystemdUnit

LEADER = "leader"
FOLLOWER = "follower"
LEARNER = "learner"

MEMBERS_MAX = 64
"""The most members that a status may list. A longer member list is ignored, and most other lists are cut."""
PROCESSES_MAX = 16
TEXT_CHARACTERS_MAX = 500
"""Names, versions and error messages from a node are cut to this length."""
_BUCKETS = len(BOUNDS_US) + 1
_WHOLE_LIST_MAX = max(128, _BUCKETS)
_NUMBER_MAX = 2**64
_DEPTH_MAX = 8
_ADDRESS_FIELDS = ("id", "name", "host", "http_port", "peer_port", "native_port")


@dataclass(frozen=True)
class MemberInfo:
    """A member of the cluster whose address is valid by the rules of the configuration."""

    address: NodeAddress
    role: str
    is_spare: bool = False
    site: str | None = None

    @property
    def votes(self) -> bool:
        return self.role != LEARNER


@dataclass(frozen=True)
class MembershipInfo:
    index: int
    """The index of the log entry that created this membership. A higher index means a newer membership."""
    members: tuple[MemberInfo, ...]


class NodeStatus:
    """A flat view of a `Status`, which describes the fields. Those of a process that is down have their defaults."""

    def __init__(self, status: Status) -> None:
        self.document = status
        self.id, self.node, self.cluster, self.version = status.id, status.node, status.cluster, status.version
        self.role, self.term, self.leader_id = status.role, status.term, status.leader_id
        self.commit_index, self.applied_index = status.commit_index, status.applied_index
        self.revision = status.revision
        self.not_ready_ms = status.not_ready_ms or 0
        self.starts, self.processes = status.starts, status.processes[:PROCESSES_MAX]
        self.service = None if status.service is None else _service_of(status.service)

        consensus = status.consensus or ConsensusStatus.from_json({})
        self.consensus_serves = bool(consensus.model_fields_set)
        self.admitted, self.notice, self.has_lost_data = consensus.admitted, consensus.notice, consensus.lost_data
        self.awaits_cluster = bool(consensus.awaited_cluster_id)
        self.awaited_founders, self.lost_founders = consensus.awaited_founders, consensus.lost_founders
        self.peers, self.foreign, self.address_faults = consensus.peers, consensus.foreign, consensus.address_faults
        self.disk_free_bytes, self.disk_full, self.sync = consensus.disk_free_bytes, consensus.disk_full, consensus.sync
        self.last_index, self.stable_index = consensus.last_index, consensus.stable_index
        self.last_term = consensus.last_term if "last_term" in consensus.model_fields_set else None
        self.log_bytes, self.transfers, self.archive = consensus.log_bytes, consensus.transfers, consensus.archive
        self.holds_lease = None if consensus.read_lease is None else consensus.read_lease.held
        self.elected_after_ms, self.log_time_ms = consensus.elected_after_ms, consensus.log_time_ms
        self.lease_waits_total = _count(consensus.counters.get("lease_waits_total"))

        self.members = members = consensus.membership or Members.from_json({})
        self.membership = _membership_of(members)
        """None if any member lacks a valid address. The next three attributes are available in that case too."""
        self.membership_index, self.cluster_id = members.index or 0, members.cluster_id or None
        self.voters = tuple(member.id for member in members.members if member.role != LEARNER)

        storage = status.storage or StorageStatus.from_json({})
        self.state_hashes, self.flushed_index = storage.state_hashes, storage.flushed_index
        self.keys_estimate, self.keys_exact = storage.keys_estimate, storage.keys_exact
        written, deleted = (_count(storage.counters.get(f"keys_{verb}_total")) for verb in ("written", "deleted"))
        self.keys_changed_total = None if written is None else written + (deleted or 0)
        self.data_bytes = _count(storage.rocksdb.get("sst_bytes"))
        """The size of the database's files. Memtables are left out, because their size drops with every flush."""

        api = status.api or ApiStatus.from_json({})
        self.api_incarnation, self.time_ms, self.connections = api.incarnation, api.time_ms, api.connections
        self.machine = api.machine or MachineInfo.from_json({})
        self.writes_total, self.reads_total, self.local_reads = api.writes_total, api.reads_total, api.local_reads
        self.unsupported_commands = api.redis.unsupported if api.redis else ()
        self.large_hash = api.redis.large_hash if api.redis else None
        self.tables = storage.tables | api.tables
        """The number of rows in each cluster-wide table that can fill up."""
        self.refusals_total = api.unserved_total
        self.errors_total = None if (requests := api.requests_total) is None else requests.failed + requests.unknown

        self.cache_hits = None if (hits := _count(storage.cache.get("hits"))) is None else hits + api.cached_reads
        self.cache_misses = _count(storage.cache.get("misses"))
        times = consensus.times | storage.times | api.times
        self.histograms = {name: one.counts for name, one in times.items() if len(one.counts) == _BUCKETS}
        """The latency histograms of all processes by name, as counts for the buckets in `BOUNDS_US`."""
        loops = {"consensus": consensus.loop, "storage": storage.loop, "api": api.loop}
        self.loops = {name: one for name, one in loops.items() if one and len(one.iterations.counts) == _BUCKETS}
        """The event loops by process name. Releases before 0.4.0 report none."""

    @property
    def leads(self) -> bool:
        return self.role == LEADER

    @property
    def degraded(self) -> tuple[str, ...]:
        """The names of the node's components, such as "storage" or "disk", that are missing or have a problem. "reads"
        is left out, because `not_ready_reason` explains that better.
        """
        return tuple(part for part in self.document.degraded if part != "reads")

    @property
    def not_ready_reason(self) -> str | None:
        """The reason why the node cannot answer linearizable reads, or None if it is ready.

        If its release does not report readiness, the node is ready when all processes answer and it knows a leader.
        """
        if self.document.ready is not None:
            return None if self.document.ready else self.document.not_ready_reason or "no reason was reported"
        if missing := [part for part in self.degraded if part != "disk"]:
            return f"the {missing[0]} process of this node is not responding"
        return None if self.leader_id is not None or self.document.leader else "no leader is known"

    @property
    def peers_connected(self) -> tuple[int, ...]:
        return tuple(peer.id for peer in self.peers if peer.connected)

    @property
    def received_percent(self) -> int | None:
        """How much of an incoming snapshot has arrived, or None if the node is not receiving one."""
        incoming = next((transfer for transfer in self.transfers if transfer.role == "receiving"), None)
        return None if incoming is None else 100 * incoming.bytes_done // max(1, incoming.bytes_total)

    @property
    def local_reads_percent(self) -> float | None:
        """The share of the linearizable reads that the node has answered by itself, or None if there were none."""
        total = sum(self.histograms.get("read_linearizable", ()))
        return None if self.local_reads is None or not total else min(100.0, 100 * self.local_reads / total)


def parse_status(raw: object) -> NodeStatus:
    """Parse a decoded /status. Raises ValueError unless it is an object with at least one typical field."""
    if not isinstance(raw, dict) or not ({"role", "term", "node", "consensus"} & raw.keys()):
        raise ValueError(
            "the response to GET /status is not a valid node status; check that the address belongs to a VaultDB node"
        )
    return NodeStatus(Status.from_json(_bounded(raw)))


def parse_process(raw: dict[str, Any]) -> ProcessStatus:
    """Parse one entry of `processes` in a status or in a supervisor's status file."""
    return ProcessStatus.from_json(_bounded(raw))


def parse_service(raw: object) -> Service | None:
    """Parse the JSON form of a `Service`, or return None if it is missing or has no valid command line."""
    if isinstance(raw, dict):
        with contextlib.suppress(ValueError):
            return _service_of(ServiceInfo.from_json(_bounded(raw)))
    return None


def member_address(member: Member, source: str = "a member") -> NodeAddress:
    """Return the member's name and addresses. Raises ConfigInvalid, which names `source`, if one is invalid."""
    return node_address({name: getattr(member, name) for name in _ADDRESS_FIELDS}, source)


def _bounded(value: Any, name: str = "", depth: int = 0) -> Any:
    """Return a copy of the JSON field `name` that is safe to keep and display. What cannot be cut becomes None."""
    if isinstance(value, (int, float)):
        return value if abs(value) < _NUMBER_MAX else None
    if isinstance(value, str):
        text = value[:TEXT_CHARACTERS_MAX].encode(errors="replace").decode()  # JSON allows lone surrogates.
        return None if name in WHOLE_LISTS and text != value else text
    if value is None or depth > _DEPTH_MAX:
        return None
    if isinstance(value, dict):
        return {key: _bounded(one, key, depth + 1) for key, one in value.items() if one != "" and key.isascii()}
    if name not in WHOLE_LISTS:
        value = value[:MEMBERS_MAX]
    return [_bounded(one, name, depth + 1) for one in value] if len(value) <= _WHOLE_LIST_MAX else None


def _count(figure: float | None) -> int | None:
    return None if figure is None else int(figure)


def _membership_of(members: Members) -> MembershipInfo | None:
    if members.index is None or not 0 < len(members.members) <= MEMBERS_MAX:
        return None
    try:
        found = [MemberInfo(member_address(one), one.role, one.spare, one.site) for one in members.members]
    except ConfigInvalid:
        return None
    return MembershipInfo(members.index, tuple(found))


def _service_of(info: ServiceInfo) -> Service:
    unit, container = info.unit, info.container
    return Service(
        is_launched=info.launcher,
        unit=None if unit is None else SystemdUnit(unit.name, unit.user),
        container=None if container is None else Container(container.engine, container.name, container.namespace),
        program=info.program,
        options=info.options,
        node_ids=info.node_ids,
    )
