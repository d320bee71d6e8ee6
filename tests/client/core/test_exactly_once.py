"""The core against the real state machine, over a network that loses, delays and repeats. No sockets, no threads.

Writers are interleaved at random. A request may be refused, lost, or done without an answer; it may also arrive long
after its client has given it up. Idle times are longer than sessions live.
"""

from __future__ import annotations

import random
from typing import Any

import pytest

from tests.client.scripted import Cluster, led_by
from tests.kv.node import Node as Replica
from tests.kv.node import by_key, by_session
from vaultdb.client._core.requests import Increment, KeepSession, ListMembers, NodeReply, OpenSession, WriteId
from vaultdb.client._core.steps import SendStep, SleepStep, Step, Steps
from vaultdb.errors import SequenceNotOpen, SessionNotFound, Unavailable, Undecided, Unknown, VaultError
from vaultdb.kv import commands
from vaultdb.kv.machine import DONE
from vaultdb.runtime.clock import NS_PER_MS

WRITERS = 6
WRITES = 30
COUNTED = b"n"
INCREMENT = commands.increment(COUNTED, 1)
ERRORS = {"session_not_found": SessionNotFound, "sequence_not_open": SequenceNotOpen}


class World:
    """One run. `sums` has what the writers were told, `undecided` how often they were told that nobody knows."""

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._cluster = Cluster()
        self._replica = Replica()
        self._late: list[WriteId] = []
        self._trouble = self._random.choice([0.1, 0.5, 0.95])
        self.sums: list[int] = []
        self.undecided = 0

    def run(self) -> int:
        """Every writer to its end, and every packet; the number that is counted then."""
        steps: dict[int, tuple[Steps[NodeReply], Step]] = {}
        left = [WRITES] * WRITERS
        while steps or any(left):
            writer = self._random.randrange(WRITERS)
            if writer in steps:
                self._go_on(steps, writer)
            elif left[writer]:
                left[writer] -= 1
                if self._random.random() < 0.02:
                    self._pass(self._random.uniform(0, 1_000_000))
                write = self._cluster.executor.write(Increment("n"), 5)
                steps[writer] = write, next(write)
        while self._late:
            self._arrive()
        return int(self._replica.value(COUNTED) or 0)

    def _go_on(self, steps: dict[int, tuple[Steps[NodeReply], Step]], writer: int) -> None:
        write, step = steps.pop(writer)
        try:
            try:
                came = self._carry_out(step)
            except VaultError as error:
                steps[writer] = write, write.throw(error)
            else:
                steps[writer] = write, write.send(came)
        except StopIteration as end:
            self.sums.append(end.value.result)
        except Undecided:
            self.undecided += 1
        except Unavailable:
            pass

    def _carry_out(self, step: Step) -> NodeReply | None:
        if isinstance(step, SleepStep):
            self._pass(1_000 * step.seconds)
            return None
        assert isinstance(step, SendStep)
        if self._late and self._random.random() < 0.2:
            self._arrive()
        self._pass(self._random.uniform(0, 3))
        fate = self._random.random() / self._trouble
        if fate < 0.3:
            raise Unavailable("refused")
        if fate < 0.6:
            self._pass(1_000 * step.timeout_s)
            if step.write_id is not None and isinstance(step.request, Increment):
                self._late.append(step.write_id)
            raise Unknown("in progress")
        if isinstance(step.request, ListMembers):
            return led_by("node1")
        if isinstance(step.request, OpenSession):
            session = step.request.key.encode()
            self._do(commands.session_open(session, step.request.ttl_ms), by_key(session))
            answer = NodeReply(session.hex(), 0)
        elif isinstance(step.request, KeepSession):
            answer = self._write(commands.session_keep(bytes.fromhex(step.request.session)), step.write_id)
        else:
            answer = self._write(INCREMENT, step.write_id)
        if fate < 1:
            raise Unknown("the answer is lost")
        return answer

    def _write(self, command: Any, name: WriteId | None) -> NodeReply:
        assert name is not None
        once = by_session(bytes.fromhex(name.session), name.sequence, name.lowest)
        outcome, revision, _, body, *_ = [*self._do(command, once), None]
        if outcome != DONE:
            raise ERRORS[body[0]](body[0])
        return NodeReply(body, revision)

    def _arrive(self) -> None:
        name = self._late.pop(self._random.randrange(len(self._late)))
        try:
            self._write(INCREMENT, name)
        except VaultError:
            return  # refused, as it must be when its client has given it up

    def _do(self, command: Any, once: Any = None) -> list[Any]:
        return self._replica.do(command, once=once, at=self._cluster.now_ns // NS_PER_MS)

    def _pass(self, ms: float) -> None:
        self._cluster.now_ns += int(ms * NS_PER_MS)


@pytest.mark.parametrize("first", range(0, 200, 50))
def test_every_write_happens_once(first: int) -> None:
    """Planted in vaultdb/client: another name for each try; a new session after any doubt; a number that is given back
    while a try of it may be answered. Each makes sums come twice, or counts what nobody was told of.
    """
    undecided = 0
    for seed in range(first, first + 50):
        world = World(seed)
        counted = world.run()
        assert len(set(world.sums)) == len(world.sums), f"seed {seed}: two writes were told the same sum"
        assert len(world.sums) <= counted <= len(world.sums) + world.undecided, f"seed {seed}"
        undecided += world.undecided
    assert undecided, "too little trouble: nothing was undecided"
