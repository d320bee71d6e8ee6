"""Executes the archiver's requests for its lease and for the committed log.

The lease is an internal key with a TTL, whose value is the name of the active archiver. Another internal key holds the
cluster's id and the name of its timeline in the archive. A restored cluster has a new id, so it gets a new timeline.
"""

from __future__ import annotations

from typing import Protocol

from vaultdb import limits
from vaultdb.api.model.admin import MEMBERS_HERE, READ_LOG, ArchiverClaim
from vaultdb.api.model.node import KeyAccess, write
from vaultdb.api.model.results import Fields, ReadValues, WriteResult
from vaultdb.errors import Compacted, Unavailable
from vaultdb.kv import commands
from vaultdb.kv.commands import Compare, Op
from vaultdb.runtime.clock import wall_ms
from vaultdb.versions import COMMANDS_WITH_AUTHORS

_GET_TIMELINE: Op = (commands.GET, limits.TIMELINE_KEY)


class ArchiveSource(KeyAccess, Protocol):
    async def ask_consensus(self, operation: str, argument: object = None) -> Fields: ...

    async def probe(self, key: bytes) -> ReadValues: ...


async def claim(node: ArchiveSource, wanted: ArchiverClaim) -> Fields:
    """Take or renew the lease that lets one archiver at a time copy the log. Return the name of the lease's holder. If
    the caller holds the lease, also return the name under which the archive stores this cluster's history of writes
    (its "timeline").
    """
    key, owner = limits.ARCHIVER_KEY, wanted.owner.encode()
    take: Op = (commands.PUT, key, owner, limits.ARCHIVER_LEASE_MS, 0)
    expire = commands.ExpireOp(commands.EXPIRE, key, limits.ARCHIVER_LEASE_MS)  # this uses up no revision
    renew = expire if node.commands_in_use >= COMMANDS_WITH_AUTHORS else take
    result = await _if_true(node, _is_held_by(owner), renew, _GET_TIMELINE)
    if not result.succeeded and result.op_results[0] is None:
        result = await _if_true(node, Compare(key, commands.EXISTS, commands.EQUAL, False), take, _GET_TIMELINE)
    if result.succeeded:
        cluster_id, stored = await _cluster_id(node), result.op_results[1]
        timeline = _timeline_in(stored and stored[0], cluster_id)
        if timeline not in (None, wanted.abandon):
            return {"owner": wanted.owner, "timeline": timeline}
        begin: Op = (commands.PUT, limits.TIMELINE_KEY, f"{cluster_id} {wanted.timeline}".encode())
        if (result := await _if_true(node, _is_held_by(owner), begin)).succeeded:
            return {"owner": wanted.owner, "timeline": wanted.timeline}
    holder = result.op_results[0]
    return {"owner": holder and holder[0].decode(), "timeline": None}


async def release(node: ArchiveSource, owner: str) -> Fields:
    result = await _if_true(node, _is_held_by(owner.encode()), (commands.DELETE, limits.ARCHIVER_KEY))
    return {"released": result.succeeded}


async def read_log(node: ArchiveSource, after: int | None) -> Fields:
    """Return the first few log entries after the index `after`, together with the current time and this node's applied
    index. The applied index covers every write that was acknowledged before the returned time, and no returned entry
    has a higher index. Raises Compacted if this node no longer has the entries.
    """
    time_ms = wall_ms()
    state = await node.probe(limits.TIMELINE_KEY)
    first = state.applied_index if after is None else after
    found = await node.ask_consensus(READ_LOG, (first, state.applied_index))
    cluster_id = await _cluster_id(node)
    if found["entries"] is None:
        raise Compacted(f"this node no longer has the log entry {first + 1}")
    return {
        "entries": found["entries"],
        "cluster_id": cluster_id,
        "timeline": _timeline_in(state.result().value, cluster_id),
        "index": state.applied_index,
        "revision": state.revision,
        "time_ms": time_ms,
    }


async def _if_true(node: KeyAccess, condition: Compare, *operations: Op) -> WriteResult:
    """Execute `operations` if the condition holds, and otherwise read the key that names the active archiver."""
    return await write(node, commands.unchecked_txn([condition], [*operations], [(commands.GET, limits.ARCHIVER_KEY)]))


def _is_held_by(owner: bytes) -> Compare:
    return Compare(limits.ARCHIVER_KEY, commands.VALUE, commands.EQUAL, owner)


async def _cluster_id(node: ArchiveSource) -> str:
    cluster_id = (await node.ask_consensus(MEMBERS_HERE)).get("cluster_id")
    if not cluster_id:
        raise Unavailable("the cluster has no id yet")
    return str(cluster_id)


def _timeline_in(value: bytes | None, cluster_id: str) -> str | None:
    """Return the timeline name stored in a value of TIMELINE_KEY. The name identifies the cluster's history of writes
    in the archive. Return None if there is no value, or if it was written by another cluster, from whose backup this
    cluster was restored.
    """
    stored_id, _, timeline = (value or b"").decode().partition(" ")
    return timeline if value and stored_id == cluster_id else None
