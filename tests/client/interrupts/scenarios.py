"""What a program does before, during and after an interrupted call. The interrupt comes inside `with trial`.

The scenarios are written for AsyncClient. For Client, this file is loaded again without its keywords for coroutines.
"""

import io
from contextlib import suppress

from vaultdb.client import Key
from vaultdb.errors import BadRequest, CursorExpired, Lost

SCENARIOS = {}
"""The scenarios, by the names of the operations that they interrupt."""
TTL_S = 3_600
NUMBERS = [1, 2, 3]


def covers(operations):
    return lambda scenario: SCENARIOS.setdefault(operations, scenario)


def single(operations, call):
    @covers(operations)
    async def scenario(trial, client, key):
        revision = await client.put(key, 1)
        await client.put(key, 2)
        with trial:
            await call(client, key, revision)


single("Client.get Client.using", lambda client, key, _: client.using(read="session").get(key))
single("Client.ping", lambda client, *_: client.ping())
single("Client.entry", lambda client, key, _: client.entry(key))
single("Client.get_many", lambda client, key, _: client.get_many([key, "other"]))
single("Client.snapshot", lambda client, key, _: client.snapshot(key))
single("Client.put", lambda client, key, _: client.put(key, 3, ttl_s=TTL_S))
single("Client.put_many", lambda client, key, _: client.put_many({key: 3, key + "b": 3}))
single("Client.delete", lambda client, key, _: client.delete(key))
single("Client.delete_range", lambda client, key, _: client.delete_range(key))
single("Client.increment", lambda client, key, _: client.increment(key))
single("Client.txn", lambda client, key, _: client.txn(Key(key).value > 0, then=[Key(key).put([3]), Key(key).get()]))
single("Client.append", lambda client, key, _: client.append(key, 3))
single("Client.last_number", lambda client, key, _: client.last_number(key))
single("Client.consumers", lambda client, key, _: client.consumers(key))
single("Client.history", lambda client, key, _: client.history(key, limit=2))
single("Client.diff", lambda client, key, at: client.diff(key, from_revision=at))
single("Client.preview_revert", lambda client, key, at: client.preview_revert(key, to=at))
single("Client.revert", lambda client, key, at: client.revert(key, to=at))
single("Client.purge", lambda client, key, _: client.purge(key))
single("Client.usage", lambda client, key, _: client.usage(key))
single("Client.disk_usage", lambda client, *_: client.disk_usage())
single("Client.at HistoricalView.get HistoricalView.entry", lambda client, key, at: client.at(at).get(key))
single("HistoricalView.get_many", lambda client, key, at: client.at(at).get_many([key]))


@covers("Client.close")
async def closing(trial, client, key):
    with trial:
        await client.close()
        await client.put(key, 1)  # This opens a connection and a session.


@covers("Client.set_retention Client.retention Client.remove_retention")
async def retention(trial, client, _):
    with trial:
        await client.set_retention("kept/", count=1)
        await client.retention()
        await client.remove_retention("kept/")


async def append_numbers(client, tape):
    return [(await client.txn(then=Key(tape).append(number))).revision for number in NUMBERS]


@covers("Client.trim")
async def trimming(trial, client, key):
    await append_numbers(client, key)
    with trial:
        await client.trim(key, through=2, force=True)
    assert 3 in (await client.snapshot(key)).values.values()


def iteration(operations, begin):
    @covers(operations)
    async def scenario(trial, client, key):
        revisions, items, seen = await append_numbers(client, key), None, []
        with trial:
            items = begin(client, key, revisions)
            async for item in items:
                seen.append(item.value)
        try:
            seen += [item.value async for item in items or begin(client, key, revisions)]
        except CursorExpired:  # A node serves the last page only once.
            assert seen == NUMBERS[:2]
        else:
            assert seen == NUMBERS


iteration("Client.scan ScanIterator.next", lambda client, key, _: client.scan(key))
iteration("HistoricalView.scan", lambda client, key, at: client.at(at[-1]).scan(key))
iteration("Client.changes ChangeIterator.next", lambda client, key, at: client.changes(key, from_revision=at[0]))


@covers("ChangeIterator.write_csv")
async def exporting(trial, client, key):
    changes, file = client.changes(key, from_revision=(await append_numbers(client, key))[0]), io.StringIO()
    with trial:
        await changes.write_csv(file)
    await changes.write_csv(file)
    assert file.getvalue().count(key) == len(NUMBERS)


@covers("Client.watch WatchIterator.close")
async def opening_a_watch(trial, client, key):
    with trial:
        async with client.watch(key):
            pass


@covers("WatchIterator.next")
async def watching(trial, client, key):
    seen = []
    async with client.watch(key) as events:
        for number in NUMBERS:  # The event loop does not run meanwhile, so the reader has to wait.
            trial.other.append(key, number)
        with trial:
            while len(seen) < len(NUMBERS):
                seen += (await anext(events)).changes.values()
        await client.append(key, 4)
        while 4 not in seen:
            seen += (await anext(events)).changes.values()
    assert seen == [*NUMBERS, 4]


def consumption(operations, is_live):
    @covers(operations)
    async def scenario(trial, client, key):
        async with client.consume(key, "risk", ttl_s=TTL_S) as consumer:
            if is_live:
                await consumer.poll(wait_s=0)
            for number in NUMBERS:
                trial.other.append(key, number)
            seen = []
            with trial:
                seen += [await anext(consumer)]
                seen += await consumer.poll()
            await consumer.commit()
            assert await client.get(f"consumer/risk/{key}") == len(seen)
            while len(seen) < len(NUMBERS):
                seen += await consumer.poll()
            assert [entry.value for entry in seen] == NUMBERS


consumption("Consumer.poll", is_live=False)
consumption("Consumer.next", is_live=True)


@covers("Consumer.commit Consumer.seek Transaction.advance")
async def committing(trial, client, key):
    def book(tx, entry):
        tx.increment(key, entry.value)
        tx.advance(consumer, entry)

    await append_numbers(client, key)
    async with client.consume(key, "risk", ttl_s=TTL_S) as consumer:
        first, second = await anext(consumer), await anext(consumer)
        with trial:
            await consumer.commit(then=Key(key).increment(first.value), through=first)
            await client.transact(book, second)
            await consumer.seek(3)
        with suppress(Lost):
            assert (await anext(consumer)).value == 3
    async with client.consume(key, "risk", ttl_s=TTL_S) as consumer:
        while consumer.position < len(NUMBERS):
            await client.transact(book, await anext(consumer))
    assert await client.get(key) == sum(NUMBERS)


def locking(operations, begin, prefix):
    @covers(operations)
    async def scenario(trial, client, key):
        with trial:
            async with begin(client, key):
                pass
        trial.expect_release(prefix + key)


locking("Client.lock", lambda client, key: client.lock(key, ttl_s=TTL_S), "lock/")
locking("Client.elect", lambda client, key: client.elect(key, "me", ttl_s=TTL_S), "lock/election/")
locking("Client.consume Consumer.close", lambda client, key: client.consume(key, "a", ttl_s=TTL_S), "lock/consumer/a/")


@covers("Client.lease Lease.keep_alive Lease.check Lease.release Lease.end")
async def leasing(trial, client, key):
    with trial:
        async with client.lease(TTL_S) as lease:
            await client.put(key + "leased", 1, lease=lease)
            await lease.keep_alive()
            await lease.release()
    trial.expect_release(key + "leased")


@covers("Client.mirror Mirror.close")
async def opening_a_mirror(trial, client, key):
    await client.put(key, [1])
    with trial:
        async with client.mirror(key):
            pass


@covers("Mirror.wait Mirror.snapshot Mirror.items Mirror.values Mirror.get Mirror.keys")
async def mirroring(trial, client, key):
    async with client.mirror(key) as mirror:
        revision = await client.put(key, [1])
        trial.handler_calls.append(lambda: mirror.wait(client.put(key, [1])))
        with trial:
            await mirror.wait(revision)
            assert mirror.snapshot().values == dict(mirror.items()) == dict(mirror)
            assert [*mirror.values()] == [mirror.get(key)]
        await mirror.wait(await client.put(key, [2]))
        assert mirror[key] == [2]


@covers("Client.feed")
async def opening_a_feed(trial, client, key):
    with trial:
        async with client.feed() as feed:
            feed.put(key + "quote", 1)


@covers("Feed.put Feed.delete Feed.flush")
async def feeding(trial, client, key):
    async with client.feed() as feed:
        trial.handler_calls += [lambda: feed.put(key, 0), feed.flush]
        with trial:
            feed.put(key, 1)
            feed.delete(key)
            await feed.flush()
            await client.put(key, 1)
        feed.put(key, 2)
    assert (await client.get(key), feed.pending) == (2, 0)


@covers("Client.batch")
async def leaving_a_batch(trial, client, key):
    with trial:
        async with client.batch() as batch:
            batch.increment(key)
    assert await client.get(key) in (None, 1)


@covers(" ".join(f"BatchBuilder.{name}" for name in ("put", "get", "delete", "increment", "append", "send")))
async def batching(trial, client, key):
    async with client.batch() as batch:
        trial.handler_calls.append(batch.send)
        with trial:
            batch.put(key + "a", 1), batch.get(key), batch.delete(key + "a"), batch.append(key, 1)
            batch.increment(key)
            await batch.send()
        total = batch.increment(key, 10)
    assert await client.get(key) == total.value in (10, 11)


@covers("Client.transact")
async def transacting(trial, client, key):
    async def move(tx):
        tx.put(key, await tx.get(key) - 1)
        if conflicts:
            trial.untraced(lambda: trial.other.put(key, conflicts.pop()))
        await client.transact(lambda nested: nested.increment(key + "b"))

    conflicts = [0]
    await client.put(key, 0)
    with trial:
        await client.transact(move)
    assert sum((await client.snapshot(key)).values.values()) == 0


_TX_METHODS = "get", "get_many", "scan", "put", "delete", "increment", "append", "require", "using"


@covers(" ".join(f"Transaction.{name}" for name in _TX_METHODS))
async def continuing_a_transaction(trial, client, key):
    async def change(tx):
        with trial:
            tx.require(lock), tx.delete(key), tx.put(key, 1), tx.increment(key), tx.append(key + "t", 1)
            await tx.using(codec=trial.codec).get(key + "a"), await tx.get_many([key]), await tx.scan(key + "s")
        return await tx.get(key)

    async with client.lock(key, ttl_s=TTL_S) as lock:
        expected = None
        with suppress(BadRequest):
            expected = await client.transact(change)
    assert await client.get(key) == expected
