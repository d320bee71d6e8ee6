"""The limits on how much the commands of one entry may read and remove."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import pytest

from tests.kv.memory_store import MemoryStore
from tests.kv.node import Node, as_decoded, by_key, by_session
from vaultdb import limits
from vaultdb.kv import commands
from vaultdb.kv.machine import DONE, FAILED, REFUSED, StateMachine, Versioned
from vaultdb.versions import FIRST, NEWEST


class CountingStore(MemoryStore):
    """A store that counts its reads."""

    def __init__(self) -> None:
        super().__init__()
        self.keys_read = 0
        self.largest_read = 0
        self.ranges = 0

    def read(self, keys: Sequence[bytes]) -> list[Versioned | None]:
        self.keys_read += len(keys)
        return super().read(keys)

    def existing(self, keys: Sequence[bytes]) -> list[bytes]:
        self.largest_read = max(self.largest_read, len(keys))
        return super().existing(keys)

    def keys_in(self, start: bytes, end: bytes, limit: int) -> list[bytes]:
        self.ranges += 1
        return super().keys_in(start, end, limit)


@pytest.fixture
def node() -> Node:
    return Node(CountingStore())


def fill(node: Node, count: int, value: bytes = b"v") -> None:
    node.do(commands.put([(b"%03d" % number, value) for number in range(count)]))


def codes(results: list[list[Any]]) -> list[str]:
    return ["" if result[1] == DONE else result[4][0] for result in results]


def test_range_deletes_per_entry_are_limited_and_the_rest_is_retried(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Planted bugs: there is no limit, so an entry of many small commands blocks a replica for minutes; the budget is
    never reset, so nothing is ever deleted again.
    """
    monkeypatch.setattr(limits, "ENTRY_REMOVALS_MAX", 300)
    fill(node, 120)
    request = [1, commands.delete_range(b"", b"", 50)]
    results = node.entry(request, request, request)
    assert codes(results) == ["", "too_much_at_once", "too_much_at_once"]
    assert (results[1][2:4], len(node.store.data)) == ([2, 0], 70), "nothing changed"
    assert codes(node.entry(request)) == [""]
    assert len(node.store.data) == 20


def test_a_range_delete_over_budget_does_no_work(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the keys are looked up before the budget is checked, so the budget does not limit the work."""
    monkeypatch.setattr(limits, "ENTRY_REMOVALS_MAX", 1_000)
    assert isinstance(node.store, CountingStore)
    results = node.entry(*[[1, commands.delete_range(b"", b"", 50)] for _ in range(1_000)])
    assert codes(results) == [""] * 5 + ["too_much_at_once"] * 995
    assert node.store.ranges == 5


def test_range_deletes_and_puts_read_no_values_regardless_of_bindings(node: Node) -> None:
    """Planted bug: if any key has a TTL, deleting a range of 10,000 large values reads them all. That exceeds the
    heartbeat timeout, so every replica is killed again and again.
    """
    assert isinstance(node.store, CountingStore)
    fill(node, 50)
    node.do(commands.put([(b"bound", b"v")], ttl_ms=1_000))
    node.store.keys_read = 0
    node.do(commands.txn([], [commands.op_put(b"%03d" % number, b"w") for number in range(50)]))
    assert node.do(commands.delete_range(b"", b"", 100))[:3] == [DONE, 4, 51]
    assert node.store.keys_read == 0


READS: dict[str, Callable[[bytes], commands.Command]] = {
    "get": lambda key: commands.txn([], [commands.op_get(key)], []),
    "delete": lambda key: commands.txn([], [commands.op_delete(key)], []),
    "look": lambda key: commands.txn([], [commands.op_get_revision(key)], []),
    "compare": lambda key: commands.txn([commands.compare_exists(key, False)], [], []),
    "increment": lambda key: commands.increment(key, 1),
}


@pytest.mark.parametrize("kind", READS)
def test_bytes_read_per_entry_are_limited(node: Node, kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: only the returned bytes are counted. GET_REVISION returns just a number, but may read 1 MiB."""
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 250)
    assert isinstance(node.store, CountingStore)
    fill(node, 100, b"1".zfill(100))
    results = node.entry(*[[1, READS[kind](b"%03d" % number)] for number in range(100)])
    failed = [code for code in codes(results) if code == "too_much_at_once"]
    assert len(failed) >= 98
    assert node.store.keys_read <= 3, "what is over reads no more"
    assert codes(node.entry([1, READS[kind](b"099")])) != ["too_much_at_once"], "the first of an entry always fits"


def test_only_the_origin_executes_gets_and_all_replicas_still_agree(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the gets are charged to the entry's budget, so the delete fails only on the origin."""
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 250)
    get, malformed = READS["get"](b"000"), [commands.TXN, [], [[commands.GET, 5]], []]
    requests = as_decoded([[1, get], [2, get], [3, malformed], [4, READS["delete"](b"000")]])
    origin, other, released = (Node(in_use=in_use) for in_use in (NEWEST, NEWEST, FIRST))
    for node in (origin, other, released):
        fill(node, 1, b"1".zfill(100))
        node.machine.begin(2, 0)
    read, too_much, refused, deleted = origin.machine.apply(requests)
    assert read == (1, DONE, 1, 0, [True, [[b"1".zfill(100), 1]]], False)
    assert (codes([too_much, deleted]), refused[1]) == (["too_much_at_once", ""], REFUSED)
    assert other.machine.apply(requests, is_origin=False) == [deleted]
    assert codes(released.machine.apply(requests, is_origin=False)[3:]) == ["too_much_at_once"], "as on older nodes"


def test_a_command_too_large_for_any_entry_gets_a_permanent_error(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the client is asked to retry a command that can never succeed."""
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 250)
    fill(node, 9, b"v" * 100)
    reads = commands.txn([], [commands.op_get_revision(b"%03d" % number) for number in range(9)], [])
    assert codes(node.entry([1, reads], [2, READS["look"](b"001")])) == ["answer_too_large", "too_much_at_once"]
    twice = commands.txn([commands.compare_exists(b"001")], [commands.op_get_revision(b"001")] * 9, [])
    assert codes(node.entry([1, twice])) == [""], "what was read already is not read again"
    gets = commands.txn([], [commands.op_get(b"001")] * 2, [])
    assert codes(node.entry([1, gets])) == ["answer_too_large"], "but it is answered again"


@pytest.mark.parametrize("once", [by_key(b"order-1"), by_session(b"S", 1)], ids=["key", "session"])
def test_a_budget_error_is_not_stored_for_retries(node: Node, once: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the error is stored as the result, so the retry that it asks for always fails."""
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 150)
    node.do(commands.session_open(b"S", 60_000))
    node.do(commands.put([(b"n", b"1".zfill(20)), (b"m", b"1".zfill(140))]))
    before = [1, commands.txn([], [commands.op_get_revision(b"m")], [])]
    add = [2, commands.increment(b"n", 1), once]
    assert codes(node.entry(before, add)) == ["", "too_much_at_once"]
    assert node.entry(add)[0][1:] == [DONE, 2, 1, 2, False]
    assert node.entry(add)[0][1:] == [DONE, 2, 1, 2, True]


def test_replays_of_large_replies_count_against_the_budget(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: all replayed results of an entry, up to 64 KiB each, are held in memory at once."""
    fill(node, 1, b"v" * 100)
    get = [1, READS["get"](b"000"), by_key(b"k")]
    node.entry(get)
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 500)
    assert codes(node.entry(*[get] * 5)) == ["", "", "too_much_at_once", "too_much_at_once", "too_much_at_once"]


def test_revoking_leases_counts_against_the_budget(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_REMOVALS_MAX", 5)
    for lease in (1, 2):
        node.do(commands.lease_grant(lease, 60_000))
        node.do(commands.put([(b"%d%d" % (lease, number), b"v") for number in range(3)], lease=lease))
    revokes = [[lease, commands.lease_revoke(lease)] for lease in (1, 2)]
    assert codes(node.entry(*revokes)) == ["", "too_much_at_once"]
    assert codes(node.entry(revokes[1])) == [""]
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 50)
    for lease in (1, 2):
        node.do(commands.lease_grant(lease, 60_000))
        node.do(commands.put([(b"%d" % lease, b"v" * 60)], lease=lease))
    assert codes(node.entry(*revokes)) == ["", "too_much_at_once"]
    assert codes(node.entry(revokes[1])) == [""], "the first always fits, however large"


def test_the_budget_does_not_depend_on_how_entries_are_batched(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: values in the write buffer are not counted, because reading them is free."""
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 250)
    lazy = StateMachine(MemoryStore())
    fill(node, 9, b"v" * 100)
    lazy.begin(1, 0)
    lazy.apply(as_decoded([[7, commands.put([(b"%03d" % number, b"v" * 100) for number in range(9)])]]))
    requests = [[number, READS["look"](b"%03d" % number)] for number in range(9)]
    lazy.begin(2, 0)
    results = node.entry(*requests)
    assert FAILED in [result[1] for result in results]
    assert as_decoded(lazy.apply(as_decoded(requests))) == results


def test_values_of_a_large_delete_are_not_in_memory_at_once(node: Node) -> None:
    """Planted bug: all 10,000 keys, with up to 1 MiB each, are looked up at once."""
    assert isinstance(node.store, CountingStore)
    fill(node, 100)
    assert node.do(commands.delete([b"%03d" % number for number in range(120)]))[2] == 100
    assert node.store.largest_read <= 64


def test_comparisons_that_are_never_reached_are_read_within_bounds(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    """Their keys are prefetched with the first comparison. Prefetching must be limited, and must never make a command
    fail.
    """
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 20_000)
    fill(node, 15, bytes(1_000))
    never_reached = [commands.compare_exists(b"%03d" % number) for number in range(15)]
    command = commands.txn([commands.compare_exists(b"missing"), *never_reached], [commands.op_delete(b"000")])
    store: Any = node.store
    store.keys_read = 0
    assert codes(node.entry(*([number, command] for number in range(100)))) == [""] * 100
    assert store.keys_read == 100 + 2 * 15


def test_a_group_is_executed_with_a_full_budget_or_not_at_all(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 2_500)
    look, put, append = (
        [1, READS["look"](b"000")],
        [2, commands.put([(b"a", b"")])],
        [3, [commands.APPEND, b"t/", b"", 0]],
    )
    group, over = [True, look, look, put, append, False], "too_much_at_once"
    for version, expected in (
        (7, ["", *["", "", "", ""], *[over, over, over, over], over, ""]),
        (6, ["", *["", over, "", ""], *[over, over, "", ""], over, ""]),
    ):
        node = Node(in_use=NEWEST._replace(commands=version))
        fill(node, 1, bytes(1_000))
        node.entry(append)
        assert codes(node.entry(look, *group, *group, look, put)) == expected


def test_the_gets_of_other_clients_leave_a_group_some_budget() -> None:
    node = Node(in_use=NEWEST)
    node.do(commands.put([(b"large", bytes(limits.MIB)), (b"small", b"v")]))
    large, small = [1, READS["get"](b"large")], [2, READS["get"](b"small")]
    assert codes(node.entry(*[large] * 9, True, small, large, False))[-3:] == [
        "too_much_at_once",
        "",
        "too_much_at_once",
    ]


def test_a_repeated_group_mark_does_not_renew_the_budget(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 2_500)
    node, look = Node(in_use=NEWEST), [1, READS["look"](b"000")]
    fill(node, 1, bytes(1_000))
    assert codes(node.entry(False, True, look, look, True, look, False)) == ["", "", "too_much_at_once"]
