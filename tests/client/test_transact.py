"""`transact`, in both clients and on every transport. A second client causes conflicts from inside the function."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from decimal import Decimal
from functools import partial
from itertools import islice
from typing import Any
from unittest.mock import Mock

import pytest

from tests.client.transports import second_client
from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client, errors, limits
from vaultdb.client import DECIMAL, JSON, AsyncTransaction, Key, Transaction
from vaultdb.testing import MemoryNode

pytestmark = pytest.mark.system


class BlockingReads:
    """Lets another thread use an AsyncTransaction like a Transaction."""

    def __init__(self, tx: Any, loop: asyncio.AbstractEventLoop) -> None:
        self._tx, self._loop = tx, loop

    def using(self, **options: Any) -> BlockingReads:
        return BlockingReads(self._tx.using(**options), self._loop)

    def __getattr__(self, name: str) -> Any:
        async def read(*args: Any, **kwargs: Any) -> Any:
            return await getattr(self._tx, name)(*args, **kwargs)

        if name not in ("get", "get_many", "scan"):
            return getattr(self._tx, name)
        return lambda *args, **kwargs: asyncio.run_coroutine_threadsafe(read(*args, **kwargs), self._loop).result()


def transact(client: Any, function: Callable[[Any], Any]) -> Any:
    if isinstance(client, Client):
        return client.transact(function)
    return client.transact(lambda tx: asyncio.to_thread(function, BlockingReads(tx, asyncio.get_running_loop())))


@pytest.fixture
def other(client: Any) -> Iterator[Client[bytes]]:
    with second_client(client) as found:
        yield found


def runs_with(client: Any, body: Callable[[Any], object], meanwhile: Callable[[], object]) -> int:
    """Return how often a transaction runs if `meanwhile` happens before its first commit."""
    runs = []

    def function(tx: Any) -> None:
        runs.append(body(tx))
        tx.put("~done", b"")
        if len(runs) == 1:
            meanwhile()

    transact(client, function)
    return len(runs)


def test_it_runs_again_if_and_only_if_something_it_read_has_changed(client: Any, other: Client[bytes]) -> None:
    cases: list[tuple[Callable[[Any], object], str]] = [
        (lambda tx: tx.get("o/2"), "2"),
        (lambda tx: tx.get_many(["o/1", "o/4"]), "14"),
        (lambda tx: tx.scan("o/"), "12345"),
        (lambda tx: tx.scan(), "12345"),
        (lambda tx: tx.scan(start="o/2", end="o/4"), "23"),
        (lambda tx: tx.scan("o/", limit=1), "12"),
        (lambda tx: tx.scan("o/", limit=1, reverse=True), "45"),
        (lambda tx: (tx.increment("o/2"), tx.put("o/3", b""), tx.get("o/3"), tx.delete("o/4")), ""),
        (lambda tx: (tx.increment("o/2"), tx.get("o/2")), "2"),
    ]
    for body, conflicting in cases:
        for digit in "12345":
            other.delete_range("o/")
            other.put_many({"o/2": b"1", "o/4": b"1"})
            change = partial(other.delete, "o/4") if digit == "4" else partial(other.put, f"o/{digit}", b"1")
            assert runs_with(client, body, change) == 1 + (digit in conflicting), (conflicting, digit)
    assert runs_with(client, lambda tx: tx.append("t/", b""), lambda: other.append("t/", b"")) == 1


def test_a_limited_scan_can_end_at_a_key_of_maximum_length(client: Any, other: Client[bytes]) -> None:
    other.put("b" * limits.KEY_BYTES_MAX, b"")
    assert runs_with(client, lambda tx: tx.scan(limit=1), lambda: other.put("a", b"")) == 2


def test_it_reads_its_own_writes_and_commits_them_together(client: Any) -> None:
    before = client.put_many({"o/1": b"1", "o/2": b"2.5", "o/3": b"3"})

    def function(tx: Any) -> Any:
        document = {"filled": 1}
        tx.using(codec=JSON).put("order", document)
        document["filled"] = 2
        tx.delete("o/1")
        tx.increment("o/2", Decimal("0.25"))
        tx.increment("new")
        return tx.using(codec=DECIMAL).scan("o/", limit=2), tx.get_many(["o/1", "order", "new"])

    entries, values = transact(client, function)
    assert entries == [("o/2", Decimal("2.75"), 0), ("o/3", 3, before)]
    assert values == client.get_many(["o/1", "order", "new"]) == {"order": b'{"filled":1}', "new": b"1"}
    assert client.entry("o/2")[1:] == (b"2.75", client.entry("order").revision)


@pytest.mark.parametrize("raises", [False, True])
def test_results_and_exceptions_come_from_one_state_even_if_it_always_changes(
    client: Any, other: Client[bytes], raises: bool
) -> None:
    seen: list[Any] = []
    other.put_many({"a": b"old", "b": b"old", "c/0": b"old", "c/1": b"old"})

    def function(tx: Any) -> Any:
        first = tx.get("a")
        other.put_many(dict.fromkeys(("a", "b", "c/1"), b"%d" % len(seen)))
        seen.append({first, tx.get("b"), tx.scan("c/")[-1].value, tx.scan("c/", limit=1, reverse=True)[0].value})
        if raises:
            tx.put("written", b"")
            raise LookupError(seen[-1])
        return seen[-1]

    if raises:
        with pytest.raises(LookupError, match=r"^\{b'0'\}$"):
            transact(client, function)
    else:
        assert transact(client, function) == {b"0"}
    assert (len(seen), client.get("written")) == (2, None)


def test_reads_are_checked_again_if_the_history_has_lost_their_revision() -> None:
    with MemoryNode(history_revisions=2) as node, Client(node.address, codec=JSON) as client:
        changes = iter(range(40))

        def function(tx: Transaction[Any]) -> Any:
            first = tx.get("a")
            for number in islice(changes, 20):
                client.put_many({"a": number, "b": number, "c": number})
            return first, tx.get("c" if first else "b")

        assert client.transact(function) == (39, 39)


def test_a_scan_is_invalid_in_a_cluster_that_has_an_earlier_state(memory_node: MemoryNode) -> None:
    with MemoryNode() as node, Client(node.address) as restored, Client(memory_node.address) as client:
        for each in (restored, client, client):
            each.put("o/1", b"")
        _, compare = client.transact(lambda tx: (tx.scan("o/"), tx._attempt.comparisons()))
        assert [bool(each.txn(*compare, then=Key("a").get())) for each in (client, restored)] == [True, False]


def test_concurrent_calls_share_requests(memory_node: MemoryNode, monkeypatch: pytest.MonkeyPatch) -> None:
    async def copy(tx: AsyncTransaction[bytes], key: str) -> None:
        tx.put(key, await tx.get(key) or b"")

    async def main() -> None:
        async with AsyncClient(memory_node.address, timeout_s=3_600) as client:
            monkeypatch.setattr(client._transport, "send", send := Mock(wraps=client._transport.send))
            await asyncio.gather(*(client.transact(copy, str(number)) for number in range(300)))
            assert 0 < send.call_count < 150

    asyncio.run(main())


def test_a_burst_sends_few_scans_at_a_time(memory_node: MemoryNode, monkeypatch: pytest.MonkeyPatch) -> None:
    client, in_flight = AsyncClient(memory_node.address, timeout_s=PATIENCE_S), [0]
    send = client._transport.send

    async def counted(*arguments: Any) -> Any:
        in_flight.append(in_flight[-1] + 1)
        try:
            return await send(*arguments)
        finally:
            in_flight.append(in_flight[-1] - 1)

    async def main() -> None:
        async with client:
            await asyncio.gather(*(client.transact(lambda tx: tx.scan("o/")) for _ in range(100)))

    monkeypatch.setattr(client._transport, "send", counted)
    asyncio.run(main())
    assert max(in_flight) == 16


def test_a_bound_fails_the_whole_transaction(client: Any) -> None:
    with pytest.raises(errors.OutOfRange):
        transact(client, lambda tx: (tx.put("a", b""), tx.increment("n", Decimal("0.5"), max=0)))
    assert client.get_many(["a", "n"]) == {}


@pytest.mark.parametrize("done", [False, True])
def test_it_does_not_run_again_after_undecided(any_client: Any, memory_node: MemoryNode, done: bool) -> None:
    runs = []
    memory_node.lose_next_write(done=done)
    assert transact(any_client, lambda tx: tx.get_many(["a", "b"])) == {}
    with pytest.raises(errors.Undecided):
        transact(any_client, lambda tx: runs.append((tx.get("n"), tx.increment("n"))))
    assert (len(runs), any_client.get("n")) == (1, b"1" if done else None)


def test_endless_conflicts_end_at_the_timeout(any_client: Any) -> None:
    clock_ns = [0]
    any_client._calls.executor.now_ns = lambda: clock_ns[0]

    def function(tx: Any) -> None:
        tx.put("copy", tx.get("n") or b"")
        other.increment("n")
        clock_ns[0] += 14 * 10**9

    with second_client(any_client) as other, pytest.raises(errors.Contended, match=r"attempts: 2\)"):
        transact(any_client, function)
    assert any_client.get("copy") is None


def test_a_lost_lock_prevents_the_commit(client: Any, other: Client[bytes]) -> None:
    with other.lock("desk", ttl_s=600) as lock:
        assert runs_with(client, lambda tx: (tx.require(lock), tx.get("a")), lambda: other.put("a", b"")) == 2
        other.delete(lock.key)
        for function in (lambda tx: (tx.require(lock), tx.put("b", b"")), lambda tx: tx.require(lock)):
            with pytest.raises(errors.Lost):
                transact(client, function)
    assert client.get("b") is None


def test_it_commits_the_position_of_a_consumer(any_client: Any, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(2):
        any_client.append("t/", b"1")
    with second_client(any_client) as other, any_client.using(codec=JSON).consume("t/", "c", ttl_s=600) as consumer:
        first, second = consumer.poll()

        def book(entry: Any, tx: Any) -> None:
            tx.put("booked", (tx.get("booked") or b"") + b"x")
            tx.advance(getattr(consumer, "_wrapped", consumer), entry)

        assert runs_with(any_client, partial(book, first), lambda: other.put("booked", b"-")) == 2
        other.delete("lock/consumer/c/t/")
        with pytest.raises(errors.Lost):
            transact(any_client, partial(book, second))
        assert (other.get("booked"), other.consumers()[0].position, caplog.text) == (b"-x", 1, "")


def test_misuse_is_refused(memory_node: MemoryNode) -> None:
    async def asynchronous(tx: Any) -> None: ...

    def generator(tx: Any) -> Iterator[None]:
        yield tx.put("a", b"")

    client: Any = Client(memory_node.address)
    with client:
        for function in (None, asynchronous, generator, lambda tx: asynchronous(tx), lambda tx: tx.require("desk")):
            with pytest.raises(errors.BadRequest):
                client.transact(function)
        with pytest.raises(errors.BadRequest, match="has ended"):
            client.transact(lambda tx: tx).put("a", b"")
        with pytest.raises(errors.TooLarge, match="101 ranges"):
            client.transact(lambda tx: [tx.scan(f"{number}/") for number in range(101)])
        with pytest.raises(StopIteration):
            client.transact(lambda tx: next(iter(tx.scan())))


@pytest.mark.long
def test_the_tasks_of_one_client_take_turns_even_if_some_are_cancelled(memory_node: MemoryNode) -> None:
    runs: list[int] = []
    tasks: list[asyncio.Task[None]] = []

    async def place(tx: AsyncTransaction[Any], *, number: int) -> None:
        runs.append(number)
        if runs.count(number) == 2 and number % 10 == 0:
            tasks[number].cancel()
        if sum([order.value or 0 async for order in tx.scan("open/")]) < 50:
            tx.put(f"open/{number}", 1)

    async def main() -> None:
        async with AsyncClient(memory_node.address, codec=JSON, timeout_s=PATIENCE_S) as client:
            tasks.extend(asyncio.create_task(client.transact(place, number=number)) for number in range(100))
            await asyncio.wait(tasks)
            assert not any(task.exception() for task in tasks if not task.cancelled())
            assert len((await client.snapshot("open/")).values) == 50

    asyncio.run(main())
    assert len(runs) <= 200


@pytest.mark.repeats("clients")
@pytest.mark.parametrize("clients", [1, 8])
def test_eight_threads_on_one_key_lose_no_update(address: str, clients: int) -> None:
    def add(tx: Transaction[Any]) -> Any:
        tx.put("n", (tx.get("n") or 0) + 1)
        return tx.get("n")

    with ExitStack() as stack, ThreadPoolExecutor(8) as pool:
        each = [stack.enter_context(Client(address, codec=JSON, timeout_s=PATIENCE_S)) for _ in range(clients)]
        assert sorted(pool.map(lambda at: each[at % clients].transact(add), range(80))) == [*range(1, 81)]
