"""A cluster whose nodes keep real log files, and which must serve requests while a minority of its voters is down."""

from __future__ import annotations

from collections import deque
from dataclasses import replace
from pathlib import Path
from random import Random

from tests.simulation.api import READ, WRITTEN
from tests.simulation.checkers import Violation
from tests.simulation.cluster import Cluster
from tests.simulation.disk import Disk, SimulatedLog
from tests.simulation.liveness import CONVERGENCE_MS, Liveness
from tests.simulation.node import Member
from tests.simulation.plan import Plan
from tests.simulation.storage import swap
from vaultdb.config import Config, NodeConfig
from vaultdb.consensus.log.tail import WrittenRecord
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.log.writer import LogWrite
from vaultdb.consensus.process import first_membership
from vaultdb.raft.messages import Entry, NodeId
from vaultdb.runtime.clock import NS_PER_MS
from vaultdb.wire import ipc

_SEGMENT_BYTES = 2_000
_PHASES = 2
_FAULTS_MS = 2_000
_HEALING_MS = 2_500
_ANSWER_MS = 600


class RealLog(SimulatedLog):
    """Writes the log to real files too. What is recovered and read from them must equal the model."""

    def __init__(self, disk: Disk, node: NodeConfig) -> None:
        super().__init__(disk)
        self._files = WriteAheadLog(node.log_dir, "local", node.id, first_membership(node))
        self._tail = self._files.tail()
        self._records: deque[WrittenRecord] = deque()
        disk.grain, disk.on_write = 1, self._write
        assert (self._files.restored, self._files.notes) == (self.restored, self.notes), "recovery is wrong"

    def _write(self, write: LogWrite) -> None:
        self._records.append(
            self._tail.write(
                write.hard_state, write.entries, _SEGMENT_BYTES, snapshot=write.snapshot, notes=write.notes
            )
        )

    def written(self, writes: list[LogWrite]) -> None:
        super().written(writes)
        for _ in writes:
            self._files.written(self._records.popleft())

    def term(self, index: int) -> int:
        term = self._files.term(index)
        assert term == super().term(index), f"entry {index} is read with term {term}"
        return term

    def entries(self, first: int, last: int, bytes_max: int) -> list[Entry]:
        entries = self._files.entries(first, last, bytes_max)
        assert entries == super().entries(first, last, bytes_max), f"entries {first} to {last} are read as {entries}"
        return entries

    def cut(self, index: int) -> int:
        return super().cut(self._files.cut(index))

    def close(self) -> None:
        self._tail.close()
        self._files.close()


class _RealLogMember(Member):
    log: RealLog

    def _open_log(self) -> RealLog:
        return RealLog(self.disk, self.node)

    def crash(self) -> None:
        super().crash()
        self.log.close()


class RealLogCluster(Cluster):
    """After the usual run, the faults return several times. Each time, they end with a minority that stays down."""

    def __init__(self, seed: int, directory: Path) -> None:
        self._directory = directory
        self._down: list[Member] = []
        plan = replace(Plan.draw(Random(seed)), nodes=5, safety_ms=_FAULTS_MS, loses_disks=False)
        super().__init__(seed, plan=replace(plan, clients=12, think_ms=15.0, reads=0.4, queued=0.2))

    def _config(self, joining: NodeId | None) -> Config:
        return replace(super()._config(joining), data_dir=str(self._directory))

    def _add(self, node: NodeConfig) -> None:
        self.members[node.id] = self.network.endpoints[node.id] = _RealLogMember(node, self)

    def restart(self, member: Member) -> None:
        if member not in self._down:
            super().restart(member)

    def run(self) -> None:
        super().run()
        for _ in range(_PHASES):
            self._lose_a_minority()
            self._heal()
            Liveness(self).check()
        self._check_history()

    def close(self) -> None:
        for member in self.members.values():
            if member.is_up:
                member.crash()

    def _lose_a_minority(self) -> None:
        liveness = Liveness(self)
        liveness.wait("leader", self.world.now_ns + CONVERGENCE_MS * NS_PER_MS, lambda: bool(liveness.settled()))
        members = liveness.settled()
        voters = [member for member in members if member.id in members[0].raft.membership.voters]
        self.nemesis.is_over, self.network.is_hostile = False, True
        self.nemesis.begin()
        self.clients = [self.client(number) for number in range(self.plan.clients)]
        for client in self.clients:
            client.begin()
        self._run_for(_FAULTS_MS)
        self._heal()
        self._down = self.world.rng.sample(voters, (len(voters) - 1) // 2)
        for member in self._down:
            member.crash()
        self.nemesis.restart_storage(self.world.rng.choice([voter for voter in voters if voter.is_up]))
        self._run_for(_HEALING_MS)
        for member in members:
            if member.is_up:
                self._check_serves(member)
        self._down = []

    def _check_serves(self, member: Member) -> None:
        """Unlike a client, this does not retry, so a request that the driver loses is noticed."""
        api, key, outcomes = member.api, self.plan.keys, list[str]()

        def done(outcome: str, *_: object) -> None:
            outcomes.append(outcome)

        api.write(swap(self.numbers.session(), 1, key, self.numbers.value()), queued=False, timeout_ms=5_000, done=done)
        read = api.submit(ipc.ReadIndex, key, done, 5_000, -1)
        self._run_for(_ANSWER_MS)
        if sorted(outcomes) != [READ, WRITTEN] or api.replies[read] != 1:
            raise Violation(
                f"with {[down.id for down in self._down]} down, a write and a read through n{member.id} ended with"
                f" {outcomes}, and the read got {api.replies[read]} replies"
            )

    def _run_for(self, duration_ms: int) -> None:
        self.world.run_until(self.world.now_ns + duration_ms * NS_PER_MS)
