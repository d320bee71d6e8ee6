"""The state after each committed entry, against which every answer is checked.

A write is taken to be acknowledged at the moment of its commit, which is the earliest time at which anybody could learn
of it. A read is then linearizable if its answer fits a state that was the newest at some time during the read.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from tests.kv.memory_store import MemoryStore
from tests.simulation.checkers import CommitSafety, Violation
from tests.simulation.node import Member
from tests.simulation.world import World
from vaultdb.consensus.storage_stream import payload_of
from vaultdb.kv.machine import StateMachine, Versioned
from vaultdb.raft.messages import NOBODY, NodeId
from vaultdb.storage.apply.applier import Applier
from vaultdb.storage.counters import StorageCounters

Data = Mapping[bytes, Versioned]


class State(NamedTuple):
    data: Data
    revision: int
    committed_ns: int


class CommittedStates:
    """Executes the committed log on a state machine of its own, which has no cache."""

    def __init__(self, world: World, commits: CommitSafety, members: Mapping[NodeId, Member]) -> None:
        self._world, self._commits, self._members = world, commits, members
        self._store = MemoryStore()
        self._applier = Applier(StateMachine(self._store), NOBODY, StorageCounters())
        self.at = [State({}, 0, 0)]
        """The state at each log index."""

    @property
    def commit_index(self) -> int:
        return len(self.at) - 1

    def follow(self) -> None:
        """Execute the entries that were committed since the last call."""
        for index in range(len(self.at), self._commits.commit_index + 1):
            term = self._commits.term_at(index)
            disk = next(member.disk for member in self._members.values() if member.disk.holds(term, index))
            self._applier.apply(index, [*map(payload_of, disk.image.slice(index, index))])
            self._applier.write()
            self.at.append(State(dict(self._store.data), self._store.at.revision, self._world.now_ns))

    def check_answer(self, what: str, began_at: int, answer: Any, select: Callable[[Data], Any], reported: Any) -> None:
        """Check the answer of a read that began at the commit index `began_at`.

        `select` computes the correct answer for a state. `reported` has the `applied_index` and `revision` of the read.
        """
        index, revision = reported.applied_index, reported.revision
        if index > self.commit_index or (answer, revision) != (select(self.at[index].data), self.at[index].revision):
            raise Violation(f"{what} gave {answer} at revision {revision}, which is not the state at index {index}")
        if all(answer != select(state.data) for state in self.at[began_at:]):
            raise Violation(f"stale: {what} gave {answer} of index {index}, but began at {began_at}")

    def check_revision(self, what: str, began_at: int, revision: int) -> None:
        """Check a revision that must cover the writes of all keys."""
        if revision < self.at[began_at].revision:
            raise Violation(f"stale: {what} gave revision {revision}, but began at {self.at[began_at].revision}")
