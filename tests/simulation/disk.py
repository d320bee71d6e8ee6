"""In-memory models of a node's log disk, and of the consensus process's reader and writer for it.

`Disk` holds the synced data, and survives crashes. `SimulatedLog` replaces WriteAheadLog, and contains only the writes
that were reported to the driver. `SimulatedWriter` replaces LogWriter. It runs one sync at a time, which covers all
writes submitted before it began.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from typing import Any

from tests.simulation.world import NodeClock, World
from vaultdb.consensus.log.memberships import MembershipHistory
from vaultdb.consensus.log.writer import Completion, LogWrite
from vaultdb.raft.membership import Membership, decode
from vaultdb.raft.messages import NOBODY, Entry, EntryKind
from vaultdb.raft.state import HardState, RestoredState, Snapshot
from vaultdb.runtime.clock import NS_PER_MS


class LogImage:
    """The log after its base index, as stored on disk or in a process's index of the disk."""

    def __init__(self, first_membership: Membership) -> None:
        self.base_index = 0
        self.base_term = 0
        self.found: list[Entry] = []
        self.memberships = MembershipHistory(0, first_membership)

    def copy(self) -> LogImage:
        other = LogImage(self.memberships.newest)
        other.base_index, other.base_term, other.found = self.base_index, self.base_term, list(self.found)
        other.memberships = self.memberships.copy()
        return other

    @property
    def last_index(self) -> int:
        return self.base_index + len(self.found)

    def term(self, index: int) -> int:
        assert self.base_index <= index <= self.last_index, f"{index} is not in ({self.base_index}, {self.last_index}]"
        return self.base_term if index == self.base_index else self.found[index - self.base_index - 1].term

    def slice(self, first: int, last: int) -> list[Entry]:
        assert self.base_index < first <= last <= self.last_index, (
            f"[{first}, {last}] is not in ({self.base_index}, {self.last_index}]"
        )
        return self.found[first - self.base_index - 1 : last - self.base_index]

    def write(self, entries: Sequence[Entry]) -> None:
        """Replace the log from the first index of `entries` onwards."""
        if entries:
            first = entries[0].index
            assert self.base_index < first <= self.last_index + 1, f"a gap: {first} written after {self.last_index}"
            self.found[first - self.base_index - 1 :] = entries
            changes = [(e.index, decode(e.payload)) for e in entries if e.kind == EntryKind.MEMBERSHIP]
            self.memberships.replace(first, changes)

    def restart(self, snapshot: Snapshot) -> None:
        """Reset to an empty log that begins after `snapshot`."""
        self.base_index, self.base_term = snapshot.index, snapshot.term
        self.found = []
        self.memberships = MembershipHistory(snapshot.index, snapshot.membership)

    def take(self, write: LogWrite) -> None:
        if write.snapshot is not None:
            self.restart(write.snapshot)
        self.write(write.entries)

    def cut(self, index: int) -> None:
        if index > self.base_index:
            self.base_term = self.term(index)
            del self.found[: index - self.base_index]
            self.base_index = index
            self.memberships.rebase(index)

    def holds(self, term: int, index: int) -> bool:
        """Return whether the log contains that entry, or has been compacted past it."""
        return index < self.base_index or (index <= self.last_index and self.term(index) == term)


class Disk:
    """A node's durable state, which survives restarts."""

    def __init__(self, first_membership: Membership, log_id: int, grain: int) -> None:
        self.hard_state = HardState(0, NOBODY, 0)
        self.image = LogImage(first_membership)
        self.log_id = log_id
        self.notes = b""
        self.grain = grain
        """The log is compacted only at multiples of this, just as a real log is compacted only at segment
        boundaries.
        """
        self.on_write: Callable[[LogWrite], None] = lambda _: None

    def copy(self) -> Disk:
        other = Disk(self.image.memberships.newest, self.log_id, self.grain)
        other.hard_state, other.notes, other.image = self.hard_state, self.notes, self.image.copy()
        return other

    def restored(self) -> RestoredState:
        image = self.image
        return RestoredState(
            self.hard_state,
            image.base_index,
            image.base_term,
            image.last_index,
            image.term(image.last_index),
            image.memberships.all(),
        )

    def apply(self, write: LogWrite) -> None:
        if write.hard_state is not None:
            self.hard_state = write.hard_state
        self.notes = write.notes or self.notes
        self.image.take(write)
        self.on_write(write)

    def holds(self, term: int, index: int) -> bool:
        return self.image.holds(term, index)


class SimulatedLog:
    """The event loop's view of the log until the next crash. It is the core's LogReader and the driver's
    WriteAheadLog.
    """

    def __init__(self, disk: Disk) -> None:
        self._disk = disk
        self._image = disk.image.copy()
        self.restored = disk.restored()
        self.log_id, self.notes, self.hard_state = disk.log_id, disk.notes, disk.hard_state
        self.segments = 1

    @property
    def base_index(self) -> int:
        return self._image.base_index

    @property
    def last_index(self) -> int:
        return self._image.last_index

    @property
    def last_term(self) -> int:
        return self.term(self.last_index)

    @property
    def memberships(self) -> tuple[tuple[int, Membership], ...]:
        return self._image.memberships.all()

    def term(self, index: int) -> int:
        return self._image.term(index)

    def entries(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        found: list[Entry] = []
        size = 0
        for entry in self._image.slice(first, last):
            size += len(entry.payload)
            if found and size > bytes_max:
                break
            found.append(entry)
        return found

    @property
    def size_bytes(self) -> int:
        return sum(len(entry.payload) for entry in self._image.found)

    def index_below(self, _size_bytes: int) -> int:
        """Return the base index, because the simulated log is never large enough to be compacted for its size."""
        return self.base_index

    def written(self, writes: list[LogWrite]) -> None:
        for write in writes:
            self._image.take(write)

    def cut(self, index: int) -> int:
        """Compact the log up to the last segment boundary at or below `index`, which must be durable."""
        index -= index % self._disk.grain
        if index <= self._image.base_index:
            return self._image.base_index
        assert index <= self._disk.image.last_index, f"cut at {index}, durable is {self._disk.image.last_index}"
        self._image.cut(index)
        self._disk.image.cut(index)
        return self._image.base_index


class SimulatedWriter:
    """Makes writes durable asynchronously and in order. While `is_stuck` is set, a sync does not end until
    `release`.
    """

    def __init__(
        self, world: World, clock: NodeClock, disk: Disk, sync_ns: Callable[[], int], finished: Callable[[], None]
    ) -> None:
        self._world = world
        self._clock = clock
        self._disk = disk
        self._sync_ns = sync_ns
        self._finished = finished
        self._waiting: list[LogWrite] = []
        self._running: list[LogWrite] = []
        self._since_ns = 0
        self._is_overdue = False
        self._is_dead = False
        self.is_stuck = False
        self.done: deque[Completion] = deque()

    @property
    def pending(self) -> int:
        return len(self._waiting) + len(self._running)

    def submit(self, write: LogWrite) -> None:
        self._waiting.append(write)

    def write_pending(self) -> list[Completion]:
        """Either complete the waiting writes inline, or start a background sync.

        The choice is random, except that the sync is always in the background if the disk is stuck or the loop has not
        yet collected the previous completion.
        """
        if self._running or not self._waiting:
            return []
        if self.done or self.is_stuck or self._world.rng.random() < 0.5:
            self._begin()
            return []
        self._running, self._waiting = self._waiting, []
        return [self._completion(0)]

    def _completion(self, took_ns: int) -> Completion:
        for write in self._running:
            self._disk.apply(write)
        written: Any = self._running
        self._running = []
        return Completion(max(write.number for write in written), written, took_ns)

    def busy_ms(self, now_ns: int) -> float:
        return (now_ns - self._since_ns) / NS_PER_MS if self._running else 0.0

    def completions(self) -> list[Completion]:
        done = list(self.done)
        self.done.clear()
        return done

    def release(self) -> None:
        """Let a stuck disk continue."""
        self.is_stuck = False
        if self._is_overdue:
            self._sync_ended()

    def power_cut(self) -> None:
        """Stop the writer. A random prefix of the unsynced writes still reaches the disk."""
        self._is_dead = True
        unsynced = self._running + self._waiting
        for write in unsynced[: self._world.rng.randint(0, len(unsynced))]:
            self._disk.apply(write)

    def _begin(self) -> None:
        self._running, self._waiting = self._waiting, []
        self._since_ns = self._clock.now_ns()
        self._world.after(self._sync_ns(), self._sync_ended)

    def _sync_ended(self) -> None:
        if self._is_dead:
            return
        self._is_overdue = self.is_stuck
        if self.is_stuck:
            return
        self.done.append(self._completion(self._clock.now_ns() - self._since_ns))
        if self._waiting:
            self._begin()
        self._finished()
