"""The Raft core, instrumented for the checkers."""

from __future__ import annotations

from operator import attrgetter

from tests.simulation.checkers import Checks, log_of
from tests.simulation.world import World
from vaultdb.raft.node import RaftNode
from vaultdb.raft.state import Ready


class ObservedRaft:
    """Wraps a RaftNode, and reports its Readys and read requests to the checkers.

    It is not a subclass, because a compiled class does not allow one.
    """

    def __init__(self, core: RaftNode, world: World, checks: Checks) -> None:
        self._core = core
        self._world = world
        self._checks = checks
        self.time_was_read()

    def time_was_read(self) -> None:
        """Record that the driver has collected its inputs and read the clock.

        The reads and entries of this loop iteration are attributed to this moment, however long the iteration takes.
        """
        self._read_ns, self._committed = self._world.now_ns, self._checks.commits.commit_index

    def ready(self) -> Ready:
        checks, rounds = self._checks, self._protocol.rounds
        if rounds is not None and rounds.is_waiting and self.has_lease:
            checks.reads.by_lease += 1
        ready = self._core.ready()
        self._world.note((self.id, ready))
        checks.elections.on_ready(self.id, ready)
        checks.matching.on_ready(self.id, log_of(self), ready)
        checks.times.on_ready(ready, self._read_ns)
        checks.commits.on_ready(self.id, ready)
        checks.reads.on_ready(self.id, ready)
        return ready

    def request_read(self, context: int) -> None:
        self._checks.reads.on_read_requested(self.id, context, self._committed)
        self._core.request_read(context)


# With `__getattr__` instead of these properties, every attribute lookup would be slower.
for _name in {*dir(RaftNode), "_log", "_protocol", "_given_vote", "_given_soft"}.difference(dir(ObservedRaft)):
    if not _name.startswith("__"):
        setattr(ObservedRaft, _name, property(attrgetter(f"_core.{_name}")))
