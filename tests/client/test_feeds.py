"""A feed writes the latest value of each key, never goes back to an older one, and sends nothing that is overdue."""

from __future__ import annotations

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from typing import Any
from unittest.mock import patch

import pytest

from tests.client.test_order import Network, play, until
from tests.processes import PATIENCE_S, wait_until
from vaultdb import AsyncClient, Client, limits
from vaultdb.api.gateway.watches.changes import ChangeReader
from vaultdb.client import JSON, feeds
from vaultdb.client._core.requests import CheckHealth, PutMany, Request
from vaultdb.errors import BadRequest, Busy, Forbidden, Lost, TooLarge, Unavailable, Undecided, Unknown, VaultError
from vaultdb.testing import MemoryNode

DELAY_S = 250
"""Half of it exceeds PATIENCE_S, but advancing the clock by all of it does not expire the session of a client."""
"""A `max_delay_s` that only `MemoryNode.advance` reaches."""


@pytest.fixture(autouse=True)
def no_polling(monkeypatch: pytest.MonkeyPatch) -> None:
    """Make a lost wake-up fail the test."""
    monkeypatch.setattr(feeds, "_IDLE_S", 10 * PATIENCE_S)


def counts(feed: Any) -> dict[str, int]:
    return {name: count for name in ("pending", "written", "replaced", "dropped") if (count := getattr(feed, name))}


def batches(network: Network) -> list[dict[str, bytes]]:
    return [dict(zip(one.keys, one.values, strict=True)) for one in network.sent if isinstance(one, PutMany)]


def test_flush_and_the_end_of_the_block_wait_for_the_commit(client: Any) -> None:
    with client.feed() as feed:
        assert feed.flush() == 0
        feed.put("a", b"1")
        assert feed.flush() == client.entry("a").revision > 0
        feed.put("a", b"\xff")
        feed.put("é", b"")
    assert counts(feed) == {"written": 3}
    assert client.snapshot().values == {"a": b"\xff", "é": b""}
    with pytest.raises(Lost, match="closed"):
        feed.put("a", b"late")


def test_values_are_encoded_at_once_and_expire(any_client: Any, memory_node: MemoryNode) -> None:
    documents, quote = any_client.using(codec=JSON), {"bid": 1}
    with documents.feed(ttl_s=DELAY_S) as feed:
        feed.put("a", quote)
        quote["bid"] = 2
        for key, value in (("", 1), ("a", object()), ("a", "x" * limits.VALUE_BYTES_MAX)):
            with pytest.raises((BadRequest, TooLarge)):
                feed.put(key, value)
    assert documents.get("a") == {"bid": 1}
    memory_node.advance(DELAY_S + 1)
    assert documents.get("a") is None


@pytest.mark.parametrize("option", ["ttl_s", "max_delay_s"])
def test_invalid_options_are_refused(any_client: Any, option: str) -> None:
    with pytest.raises(BadRequest, match="positive"), any_client.feed(**{option: 0}):
        pytest.fail("the block was entered")


@pytest.mark.long
@pytest.mark.parametrize(("keys", "size"), [(limits.COMMAND_OPERATIONS_MAX + 1, 1), (5, limits.VALUE_BYTES_MAX)])
def test_more_than_one_command_can_hold(any_client: Any, keys: int, size: int) -> None:
    values = {str(number): b"x" * size for number in range(keys)}
    with any_client.feed() as feed:
        for key, value in values.items():
            feed.put(key, value)
    assert any_client.snapshot().values == values


def test_threads_share_a_feed(any_client: Any) -> None:
    with any_client.feed() as feed, ThreadPoolExecutor() as pool:
        list(pool.map(lambda key: [feed.put(key, b"%d" % number) for number in range(2_000)], "abcd"))
    assert any_client.snapshot().values == dict.fromkeys("abcd", b"1999")
    assert feed.written + feed.replaced == 8_000


def test_an_outage_keeps_only_the_latest_values(any_client: Any, memory_node: MemoryNode) -> None:
    with any_client.feed() as feed, memory_node.unavailable():
        for number in range(1_000):
            feed.put("a", b"%d" % number)
        with pytest.raises(Undecided, match="not confirmed within"):
            feed.flush(timeout_s=0.05)
        assert 1 <= feed.pending <= 2
    assert any_client.get("a") == b"999"


@pytest.mark.parametrize("option", ["ttl_s", "max_delay_s"])
def test_overdue_values_are_dropped(
    any_client: Any, memory_node: MemoryNode, caplog: pytest.LogCaptureFixture, option: str
) -> None:
    with any_client.feed(**{option: DELAY_S}) as feed, memory_node.unavailable():
        feed.put("old", b"1")
        feed.put("renewed", b"1")
        memory_node.advance(DELAY_S)
        feed.put("renewed", b"2")
    assert any_client.snapshot().values == {"renewed": b"2"}
    assert "begun to drop" in caplog.text


@pytest.mark.parametrize("done", [False, True])
def test_an_undecided_batch_is_sent_again(any_client: Any, memory_node: MemoryNode, done: bool) -> None:
    memory_node.lose_next_write(done=done)
    with any_client.feed() as feed:
        feed.put("a", b"1")
    assert (any_client.get("a"), counts(feed)) == (b"1", {"written": 1})


@pytest.mark.parametrize("error", [Unknown("no reply"), Unavailable("no leader"), Busy("limited")], ids=repr)
def test_a_retry_leaves_out_overdue_and_replaced_values(memory_node: MemoryNode, error: VaultError) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release = network.hold_next(error)
        async with client.feed(max_delay_s=DELAY_S) as feed:
            feed.put("q/old", b"1")
            memory_node.advance(DELAY_S / 2)
            feed.put("q/kept", b"1")
            feed.put("q/replaced", b"1")
            await until(lambda: network.sent)
            memory_node.advance(DELAY_S / 2)
            feed.put("q/replaced", b"2")
            release.set()
        await network.deliver_delayed()
        assert batches(network)[1:] == [(await client.snapshot("q/")).values] == [{"q/kept": b"1", "q/replaced": b"2"}]
        assert counts(feed) == {"written": 2, "replaced": 1, "dropped": 1}

    play(memory_node.address, scenario)


def test_a_batch_is_overdue_as_soon_as_its_oldest_value_is(memory_node: MemoryNode) -> None:
    """Planted bug: the batch has the deadline of its newest value."""

    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release = network.hold_next(Busy("limited"))
        async with client.feed(max_delay_s=DELAY_S) as feed:
            feed.put("q/old", b"1")
            memory_node.advance(DELAY_S / 2)
            feed.put("q/new", b"1")
            await until(lambda: network.sent)
            memory_node.advance(DELAY_S / 2)
            release.set()
        assert (await client.snapshot("q/")).values == {"q/new": b"1"}

    play(memory_node.address, scenario)


def test_a_deletion_is_ordered_like_a_put_and_is_never_dropped(any_client: Any, memory_node: MemoryNode) -> None:
    any_client.put_many(dict.fromkeys("abc", b"0"))
    with any_client.feed(max_delay_s=DELAY_S) as feed, memory_node.unavailable():
        for key in "abc":
            feed.put(key, b"1")
            feed.delete(key)
        feed.put("b", b"overdue")
        memory_node.advance(DELAY_S)
        feed.put("c", b"2")
    assert (any_client.snapshot().values, feed.pending) == ({"c": b"2"}, 0)


@pytest.mark.long
def test_a_feed_deletes_more_than_a_transaction_may_read(memory_node: MemoryNode) -> None:
    async def scenario(client: AsyncClient[bytes], _: Network) -> None:
        for number in range(18):
            await client.put(f"q/{number}", bytes(limits.VALUE_BYTES_MAX))
        async with client.feed() as feed:
            for number in range(18):
                feed.delete(f"q/{number}")
        assert not (await client.snapshot("q/")).values

    play(memory_node.address, scenario)


def test_a_dropped_batch_cannot_overwrite_the_next_publisher(memory_node: MemoryNode) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release = network.hold_next(Unknown("no reply"))
        async with client.feed(max_delay_s=DELAY_S) as feed:
            feed.put("a", b"old")
            await until(lambda: network.sent)
            memory_node.advance(DELAY_S)
            release.set()
        async with AsyncClient(memory_node.address) as successor:
            await successor.put("a", b"new")
        await network.deliver_delayed()
        assert (await client.get("a"), counts(feed)) == (b"new", {"dropped": 1})

    play(memory_node.address, scenario)


def test_no_values_are_sent_until_the_cluster_is_ready(memory_node: MemoryNode) -> None:
    """A node without a leader holds a write, and would commit it seconds later."""

    async def scenario(client: AsyncClient[bytes], network: Any) -> None:
        release, send, refusals = network.hold_next(Unavailable("no leader")), network.send, [Unavailable("no")] * 3

        async def refuse_checks(port: Any, request: Request, *others: Any) -> Any:
            if isinstance(request, CheckHealth):
                raise refusals.pop() if refusals else Forbidden("a proxy refuses this route")
            return await send(port, request, *others)

        async with client.feed(max_delay_s=DELAY_S) as feed:
            feed.put("a", b"1")
            await until(lambda: network.sent)
            memory_node.advance(DELAY_S)
            feed.put("a", b"2")
            network.send = refuse_checks
            release.set()
            await until(lambda: len(network.sent) > 1)
            assert not refusals

    play(memory_node.address, scenario)


def test_a_batch_that_is_refused_for_long_is_updated(memory_node: MemoryNode) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release = network.hold_next(Busy("limited"))
        async with client.feed() as feed:
            feed.put("a", b"1")
            await until(lambda: network.sent)
            feed.put("a", b"2")
            memory_node.advance(10)
            release.set()
        assert batches(network) == [{"a": b"1"}, {"a": b"2"}]

    play(memory_node.address, scenario)


def test_busy_keys_starve_neither_other_keys_nor_flush(
    memory_node: MemoryNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feeds, "_BATCH_KEYS_MAX", 1)

    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        async with client.feed() as feed:

            async def put_all(_: object = None) -> None:
                for key in "abc":
                    feed.put(key, b"1")

            quiet, network.fault = network.fault, put_all
            await put_all()
            await feed.flush()
            assert feed.written >= 3
            assert batches(network)[:3] == [{key: b"1"} for key in "abc"]
            network.fault = quiet

    play(memory_node.address, scenario)


def test_a_feed_does_not_overtake_an_earlier_put(memory_node: MemoryNode) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        release, earlier = network.hold_next(), asyncio.create_task(client.put("a", b"1"))
        await until(lambda: network.sent)
        async with client.feed() as feed:
            feed.put("a", b"2")
            with pytest.raises(Undecided):
                await feed.flush(timeout_s=0.1)
            assert not batches(network)
            release.set()
        await earlier
        assert await client.get("a") == b"2"

    play(memory_node.address, scenario)


def test_a_rate_limit_only_delays_the_feed(memory_node: MemoryNode) -> None:
    with Client(memory_node.address, token=memory_node.token("desk")) as client:
        memory_node.limit("desk", writes=2)
        client.put_many({"a": b"1", "b": b"1"})
        with client.using(timeout_s=0.5).feed() as feed:
            feed.put("a", b"2")
            wait_until(lambda: feed._failure, "the batch has timed out")
            memory_node.advance(5)
            feed.flush(timeout_s=PATIENCE_S)
        assert client.get("a") == b"2"


def test_a_permanent_error_reaches_every_call(any_client: Any) -> None:
    with ExitStack() as block:
        feed = block.enter_context(any_client.feed(ttl_s=limits.TTL_MS_MAX))
        feed.put("a", b"1")
        for call in (feed.flush, lambda: feed.put("b", b"1"), block.close):
            with pytest.raises(BadRequest, match="ttl"):
                call()


def test_an_exception_in_the_block_loses_nothing(any_client: Any) -> None:
    with pytest.raises(KeyError), any_client.feed() as feed:  # noqa: PT012
        feed.put("a", b"1")
        raise KeyError
    assert counts(feed) == {"written": 1}


def test_ctrl_c_does_not_wait_and_ends_the_thread(memory_node: MemoryNode) -> None:
    with Client(memory_node.address) as client, memory_node.unavailable():
        with pytest.raises(KeyboardInterrupt), client.feed() as feed:  # noqa: PT012
            feed.put("a", b"1")
            raise KeyboardInterrupt
        wait_until(lambda: all("a feed" not in one.name for one in threading.enumerate()), "the thread has ended")


def test_a_cancelled_feed_cannot_overwrite_a_later_put(memory_node: MemoryNode) -> None:
    async def scenario(client: AsyncClient[bytes], network: Network) -> None:
        async def publish() -> None:
            async with client.feed() as feed:
                feed.put("a", b"old")
                await asyncio.Event().wait()

        network.hold_next()
        publisher = asyncio.create_task(publish())
        await until(lambda: network.sent)
        publisher.cancel()
        await client.put("a", b"new")
        await network.deliver_delayed()
        assert await client.get("a") == b"new"

    play(memory_node.address, scenario)


def test_a_forked_child_cannot_use_the_feed(memory_node: MemoryNode) -> None:
    with Client(memory_node.address) as client, ExitStack() as block:
        feed = block.enter_context(client.feed())
        feed.put("a", b"parent")
        if not (child := os.fork()):
            try:
                with pytest.raises(Lost, match="fork"):
                    feed.put("a", b"child")
                block.close()
                os._exit(0)
            finally:
                os._exit(1)
        assert os.waitpid(child, 0)[1] == 0
        feed.flush()
        assert client.get("a") == b"parent"


def test_the_first_watch_of_a_node_does_not_wait_for_earlier_batches(memory_node: MemoryNode) -> None:
    """Catches: a mirror that moved to another node stalled for seconds, while the node read a feed's old batches."""
    with (
        Client(memory_node.address) as client,
        patch.object(ChangeReader, "fetch", autospec=True, side_effect=ChangeReader.fetch) as fetch,
    ):
        revisions = [client.put("a", b"1") for _ in range(3)]
        with client.watch("a", from_revision=revisions[-1]) as events:
            assert next(events).revision == revisions[-1]
        reader = memory_node._api.watches.changes
        assert min(call.args[1] for call in fetch.call_args_list if call.args[0] is reader) == revisions[-1]
