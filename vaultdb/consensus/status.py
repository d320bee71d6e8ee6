"""Builds the consensus process's part of /status."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping
from typing import Any

from vaultdb.consensus.components import Components
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.storage_stream import StorageStream
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.runtime.loop_timer import LOOP_TIMER


def consensus_status(parts: Components) -> dict[str, Any]:
    """Return this process's part of /status."""
    members, disk, requests = parts.members, parts.disk, parts.requests
    counters = {
        "leader_changes_total": parts.leader_changes_total,
        "entries_proposed_total": requests.router.entries_total,
        "proposals_refused_total": requests.replies.refused_total,
        "proposals_resent_total": requests.router.resent_total,
        "lease_waits_total": parts.raft.lease_lapses,
        "proposals_waiting": len(requests.router),
        "reads_waiting": len(requests.reads),
        "unsent_answers_total": requests.replies.unsent_total,
        "inadmissible_items_total": members.admission.dropped_total,
    }
    disconnected_ms = {
        peer: (parts.time.now_ns - since_ns) // NS_PER_MS for peer, since_ns in members.disconnected_ns.items()
    }
    return _raft_status(parts.raft, disk.log, disk.storage) | {
        "elected_after_ms": None if (ticks := parts.raft.won_after_ticks) is None else ticks * parts.tick_ms,
        "read_lease": {
            "held": requests.lease.is_held,
            "holders": parts.raft.lease_holders,
            "lease_ms": parts.raft.lease_us // 1_000 or None,
        },
        "disk_free_bytes": disk.space.free_bytes,
        "disk_full": disk.space.is_full,
        "sync": disk.speed.stats(),
        "admitted": not members.admission.is_silenced,
        "notice": members.admission.notice,
        "lost_data": members.admission.has_lost_data,
        "awaited_founders": (awaited := parts.availability.awaited_founders),
        "lost_founders": sorted(members.admission.lost.intersection(awaited)),
        "foreign": members.admission.foreign(parts.time.now_ns),
        "address_faults": members.reachability.faults,
        "peers": _peers_of(
            parts.raft,
            parts.peers.connected,
            disconnected_ms,
            lambda peer: (
                parts.fitness.links.stats(peer, parts.time.now_ns) | {"fault": members.reachability.lasting_fault(peer)}
            ),
        ),
        "membership": parts.members_document(),
        "transfers": [*disk.snapshots.transfers(), *disk.snapshot_receiver.transfers()],
        "snapshot_failure": disk.snapshot_receiver.failure,
        "log_scrub": disk.scrub(),
        "archive": disk.archiver.status(),
        "times": requests.write_latencies.stats(),
        "loop": LOOP_TIMER.status(),
        "counters": counters | disk.snapshots.counters() | disk.snapshot_receiver.counters(),
    }


def _raft_status(raft: RaftNode, log: WriteAheadLog, storage: StorageStream) -> dict[str, Any]:
    return {
        "role": raft.role.value,
        "term": raft.term,
        "leader": raft.leader,
        "commit_index": raft.commit_index,
        "applied_index": storage.applied_index,
        "flushed_index": storage.flushed_index,
        "last_index": raft.last_index,
        "last_term": log.last_term,
        "stable_index": raft.stable_index,
        "log_base_index": log.base_index,
        "log_segments": log.segments,
        "log_bytes": log.size_bytes,
        "uncommitted_bytes": raft.uncommitted_bytes,
        "has_lease": raft.has_lease,
        "transferring": None if raft.transferring == NOBODY else raft.transferring,
    }


def _peers_of(
    raft: RaftNode,
    connected: Collection[NodeId],
    disconnected_ms: Mapping[NodeId, int],
    link: Callable[[NodeId], dict[str, Any]],
) -> list[dict[str, Any]]:
    """Return the status of each peer. `disconnected_ms` holds the time since each lost connection broke."""
    found = []
    for peer in raft.membership.nodes:
        if peer != raft.id:
            progress = raft.progress.get(peer)
            found.append(
                {
                    "id": peer,
                    "connected": peer in connected,
                    "disconnected_ms": disconnected_ms.get(peer),
                    **link(peer),
                    "match_index": None if progress is None else progress.match_index,
                    "state": None if progress is None else progress.state.value,
                }
            )
    return found
