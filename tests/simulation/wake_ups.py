"""Checks that a consensus process misses no wake-up.

The process looks at a component only if a flag or a timer says so. After each iteration, this module looks at all of
them. A heartbeat would hide most of these faults from the liveness checks.
"""

from __future__ import annotations

from tests.simulation.checkers import Violation
from vaultdb.consensus.driver import Driver
from vaultdb.consensus.timers import NEVER
from vaultdb.raft.messages import Message


def check_wake_ups(driver: Driver) -> None:
    if missed := _missed_by_the_driver(driver) or _missed_by_the_core(driver):
        raise Violation(f"n{driver.parts.raft.id} sleeps although {missed}")


def _missed_by_the_driver(driver: Driver) -> str | None:
    parts = driver.parts
    if not driver.housekeeping.is_waiting and (
        len(parts.requests.router) or len(parts.requests.reads) or len(parts.requests.administration)
    ):
        return "a request must time out"
    if not parts.requests.reads.has_work and not parts.requests.reads._pending.is_idle:
        return "a read needs an index"
    if parts.members.admission.membership is not parts.raft.membership:
        return "the members have changed"
    if (
        parts.requests.proposer._may_append
        and (parts.requests.proposer.log_time.due_ns() or NEVER) < driver.wakes_at_ns == NEVER
    ):
        return "a key must expire"
    return None


def _missed_by_the_core(driver: Driver) -> str | None:
    raft = driver.parts.raft
    protocol = raft._protocol
    if raft.has_ready():  # A message could not be sent, and is retried in the next iteration.
        return None
    if (protocol.term, protocol.vote) != raft._given_vote or protocol.soft_state != raft._given_soft:
        return "its vote or its role has changed"
    if protocol.replication is None:
        return None
    if raft.owes_commit and driver.wakes_at_ns == NEVER:
        return "a follower lacks the commit index"
    unsent: list[Message] = []
    protocol.replication.send_appends(unsent)
    return f"it could send {unsent[0]}" if unsent else None
