"""Crosses the client's blocks and callbacks with ordinary mistakes. Each must work, raise an error or log a warning.

The scenarios are coroutines that serve both clients. With Client, they never suspend.
"""

import asyncio
import copy
import gc
import inspect
import itertools
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client import JSON, Key, mirrors
from vaultdb.client._core.runtime import retry_log
from vaultdb.errors import Taken, VaultError

LONG_S = 3_600


async def done(result):
    return await result if inspect.isawaitable(result) else result


@asynccontextmanager
async def entered(block):
    async with AsyncExitStack() as stack:
        yield stack.enter_context(block) if hasattr(block, "__enter__") else await stack.enter_async_context(block)


async def until(condition):
    async with asyncio.timeout(PATIENCE_S):
        while not condition():
            await asyncio.sleep(0.005)


class Subject:
    """Each `use` of a subject must add exactly 1 to the total of the keys under `booked/`."""

    def __init__(self, client, other):
        self.client, self.other, self.uses = client, other, 0
        self.is_async = isinstance(client, AsyncClient)
        self._numbers = itertools.count()

    def key(self):
        return f"booked/{next(self._numbers)}"

    async def inside(self, body):
        async with entered(self.open()) as handle:
            await body(handle)

    async def book(self, handle):
        self.uses += 1
        await done(self.use(handle))

    def is_right(self):
        amounts = [*self.other.snapshot("booked/").values.values()]
        assert set(amounts) <= {1}, "something was booked twice"
        return len(amounts) == self.uses and not [*self.other.scan("lock/", keys_only=True)]


class Batch(Subject):
    def open(self):
        return self.client.batch()

    def use(self, batch):
        batch.increment(self.key())

    def finish(self, batch):
        return batch.send()


class Feed(Subject):
    def open(self):
        return self.client.feed()

    def use(self, feed):
        feed.put(self.key(), 1)

    def finish(self, feed):
        return feed.flush()


class Lease(Subject):
    def open(self):
        return self.client.lease(LONG_S)

    async def use(self, lease):
        await done(lease.keep_alive())
        await done(self.client.txn(then=[Key("lock/alive").put(1, lease=lease), Key(self.key()).increment()]))

    def finish(self, lease):
        return lease.release()


class Lock(Lease):
    def open(self):
        return self.client.lock("desk", ttl_s=LONG_S, wait_s=0)


class Election(Lease):
    def open(self):
        return self.client.elect("desk", "ann", ttl_s=LONG_S, wait_s=0)


class Consumer(Subject):
    last = None

    def open(self):
        return self.client.consume("fills/", "desk", ttl_s=LONG_S, wait_s=0)

    async def use(self, consumer):
        self.other.append("fills/", 1)
        [self.last] = [fill] = await done(consumer.poll(1)) or [self.last]
        await done(consumer.commit(then=Key(f"booked/{fill.number}").increment(), through=fill))

    def finish(self, consumer):
        return consumer.commit(then=Key(f"booked/{self.last.number}").increment(), through=self.last)


class Watch(Subject):
    def open(self):
        return self.client.watch("seen/")

    async def use(self, watch):
        self.other.put(f"seen/{self.key()}", 1)
        event = await anext(watch, None) if self.is_async else next(watch, None)
        if event is None:
            raise VaultError("the iteration has ended")
        self.other.increment(f"booked/{id(watch)}/{event.revision}")

    def finish(self, watch):
        return anext(watch) if self.is_async and self.other.put("seen/", 1) else None


class Mirror(Subject):
    def open(self):
        return self.client.mirror("seen/")

    async def use(self, mirror):
        await done(mirror.wait(self.other.put(f"seen/{(key := self.key())}", 1)))
        self.other.increment(key, mirror[f"seen/{key}"])

    def finish(self, mirror):
        return mirror.wait(0)


class OnChange(Mirror):
    def open(self):
        name = self.key()
        return self.client.mirror("seen/", on_change=lambda event: self.client.increment(f"{name}/{event.revision}"))

    async def use(self, mirror):
        await done(mirror.wait(revision := self.other.put("seen/", 1)))
        await until(lambda: any(entry.key.endswith(f"/{revision}") for entry in self.other.scan("booked/")))

    def is_right(self):
        super().is_right()
        return len({entry.key.split("/")[2] for entry in self.other.scan("booked/")}) == self.uses


class OnLost(Lease):
    """The callback must not be called for a lease that the program gives up."""

    def open(self):
        return self.client.lease(LONG_S, on_lost=lambda: self.client.increment("booked/lost", 2))


class Function(Subject):
    """A transaction function whose first run meets a conflict."""

    runs = 0

    async def inside(self, body):
        before = self.uses

        async def function(tx):
            self.uses, self.runs = before, self.runs + 1
            await done(tx.get("price"))
            if self.runs == 1:
                self.other.increment("price")
            await body(tx)

        await done(self.client.transact(function if self.is_async else lambda tx: run_at_once(function(tx))))

    def use(self, tx):
        tx.increment(self.key())

    def finish(self, tx):
        return tx.get("price")


def run_at_once(coroutine):
    with pytest.raises(StopIteration):
        coroutine.send(None)


async def not_awaited(subject):
    async def body(handle):
        await subject.book(handle)
        subject.finish(handle)

    await subject.inside(body)


async def nested(subject):
    async def body(handle):
        await subject.book(handle)
        await subject.inside(subject.book)

    await subject.inside(body)


async def repeated(subject):
    async def body(handle):
        await subject.book(handle)
        await done(subject.finish(handle))
        await done(subject.finish(handle))

    await subject.inside(body)


async def used_after_closing(subject):
    handles = []

    async def body(handle):
        await subject.book(handle)
        handles.append(handle)

    await subject.inside(body)
    await subject.book(handles[-1])


async def left_early(subject):
    if isinstance(subject, Function):
        await done(subject.client.transact(lambda tx: (subject.use(tx), (subject.use(tx) for _ in "ab"))))

    def blocking():
        with subject.open() as handle:
            yield handle

    async def asynchronous():
        async with subject.open() as handle:
            yield handle

    generator = asynchronous() if subject.is_async else blocking()
    await subject.book(await anext(generator) if subject.is_async else next(generator))
    await generator.aclose() if subject.is_async else generator.close()


async def shared(subject):
    """Threads share a blocking client's handle, and tasks that of an asynchronous one."""

    async def body(handle):
        def book(_):
            barrier.wait()
            asyncio.run(subject.book(handle))

        if subject.is_async:
            for error in filter(None, await asyncio.gather(*map(subject.book, [handle] * 4), return_exceptions=True)):
                raise error
        else:
            barrier = threading.Barrier(4)
            with ThreadPoolExecutor(4) as pool:
                list(pool.map(book, range(4)))

    await subject.inside(body)


MISTAKES = not_awaited, nested, repeated, used_after_closing, left_early, shared
TABLE = {
    Batch:    "warns   works   works   raises  works   works",
    Feed:     "warns   works   works   raises  works   works",
    Lease:    "warns   works   works   raises  works   works",
    Lock:     "warns   raises  works   raises  works   works",
    Election: "warns   raises  works   raises  works   works",
    Consumer: "warns   raises  raises  raises  works   works/raises",
    Watch:    "warns   works   works   raises  works   works/raises",
    Mirror:   "warns   works   works   raises  works   works",
    OnChange: "warns   works   works   raises  works   works",
    OnLost:   "warns   works   works   raises  works   works",
    Function: "raises  works   works   raises  raises  works",
}  # fmt: skip


@pytest.mark.repeats("kind", "expected")
@pytest.mark.parametrize(
    ("kind", "subject_type", "mistake", "expected"),
    [
        (kind, subject_type, mistake, expected)
        for kind in (Client, AsyncClient)
        for subject_type, row in TABLE.items()
        for mistake, expected in zip(MISTAKES, row.split(), strict=True)
        if (kind, mistake) != (Client, not_awaited)
    ],
)
def test_a_mistake_works_raises_or_warns(memory_node, kind, subject_type, mistake, expected):
    async def main():
        async with entered(subject.client):
            await mistake(subject)

    with Client(memory_node.address, codec=JSON) as other, warnings.catch_warnings(record=True) as warned:
        warnings.simplefilter("always")
        subject = subject_type(kind(memory_node.address, codec=JSON), other)
        try:
            asyncio.run(main())
        except VaultError:
            subject.is_right()
            assert "raises" in expected
        else:
            assert expected != "raises"
            assert subject.is_right()
            assert expected != "warns" or any("never awaited" in str(one.message) for one in warned)


@pytest.mark.parametrize("subject_type", [Batch, Feed, Lease, Lock, Election])
def test_a_block_is_entered_exactly_once(any_client, caplog, subject_type):
    subject = subject_type(any_client, None)
    subject.open()
    assert "had no effect" in caplog.text
    with (block := subject.open()), pytest.raises(VaultError, match="only once"):
        block.__enter__()


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_no_object_that_owns_something_can_be_copied(memory_node, kind):
    async def refuse(*objects):
        for one, make_copy in itertools.product(objects, (copy.copy, copy.deepcopy)):
            if not (isinstance(one, mirrors.Mirror) and make_copy is copy.copy):
                with pytest.raises(TypeError, match="copied or pickled; "):
                    make_copy(one)

    async def main():
        async with entered(kind(memory_node.address, codec=JSON)) as client:
            for subject_type in TABLE:
                await subject_type(client, other).inside(refuse)
            async with entered(block := client.batch()):
                await refuse(block, client.scan(), client.changes())

    with Client(memory_node.address) as other:
        asyncio.run(main())


@pytest.mark.parametrize("kind", [Client, AsyncClient])
@pytest.mark.parametrize("call", [("consume", "t/", "desk"), ("lock", "desk"), ("elect", "desk", "ann")])
def test_a_notebook_does_not_wait_for_its_own_lock_forever(memory_node, monkeypatch, kind, call):
    """A notebook may create the client again, too."""

    def block():
        return entered(getattr(kind(memory_node.address), call[0])(*call[1:], ttl_s=LONG_S))

    async def main():
        async with block():
            with pytest.raises(Taken, match=r"this process \(close the earlier consumer"):
                await block().__aenter__()

    monkeypatch.setattr(retry_log, "QUIET_S", 0)
    monkeypatch.setattr("sys.ps1", "In : ", raising=False)
    asyncio.run(main())


def test_a_program_waits_for_its_own_lock_until_another_thread_releases_it(memory_node, monkeypatch, caplog):
    def release(lock):
        asyncio.run(until(lambda: "which is this process" in caplog.text))
        lock.release()

    monkeypatch.setattr(retry_log, "QUIET_S", 0)
    monkeypatch.delattr("sys.ps1", raising=False)
    with Client(memory_node.address) as client, ThreadPoolExecutor(1) as pool, client.lock("a", ttl_s=LONG_S) as first:
        pool.submit(release, first)
        with client.lock("a", ttl_s=LONG_S) as second:
            assert second.token > first.token


def test_a_thread_waits_for_a_consumer_that_it_has_passed_on(memory_node, monkeypatch, caplog):
    def take_over():
        asyncio.run(until(lambda: "which is this process" in caplog.text))
        first.close()

    monkeypatch.setattr(retry_log, "QUIET_S", 0)
    monkeypatch.setattr("sys.ps1", "In : ", raising=False)
    with Client(memory_node.address) as client, ThreadPoolExecutor(1) as pool:
        first = client.consume("t/", "desk", ttl_s=LONG_S)
        pool.submit(first.poll, wait_s=0).result()
        closing = pool.submit(take_over)
        client.consume("t/", "desk", ttl_s=LONG_S).close()
        closing.result()


def test_a_lock_can_decorate_a_function(memory_node, caplog):
    with Client(memory_node.address) as client:
        holder = client.lock("desk", owner="ann", ttl_s=LONG_S)(lambda: client.get("lock/desk"))
        assert [holder(), holder(), client.get("lock/desk")] == [b"ann", b"ann", None]
    assert "no effect" not in caplog.text


def test_the_garbage_collector_does_not_wait_for_a_node_but_warns(memory_node, caplog):
    def generator():
        with client.lock("desk", ttl_s=LONG_S), client.feed() as feed, client.batch() as batch:
            yield
            feed.put("a", b"")
            yield batch.put("a", b"")

    with Client(memory_node.address) as client:
        cycle = [generator()]
        cycle.append(cycle)
        next(cycle[0])
        with memory_node.unavailable():
            next(cycle[0])
            del cycle
            gc.collect()
    for words in ("unsent operations (1)", "unconfirmed values (1)", "without being released"):
        assert words in caplog.text


def test_release_and_send_take_effect_at_once(any_client):
    finish, lost = getattr(any_client, "_resolve", lambda _: None), []
    with any_client.lock("desk", ttl_s=LONG_S, on_lost=lambda: lost.append(1)) as lock, any_client.batch() as batch:
        first = batch.increment("n")
        finish(batch.send())
        finish(lock.release())
        assert (first.value, any_client.get("lock/desk"), lock.is_held) == (1, None, False)
        assert len([*lock._keep_renewing()]) == 1, "the renewals end after the current pause"
        batch.increment("n")
    assert (any_client.get("n"), lost) == (b"2", [])


def test_a_bound_of_none_is_logged_once_for_each_line(memory_node, caplog):
    with Client(memory_node.address) as client, client.batch() as batch:
        for _ in range(2):
            client.transact(lambda tx: tx.increment("n"))
            client.transact(lambda tx: tx.increment("n", max=tx.get("limit")))
            client.increment("n", min=None)
            client.txn(then=Key("n").increment(max=None))
            batch.increment("n", max=None)
    assert caplog.text.count("no bound at all") == caplog.text.count(f"{__file__}:") == 4
