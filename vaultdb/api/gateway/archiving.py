"""Executes the archiver's requests for its lease and for the committed log.

An internal key holds the name of the active archiver, and is bound to a lease. Internal keys are over 4 KB long, so a
renewal names only the lease, which keeps the log of an idle cluster small. Another internal key holds the cluster's id
and the name of its timeline in the archive. A restored cluster has a new id, so it gets a new timeline.
"""

from __future__ import annotations

import contextlib
import secrets
from typing import Protocol

from vaultdb import limits
from vaultdb.api.model import admin_replies
from vaultdb.api.model.admin import MEMBERS_HERE, READ_LOG, ArchiverClaim
from vaultdb.api.model.node import KeyAccess, write
from vaultdb.api.model.results import Fields, ReadValues, WriteResult
from vaultdb.errors import Compacted, LeaseNotFound, TooMany, Unavailable
from vaultdb.kv import commands
from vaultdb.kv.commands import Compare, Op
from vaultdb.runtime.clock import wall_ms


class ArchiveSource(KeyAccess, Protocol):
    async def ask_consensus(self, operation: str, argument: object = None) -> Fields: ...

    async def probe(self, key: bytes) -> ReadValues: ...


async def claim(node: ArchiveSource, wanted: ArchiverClaim) -> admin_replies.Archiver:
    """Take or renew the lease that lets one archiver at a time copy the log. Return the name of the lease's holder. If
    the caller holds the lease, also return the name under which the archive stores this cluster's history of writes
    (its "timeline").
    """
    owner = wanted.owner.encode()
    if (holder := await _take_or_renew(node, owner)) == owner:
        cluster_id = await _cluster_id(node)
        stored = (await node.probe(limits.TIMELINE_KEY)).result().value
        timeline = _timeline_in(stored, cluster_id)
        if timeline not in (None, wanted.abandon):
            return {"owner": wanted.owner, "timeline": timeline}
        begin: list[Op] = [(commands.PUT, limits.TIMELINE_KEY, f"{cluster_id} {wanted.timeline}".encode())]
        if stored:
            begin.append((commands.PUT, limits.PARENT_TIMELINE_KEY, stored))
        if (result := await _if_true(node, _is_held_by(owner), *begin)).succeeded:
            return {"owner": wanted.owner, "timeline": wanted.timeline}
        holder = _holder_in(result)
    return {"owner": None if holder is None else holder.decode(), "timeline": None}


async def _take_or_renew(node: ArchiveSource, owner: bytes) -> bytes | None:
    """Return the holder of the lease afterwards. Nothing is written while another archiver holds it."""
    key = limits.ARCHIVER_KEY
    held = (await node.probe(key)).result()
    if held.value not in (None, owner):
        return held.value
    if held.lease:
        with contextlib.suppress(LeaseNotFound):
            await write(node, commands.lease_keep(held.lease))
            return owner
        return None
    lease = 1 + secrets.randbits(62)
    take: Op = (commands.PUT, key, owner, 0, lease)
    try:
        await write(node, commands.lease_grant(lease, limits.ARCHIVER_LEASE_MS))
    except TooMany:  # Clients hold all leases, so the key gets a TTL instead.
        take = (commands.PUT, key, owner, limits.ARCHIVER_LEASE_MS, 0)
    is_unchanged = _is_held_by(owner) if held.value else Compare(key, commands.EXISTS, commands.EQUAL, False)
    result = await _if_true(node, is_unchanged, take)
    return owner if result.succeeded else _holder_in(result)


def _holder_in(failed: WriteResult) -> bytes | None:
    """Return the name of the active archiver from the result of an `_if_true` whose condition did not hold."""
    found = failed.op_results[0]
    return None if found is None else bytes(found[0])


async def release(node: ArchiveSource, owner: str) -> admin_replies.Released:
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
        raise Compacted(f"cannot archive log entry {first + 1}, because the node has already discarded it")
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
        raise Unavailable(
            "cannot archive the cluster, because it has no id yet; try again once it has elected a leader"
        )
    return str(cluster_id)


def _timeline_in(value: bytes | None, cluster_id: str) -> str | None:
    """Return the timeline name stored in a value of TIMELINE_KEY. The name identifies the cluster's history of writes
    in the archive. Return None if there is no value, or if it was written by another cluster, from whose backup this
    cluster was restored.
    """
    stored_id, _, timeline = (value or b"").decode().partition(" ")
    return timeline if value and stored_id == cluster_id else None
