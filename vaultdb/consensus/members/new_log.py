"""Creates logs that start with a membership: for the founders of a cluster, and for nodes restored from a backup."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from pathlib import Path

from vaultdb import limits
from vaultdb.config import NodeAddress
from vaultdb.consensus.log.wal import WriteAheadLog, random_log_id
from vaultdb.consensus.members.durable_positions import founders_notes
from vaultdb.consensus.members.founding import founding_membership
from vaultdb.consensus.peers.roster import Roster, member_of, render
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.versions import FIRST, Versions

BASE_TERM = 1
"""The Raft term at which a log restored from a backup begins. All restored nodes use it, so that their logs match."""


def create_log(
    directory: Path,
    cluster: str,
    node: NodeId,
    nodes: Sequence[NodeAddress],
    cluster_id: str,
    index: int,
    in_use: Versions = FIRST,
    *,
    learners: Collection[NodeId] = (),
    new_log_id: Callable[[], int] = random_log_id,
) -> None:
    """Durably create an empty log for `node` in `directory`, which must not contain a log yet. Raises IoFailed.

    The log begins after `index`, with `nodes` as the members of the cluster `cluster_id`. The nodes record the ids of
    each other's logs when they meet (admission.py). `in_use` holds the format versions that the restored state needs.
    """
    membership = restored_membership(nodes, cluster_id, in_use, learners)
    log = WriteAheadLog(directory, cluster, node, membership, new_log_id=new_log_id)
    try:
        _begin(log, Snapshot(index, BASE_TERM, membership), {node: log.log_id})
    finally:
        log.close()


def restored_membership(
    nodes: Sequence[NodeAddress], cluster_id: str, in_use: Versions = FIRST, learners: Collection[NodeId] = ()
) -> Membership:
    members = {address.id: member_of(address) for address in sorted(nodes, key=lambda address: address.id)}
    roster = Roster(cluster_id, max(members) + 1, members, (), in_use)
    return founding_membership(members, learners)._replace(context=render(roster))


def begin_log(log: WriteAheadLog, membership: Membership, founders: Mapping[NodeId, int] | None = None) -> None:
    """Durably write the first `membership` and the log ids of the `founders` to the blank `log`. Raises IoFailed.

    The caller must reopen the log afterwards.
    """
    _begin(log, Snapshot(0, 0, membership), founders or {})


def _begin(log: WriteAheadLog, base: Snapshot, founders: Mapping[NodeId, int]) -> None:
    tail, hard_state = log.tail(), HardState(base.term, NOBODY, base.index)
    try:
        log.written(tail.write(hard_state, (), limits.MIB, snapshot=base, notes=founders_notes(founders)))
    finally:
        tail.close()
