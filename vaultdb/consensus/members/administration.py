"""Routes admin requests about the members from any node's api process to the leader, and the replies back.

    members_here   answered by this node
    members        answered by the leader
    change         made by the leader; answered once it is committed and the membership is not joint
    transfer       made by the leader; answered once another node leads. It first suspends leader priorities
    versions       answered by this node: the formats in use, and the obstacles to newer ones (upgrade.py)
    upgrade        refused by this node, or made by the leader; answered like a change

A request waits here until a leader is known, and is then forwarded (ADMIN). It is resent every second and after a
change of leader, marked as a retry, for which "already done" is not an error. A change is also answered when this
node's own log shows its effect, so the reply does not depend on the leader, which may have removed itself.

A change or transfer that was sent and passes the api's deadline is dropped without a reply, because its outcome is
unknown. So is, immediately, a retry that would add a node under an id that was assigned before: it may have succeeded,
and the node may have been removed since.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import count
from typing import Any, NamedTuple

from vaultdb.consensus.interfaces import Peers
from vaultdb.consensus.members import changes
from vaultdb.consensus.members.changes import PlannedChange
from vaultdb.consensus.members.connectivity import Connectivity
from vaultdb.consensus.members.upgrade import UpgradeStatus
from vaultdb.consensus.peers.format import Admin, AdminAnswer
from vaultdb.consensus.peers.roster import Roster, RosterMember, render
from vaultdb.consensus.requests.replies import ApiReplies
from vaultdb.errors import REJECTIONS, BadRequest, Busy, ChangeNotYet, ChangeRefused, Rejected, Unavailable
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role
from vaultdb.runtime.clock import NS_PER_MS, NS_PER_S
from vaultdb.wire import ipc

MEMBERS_HERE = "members_here"
MEMBERS = "members"
CHANGE = "change"
TRANSFER = "transfer"
VERSIONS = "versions"
UPGRADE = "upgrade"

REQUESTS_MAX = 64
_RESEND_NS = NS_PER_S


@dataclass(slots=True)
class PendingAdminRequest:
    """An admin request that awaits its reply.

    `origin` is the id of the node that received the request from a client. The pair (`origin`, `number`) identifies the
    request in the cluster. `batch` identifies it to the api process, and is set on the `origin` node only.
    """

    origin: NodeId
    number: int
    operation: str
    argument: Any
    deadline_ns: int
    refuse_at_ns: int
    """The request is refused if no leader has received it by this time."""
    batch: tuple[int, int] | None = None
    is_retry: bool = False
    """Whether the request was sent to a leader before, and so may have been executed already."""
    term: int = 0
    """The term in which the request was last given to a leader (possibly this node), or 0 if no leader has had it."""
    leader: NodeId = NOBODY
    resend_at_ns: int = 0
    has_paused: bool = False
    """Whether leader priorities have been suspended for this transfer."""


class LeadershipView(NamedTuple):
    """What this node currently knows about the leader, together with the member list (`roster`) of the newest
    membership.
    """

    roster: Roster
    leads: bool
    """Whether this node leads a quorum and has committed an entry of its term."""
    reaches_leader: bool
    """Whether this node is connected to a leader that accepts its messages."""
    unavailable_reason: Callable[[], str]
    """Returns the error message for a request that no leader could take."""


class AdminRequests:
    """Tracks the admin requests of this node's api until they are answered, and those of followers while it leads."""

    def __init__(
        self,
        me: NodeId,
        raft: RaftNode,
        peers: Peers,
        replies: ApiReplies,
        document: Callable[[], dict[str, Any]],
        upgrade_status: Callable[[], UpgradeStatus],
        listed: Mapping[NodeId, RosterMember],
        keys_of: Callable[[str], Sequence[str]],
        connectivity: Connectivity,
        *,
        leader_wait_ms: int,
        request_timeout_ms: int,
        first_number: int,
    ) -> None:
        """Create an empty table of requests.

        `document` returns the response for /cluster/members, and `upgrade_status` the state of the format versions.
        `listed` holds the members in the configuration. `keys_of` returns the public keys that this node's key file has
        for a name. `first_number` should be random, so that replies meant for an earlier process match no request.
        """
        self._id = me
        self._raft = raft
        self._peers = peers
        self._replies = replies
        self._document = document
        self._upgrade_status = upgrade_status
        self._listed = listed
        self._keys_of = keys_of
        self._connectivity = connectivity
        self._wait_ns = leader_wait_ms * NS_PER_MS
        self._timeout_ns = request_timeout_ms * NS_PER_MS
        self._numbers = count(first_number)
        self._requests: dict[tuple[NodeId, int], PendingAdminRequest] = {}

    def __len__(self) -> int:
        return len(self._requests)

    # Input.

    def add(self, instance_id: int, batch: int, deadline_ns: int, operation: str, argument: Any, now_ns: int) -> None:
        """Handle `ipc.Admin` from the api. Raises BadRequest for an unknown operation."""
        if operation == MEMBERS_HERE:
            self._replies.send(ipc.Document(instance_id, batch, self._document()))
        elif operation == VERSIONS:
            self._replies.send(ipc.Document(instance_id, batch, self._upgrade_status().document()))
        elif operation not in (MEMBERS, CHANGE, TRANSFER, UPGRADE):
            raise BadRequest(f"unknown membership operation {operation!r}")
        elif operation == UPGRADE and (upgrade_status := self._upgrade_status()).obstacles:
            self._replies.refuse(
                instance_id, batch, _not_yet(upgrade_status)
            )  # a leader of the first release has no upgrade
        elif len(self._requests) >= REQUESTS_MAX:
            self._replies.refuse(instance_id, batch, _too_many())
        else:
            number, refuse_at_ns = next(self._numbers), min(deadline_ns, now_ns + self._wait_ns)
            self._requests[self._id, number] = PendingAdminRequest(
                self._id, number, operation, argument, deadline_ns, refuse_at_ns, (instance_id, batch)
            )

    def on_request(self, src: NodeId, message: Admin, now_ns: int) -> None:
        """Handle a request from a follower. If this node does not lead, drop it; the follower will retry with the
        leader.
        """
        if self._raft.role is not Role.LEADER or (src, message.request) in self._requests:
            return
        request = PendingAdminRequest(
            src, message.request, message.operation, message.argument, now_ns + self._timeout_ns, now_ns + self._wait_ns
        )
        request.is_retry = message.is_retry
        if len(self._requests) >= REQUESTS_MAX:
            self._refuse(request, _too_many())
        else:
            self._requests[src, message.request] = request

    def on_answer(self, answer: AdminAnswer) -> None:
        request = self._requests.get((self._id, answer.request))
        if request is None:
            return
        if answer.ok:
            self._complete(request, answer.answer)
        else:
            match answer.answer:
                case [str(code), str(message)]:
                    self._refuse(request, REJECTIONS.get(code, Unavailable)(message))

    # One iteration of the loop.

    def update(self, now_ns: int, view: LeadershipView) -> None:
        raft = self._raft
        # Answer finished requests first, because a request that starts below may undo their effect and hide it.
        waiting = [r for r in [*self._requests.values()] if not self._complete_if_applied(r, view.roster)]
        for request in waiting:
            is_local, is_query = request.origin == self._id, request.operation == MEMBERS
            if now_ns >= request.deadline_ns or (raft.role is not Role.LEADER and not is_local):
                del self._requests[request.origin, request.number]
            elif view.leads:
                self._execute(request, view, now_ns)
            elif is_local and now_ns >= request.refuse_at_ns and (is_query or not request.term):
                self._refuse(request, Unavailable(view.unavailable_reason()))
            elif view.reaches_leader:
                self._forward(request, now_ns)

    def _complete_if_applied(self, request: PendingAdminRequest, roster: Roster) -> bool:
        """Answer `request` if this node can already see its outcome, and return whether it was answered.

        This works even if the leader that executed the request is gone.
        """
        raft = self._raft
        is_settled = raft.is_membership_committed and not raft.membership.is_joint
        if request.operation == UPGRADE:
            upgrade_status = self._upgrade_status()
            if is_settled and upgrade_status.newest == upgrade_status.in_use:
                self._complete(request, upgrade_status.document())
                return True
        elif request.operation == CHANGE:
            was_proposed_here = request.term > 0 and request.leader == self._id
            may_have_run = was_proposed_here or request.is_retry or 0 < request.term < raft.term
            if may_have_run and is_settled and changes.is_in_effect(request.argument, raft.membership, roster):
                self._complete(request, self._document())
                return True
        elif request.operation == TRANSFER and 0 < request.term < raft.term and raft.leader != NOBODY:
            if raft.leader == request.argument or (request.argument == NOBODY and raft.leader != request.leader):
                self._complete(request, {"leader": raft.leader, "term": raft.term})
            else:
                self._refuse(
                    request,
                    ChangeRefused(f"the leadership transfer failed: node {raft.leader} was elected instead; try again"),
                )
            return True
        return False

    def _forward(self, request: PendingAdminRequest, now_ns: int) -> None:
        if request.term == self._raft.term and now_ns < request.resend_at_ns:
            return
        self._peers.send(
            self._raft.leader, Admin(request.number, request.operation, request.argument, request.term > 0)
        )
        self._mark_sent(request, now_ns)

    def _mark_sent(self, request: PendingAdminRequest, now_ns: int) -> None:
        request.is_retry = request.is_retry or request.term > 0
        request.term, request.leader, request.resend_at_ns = self._raft.term, self._raft.leader, now_ns + _RESEND_NS

    def _execute(self, request: PendingAdminRequest, view: LeadershipView, now_ns: int) -> None:
        try:
            if request.operation == MEMBERS:
                self._complete(request, self._document())
            elif request.operation in (CHANGE, UPGRADE):
                self._change(request, view, now_ns)
            elif request.operation == TRANSFER:
                self._transfer(request, view.roster, now_ns)
            else:
                raise BadRequest(f"unknown membership operation {request.operation!r}")
        except Rejected as error:
            refuse_at_ns = request.refuse_at_ns
            if self._connectivity.broken:
                # The links of a node that has just joined or moved come up only with the next attempt to connect.
                refuse_at_ns = (refuse_at_ns + request.deadline_ns) // 2
            if not isinstance(error, ChangeNotYet) or now_ns >= refuse_at_ns:
                self._refuse(request, error)

    def _change(self, request: PendingAdminRequest, view: LeadershipView, now_ns: int) -> None:
        """Propose the membership change or upgrade, once earlier changes are complete."""
        raft = self._raft
        in_progress = not raft.is_membership_committed or raft.membership.is_joint
        if in_progress and request.term == raft.term and request.leader == self._id:
            return  # the change in progress may be this one, so wait for its outcome
        if in_progress or raft.transferring != NOBODY:
            if now_ns >= request.refuse_at_ns:
                what = "another membership change" if in_progress else "a leadership transfer"
                raise ChangeRefused(f"{what} is in progress; try again when it has finished")
            return
        if (request.is_retry or request.term) and changes.reuses_node_id(request.argument, view.roster):
            # It may have been executed and then undone. The node's log id would be retired, so it could never take
            # part.
            del self._requests[request.origin, request.number]
            return
        planned = self._plan(request, view.roster)
        self._connectivity.check_change(planned.changes)
        raft.propose_membership(planned.changes, context=render(planned.roster))
        self._mark_sent(request, now_ns)

    def _plan(self, request: PendingAdminRequest, roster: Roster) -> PlannedChange:
        """Return the membership change that `request` asks for. Raises Rejected."""
        if request.operation == CHANGE:
            return changes.plan(request.argument, self._raft.membership, roster, self._listed, self._keys_of)
        upgrade_status = self._upgrade_status()
        if upgrade_status.obstacles:
            raise _not_yet(upgrade_status)
        return PlannedChange([], roster._replace(versions=upgrade_status.newest))

    def _transfer(self, request: PendingAdminRequest, roster: Roster, now_ns: int) -> None:
        raft, target = self._raft, request.argument
        if type(target) is not int:
            raise BadRequest("the target of a leadership transfer must be a node id")
        is_new = request.term != raft.term or request.leader != self._id
        if is_new:
            self._connectivity.check_transfer(target)
        if roster.has_priorities and not self._pause_priorities(request, roster):
            return
        if target == self._id:
            self._complete(request, {"leader": self._id, "term": raft.term})
        elif is_new:
            raft.transfer_leadership(target)
            self._mark_sent(request, now_ns)
        elif raft.transferring == NOBODY:
            raise Unavailable(f"the leadership transfer timed out; node {self._id} is still the leader")

    def _pause_priorities(self, request: PendingAdminRequest, roster: Roster) -> bool:
        """Record in the log that the next leader must not hand leadership back. Return whether to go on."""
        raft = self._raft
        if not raft.is_membership_committed or raft.membership.is_joint:
            return False
        targets = [node for node in raft.membership.voters if node == self._id or raft.progress[node].is_alive]
        has_target = request.argument == NOBODY or request.argument in targets
        if request.has_paused or raft.transferring != NOBODY or not has_target:
            return True
        raft.propose_membership([], context=render(roster._replace(priority_pause=raft.last_index + 1)))
        request.has_paused = True
        return False

    # Replies.

    def _complete(self, request: PendingAdminRequest, document: Any) -> None:
        self._requests.pop((request.origin, request.number), None)
        if request.batch is not None:
            self._replies.send(ipc.Document(*request.batch, document))
        else:
            self._peers.send(request.origin, AdminAnswer(request.number, True, document))

    def _refuse(self, request: PendingAdminRequest, error: Rejected) -> None:
        self._requests.pop((request.origin, request.number), None)
        if request.batch is not None:
            self._replies.refuse(*request.batch, error)
        else:
            self._peers.send(request.origin, AdminAnswer(request.number, False, [error.code, str(error)]))


def _too_many() -> Busy:
    return Busy(f"too many membership requests are waiting (the limit is {REQUESTS_MAX}); try again later")


def _not_yet(upgrade_status: UpgradeStatus) -> ChangeRefused:
    return ChangeRefused("the cluster cannot be upgraded yet: " + "; ".join(upgrade_status.obstacles))
