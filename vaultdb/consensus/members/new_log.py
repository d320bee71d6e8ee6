"""Logs that begin with members: of a founder, and of a node that is made from a state and not from its history."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path

from vaultdb import limits
from vaultdb.config import NodeAddress
from vaultdb.consensus.log.wal import WriteAheadLog, random_log_id
from vaultdb.consensus.peers.roster import Roster, member_of, render
from vaultdb.raft.membership import Membership
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.state import HardState, Snapshot
from vaultdb.versions import FIRST, Versions

BASE_TERM = 1
"""The term of the base: the same for every node that is made from this state, so that their logs match there."""


def create_log(
    directory: Path,
    cluster: str,
    node: NodeId,
    voters: Sequence[NodeAddress],
    cluster_id: str,
    index: int,
    in_use: Versions = FIRST,
    *,
    new_log_id: Callable[[], int] = random_log_id,
) -> None:
    """Make the log of `node` in `directory`, which must hold none: durable, and without an entry.

    It begins after `index`, where `voters` are the members of the cluster `cluster_id`, none of whom has been heard
    yet. `in_use`: the formats that the state needs. Raises IoFailed.
    """
    members = {address.id: member_of(address) for address in sorted(voters, key=lambda address: address.id)}
    roster = Roster(cluster_id, max(members) + 1, members, (), in_use)
    membership = Membership(tuple(members), context=render(roster))
    log = WriteAheadLog(directory, cluster, node, membership, new_log_id=new_log_id)
    try:
        _begin(log, Snapshot(index, BASE_TERM, membership))
    finally:
        log.close()


def begin_log(log: WriteAheadLog, membership: Membership) -> None:
    """`log`, which is blank, is that of a founder from now on: durable. It is to be closed, and opened again. Raises
    IoFailed.
    """
    _begin(log, Snapshot(0, 0, membership))


def _begin(log: WriteAheadLog, base: Snapshot) -> None:
    tail = log.tail()
    try:
        log.written(tail.write(HardState(base.term, NOBODY, base.index), (), limits.MIB, snapshot=base))
    finally:
        tail.close()
