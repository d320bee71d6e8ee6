"""On a node that requires tokens, the limited clients are refused, and the client that uses Sentinel is served."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable, Iterator

import pytest

from bench.chaos.cluster import MachineAddress
from bench.chaos.record import DONE, ClientRecord
from bench.chaos.transports.base import OpTransport
from bench.chaos.transports.registry import TRANSPORTS
from bench.chaos.transports.sentinel import SentinelTransport
from bench.chaos.workload import limited
from bench.chaos.workload.base import WorkloadOp, WorkloadState
from bench.chaos.workload.writes import SentinelOp
from bench.harness.cluster import LocalCluster
from tests.processes import PATIENCE_S
from vaultdb.net import tokens

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    cluster = LocalCluster(1)
    cluster.use_root_token(tokens.generate())
    with cluster:
        yield cluster


def send_until(
    node: LocalCluster, kind: type[OpTransport], token: str, request: WorkloadOp, has: Callable[[ClientRecord], object]
) -> ClientRecord:
    """Repeats the request until `has(record)` is true. On a busy machine, any attempt may time out."""
    record, rng, ports = ClientRecord("x"), random.Random(1), node.ports(0)

    async def send() -> None:
        transport = kind([MachineAddress("127.0.0.1", ports["http"], ports["native"], token)], rng)
        while not has(record):
            await record.invoke(transport, request, WorkloadState(1, rng))
        await transport.close()

    asyncio.run(asyncio.wait_for(send(), PATIENCE_S))
    return record


@pytest.mark.parametrize("name", TRANSPORTS)
def test_the_limit_refuses_puts(node: LocalCluster, name: str) -> None:
    token, put = limited.create_token(node, writes=0), limited.LimitedPutOp("register/1", "1.1")
    record = send_until(node, TRANSPORTS[name], token, put, lambda record: record.errors["busy"])
    assert record.outcomes[limited.KIND, DONE] == 0


def test_a_sentinel_leads_to_its_node(node: LocalCluster) -> None:
    increment = SentinelOp("counter/1", 5)
    record = send_until(node, SentinelTransport, node.token, increment, lambda one: one.outcomes["Sentinel", DONE])
    assert isinstance(record.operations[-1].output, int)
