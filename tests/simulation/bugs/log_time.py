"""Planted bugs in log time, the timestamps that the leader puts in entries."""

from __future__ import annotations

from collections.abc import Sequence

from tests.simulation.bugs.planting import Patches, bug
from vaultdb.consensus.driver import Driver
from vaultdb.consensus.requests.log_time import LogTime
from vaultdb.raft.messages import Entry

EARLY = r"log time moves by"


@bug(seeds=20, symptom=EARLY)
def stamps_are_the_leaders_wall_clock(patches: Patches) -> None:
    original = Driver.run_once

    def turn(self: Driver, now_ns: int, wall_ms: int, boot_ns: int) -> None:
        if self.parts.requests.proposer.log_time.is_known:
            self.parts.requests.proposer.log_time._base = wall_ms, boot_ns
        original(self, now_ns, wall_ms, boot_ns)

    patches.setattr(Driver, "run_once", turn)


@bug(seeds=200, symptom=EARLY)
def log_time_counts_from_what_storage_reports(patches: Patches) -> None:
    """Log time ignores entries that are appended but not yet applied, which may have arrived with a longer delay."""
    original = LogTime.appended

    def appended(self: LogTime, entries: Sequence[Entry], leader_term: int, now_ns: int) -> None:
        base = self._base
        original(self, entries, leader_term, now_ns)
        self._base = base

    patches.setattr(LogTime, "appended", appended)


@bug(seeds=200, pinned=2, symptom=EARLY)
def log_time_is_only_ever_set_forward(patches: Patches) -> None:
    """The timestamp of a truncated entry overrides those of the entries that replaced it."""
    original = LogTime._begin

    def begin(self: LogTime, clock_ms: int, now_ns: int) -> None:
        if self._base is None or clock_ms > self.now_ms(now_ns):
            original(self, clock_ms, now_ns)

    patches.setattr(LogTime, "_begin", begin)
