"""Builds the /status page from the status of the node's processes. Its only I/O is reading the supervisor's status
file.
"""

from __future__ import annotations

import json
from pathlib import Path

from vaultdb import __version__
from vaultdb.api.gateway.readiness import NotReady
from vaultdb.api.model.results import Fields, ProcessStatuses
from vaultdb.config import Config, NodeAddress, NodeConfig
from vaultdb.health.status_model import Status
from vaultdb.net import hosts


def compose(
    node: NodeConfig, statuses: ProcessStatuses, api: Fields, supervisor: Fields, unready: NotReady | None = None
) -> Fields:
    """Return the status page. Every field is always present, and is null if its value is unknown.

    `supervisor` is the content of the supervisor's status file. The field `degraded` lists the processes that did not
    reply. If both replied but the node is not ready, it contains "reads" instead. It also contains "disk" when the disk
    is full.
    """
    consensus, storage = statuses
    raft = consensus or {}
    stored = storage or {}
    leader_id = _leader_id(raft.get("leader"))
    members = _members(node, raft)
    unresponsive = [name for name, fields in statuses._asdict().items() if fields is None]
    fields = {
        "node": node.name,
        "id": node.id,
        "cluster": node.config.cluster.name,
        "version": __version__,
        "ready": unready is None,
        "not_ready_reason": None if unready is None else unready.reason,
        "not_ready_ms": None if unready is None else unready.for_ms,
        "role": raft.get("role"),
        "term": raft.get("term"),
        "commit_index": raft.get("commit_index"),
        "applied_index": stored.get("applied_index"),
        "revision": stored.get("revision"),
        "leader_id": leader_id,
        "me": _member(node.config, node.me),
        "leader": None if leader_id is None else members.get(leader_id),
        "followers": [member for member_id, member in members.items() if member_id != leader_id],
        "consensus": consensus,
        "storage": storage,
        "api": api,
        "processes": supervisor.get("processes", []),
        "starts": supervisor.get("starts"),
        "service": supervisor.get("service"),
        "exposure": node.config.exposure,
        "degraded": [
            *(unresponsive or ([] if unready is None else ["reads"])),
            *(["disk"] if raft.get("disk_full") else []),
        ],
    }
    return Status.from_json(fields).to_json()


def unready_reason(statuses: ProcessStatuses) -> str | None:
    """Return why linearizable reads must fail, if the status of the processes shows a reason, and otherwise None."""
    for name, fields in statuses._asdict().items():
        if fields is None:
            return f"the {name} process of this node is not responding"
    consensus = statuses.consensus or {}
    if consensus.get("notice"):
        return str(consensus["notice"])
    leader_id = _leader_id(consensus.get("leader"))
    if leader_id is None:
        return "no leader is known"
    if any(peer["id"] == leader_id and not peer["connected"] for peer in consensus.get("peers") or ()):
        return f"this node has no connection to the leader, node {leader_id}"
    return None


def _leader_id(leader_id: int | None) -> int | None:
    """Convert the negative id that consensus reports for an unknown leader to None."""
    return None if leader_id is None or leader_id < 0 else leader_id


def read_supervisor(path: Path) -> Fields:
    """Return the content of the supervisor's status file, or an empty dict if it cannot be read."""
    try:
        record = json.loads(path.read_bytes())
    except (OSError, ValueError):
        return {}
    return record if isinstance(record, dict) else {}


def rebuild_state(path: Path) -> str | None:
    """Return the state of the node's recovery from lost data, according to the supervisor's status file. It is None if
    no data was lost, "" during a rebuild, and otherwise the reason why the node is not rebuilt automatically.
    """
    for process in read_supervisor(path).get("processes", []):
        if process.get("name") == "rebuild":
            return str(process.get("last_words") or "")
    return None


def _members(node: NodeConfig, raft: Fields) -> dict[int, dict[str, str]]:
    """Return the cluster's members by id. They come from the log or, if consensus does not reply, from the
    configuration.
    """
    members = {address.id: _member(node.config, address) for address in node.config.nodes}
    rows = (raft.get("membership") or {}).get("members")
    if not rows:
        return members
    from_log = {row["id"]: _row(node.config, row) for row in rows if row["host"] is not None}
    return {row["id"]: member for row in rows if (member := from_log.get(row["id"]) or members.get(row["id"]))}


def _row(config: Config, row: Fields) -> dict[str, str]:
    address, http = (hosts.with_port(row["host"], row[port]) for port in ("peer_port", "http_port"))
    return {"id": row["name"], "address": address, "http": f"{config.security.http_scheme}://{http}"}


def _member(config: Config, address: NodeAddress) -> dict[str, str]:
    return {"id": address.name, "address": address.peer_address, "http": config.url_of(address)}
