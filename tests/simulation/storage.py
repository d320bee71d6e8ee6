"""A model of the storage process, which applies the driver's entries at its own pace and serves reads.

The state machine has a few keys, and sessions for exactly-once writes (thesis §6.3). A write replaces a key's value and
returns the old one, and each session remembers its last result. A crash reverts the state to the last flush.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from msgspec.structs import astuple

from tests.simulation.checkers import Ledger
from tests.simulation.world import World
from vaultdb.consensus.requests.log_time import stamp_of
from vaultdb.wire import ipc
from vaultdb.wire.codec import pack

STREAM_MESSAGES_MAX = 20
_MESSAGES_AT_ONCE_MAX = 5

Swap = tuple[int, int, int, int]
"""(session, sequence, key, new value): the payload of a proposal."""


def swap(session: int, sequence: int, key: int, value: int) -> bytes:
    return pack((session, sequence, key, value))


def key_bytes(key: int) -> bytes:
    return b"%d" % key


def write_set(command: Swap) -> tuple[list[bytes], list[bytes]]:
    return [key_bytes(command[2])], []


@dataclass
class State:
    """The replicated state after `index`."""

    index: int = 0
    values: dict[int, int] = field(default_factory=dict)
    sessions: dict[int, tuple[int, int, tuple[int, int]]] = field(default_factory=dict)
    """Maps each session to its last sequence number, that request's result, and its log position."""
    clock_ms: int = 0
    """Log time."""
    deadlines: dict[int, int] = field(default_factory=dict)
    """Maps each key to its expiry time, if the run uses TTLs. Expiries are only counted, and do not affect the
    values.
    """
    expired: int = 0

    def copy(self) -> State:
        return replace(self, values=dict(self.values), sessions=dict(self.sessions), deadlines=dict(self.deadlines))

    def begin(self, index: int, stamp_ms: int) -> None:
        self.index = index
        self.clock_ms = max(self.clock_ms, stamp_ms)
        due = [key for key, deadline_ms in self.deadlines.items() if deadline_ms <= self.clock_ms]
        for key in due:
            del self.deadlines[key]
        self.expired += len(due)

    def apply(self, position: tuple[int, int], command: Swap) -> tuple[int, tuple[int, int], bool] | None:
        """Return (old value, log position of the effect, whether the command is new), or None if the session has moved
        on.
        """
        session, sequence, key, value = command
        known = self.sessions.get(session)
        if known is not None and sequence <= known[0]:
            return (known[1], known[2], False) if sequence == known[0] else None
        old = self.values.get(key, 0)
        self.values[key] = value
        self.sessions[session] = (sequence, old, position)
        return old, position, True


class Storage:
    """A crash loses `state` but not `flushed`. `answered` sends results to the api, and `to_driver` to consensus."""

    def __init__(
        self,
        node: int,
        world: World,
        ledger: Ledger,
        apply_ns: Callable[[], int],
        to_driver: Callable[[ipc.Message], None],
        answered: Callable[[int, int, int, tuple[int, int]], None],
        ttl_ms: int,
    ) -> None:
        """`ttl_ms` is the TTL of every write, or 0 for no expiry."""
        self.node = node
        self._ttl_ms = ttl_ms
        self._world = world
        self._ledger = ledger
        self._apply_ns = apply_ns
        self._to_driver = to_driver
        self._answered = answered
        self.flushed = State()
        self.state = State()
        self.incarnation = 0
        self.instance_id = 0
        self._stream: deque[ipc.Message] = deque()
        self._reads: list[tuple[int, int, Callable[[int, int], None]]] = []
        """The waiting reads, as (minimum index, key, callback). The callback gets the value and the applied index."""
        self._is_working = False
        self.stalled_until_ns = 0

    def start(self) -> None:
        """Start from the flushed state, and subscribe to the driver's entries."""
        self.incarnation += 1
        self.instance_id = self._world.rng.getrandbits(30)
        self.state = self.flushed.copy()
        self._stream.clear()
        self._reads.clear()
        self._is_working = False
        self._report(ipc.Subscribe)

    def send(self, message: bytes) -> bool:
        """Receive an ENTRIES message from the driver. Return False if the queue is full."""
        if len(self._stream) >= STREAM_MESSAGES_MAX:
            return False
        self._stream.append(ipc.decode(message))
        if not self._is_working:
            self._is_working = True
            self._world.after(self._apply_ns(), self._work, self.incarnation)
        return True

    def read(self, min_index: int, key: int, answer: Callable[[int, int], None]) -> None:
        if self.state.index >= min_index:
            answer(self.state.values.get(key, 0), self.state.index)
        else:
            self._reads.append((min_index, key, answer))

    def flush(self) -> None:
        if self.flushed.index < self.state.index:
            self.flushed = self.state.copy()
            self._report(ipc.Applied)

    def install(self, state: State) -> None:
        """Durably replace the state with a received snapshot, unless the current state is at least as new."""
        if state.index > self.state.index:
            self.flushed = state.copy()
            self.start()
        else:
            self._report(ipc.Subscribe)

    def _report(self, kind: type[ipc.Position]) -> None:
        due_ms = min(self.state.deadlines.values(), default=0)
        self._to_driver(kind(self.instance_id, self.state.index, self.flushed.index, self.state.clock_ms, due_ms))

    def _work(self, incarnation: int) -> None:
        if incarnation != self.incarnation:
            return
        if self.stalled_until_ns > self._world.now_ns:
            self._world.at(self.stalled_until_ns, self._work, incarnation)
            return
        for _ in range(min(len(self._stream), _MESSAGES_AT_ONCE_MAX)):
            instance_id, first, payloads = astuple(self._stream.popleft())
            if instance_id != self.instance_id:
                continue
            if first > self.state.index + 1:
                self._report(ipc.Subscribe)
                continue
            for index, payload in enumerate(payloads, first):
                if index > self.state.index:
                    self._apply(index, payload)
        self._answer_reads()
        self._report(ipc.Applied)
        self._is_working = bool(self._stream)
        if self._is_working:
            self._world.after(self._apply_ns(), self._work, incarnation)

    def _apply(self, index: int, payload: bytes) -> None:
        state = self.state
        state.begin(index, stamp_of(payload))
        for n, (origin, instance_id, batch, command) in enumerate(self._ledger.applied(self.node, index, payload)):
            result = state.apply((index, n), command)
            if result is None:
                continue
            old, position, is_new = result
            if self._ttl_ms:
                state.deadlines[command[2]] = state.clock_ms + self._ttl_ms
            if is_new:
                self._ledger.took_effect(self.node, command, position)
            if origin == self.node:
                self._answered(instance_id, batch, old, position)

    def _answer_reads(self) -> None:
        if not self._reads:
            return
        state, waiting = self.state, []
        for read in self._reads:
            min_index, key, answer = read
            if min_index <= state.index:
                answer(state.values.get(key, 0), state.index)
            else:
                waiting.append(read)
        self._reads = waiting
