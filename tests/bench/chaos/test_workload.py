"""Every operation matches its model (`step`) over each transport, when executed sequentially on one node."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator

import pytest

from bench.chaos.cluster import MachineAddress
from bench.chaos.record import ClientRecord
from bench.chaos.transports.registry import TRANSPORTS
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.historical import ReadThenOp, ScanThenOp
from bench.chaos.workload.mix import OPERATIONS
from bench.checkers import key_history
from bench.checkers.history import visible
from bench.checkers.states import VersionedState
from bench.harness.cluster import LocalCluster
from tests.patient import PatientCluster
from vaultdb.runtime.clock import NS_PER_S

pytestmark = [pytest.mark.system, pytest.mark.long]

_REPETITIONS = 25


@pytest.fixture
def node() -> Iterator[LocalCluster]:
    with PatientCluster(1) as running:
        yield running


class LongTtlState(WorkloadState):
    """A client whose leases and times to live are too long to expire during the test."""

    def ttl_ms(self) -> int:
        return 600_000


@pytest.mark.parametrize("name", TRANSPORTS)
def test_every_operation_matches_its_model(node: LocalCluster, name: str) -> None:
    """Planted bug: a batch reports the result of its increment as the revision."""
    ports = node.ports(0)
    rng = random.Random(5)
    record, workload = ClientRecord(name), LongTtlState(1, rng)

    async def invoke_all() -> None:
        transport = TRANSPORTS[name]([MachineAddress("127.0.0.1", ports["http"], ports["native"])], rng)
        for operation in OPERATIONS * _REPETITIONS:
            if name in operation.transports:
                await record.invoke(transport, operation.generate(workload), workload)
        await transport.close()

    asyncio.run(invoke_all())
    assert not record.errors, record.examples
    state: dict[str, str] = {}
    revision, states = 0, VersionedState(state, 0)
    for operation in record.operations:
        command = operation.command
        if isinstance(command, ReadThenOp | ScanThenOp):
            assert operation.output == command.step(states.state(command.keys, command.revision))[0], operation
            continue
        output, changes = command.step(state)
        assert operation.output == output, operation
        if visible(changes):
            states.add(states.last + 1, changes)
        state = {key: value for key, value in {**state, **changes}.items() if value is not None}
        if operation.revision is not None:
            assert operation.revision >= revision, operation
            revision = operation.revision
        assert operation.renews is None or operation.renews.ttl_ns == 600 * NS_PER_S
    assert [*key_history.check(states, record.history_results)] == []
    assert len(record.operations) + len(record.history_results) >= _REPETITIONS * sum(
        name in operation.transports for operation in OPERATIONS
    )
