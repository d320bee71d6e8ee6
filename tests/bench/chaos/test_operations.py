"""Every operation of a chaos run does over each way in what its `step` says: on one node, one after the other."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterator

import pytest

from bench.chaos.operations import OPERATIONS
from bench.chaos.past import ReadThen, ScanThen
from bench.chaos.record import Record
from bench.chaos.requests import Hand
from bench.chaos.site import MemberAddress
from bench.chaos.ways import WAYS
from bench.checkers import tellings
from bench.checkers.history import visible
from bench.checkers.past import Past
from bench.harness.cluster import LocalCluster
from vaultdb.runtime.clock import NS_PER_S

pytestmark = pytest.mark.system

_EACH = 25


@pytest.fixture
def node() -> Iterator[LocalCluster]:
    with LocalCluster(1) as running:
        yield running


class LongHand(Hand):
    """Nothing expires meanwhile."""

    def ttl_ms(self) -> int:
        return 600_000


@pytest.mark.parametrize("name", WAYS)
def test_an_operation_answers_what_its_step_says(node: LocalCluster, name: str) -> None:
    """Planted bug: a batch that gives the sum of its increment as the revision."""
    ports = node.ports(0)
    generator = random.Random(5)
    record, hand = Record(name), LongHand(1, generator)

    async def ask_all() -> None:
        way = WAYS[name]([MemberAddress("127.0.0.1", ports["http"], ports["native"])], generator)
        for operation in OPERATIONS * _EACH:
            if name in operation.ways:
                await record.ask(way, operation.drawn(hand), hand)
        await way.close()

    asyncio.run(ask_all())
    assert not record.errors, record.examples
    state: dict[str, str] = {}
    revision, past = 0, Past(state, 0)
    for operation in record.operations:
        command = operation.command
        if isinstance(command, ReadThen | ScanThen):
            assert operation.answer == command.step(past.state(command.keys, command.revision))[0], operation
            continue
        answer, changes = command.step(state)
        assert operation.answer == answer, operation
        if visible(changes):
            past.add(past.last + 1, changes)
        state = {key: value for key, value in {**state, **changes}.items() if value is not None}
        if operation.revision is not None:
            assert operation.revision >= revision, operation
            revision = operation.revision
        assert operation.renews is None or operation.renews.ttl_ns == 600 * NS_PER_S
    assert [*tellings.check(past, record.tellings)] == []
    assert len(record.operations) + len(record.tellings) >= _EACH * sum(
        name in operation.ways for operation in OPERATIONS
    )
