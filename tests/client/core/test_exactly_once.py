"""Runs the client's executor against the real state machine, over a simulated network that loses, delays and duplicates
requests. No sockets or threads are used.

Writers are interleaved at random. A request may be refused, lost, or executed without a reply. It may also arrive long
after the client has abandoned it. Some idle periods are long enough for sessions to expire.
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
    """One simulation run. `sums` holds the results of successful increments, and `undecided` counts the writes whose
    outcome is unknown.
    """

    def __init__(self, seed: int) -> None:
        self._random = random.Random(seed)
        self._cluster = Cluster()
        self._replica = Replica()
        self._late: list[WriteId] = []
        self._fault_rate = self._random.choice([0.1, 0.5, 0.95])
        self.sums: list[int] = []
        self.undecided = 0

    def run(self) -> int:
        """Run all writers to completion, deliver all delayed requests, and return the final value of the counter."""
        steps: dict[int, tuple[Steps[NodeReply], Step]] = {}
        left = [WRITES] * WRITERS
        while steps or any(left):
            writer = self._random.randrange(WRITERS)
            if writer in steps:
                self._advance(steps, writer)
            elif left[writer]:
                left[writer] -= 1
                if self._random.random() < 0.02:
                    self._pass(self._random.uniform(0, 1_000_000))
                write = self._cluster.executor.write(Increment("n"), 5)
                steps[writer] = write, next(write)
        while self._late:
            self._arrive()
        return int(self._replica.value(COUNTED) or 0)

    def _advance(self, steps: dict[int, tuple[Steps[NodeReply], Step]], writer: int) -> None:
        write, step = steps.pop(writer)
        try:
            try:
                reply = self._execute(step)
            except VaultError as error:
                steps[writer] = write, write.throw(error)
            else:
                steps[writer] = write, write.send(reply)
        except StopIteration as end:
            self.sums.append(end.value.result)
        except Undecided:
            self.undecided += 1
        except Unavailable:
            pass

    def _execute(self, step: Step) -> NodeReply | None:
        if isinstance(step, SleepStep):
            self._pass(1_000 * step.seconds)
            return None
        assert isinstance(step, SendStep)
        if self._late and self._random.random() < 0.2:
            self._arrive()
        self._pass(self._random.uniform(0, 3))
        roll = self._random.random() / self._fault_rate
        if roll < 0.3:
            raise Unavailable("refused")
        if roll < 0.6:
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
        if roll < 1:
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
            return  # A request that the client has abandoned is expected to be refused.

    def _do(self, command: Any, once: Any = None) -> list[Any]:
        return self._replica.do(command, once=once, at=self._cluster.now_ns // NS_PER_MS)

    def _pass(self, ms: float) -> None:
        self._cluster.now_ns += int(ms * NS_PER_MS)


@pytest.mark.parametrize("seeds", [range(10), pytest.param(range(10, 200), marks=pytest.mark.long)], ids=str)
def test_every_write_happens_once(seeds: range) -> None:
    """Planted bugs in vaultdb/client: each attempt gets a new WriteId; a new session is opened after any unknown
    outcome; a sequence number is released while an attempt that uses it may still get a reply. Each of these causes
    duplicate sums, or increments that no writer knows about.
    """
    undecided = 0
    for seed in seeds:
        world = World(seed)
        counted = world.run()
        assert len(set(world.sums)) == len(world.sums), f"seed {seed}: two writes were told the same sum"
        assert len(world.sums) <= counted <= len(world.sums) + world.undecided, f"seed {seed}"
        undecided += world.undecided
    assert undecided, "too little trouble: nothing was undecided"
