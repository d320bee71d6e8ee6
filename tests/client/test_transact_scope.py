"""All work of a transaction function is committed with it, once, and the function finishes beside other writers."""

import asyncio
import gc
import itertools
import os
import threading
import warnings
import weakref
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from unittest.mock import Mock

import pytest

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client import JSON, TEXT, Key
from vaultdb.errors import BadRequest, Lost
from vaultdb.testing import MemoryNode


@pytest.fixture
def memory_node():
    with MemoryNode(history_revisions=20) as node:
        yield node


@pytest.fixture
def client(memory_node):
    with Client(memory_node.address, codec=JSON, timeout_s=PATIENCE_S) as found:
        yield found


@pytest.fixture
def other(memory_node):
    with Client(memory_node.address, codec=JSON) as found:
        yield found


def run_async(node, function):
    async def main():
        async with AsyncClient(node.address, codec=JSON) as client:
            return await client.transact(function, client)

    return asyncio.run(main())


def test_a_nested_function_that_raises_leaves_no_writes(client):
    def failing(inner, outer):
        inner.put("a", 7)
        outer.put("b", 7)
        client.transact(lambda tx: tx.append("t/", 7))
        raise LookupError

    def function(tx):
        tx.increment("a")
        with suppress(LookupError):
            client.transact(failing, tx)
        client.using(codec=TEXT).transact(lambda inner: inner.put("c", inner.get("a") + "0"))

    client.transact(function)
    assert client.snapshot() == (1, {"a": 1, "c": 10})


def test_concurrent_nested_functions_lose_no_update(memory_node, other):
    async def add(tx):
        number = await tx.get("n") or 0
        await asyncio.sleep(0)
        tx.put("n", number + 1)

    run_async(memory_node, lambda _, client: asyncio.gather(*(client.transact(add) for _ in range(5))))
    assert other.snapshot() == (1, {"n": 5})


def test_only_calls_of_the_same_client_warn(client, other, caplog):
    client.transact(lambda tx: (tx.get("a"), tx.scan(), other.put("b", 1) if not other.get("b") else None))
    client.transact(lambda _: other.transact(lambda tx: tx.put("c", 1)))
    assert "not part of" not in caplog.text
    client.transact(lambda _: client.get("a"))
    client.transact(lambda _: client.using(codec=TEXT).put_many({"a": "1"}))
    assert caplog.text.count("not part of its transaction") == 2


async def credit(tx):
    await asyncio.sleep(0)
    tx.put("credit", 1)


async def credit_later(tx):
    await asyncio.sleep(3_600)
    tx.put("credit", 1)


async def traced(*args, **kwargs):
    await credit(*args, **kwargs)


class Ledger:
    def __init__(self, tx):
        self.tx = tx

    async def credit(self):
        await credit(self.tx)


class Desk:
    def __init__(self, ledgers):
        self.ledgers = ledgers

    async def credit(self):
        await self.ledgers[0].credit()


UNFINISHED = {
    "decorated helper": lambda tx, _: bool(traced(tx)),
    "decorated helper with a keyword": lambda tx, _: bool(traced(tx=tx)),
    "decorated task": lambda tx, _: bool(asyncio.ensure_future(traced(tx))),
    "method": lambda tx, _: bool(Ledger(tx).credit()),
    "method of a part": lambda tx, _: bool(Desk([Ledger(tx)]).credit()),
    "gathered methods": lambda tx, _: bool(asyncio.gather(Ledger(tx).credit(), Desk([Ledger(tx)]).credit())),
    "callback": lambda tx, _: bool(asyncio.get_running_loop().call_soon(tx.delete, "a")),
    "returned method": lambda tx, _: [Ledger(tx).credit()],
    "get": lambda tx, _: bool(tx.get("a")),
    "get_many": lambda tx, _: tx.get_many(["a"]),
    "scan": lambda tx, _: tx.scan() is None,
    "dropped helper": lambda tx, _: bool(credit(tx)),
    "returned helper": lambda tx, _: [credit(tx)],
    "task": lambda tx, _: bool(asyncio.ensure_future(credit(tx.using(codec=JSON)))),
    "sleeping task": lambda tx, _: bool(asyncio.ensure_future(credit_later(tx))),
    "wrapped task": lambda tx, _: bool(asyncio.ensure_future(asyncio.wait_for(credit(tx), 60))),
    "nested": lambda _, client: bool(client.transact(credit)),
    "nested task": lambda _, client: bool(asyncio.ensure_future(client.transact(credit))),
    "read of the client": lambda _, client: bool(client.get("a")),
    "generator": lambda tx, _: (tx.put(key, 1) for key in "ab"),
    "map": lambda tx, _: map(tx.delete, "ab"),
}


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
@pytest.mark.parametrize("name", UNFINISHED)
def test_unfinished_work_commits_nothing(memory_node, other, name):
    async def function(tx, client):
        tx.put("debit", 1)
        return UNFINISHED[name](tx, client)

    with pytest.raises(BadRequest, match="had finished"):
        run_async(memory_node, function)
    assert other.snapshot().values == {}


def test_finished_and_unrelated_work_is_accepted(memory_node):
    kept = []

    async def function(tx, _):
        kept.extend([tx, asyncio.create_task(asyncio.sleep(60)), helper := credit(tx)])
        await asyncio.gather(helper, tx.get("a"))
        entries = await tx.scan()
        return (entry.key for entry in entries)

    assert [*run_async(memory_node, function)] == ["credit"]


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_unrelated_coroutines_may_be_dropped_or_returned(memory_node, other):
    kept = []

    async def function(tx, client):
        kept.append(tx)
        tx.put("debit", 1)
        Desk([client]).credit()
        return [asyncio.sleep(0, "sent")]

    (notification,) = run_async(memory_node, function)
    assert (asyncio.run(notification), other.get("debit")) == ("sent", 1)


def test_a_task_that_merely_shares_an_object_with_the_function_is_accepted(memory_node, other):
    async def function(tx, _):
        ledger = Ledger(tx)
        ledger.heartbeat = asyncio.create_task(asyncio.sleep(60, ledger))
        ledger.other = asyncio.create_task(asyncio.sleep(60, weakref.proxy(Ledger(None))))  # A dead proxy raises.
        await ledger.credit()

    run_async(memory_node, function)
    assert other.get("credit") == 1


def test_a_late_call_of_a_nested_function_fails_the_outer_one_unless_its_writes_were_discarded(client):
    def function(tx, fails):
        def nested(inner):
            kept.append(inner)
            if fails:
                raise LookupError

        kept = []
        tx.increment("runs")
        with suppress(LookupError):
            client.transact(nested)
        with pytest.raises(BadRequest, match="has ended"):
            kept[0].put("late", 1)

    client.transact(function, fails=True)
    with pytest.raises(BadRequest, match=r"before tx\.put\(\) had finished"):
        client.transact(function, fails=False)
    assert client.snapshot().values == {"runs": 1}


@pytest.mark.parametrize("fails", [False, True])
def test_every_late_call_is_logged(memory_node, caplog, fails):
    kept = []

    def function(tx, _):
        kept.append(tx)
        if fails:
            raise LookupError

    with suppress(LookupError):
        run_async(memory_node, function)
    with pytest.raises(BadRequest):
        kept[0].put("a", 1)
    with pytest.raises(BadRequest):
        kept[0].scan()
    kept[0].get("a").close()
    assert caplog.text.count("this transaction has ended") == caplog.text.count(f"{__file__}:") == 3


def test_a_forked_child_can_neither_use_nor_commit_the_transaction(client, caplog):
    parent, refusals = os.getpid(), []

    def function(tx):
        tx.increment("n")
        if child := os.fork():
            return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        with suppress(BadRequest):
            tx.put("lost", 1)
        refusals.append("after a fork" in caplog.text)
        return None

    try:
        assert client.transact(function) == 2
    except BadRequest as error:
        refusals.append("after a fork" in str(error))
    finally:
        if os.getpid() != parent:
            os._exit(sum(refusals))
    assert client.snapshot().values == {"n": 1}


def test_the_warnings_about_forgotten_awaits_are_unchanged(client):
    client.transact(lambda tx: tx.put("a", 1))
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("default")
        traced()
        traced()
        with pytest.raises(BadRequest, match=r"before traced\(\) had finished"):
            client.transact(lambda tx: bool(traced(tx)))
    assert [one.filename for one in caught] == [__file__] * 3


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")
def test_a_coroutine_that_the_garbage_collector_finds_does_not_fail_a_transaction(client):
    cycles = [[traced()]]
    cycles[0].append(cycles[0])
    client.transact(lambda tx: (cycles.clear(), gc.collect(), tx.put("a", 1)))
    assert client.get("a") == 1


def test_only_seek_allows_an_entry_again(client):
    def book(tx, fill):
        tx.increment("position", fill.value)
        tx.advance(consumer, fill)

    client.txn(then=map(Key("t/").append, (100, 20, 3)))
    with client.consume("t/", "c", ttl_s=3_600) as consumer:
        fills = consumer.poll()
        client.transact(book, fills[0])
        for repeated in (fills[:1], fills, [fills[1]] * 2):
            with pytest.raises(BadRequest):
                client.transact(lambda _, batch: [client.transact(book, fill) for fill in batch], repeated)
        client.transact(lambda _: [client.transact(book, fill) for fill in fills[1:]])
        assert consumer.commit(then=Key("heartbeat").put(1))
        assert consumer.commit(through=3)
    with client.consume("t/", "c", ttl_s=3_600) as consumer:
        with pytest.raises(BadRequest, match="already at entry 3"):
            client.transact(book, fills[2])
        assert client.get("position") == 123
        consumer.seek(3)
        client.transact(book, next(consumer))
    assert client.get("position") == 126


def test_tasks_that_activate_a_consumer_together_do_not_compete_for_its_lock(memory_node, other):
    async def main():
        async with AsyncClient(memory_node.address, codec=JSON) as client:
            consumer = client.consume("t/", "c", ttl_s=3_600, wait_s=0)
            entries = await asyncio.gather(anext(consumer), anext(consumer))
            await consumer.close()
            return entries

    other.txn(then=map(Key("t/").append, (1, 2)))
    assert {entry.value for entry in asyncio.run(main())} == {1, 2}


def test_a_retry_is_not_overtaken_and_does_not_rewind_its_consumer(client, other):
    def book(tx):
        if tx.get("fee"):
            with pytest.raises(Lost, match="another thread or task"):
                consumer.commit(through=2)
            consumer.commit(through=1)
            consumer.commit(through=2)
        else:
            other.put("fee", 1)
        tx.advance(consumer, 1)

    client.txn(then=map(Key("t/").append, (1, 2)))
    with client.consume("t/", "c", ttl_s=3_600) as consumer:
        consumer.poll()
        with pytest.raises(BadRequest, match="already at entry 2"):
            client.transact(book)
    assert client.consumers()[0].position == 2


@pytest.mark.parametrize("is_locked", [False, True])
def test_a_reader_finishes_although_everything_changes_before_each_request(client, other, monkeypatch, is_locked):
    """The history is trimmed, so the node does not know the earlier state of a new key, or of an old deleted one."""
    quotes, ticks, runs, send = [f"q/{n}" for n in range(200)], itertools.count(1), [], client._transport.send
    other.put_many({f"jobs/{n:03}": n for n in range(1, 400)})

    def tick():
        n = next(ticks)
        other.txn(then=[*(Key(key).put(n) for key in quotes), Key("t/").append(n), Key(f"jobs/{n:03}").delete()])

    def function(tx):
        runs.append(lock and tx.require(lock))
        assert len(runs) <= 2
        last, (job,) = tx.scan("t/", limit=1, reverse=True)[0], tx.scan("jobs/", limit=1)
        tail = tx.scan("t/", start=f"t/{last.value - 1:020}")
        return {*tx.get_many(quotes).values(), last.value, job.value - 1, tx.get(job.key) - 1, tail[-1].value}

    for _ in range(50):
        other.put("age", 1)
    with other.lock("desk", ttl_s=3_600) if is_locked else nullcontext() as lock, monkeypatch.context() as patch:
        patch.setattr(client._transport, "send", sent := Mock(side_effect=lambda *request: tick() or send(*request)))
        assert len(client.transact(function)) == 1
    assert sent.call_count < 30


@pytest.mark.parametrize("count", [2, 50])
def test_a_reader_finishes_although_each_run_reads_other_keys(client, other, count):
    def function(tx):
        n = tx.get("n")
        other.put_many({"n": n + 1} | {f"q/{page}/{at}": n + 1 for page in range(3) for at in range(count)})
        return n, {*tx.get_many(f"q/{n}/{at}" for at in range(count)).values()}

    other.put("n", 0)
    assert client.transact(function) == (1, {1})


@pytest.mark.parametrize("scans", [False, True])
@pytest.mark.parametrize("step", [1, 7_919])
def test_a_reader_finishes_although_each_run_reads_another_key_without_history(client, other, step, scans):
    jobs, runs = [f"jobs/{n * step % 1_000:03}/" for n in range(1_000)], itertools.count()
    other.put_many({"head": 0} | {f"{job}size": n for n, job in enumerate(jobs)})

    def function(tx):
        head, run = tx.get("head"), next(runs)
        assert run < 5
        other.txn(then=[Key("head").increment(), Key(f"{jobs[run]}size").delete()])
        return head, sum(one.value for one in tx.scan(jobs[head])) if scans else tx.get(f"{jobs[head]}size")

    for _ in range(50):
        other.put("age", 1)
    head, size = client.transact(function)
    assert head == size


def test_the_copy_of_a_reader_grows_until_it_has_the_keys_without_history(client, other, monkeypatch):
    monkeypatch.setattr("vaultdb.client._core.transactions.read_set._SPANNED_KEYS_MAX", 50)
    jobs, runs = [f"jobs/{chr(0x600 - n)}" for n in range(1_000)], itertools.count()
    other.put_many({"head": 0} | {job: n for n, job in enumerate(jobs)})

    def function(tx):
        head, run = tx.get("head"), next(runs)
        assert run < 15
        other.txn(then=[Key("head").increment(), Key(jobs[run]).delete()])
        return head, tx.get(jobs[head])

    for _ in range(50):
        other.put("age", 1)
    head, size = client.transact(function)
    assert head == size


def test_a_function_that_keeps_losing_gives_up_its_turn(client, other):
    runs, is_losing, is_booked = itertools.count(), threading.Event(), threading.Event()

    def revalue(tx):
        tx.put("account", [*(tx.get("account") or []), bool(tx.get("price"))])
        if not is_booked.wait(0.02):
            other.increment("price")
        if next(runs):
            is_losing.set()

    with ThreadPoolExecutor(1) as pool:
        loser = pool.submit(client.transact, revalue)
        is_losing.wait(PATIENCE_S)
        client.transact(lambda tx: tx.put("account", [tx.get("account")]))
        is_booked.set()
        loser.result()
    assert client.get("account") == [None, True]
