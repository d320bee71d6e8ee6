"""Bugs known from real systems, which are planted in the real code. The simulation must find each of them.

This shows that the checkers are able to fail. Each bug lists the number of seeds within which it must be found, and the
expected failure message. The bugs are patched in at run time, so the production code contains no hooks for them.
"""

from tests.simulation.bugs import (
    disk_loss,
    lease_lengths,
    lease_rules,
    log,
    log_time,
    members,
    proposals,
    queued_writes,
    read_leases,
    read_path,
    reads,
    transactions,
    wake_ups,
)

__all__ = [
    "disk_loss",
    "lease_lengths",
    "lease_rules",
    "log",
    "log_time",
    "members",
    "proposals",
    "queued_writes",
    "read_leases",
    "read_path",
    "reads",
    "transactions",
    "wake_ups",
]
