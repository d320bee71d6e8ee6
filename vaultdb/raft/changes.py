"""When a leader may change the membership, and to what (thesis §4.1-§4.3, and its erratum on single-server changes)."""

from __future__ import annotations

from collections.abc import Sequence

from vaultdb.errors import ChangeNotYet, ChangeRefused
from vaultdb.raft import membership
from vaultdb.raft.log import RaftLog
from vaultdb.raft.membership import Change, Membership
from vaultdb.raft.messages import NodeId
from vaultdb.raft.progress import ProgressState
from vaultdb.raft.quorum import has_quorum
from vaultdb.raft.replication import Replication


def check_may_begin(log: RaftLog, replication: Replication) -> None:
    """Raise ChangeNotYet if another change is uncommitted, or if the leader has not committed an entry of its term.

    Without these rules, two leaders could each make a change that the other does not know of, and end up with disjoint
    majorities.
    """
    if not replication.has_term_commit:
        raise ChangeNotYet("cannot change the membership yet, because the leader was only just elected; try again")
    if log.membership_index > log.commit_index:
        raise ChangeNotYet(
            f"the previous membership change, at log index {log.membership_index}, is not committed yet; try again"
        )


def target(
    current: Membership, changes: Sequence[Change], context: str | None, *, joint: bool | None, auto_leave: bool
) -> Membership:
    """Return the membership that results from `changes`. Raises ChangeRefused.

    It is joint if `joint` is true, or if `joint` is None and more than one voter changes.
    """
    if joint is None:
        joint = membership.voters_changed(current, changes) > 1
    if joint:
        changed = membership.enter_joint(current, changes, auto_leave=auto_leave)
    else:
        changed = membership.simple(current, changes)
    return changed if context is None else changed._replace(context=context)


def check_safe(wanted: Membership, log: RaftLog, replication: Replication, lag_max: int) -> None:
    """Raise ChangeRefused if a new voter has not caught up (§4.2.1), or if no quorum of `wanted` is alive.

    Without a quorum, neither the change nor anything after it could be committed.
    """
    current = log.membership
    for node in wanted.voters:
        if not current.is_voter(node):
            _check_caught_up(node, log, replication, lag_max)
    if not has_quorum(wanted.voter_sets, replication.alive):
        silent = ", ".join(f"node {node}" for node in sorted({*wanted.voters, *wanted.outgoing} - replication.alive))
        raise ChangeNotYet(f"there would be no quorum after this change, because the leader cannot reach {silent}")


def _check_caught_up(node: NodeId, log: RaftLog, replication: Replication, lag_max: int) -> None:
    progress = replication.progress.get(node) if node in log.membership.learners else None
    if progress is None:
        raise ChangeRefused(f"node {node} is not a learner; add it as a learner, and promote it when it has caught up")
    if not progress.is_alive:
        raise ChangeNotYet(f"node {node} is not responding to the leader; check that it is running")
    lag = log.last_index - progress.match_index
    knows_itself = progress.match_index >= log.membership_index
    if progress.state is not ProgressState.REPLICATE or lag > lag_max or not knows_itself:
        raise ChangeNotYet(
            f"node {node} has not caught up with the leader ({lag} log entries behind); try promoting it again later"
        )
