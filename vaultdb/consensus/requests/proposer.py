"""Decides what happens to the waiting proposals, and when the leader appends its next entry."""

from __future__ import annotations

from collections.abc import Callable

from vaultdb.consensus.availability import Availability
from vaultdb.consensus.disk_space import DiskSpaceMonitor
from vaultdb.consensus.members.admission import Admission
from vaultdb.consensus.requests.log_time import LogTime
from vaultdb.consensus.requests.router import EntryTime, ProposalRouter
from vaultdb.consensus.requests.time_of_day import TimeOfDay
from vaultdb.consensus.timers import NEVER, IterationTime
from vaultdb.raft.messages import NOBODY
from vaultdb.raft.node import RaftNode


class Proposer:
    """Chooses the router's action according to the state of the node, and gives new entries their timestamps."""

    def __init__(
        self,
        raft: RaftNode,
        router: ProposalRouter,
        log_time: LogTime,
        availability: Availability,
        disk_space: DiskSpaceMonitor,
        admission: Admission,
        time: IterationTime,
        clock: Callable[[], int],
    ) -> None:
        self._raft = raft
        self._router = router
        self._availability = availability
        self._disk_space = disk_space
        self._admission = admission
        self._time = time
        self._clock = clock
        self._time_of_day = TimeOfDay()
        self._may_append = False
        self._entries_before = 0
        self.log_time = log_time
        self.leader_term = 0
        """The term that this node leads according to the last Ready, or 0."""
        self.due_ns = 0
        """The `boot_ns` at which `route` must be called even if no input arrives."""

    def wake(self) -> None:
        """Have `route` called in this or the next iteration, after an event that may have made an entry due."""
        self.due_ns = 0

    def route(self) -> None:
        """Propose, forward, hold or refuse the waiting proposals. Call `schedule` at the end of the same iteration."""
        router, disk_space, time = self._router, self._disk_space, self._time
        self._may_append, self._entries_before, self.due_ns = False, router.entries_total, NEVER
        self.log_time.update(time.boot_ns, time.wall_ms)
        router.drop_collection_if_deposed()
        leads_quorum = self._availability.leads_quorum
        if self._raft.transferring != NOBODY:
            router.hold()
            if disk_space.is_full:
                router.refuse_local(disk_space.refusal())
        elif disk_space.is_full or (leads_quorum and disk_space.lacks_quorum(self._raft.membership.voter_sets)):
            router.refuse(disk_space.refusal())
        elif leads_quorum and (not self.log_time.is_known or router.may_have_to_resend or self._admission.is_founding):
            router.hold()
        elif leads_quorum:
            self._may_append = self._propose(time.boot_ns)
            return
        elif self._availability.reaches_leader:
            router.forward(time.now_ns)
        else:
            router.wait()
        self.append_collection()

    def schedule(self) -> None:
        """Set `due_ns`, after the entries that `route` has appended were sent and written."""
        router = self._router
        if router.entries_total > self._entries_before:
            router.group_commit.record_duration(self._clock() - self._time.now_ns)
        if self._may_append:
            due_ns = router.collects_until_ns or router.group_commit.wakes_at_ns or self.log_time.due_ns()
            if due_ns is not None:
                self.due_ns = min(self.due_ns, due_ns)

    def append_collection(self) -> None:
        """Append the collected asynchronous writes ahead of time, because this leader may be unable to do so later."""
        self._router.drop_collection_if_deposed()
        if self._router.collects_until_ns is not None:
            time = self._entry_time()
            self._router.append_collection(time)
            self._time_of_day.record(self._raft.term, time.behind_ms)

    def _propose(self, boot_ns: int) -> bool:
        """Append the waiting proposals to the log.

        If none are waiting but keys are due to expire, append an empty entry, whose timestamp expires them. Return
        False only if the Raft core refuses that empty entry.
        """
        # If this node has only just been elected, the clock has not yet seen the entries that it got as a follower.
        if self.leader_term != self._raft.term:
            self.log_time.appended(self._raft.unwritten, self._raft.term, boot_ns)
        if self._router.collect(boot_ns) or self._router.waits_for_more(boot_ns):
            return True
        term, time, due_ns = self._raft.term, self._entry_time(), self.log_time.due_ns()
        if self._router.propose(time):
            self._time_of_day.record(term, time.behind_ms)
            return True
        if due_ns is None or boot_ns < due_ns:
            return True
        index = self._router.propose_empty(time)
        if index is not None:
            self._time_of_day.record(term, time.behind_ms)
            self.log_time.marked(index)
        return index is not None

    def _entry_time(self) -> EntryTime:
        stamp_ms = self.log_time.now_ms(self._time.boot_ns)
        behind_ms = self._time_of_day.behind_ms(self._admission.in_use, self._raft.term, stamp_ms, self._time.wall_ms)
        return EntryTime(self._time.boot_ns, stamp_ms, behind_ms)
