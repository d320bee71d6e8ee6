"""Writes under way. Those of one turn are proposed in one message, and end by a result, a rejection or their
deadline.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from vaultdb import limits
from vaultdb.api.node.lane import Lane
from vaultdb.api.node.stages import API, CONSENSUS, CURRENT, STORAGE, Stages
from vaultdb.api.node.telling import tell
from vaultdb.api.requests.once import Once
from vaultdb.api.requests.results import Counters, WriteResult
from vaultdb.clock import monotonic_ns
from vaultdb.errors import FAILURES, Busy, ChangeRefused, Rejected, Unavailable, Unknown, VaultError
from vaultdb.kv.commands import Command
from vaultdb.wire import ipc
from vaultdb.wire.codec import array_of, pack, packer

_packed = packer()
"""For the event loop only."""
_ARRAY_BYTES = 5
"""The most that the head of an array needs."""
_AUTHOR_BYTES = 40
"""The most that the name of a token needs."""
_REQUESTS_BYTES_MAX = limits.BATCH_BYTES_MAX - _ARRAY_BYTES - _AUTHOR_BYTES
_FRAMING_BYTES = 6
"""The most that a packed command needs for one key or value besides its bytes."""
_COMMAND_BYTES = 32
"""The most that the rest of a packed command needs."""
_ONCE_BYTES = 384
"""The most that the name of a write needs."""

Outcome = WriteResult | VaultError
"""The outcome of one command."""
OnOutcomes = Callable[[list[Outcome]], None]
"""Called with the outcomes of all commands, in their order."""
Names = Sequence[Once | None] | None
"""The names of commands that are to be carried out only once, however often they are proposed. None if no command has
one.
"""


@dataclass(slots=True, eq=False)
class Proposal:
    """PROPOSE: writes of one turn."""

    deadline_ns: int
    queued: bool
    payload: bytes
    requests: list[int]
    open_requests: int
    end: Callable[[list[int], Callable[[], Outcome]], None]
    """Ends those of the requests that are still open, each with an outcome of its own."""
    began_ns: int
    number: int = 0
    sent_ns: int = 0
    resend_after_ns: int | None = None

    def frame(self, instance_id: int, number: int) -> bytes:
        self.number = number
        return pack((ipc.PROPOSE, instance_id, number, self.deadline_ns, self.queued, self.payload))

    def waits(self) -> bool:
        return self.open_requests > 0

    def answer(self, accepted: bool) -> None:
        """Take the answer to a queued proposal. If `accepted` is false the queue is full, and the RESULTS of the commit
        will answer.
        """
        if accepted:
            self.end(self.requests, lambda: WriteResult(0, 0, queued=True))

    def refuse(self, error: Callable[[], VaultError]) -> None:
        self.end(self.requests, error)

    def expire(self, sent: bool) -> None:
        if sent:
            error = partial(Unknown, "no answer came in time; the write may have happened, or may still happen")
            self.end(self.requests, error)
        else:
            sentence = "the consensus process of this node is not there; the write was not sent"
            self.end(self.requests, partial(Unavailable, sentence))


@dataclass(slots=True, eq=False)
class _Write:
    """Commands that one caller proposes together. If they fit into one message, they share its fate."""

    first: int
    """The number of the first request. The others are numbered from there on."""
    requests: list[bytes]
    """The commands as they stand in a PROPOSAL, until the turn of the loop has ended."""
    size_bytes: int
    then: OnOutcomes
    outcomes: list[Any]
    left: int
    """The number of commands that have not ended."""
    stages: Stages | None
    by: str
    """The name of the token that they came with, or "" if this node requires none."""


class Writes:
    """Owns every write from its arrival to its end. The total size of the writes stays within `bytes_max`."""

    def __init__(self, lane: Lane, counters: Counters) -> None:
        self._lane = lane
        self._counters = counters
        self._last_request = 0
        self.open: dict[int, _Write] = {}
        """Commands under way, by the number of their request."""
        self._proposals: dict[int, Proposal] = {}
        """The proposals that have been sent, by the number of each of their requests."""
        self._turn: list[_Write] = []
        self._turn_queued: list[_Write] = []
        self.size_bytes = 0
        self.bytes_max = limits.API_OUTBOX_BYTES_MAX
        self.last_wait_ns = 0
        """The duration of the proposal that ended last."""

    def add(
        self, commands: Sequence[Command], then: OnOutcomes, names: Names = None, *, queued: bool = False, by: str = ""
    ) -> Callable[[], Busy] | None:
        """Add commands to this turn. Returns None, or what makes the error if they cannot be accepted."""
        count, first = len(commands), self._last_request + 1
        numbers = range(first, first + count)
        if names is None:
            requests = [_packed(request) for request in zip(numbers, commands, strict=True)]
        else:
            requests = [
                _packed((number, command) if once is None else (number, command, once.proposed(command)))
                for number, command, once in zip(numbers, commands, names, strict=True)
            ]
        size_bytes = sum(map(len, requests), _ARRAY_BYTES)
        if self.size_bytes + size_bytes > self.bytes_max:
            return partial(Busy, f"{self.size_bytes} bytes of writes wait already; the limit is now {self.bytes_max}")
        self._last_request += count
        write = _Write(first, requests, size_bytes, then, [None] * count, count, CURRENT.get(), by)
        self.open.update(dict.fromkeys(numbers, write))
        self.size_bytes += size_bytes
        self._counters.writes += count
        (self._turn_queued if queued else self._turn).append(write)
        return None

    def flush(self, deadline_ns: int) -> None:
        """Propose the writes of the turn that has ended."""
        if self._turn:
            turn, self._turn = self._turn, []
            self._propose(turn, False, deadline_ns)
        if self._turn_queued:
            turn, self._turn_queued = self._turn_queued, []
            self._propose(turn, True, deadline_ns)

    def on_results(self, results: Sequence[Sequence[Any]], came_ns: int = 0) -> None:
        """Each result is [request, outcome, revision, count], possibly followed by body and replayed. `came_ns`: since
        when storage had the commands.
        """
        self._end([(request, _outcome_of(*result)) for request, *result in results], came_ns)

    def _propose(self, turn: list[_Write], queued: bool, deadline_ns: int) -> None:
        """Send the writes of a turn in one message, or in several if it would exceed BATCH_BYTES_MAX. Only a write that
        is larger by itself is divided.
        """
        numbers: list[int] = []
        requests: list[bytes] = []
        size_bytes = 0
        author = ""
        now_ns = monotonic_ns()
        for write in turn:
            if write.stages is not None:
                write.stages.enter(CONSENSUS, now_ns)
            is_divided = write.size_bytes > _REQUESTS_BYTES_MAX
            number = write.first
            for some in [[request] for request in write.requests] if is_divided else [write.requests]:
                some_bytes = sum(map(len, some))
                if requests and size_bytes + some_bytes > _REQUESTS_BYTES_MAX:
                    self._submit(numbers, requests, queued, deadline_ns)
                    numbers, requests, size_bytes, author = [], [], 0, ""
                if write.by != author:
                    author = write.by
                    requests.append(_packed(author))
                    size_bytes += len(requests[-1])
                numbers += range(number, number + len(some))
                requests += some
                size_bytes += some_bytes
                number += len(some)
            write.requests = []
        self._submit(numbers, requests, queued, deadline_ns)

    def _submit(self, numbers: list[int], requests: list[bytes], queued: bool, deadline_ns: int) -> None:
        payload = array_of(requests)
        proposal = Proposal(deadline_ns, queued, payload, numbers, len(numbers), self._end_all, monotonic_ns())
        self._proposals.update(dict.fromkeys(numbers, proposal))
        self._lane.submit(proposal)

    def _end(self, ended: Iterable[tuple[int, Outcome]], came_ns: int = 0) -> None:
        now_ns = monotonic_ns()
        told: list[tuple[OnOutcomes, list[Outcome]]] = []
        for request, outcome in ended:
            write = self.open.pop(request, None)
            if write is None:
                self._counters.stray += 1
                continue
            proposal = self._proposals.pop(request, None)
            if proposal is not None:
                proposal.open_requests -= 1
                if proposal.open_requests == 0:
                    self._lane.take(proposal.number)
                    self.last_wait_ns = now_ns - proposal.began_ns
                    self._counters.write_times.observe(self.last_wait_ns, len(proposal.requests))
            write.outcomes[request - write.first] = outcome
            write.left -= 1
            if write.left == 0:
                self.size_bytes -= write.size_bytes
                if write.stages is not None:
                    if came_ns:
                        write.stages.enter(STORAGE, came_ns)
                    write.stages.enter(API, now_ns)
                told.append((write.then, write.outcomes))
        tell(told)

    def _end_all(self, requests: list[int], outcome: Callable[[], Outcome]) -> None:
        """End requests, each with an outcome of its own, because a raised exception collects a traceback."""
        self._end([(request, outcome()) for request in requests if request in self.open])


def _outcome_of(outcome: int, revision: int, keys: int, body: Any = None, replayed: bool = False) -> Outcome:
    """The outcome in a result that storage sent."""
    if outcome == ipc.DONE:
        return WriteResult(revision, keys, False, body, replayed)
    if outcome == ipc.FAILED:
        return failure_of(body, revision, replayed)
    # The api proposes only well-formed commands, so this one needs a newer version than the cluster uses.
    return ChangeRefused(
        "the cluster does not use the format that this command needs yet, so nothing was changed;"
        " run `vaultdb cluster upgrade` once all nodes have this release"
    )


def message_bytes(command: Command, once: Once | None = None) -> int:
    """The most that a command needs in its message."""
    rest_bytes = _COMMAND_BYTES if once is None else _COMMAND_BYTES + _ONCE_BYTES
    parts = command[1]
    if type(parts) is list and len(command) == 2:
        return sum(map(len, parts)) + _FRAMING_BYTES * len(parts) + rest_bytes
    return len(pack(command)) + rest_bytes


def failure_of(said: Sequence[Any], revision: int, replayed: bool) -> VaultError:
    """The error for a command that the state machine refused. Nothing was changed."""
    code, sentence, about = said
    named = {name: told.decode(errors="replace") if type(told) is bytes else told for name, told in about.items()}
    error = FAILURES.get(code, Rejected)(sentence).naming(**named)
    error.revision = revision
    error.replayed = replayed
    return error
