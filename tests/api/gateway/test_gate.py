"""The gate that delays writes to held keys, with a clock that the test controls."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, cast

import pytest

from tests.work import lines_executed
from vaultdb import limits
from vaultdb.api.gateway import gate
from vaultdb.api.model.holds import with_hold
from vaultdb.kv import commands
from vaultdb.kv.waiting.turns import CLIENT_INSTANCE, hash_held_keys

API = 7


@dataclass(eq=False)
class Timer:
    due_ms: int
    call: Callable[[], None]
    timers: list[Timer]

    def cancel(self) -> None:
        if self in self.timers:
            self.timers.remove(self)


class Harness:
    """A gate, and the event loop that it uses."""

    def __init__(self) -> None:
        self.now_ms = 0
        self.timers: list[Timer] = []
        self.gate = gate.WriteGate(cast(Any, self))

    def time(self) -> float:
        return self.now_ms / 1_000

    def call_later(self, delay_s: float, call: Callable[..., None], *arguments: Any) -> Timer:
        self.timers.append(Timer(self.now_ms + round(1_000 * delay_s), lambda: call(*arguments), self.timers))
        return self.timers[-1]

    def advance(self, duration_ms: int) -> None:
        end_ms = self.now_ms + duration_ms
        while self.timers and (timer := min(self.timers, key=lambda one: one.due_ms)).due_ms <= end_ms:
            self.now_ms = timer.due_ms
            timer.cancel()
            timer.call()
        self.now_ms = end_ms

    def announce(self, *operand: Any) -> None:
        self.gate.on_notice(0, [[operand], None])

    def hold(
        self, number: int, keys: Sequence[bytes] = (), reads: Sequence[bytes] = (), ranges: Sequence[bytes] = (),
        instance_id: int = CLIENT_INSTANCE,
    ) -> None:  # fmt: skip
        self.announce(instance_id, number, 1_000, hash_held_keys(keys), hash_held_keys(reads), ranges)

    def end(self, number: int) -> None:
        self.announce(CLIENT_INSTANCE, number, 0, b"", b"", [])

    def propose(self, *proposed: commands.Command) -> list[int]:
        """Return a list that gets the time at which the commands pass."""
        passed: list[int] = []
        if not self.gate.delays(proposed, lambda: passed.append(self.now_ms)):
            passed.append(self.now_ms)
        return passed

    def in_force(self, number: int) -> list[int]:
        times: list[int] = []
        self.gate.when_in_force((CLIENT_INSTANCE, number), lambda: times.append(self.now_ms))
        return times


@pytest.fixture
def node() -> Harness:
    return Harness()


def put(key: bytes, value: bytes = b"") -> commands.Command:
    return commands.put([(key, value)])


def commit(number: int, key: bytes) -> commands.Txn:
    return with_hold(commands.txn([commands.compare_revision(key, 1)], [commands.op_put(key, b"")]), number)


def test_only_changes_of_held_keys_wait(node: Harness) -> None:
    node.hold(1, [b"a"])
    exists = [commands.compare_exists(b"a", True)]
    changes = [
        put(b"a"),
        commands.delete([b"b", b"a"]),
        commands.increment(b"a", 1),
        commands.txn([], [commands.op_get(b"b")], [commands.op_delete(b"a")]),
    ]
    others = [
        put(b"b"),
        commands.txn(exists, [commands.op_put(b"b", b""), commands.op_get(b"a")]),
        commands.lease_keep(1),
    ]
    passed = [*map(node.propose, changes + others), node.propose(put(b"b"), put(b"a"))]
    node.advance(5)
    node.end(1)
    assert passed == [[5]] * 4 + [[0]] * 3 + [[5]]
    assert not node.timers


def test_waiting_writes_pass_in_their_order(node: Harness) -> None:
    order: list[int] = []
    for number in range(1, 6):
        node.hold(number, [b"a"])
        node.gate.delays([put(b"a")], lambda number=number: order.append(number))  # type: ignore[misc]
    for number in (3, 5, 2, 4, 1):
        node.end(number)
    assert order == [1, 2, 3, 4, 5]


def test_clients_delay_a_write_for_one_second_at_most(node: Harness) -> None:
    node.hold(1, [b"a"])
    passed = node.propose(put(b"a"))
    for number in range(2, 30):
        node.advance(100)
        node.hold(1, [b"a"])
        node.hold(number, [b"a"])
    assert passed == [1_000]


@pytest.mark.parametrize(("renewals", "passed_ms"), [(0, 1_000), (4, 3_000), (100, limits.HOLD_MS_MAX)])
def test_a_node_keeps_its_hold_by_renewing_it(node: Harness, renewals: int, passed_ms: int) -> None:
    node.hold(1, [b"a"], instance_id=API)
    passed = node.propose(put(b"a"))
    for _ in range(renewals):
        node.advance(500)
        node.hold(1, [b"a"], instance_id=API)
    node.advance(1_000)
    assert passed == [passed_ms]


def test_a_holder_waits_only_for_older_holders(node: Harness) -> None:
    for number in (1, 2, 3):
        node.hold(number, [b"a"])
    assert node.propose(commit(1, b"a")) == node.propose(put(b"b"), commit(1, b"a")) == node.in_force(1) == [0]
    second, third = node.propose(commit(2, b"a")), node.in_force(3)
    for number in (1, 2):
        node.advance(10)
        node.end(number)
    assert (second, third) == ([10], [20])


def test_holders_that_only_read_a_key_do_not_wait_for_each_other(node: Harness) -> None:
    booking = commands.txn([commands.compare_revision(b"price", 1)], [commands.op_put(b"order", b"")])
    for number, txn in enumerate([booking, booking, commit(0, b"price").without_hold(), booking]):  # type: ignore[attr-defined]
        node.announce(*with_hold(txn, number).compares[0].operand)  # type: ignore[misc]
    assert [*map(node.in_force, range(4))] == [[0], [0], [0], []]
    assert node.propose(put(b"price")) == []


def test_a_range_covers_its_keys_and_the_appends_that_would_join_it(node: Harness) -> None:
    node.hold(1, ranges=[commands.entry_key(b"new/", 9), b"new0", b"old/", commands.entry_key(b"old/", 9), b"x", b""])
    writes = [commands.append(b"new/", b""), put(b"x"), put(b"\xff"), put(b"new0"), put(b"w")]
    assert [*map(node.propose, writes)] == [[], [], [], [0], [0]]


@pytest.mark.parametrize("lasts_ms", [35, 400, 990, 5_000])
@pytest.mark.parametrize("instance_id", [CLIENT_INSTANCE, API])
def test_readers_keep_writers_waiting_a_third_of_the_time_at_most(
    node: Harness, lasts_ms: int, instance_id: int
) -> None:
    delayed = 0
    for now_ms in range(0, 9_000, 10):
        number = now_ms // lasts_ms + 1
        node.announce(instance_id, number - 1, 0, b"", b"", [])
        node.hold(number, reads=[b"a"], instance_id=instance_id)
        delayed += not node.propose(put(b"a"))
        node.advance(10)
    assert 100 < delayed <= 330


def test_a_reader_is_in_force_after_the_pause(node: Harness) -> None:
    node.hold(1, reads=[b"a"])
    node.advance(100)
    node.end(1)
    node.hold(2, reads=[b"a"])
    in_force = node.in_force(2)
    assert node.propose(put(b"a")) == [100]
    node.advance(250)
    assert (in_force, node.propose(put(b"a"))) == ([300], [])


def test_a_reader_is_proposed_only_when_nodes_that_lag_have_ended_their_pause_too(node: Harness) -> None:
    txn = commit(0, b"a").without_hold()  # type: ignore[attr-defined]
    scan = commands.txn([commands.compare_range(b"a", b"b", 0, 1)], txn.then)
    node.hold(1, ranges=[b"x", b"y"])
    assert node.propose(with_hold(scan, 2)) == [0]
    node.advance(600)
    late = node.propose(with_hold(scan, 2))
    node.end(1)
    assert node.gate.holds, "the gateway would not ask the gate"
    passed = [node.propose(with_hold(txn._replace(then=[]), 3, may_write)) for may_write in (bool, b"".__eq__)]
    node.advance(2_000)
    assert (late, passed, node.gate.holds) == ([2_400], [[600], [2_400]], {})


def test_the_memory_of_waiting_writes_is_bounded(node: Harness) -> None:
    large = put(b"a", bytes(limits.MIB))
    for number in (1, 2):
        node.hold(number, [b"a"])
        assert [node.propose(large) for _ in range(100)].count([]) == limits.API_OUTBOX_BYTES_MAX // limits.MIB
        node.end(number)


def test_closing_ends_every_wait(node: Harness) -> None:
    node.hold(1, [b"a"], [b"b"])
    node.hold(2, reads=[b"a"])
    waits = [node.propose(put(b"a")), node.propose(put(b"b")), node.in_force(2)]
    node.gate.close()
    assert (waits, node.timers) == ([[0]] * 3, [])


@pytest.mark.parametrize("order", [1, -1], ids=["oldest ends first", "newest ends first"])
@pytest.mark.parametrize("per_key", [2, 1_000])
@pytest.mark.parametrize("kind", ["keys", "reads", "ranges"])
def test_the_work_grows_in_proportion_to_the_holds(kind: str, per_key: int, order: int) -> None:
    def scenario(holds: int) -> None:
        node, waits = Harness(), []
        for number in range(holds):
            key = b"%04d/" % (number // per_key)
            held: Any = {kind: [key, commands.end_of_prefix(key)]}
            node.hold(number, **held)
            waits += node.in_force(number), node.propose(put(key))
            assert waits[-1] == []
        for number in range(holds)[::order]:
            node.end(number)
        assert waits == [[0]] * 2 * holds
        assert node.gate._holders == node.gate._queues == node.gate._ranges == node.gate._waiting == {}

    assert lines_executed(lambda: scenario(120)) < 4.4 * lines_executed(lambda: scenario(30))


def test_a_write_waits_for_each_of_its_keys_and_not_for_one_that_a_hold_has_dropped(node: Harness) -> None:
    node.hold(1, [b"a", b"b"])
    node.hold(2, [b"c"])
    passed = [node.propose(put(b"a"), put(b"c")), node.propose(put(b"a")), node.propose(put(b"c"), put(b"b"))]
    node.advance(10)
    node.hold(1, [b"b"])
    assert [node.gate.held(commands.delete([b"a", b"b"]), age_s) for age_s in (0.005, 0.02)] == [[b"b"], []]
    for number in (2, 1):
        node.advance(10)
        node.end(number)
    assert passed == [[20], [10], [30]]
