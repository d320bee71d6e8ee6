"""A node's /status as checked values.

Whatever is missing, null or of a wrong type becomes None: the judge must stand any answer, also of other releases.
"""

from __future__ import annotations

import signal
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from vaultdb.config import NodeAddress, node_address
from vaultdb.errors import ConfigInvalid, ExitCode
from vaultdb.runtime.histograms import BOUNDS_US
from vaultdb.runtime.service import Container, Service, SystemdUnit

LEADER = "leader"
FOLLOWER = "follower"
LEARNER = "learner"
MEMBERS_MAX = 64
"""A membership with more is not believed."""
PROCESSES_MAX = 16
"""Of the elements of any other list."""
TEXT_CHARACTERS_MAX = 500
"""Of a text that a node sends: names, versions, reasons."""
REFUSAL_FIELDS = ("rebuild", "awaits_cluster", "lost_data")
"""A node that cannot check tokens refuses /status, but reports the reason in these fields."""
_WORDS_MAX = 128
_READS = "reads"
"""Among what is degraded: `not_ready_reason` says more."""


@dataclass(frozen=True, slots=True)
class ProcessInfo:
    """One process of a node, as its supervisor sees it."""

    name: str
    pid: int | None
    create_time: float | None
    state: str | None
    uptime_s: float | None
    restarts: int | None
    last_exit: str | None
    """In words; None when it never ended."""
    memory_bytes: int | None
    """Proportional set size where known, else resident set size."""
    cpu_percent: float | None
    exit_reason: str | None = None
    """Why it ended, in its own words or those of its supervisor."""

    @property
    def identity(self) -> tuple[int | None, float | None]:
        """A pid alone may be reused."""
        return self.pid, self.create_time


@dataclass(frozen=True, slots=True)
class MemberInfo:
    address: NodeAddress
    role: str
    """voter, learner, or on the way: joining, leaving."""

    @property
    def votes(self) -> bool:
        return self.role != LEARNER


@dataclass(frozen=True, slots=True)
class MembershipInfo:
    """The members of the cluster, as one node's log has them."""

    index: int
    """Of its entry: a larger one is newer."""
    members: tuple[MemberInfo, ...]


@dataclass(frozen=True, slots=True)
class PeerLink:
    """Another member, as a node's consensus process sees it."""

    id: int
    connected: bool
    disconnected_ms: int | None
    """For how long there has been no connection."""
    round_trip_ms: float | None
    lost_percent: float | None
    """Of the packets that the node has sent there lately, those that it had to send again."""
    bad_ms: int | None
    """For how long the link has been slow or losing packets; None: it is well."""


@dataclass(frozen=True, slots=True)
class SyncLatency:
    """How long the disk of the log takes for a sync."""

    typical_ms: float
    since_ms: int | None
    """Since when that is slow, by the node's wall clock; None: it is not."""


@dataclass(frozen=True, slots=True)
class StartCounts:
    """Of a node, as its supervisor counts them."""

    last_hour: int
    last_end: str | None
    """How it last ended."""


@dataclass(frozen=True, slots=True)
class TokenExpiry:
    """Something that is valid until a time."""

    name: str
    ends_ms: int


@dataclass(frozen=True, slots=True)
class BackupInfo:
    """The directory of backups, as a node sees it."""

    directory: str
    created_ms: int
    """When the newest verified one was made; 0: there is none."""
    age_max_ms: int
    fault: str
    """Why the directory cannot be read."""


@dataclass(frozen=True, slots=True)
class MachineInfo:
    """The machine, as the node's api process observes it."""

    full_in_s: float | None
    """When its disk will be full, if it goes on as lately; None: it is not filling."""
    slow_writes: tuple[float, int] | None
    """How many ms the slowest hundredth of the writes takes at least, and since when, if that is too long."""
    certificate_ends_ms: int | None
    certificate_fault: str | None
    """Why callers do not accept it."""
    tokens: tuple[TokenExpiry, ...]
    """Those that end soon."""
    backups: BackupInfo | None
    """None: it does not know of any, nor where to look."""


@dataclass(frozen=True, slots=True)
class NodeStatus:
    """One node's answer about itself."""

    id: int | None
    node: str | None
    cluster: str | None
    version: str | None
    role: str | None
    term: int | None
    commit_index: int | None
    applied_index: int | None
    revision: int | None
    leader_id: int | None
    not_ready_reason: str | None
    """Why the node does not serve, in its own words; None: it does."""
    not_ready_ms: int
    """For how long it has not."""
    degraded: tuple[str, ...]
    """Parts that are missing or in trouble."""
    consensus_serves: bool
    admitted: bool
    """False while the others ignore it."""
    notice: str | None
    """Why they do."""
    has_lost_data: bool
    """They do because its directory was wiped or replaced by an old copy."""
    awaits_cluster: bool
    """It has no data and is no member yet."""
    received_percent: int | None
    """Of the snapshot that it is receiving."""
    address_faults: tuple[str, ...]
    """A sentence for each wrong address that it knows of."""
    disk_free_bytes: int | None
    disk_full: bool
    sync: SyncLatency | None
    starts: StartCounts | None
    machine: MachineInfo
    time_ms: int | None
    """Its wall clock."""
    last_index: int | None
    stable_index: int | None
    peers: tuple[PeerLink, ...]
    membership: MembershipInfo | None
    """None when it did not say, or said what makes no sense."""
    membership_index: int
    """Of the log entry that made the membership; a larger one is newer."""
    voters: tuple[int, ...]
    """Members with a vote; empty when it did not say."""
    cluster_id: str | None
    """Of the cluster that it belongs to."""
    foreign: tuple[tuple[int, str], ...]
    """Nodes that speak to it and belong to another cluster of the same name: id and cluster id."""
    state_hashes: tuple[tuple[int, str], ...]
    """Of its data, each at a log index, the oldest first."""
    flushed_index: int | None
    keys_estimate: int | None
    keys_exact: bool
    """The estimate is none."""
    cache_hits: int | None
    """In the caches of the api and of storage."""
    cache_misses: int | None
    api_incarnation: int | str | None
    writes_total: int | None
    reads_total: int | None
    errors_total: int | None
    """HTTP requests that failed, or whose outcome nobody knows."""
    refusals_total: int | None
    """HTTP requests that the node had to turn away, although nothing was wrong with them."""
    histograms: Mapping[str, tuple[int, ...]]
    """How long things took, by name: counts in the buckets of vaultdb.runtime.histograms."""
    connections: int | None
    processes: tuple[ProcessInfo, ...]
    service: Service | None
    """How it is run, or None if its release does not report that."""

    @property
    def leads(self) -> bool:
        return self.role == LEADER

    @property
    def peers_connected(self) -> tuple[int, ...]:
        return tuple(peer.id for peer in self.peers if peer.connected)


def parse_status(raw: object) -> NodeStatus:
    """Raises ValueError when `raw` is not a JSON object with at least one field of a status."""
    if not isinstance(raw, dict) or not ({"role", "term", "node", "consensus"} & raw.keys()):
        raise ValueError("the answer is not a node's status")
    consensus, storage, api = (_object(raw.get(part)) for part in ("consensus", "storage", "api"))
    cache = _object(storage.get("cache"))
    hits = _count(cache.get("hits"))
    degraded = raw.get("degraded")
    incarnation = api.get("incarnation")
    membership = _object(consensus.get("membership"))
    outcomes = _object(api.get("requests_total"))
    return NodeStatus(
        id=_count(raw.get("id")),
        node=_text(raw.get("node")),
        cluster=_text(raw.get("cluster")),
        version=_text(raw.get("version")),
        role=_text(raw.get("role")),
        term=_count(raw.get("term")),
        commit_index=_count(raw.get("commit_index")),
        applied_index=_count(raw.get("applied_index")),
        revision=_count(raw.get("revision")),
        leader_id=_count(raw.get("leader_id")),
        not_ready_reason=_unready(raw),
        not_ready_ms=_count(raw.get("not_ready_ms")) or 0,
        degraded=tuple(text for item in _list(degraded) if (text := _text(item)) and text != _READS),
        consensus_serves=bool(consensus),
        admitted=consensus.get("admitted") is not False,
        notice=_text(consensus.get("notice")),
        has_lost_data=consensus.get("lost_data") is True,
        awaits_cluster=bool(consensus.get("awaited_cluster_id")),
        received_percent=_received_percent(consensus.get("transfers")),
        address_faults=tuple(text for item in _list(consensus.get("address_faults")) if (text := _text(item))),
        disk_free_bytes=_count(consensus.get("disk_free_bytes")),
        disk_full=consensus.get("disk_full") is True,
        sync=_sync(consensus.get("sync")),
        starts=_starts(raw.get("starts")),
        machine=_machine(_object(api.get("machine"))),
        time_ms=_count(api.get("time_ms")),
        last_index=_count(consensus.get("last_index")),
        stable_index=_count(consensus.get("stable_index")),
        peers=_peers(consensus.get("peers")),
        membership=_membership(membership),
        membership_index=_count(membership.get("index")) or 0,
        voters=_voters(membership.get("members")),
        cluster_id=_text(membership.get("cluster_id")),
        foreign=_foreign(consensus.get("foreign")),
        state_hashes=_state_hashes(storage.get("state_hashes")),
        flushed_index=_count(storage.get("flushed_index")),
        keys_estimate=_count(storage.get("keys_estimate")),
        keys_exact=storage.get("keys_exact") is True,
        cache_hits=None if hits is None else hits + (_count(api.get("cached_reads")) or 0),
        cache_misses=_count(cache.get("misses")),
        api_incarnation=incarnation if isinstance(incarnation, int) else _text(incarnation),
        writes_total=_count(api.get("writes_total")),
        reads_total=_count(api.get("reads_total")),
        errors_total=_sum(outcomes.get("failed"), outcomes.get("unknown")),
        refusals_total=_count(api.get("unserved_total")),
        histograms=_times(consensus) | _times(storage) | _times(api),
        connections=_count(api.get("connections")),
        processes=tuple(parse_process(item) for item in _list(raw.get("processes")) if isinstance(item, dict)),
        service=parse_service(raw.get("service")),
    )


def parse_service(raw: object) -> Service | None:
    """Read what `Service.record` returns."""
    fields = _object(raw)
    program, options = _words(fields.get("program")), _words(fields.get("options"))
    if not program or options is None:
        return None
    unit, container, ids = _object(fields.get("unit")), _object(fields.get("container")), fields.get("node_ids")
    unit_name = _text(unit.get("name"))
    return Service(
        is_launched=fields.get("launcher") is True,
        unit=None if unit_name is None else SystemdUnit(unit_name, unit.get("user") is True),
        container=Container(*(_text(container.get(name)) or "" for name in Container._fields)) if container else None,
        program=program,
        options=options,
        node_ids=tuple(one for one in ids[:MEMBERS_MAX] if isinstance(one, int)) if isinstance(ids, list) else (),
    )


def _words(raw: object) -> tuple[str, ...] | None:
    """Return the words of a command line, or None unless all of them are intact."""
    is_intact = isinstance(raw, list) and len(raw) <= _WORDS_MAX and all(word and _text(word) == word for word in raw)
    return tuple(raw) if isinstance(raw, list) and is_intact else None


def _unready(raw: dict[str, Any]) -> str | None:
    """Programs that do not say whether they serve are judged by their processes, and by whether they know a leader."""
    if raw.get("ready") is True:
        return None
    if raw.get("ready") is False:
        return _text(raw.get("not_ready_reason")) or "it does not say why"
    silent = [text for item in _list(raw.get("degraded")) if (text := _text(item)) and text not in (_READS, "disk")]
    if silent:
        return f"the {silent[0]} process of this node does not answer"
    knows_leader = _count(raw.get("leader_id")) is not None or raw.get("leader") is not None
    return None if knows_leader else "no leader is known"


def describe_exit(last_exit: object) -> str | None:
    """`last_exit` is an exit code, a negative signal number, or already words."""
    if isinstance(last_exit, str):
        return _text(last_exit)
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


def parse_process(raw: dict[str, Any]) -> ProcessInfo:
    pss, last_words = _count(raw.get("pss_bytes")), _text(raw.get("last_words"))
    last_exit = describe_exit(raw.get("last_exit"))
    return ProcessInfo(
        name=_text(raw.get("name")) or "unnamed",
        pid=_count(raw.get("pid")),
        create_time=_number(raw.get("create_time")),
        state=_text(raw.get("state")),
        uptime_s=_number(raw.get("uptime_s")),
        restarts=_count(raw.get("restarts")),
        last_exit=f"{last_exit}: {last_words}" if last_exit and last_words else last_exit,
        memory_bytes=_count(raw.get("rss_bytes")) if pss is None else pss,
        cpu_percent=_number(raw.get("cpu_percent")),
        exit_reason=last_words,
    )


def rebuild_processes(refusal: object) -> list[dict[str, Any]]:
    """The process that rebuilds a node, as `parse_process` takes it, if the node names it when it refuses its status. A
    node without data does that, because it cannot check tokens.
    """
    words = refusal.get("rebuild") if isinstance(refusal, dict) else None
    return [{"name": "rebuild", "last_words": words}] if isinstance(words, str) else []


def _rows(value: object) -> list[dict[str, Any]]:
    """About members."""
    return [row for row in value[:MEMBERS_MAX] if isinstance(row, dict)] if isinstance(value, list) else []


def _peers(raw: object) -> tuple[PeerLink, ...]:
    return tuple(
        PeerLink(
            peer,
            row.get("connected") is True,
            _count(row.get("disconnected_ms")),
            _number(row.get("round_trip_ms")),
            _number(row.get("lost_percent")),
            _count(row.get("bad_ms")),
        )
        for row in _rows(raw)
        if (peer := _count(row.get("id"))) is not None
    )


def _voters(raw: object) -> tuple[int, ...]:
    ids = (_count(row.get("id")) for row in _rows(raw) if row.get("role") != LEARNER)
    return tuple(member for member in ids if member is not None)


def _foreign(raw: object) -> tuple[tuple[int, str], ...]:
    told = [(_count(row.get("id")), _text(row.get("cluster_id"))) for row in _rows(raw)]
    return tuple((node, cluster) for node, cluster in told if node is not None and cluster)


def _state_hashes(raw: object) -> tuple[tuple[int, str], ...]:
    told = [(_count(row.get("applied_index")), _text(row.get("digest"))) for row in _rows(raw)]
    return tuple((index, digest) for index, digest in told if index is not None and digest)


def _received_percent(transfers: object) -> int | None:
    for transfer in _rows(transfers):
        if transfer.get("role") == "receiving":
            return 100 * (_count(transfer.get("bytes_done")) or 0) // max(1, _count(transfer.get("bytes_total")) or 1)
    return None


def _sync(raw: object) -> SyncLatency | None:
    typical_ms = _number(_object(raw).get("typical_ms"))
    return None if typical_ms is None else SyncLatency(typical_ms, _count(_object(raw).get("since_ms")))


def _starts(raw: object) -> StartCounts | None:
    last_hour = _count(_object(raw).get("last_hour"))
    return None if last_hour is None else StartCounts(last_hour, _text(_object(raw).get("last_end")))


def _membership(raw: object) -> MembershipInfo | None:
    fields = _object(raw)
    index, rows = _count(fields.get("index")), fields.get("members")
    if index is None or not isinstance(rows, list) or not 1 <= len(rows) <= MEMBERS_MAX:
        return None
    members = [_member(row) for row in rows if isinstance(row, dict)]
    known = tuple(member for member in members if member is not None)
    return MembershipInfo(index, known) if len(known) == len(rows) else None


def _member(row: dict[str, Any]) -> MemberInfo | None:
    fields = {name: row.get(name) for name in ("id", "name", "host", "http_port", "peer_port", "native_port")}
    try:
        return MemberInfo(node_address(fields, "a member"), _text(row.get("role")) or "")
    except ConfigInvalid:
        return None


def _machine(raw: dict[str, Any]) -> MachineInfo:
    certificate, writes = _object(raw.get("certificate")), _object(raw.get("writes"))
    p99_ms, since_ms = _number(writes.get("p99_ms")), _count(writes.get("since_ms"))
    return MachineInfo(
        full_in_s=_number(raw.get("disk_full_in_s")),
        slow_writes=None if p99_ms is None or since_ms is None else (p99_ms, since_ms),
        certificate_ends_ms=_count(certificate.get("ends_ms")),
        certificate_fault=_text(certificate.get("fault")),
        tokens=tuple(
            TokenExpiry(name, ends_ms)
            for row in _rows(raw.get("tokens"))
            if (name := _text(row.get("name"))) and (ends_ms := _count(row.get("ends_ms"))) is not None
        ),
        backups=_backups(_object(raw.get("backup"))),
    )


def _backups(raw: dict[str, Any]) -> BackupInfo | None:
    directory, created_ms, age_max_ms = (
        _text(raw.get("dir")),
        _count(raw.get("created_ms")),
        _count(raw.get("age_max_ms")),
    )
    if directory is None or created_ms is None or age_max_ms is None:
        return None
    return BackupInfo(directory, created_ms, age_max_ms, _text(raw.get("fault")) or "")


def _times(process: dict[str, Any]) -> dict[str, tuple[int, ...]]:
    found = {}
    for name, told in _object(process.get("times")).items():
        counts = _object(told).get("counts")
        if isinstance(counts, list) and len(counts) == len(BOUNDS_US) + 1:
            found[name] = tuple(_count(count) or 0 for count in counts)
    return found


def _sum(*values: object) -> int | None:
    known = [count for value in values if (count := _count(value)) is not None]
    return sum(known) if known else None


def _object(value: object) -> dict[str, Any]:
    return value if isinstance(value, dict) else {}


def _list(value: object) -> list[Any]:
    return value[:PROCESSES_MAX] if isinstance(value, list) else []


def _text(value: object) -> str | None:
    """With a question mark for half a surrogate pair, which JSON may hold and UTF-8 may not."""
    if not isinstance(value, str) or not value:
        return None
    return value[:TEXT_CHARACTERS_MAX].encode(errors="replace").decode()


def _number(value: object) -> float | None:
    """A finite number that is not negative; JSON of Python may hold NaN and Infinity."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value < 1e18:
        return None
    return value


def _count(value: object) -> int | None:
    number = _number(value)
    return None if number is None else int(number)
