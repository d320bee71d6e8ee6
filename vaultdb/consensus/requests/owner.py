"""Owns the components that serve the api process: proposals, read indexes and admin requests."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from vaultdb.config import NodeConfig
from vaultdb.consensus.availability import Availability
from vaultdb.consensus.interfaces import DriverInterfaces
from vaultdb.consensus.members.administration import AdminRequests
from vaultdb.consensus.members.owner import Members
from vaultdb.consensus.peers.addresses import configured_members
from vaultdb.consensus.peers.roster import member_of
from vaultdb.consensus.persistence import Persistence
from vaultdb.consensus.requests.lease import LeasePublisher
from vaultdb.consensus.requests.log_time import LogTime, newest_command
from vaultdb.consensus.requests.proposer import Proposer
from vaultdb.consensus.requests.reads import PendingReads, ReadIndexService
from vaultdb.consensus.requests.replies import ApiReplies
from vaultdb.consensus.requests.router import ProposalRouter
from vaultdb.consensus.requests.write_latency import WriteLatencies
from vaultdb.consensus.timers import IterationTime
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Role, Snapshot, SoftState


class Requests:
    """The requests that this node's api process is waiting for, and those that followers have forwarded."""

    def __init__(
        self,
        node: NodeConfig,
        raft: RaftNode,
        interfaces: DriverInterfaces,
        members: Members,
        disk: Persistence,
        availability: Availability,
        *,
        time: IterationTime,
        members_document: Callable[[], dict[str, Any]],
        first_number: int,
    ) -> None:
        peers, settings, admission = interfaces.peers, node.config.api, members.admission
        self._availability = availability
        self.replies = ApiReplies(interfaces.api)
        self.write_latencies = WriteLatencies(interfaces.clock, settings.request_timeout_ms)
        self.router = ProposalRouter(
            node.id,
            raft,
            peers,
            self.replies,
            self.write_latencies,
            settings.leader_wait_ms,
            node.config.raft.queued_collect_ms,
        )
        log_time = LogTime(newest_command(disk.log, disk.log.base_index, raft.last_index))
        self.proposer = Proposer(
            raft, self.router, log_time, availability, disk.space, admission, time, interfaces.clock
        )
        pending_reads = PendingReads(settings.leader_wait_ms, node.config.raft.election_timeout_min_ms, first_number)
        self.reads = ReadIndexService(raft, self.replies, pending_reads, disk.behind_reason)
        self.lease = LeasePublisher(raft, admission, interfaces.lease, interfaces.write_set)
        self.administration = AdminRequests(
            node.id,
            raft,
            peers,
            self.replies,
            members_document,
            members.tracker.upgrade_status,
            {address.id: member_of(address) for address in configured_members(node)},
            members.keys.keys_in_file,
            members.connectivity,
            leader_wait_ms=settings.leader_wait_ms,
            request_timeout_ms=settings.request_timeout_ms,
            first_number=first_number,
        )

    @property
    def is_waiting(self) -> bool:
        """Whether a request is waiting for a leader or for its deadline."""
        return self.reads.has_work or len(self.router) > 0 or len(self.administration) > 0

    def tick(self, now_ns: int) -> None:
        """Refuse the writes and reads that have waited too long."""
        self.router.expire(now_ns, self._availability.unavailable_reason)
        self.reads.expire(now_ns, self._availability.unavailable_reason)

    def on_leadership(self, state: SoftState) -> None:
        leads = state.role is Role.LEADER
        self.proposer.leader_term = state.term if leads else 0
        self.proposer.wake()
        self.reads.leadership_changed()
        self.router.leadership_changed()
        if not leads:
            self.write_latencies.deposed()

    def on_snapshot(self, snapshot: Snapshot) -> None:
        """Forget what was known of the log, which `snapshot` has replaced."""
        self.proposer.log_time = LogTime()
        self.router.replaced(snapshot.index, snapshot.term)

    def on_applied(self, index: int, clock_ms: int, next_due_ms: int) -> None:
        """Record that storage has applied the log up to `index`, which may change when the next key expires."""
        self.router.already_applied(index)
        self.proposer.log_time.reported(index, clock_ms, next_due_ms)
        self.proposer.wake()

    def set_contended(self, is_contended: bool) -> None:
        """Record whether this process is short of CPU time."""
        self.router.group_commit.is_contended = is_contended
