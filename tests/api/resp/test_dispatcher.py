"""One connection to a node in memory: batching, the order of replies, and error reporting."""

from __future__ import annotations

import asyncio
import random
from collections import Counter
from collections.abc import Sequence

import pytest

from tests.api.conversation import turns
from tests.api.node import LoopNode
from tests.api.resp.client import Client, PatientClient, connections_of, scenario
from tests.api.resp.wire import Request, encoded, replies_of
from tests.time_slices import expire_after, most_per_iteration
from vaultdb import limits
from vaultdb.api.model.levels import LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.model.results import OnValues
from vaultdb.api.resp.commands import keyspace
from vaultdb.api.resp.connection import PIECE_BYTES
from vaultdb.api.resp.pipeline import COMMANDS_MAX, READS_BETWEEN_MAX
from vaultdb.errors import Busy, Forbidden, InsufficientStorage, Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.runtime.clock import monotonic_ns
from vaultdb.versions import FIRST, NEWEST, Versions


def test_pipelined_writes_share_one_message() -> None:
    """Promise: the writes from one socket read become one message, and their replies are sent in order with one
    write.
    """

    async def run() -> None:
        client = Client()
        client.node.is_paused = True
        assert await client.ask(("SET", "a", 1), ("PING",), ("INCR", "a"), ("DEL", "a", "b")) == []
        assert client.node.messages == [("write", 3)]
        client.node.release()
        await turns()
        assert replies_of(client.client.received) == [b"OK", b"PONG", 2, 1]

    scenario(run)


def test_a_large_read_is_split_into_several_messages() -> None:
    """Promise: a large read is split into several messages, because storage does nothing else while it handles one."""

    async def run() -> None:
        client = Client()
        assert await client.ask(("EXISTS", *map(str, range(2_001)))) == [0]
        assert client.node.messages == [("read", 1_000), ("read", 1_000), ("read", 1)]

    scenario(run)


def test_a_command_sees_what_those_before_it_did() -> None:
    """Promise: reads wait for earlier writes, and writes for earlier reads. Catches: executing all concurrently."""

    async def run() -> None:
        client = Client()
        client.node.is_paused = True
        gets: list[Request] = [("GET", "a"), ("GET", "b")]
        requests = [*gets, ("SET", "a", 1), *gets, *gets, *gets, ("SET", "a", 2), ("APPEND", "a", 3), *gets]
        client.protocol.data_received(b"".join(encoded(*request) for request in requests))
        client.protocol.data_received(encoded("ECHO", "behind"))
        while client.protocol.dispatcher.is_busy:
            client.node.release()
            await turns()
        answered = replies_of(client.client.received)
        assert answered == [None, None, b"OK", *[b"1", None] * 3, b"OK", 2, b"23", None, b"behind"]
        assert [kind for kind, _ in client.node.messages] == ["read", "read", "write", "read"]

    scenario(run)


@pytest.mark.parametrize(("in_use", "proposed"), [(NEWEST, [8]), (FIRST, [1, 1, 1, 1])])
def test_only_reads_between_writes_are_proposed(in_use: Versions, proposed: list[int]) -> None:
    """Promise: each read sees all earlier commands and no later one. Reads go through the log only if the cluster's
    version lets the other nodes skip them.
    """

    async def run() -> None:
        client = Client()
        client.node.backends.in_use = in_use
        await client.ask(("MSET", "x", "old", "n", 5))
        client.node.messages.clear()
        requests: list[Request] = [
            ("GET", "x"),
            ("SET", "a", 1),
            ("GET", "a"),
            ("GET", "x"),
            ("SET", "x", ""),
            ("GET", "x"),
            ("DEL", "a"),
            ("EXISTS", "a"),
            ("INCR", "n"),
            ("GET", "n"),
            ("STRLEN", "x"),
        ]
        answers = [b"old", b"OK", b"1", b"old", b"OK", b"", 1, 0, 6, b"6", 0]
        assert await client.ask(*requests) == answers
        assert [count for kind, count in client.node.messages if kind == "write"] == proposed

    scenario(run)


def test_many_reads_between_writes_are_not_proposed() -> None:
    async def run() -> None:
        client = Client()
        gets = [("GET", "a")] * (READS_BETWEEN_MAX + 1)
        assert await client.ask(("SET", "a", 1), *gets, ("SET", "a", 2)) == [b"OK", *[b"1"] * len(gets), b"OK"]
        assert client.node.messages == [("write", 1), ("read", len(gets)), ("write", 1)]

    scenario(run)


def test_a_proposed_read_is_never_of_unknown_outcome() -> None:
    """Promise: only writes fail with UNKNOWN."""

    async def run() -> None:
        client = Client()
        client.node.error_after_write = Unknown("x")
        answers = await client.ask(("SET", "a", 1), ("GET", "a"), ("SET", "b", 1))
        assert [answer.partition(" ")[0] for answer in answers] == ["-UNKNOWN", "-CLUSTERDOWN", "-UNKNOWN"]

    scenario(run)


def test_a_read_waits_for_an_earlier_write_of_another_key() -> None:
    """Promise: of two clients that each set a key and then get the other's, at least one finds it set. Planted bug:
    reading while the write is in flight.
    """

    async def run() -> None:
        client = Client()
        client.node.is_paused = True
        await client.ask(("SET", "mine", 1), ("GET", "theirs"))
        assert client.node.messages == [("write", 1)]
        client.node.before_write = lambda: client.node.backends.write(commands.put([(b"theirs", b"1")]))
        for _ in range(2):
            client.node.release()
        assert replies_of(client.client.received) == [b"OK", b"1"]

    scenario(run)


def test_a_ttl_is_read_linearizably_even_after_writes_in_its_pipeline() -> None:
    """EXPIRE creates no revision, so the revision of a write does not prove that a state has the newest TTL."""

    async def run() -> None:
        client = Client()
        replies = await client.ask(("SET", "a", 1), ("EXPIRE", "a", 50), ("SET", "b", 1), ("TTL", "a"))
        assert replies == [b"OK", 1, b"OK", 50]
        assert client.node.levels[-1] == LINEARIZABLE

    scenario(run)


def test_a_write_makes_the_state_fresh_enough_for_the_reads_sent_with_it() -> None:
    """Promise: reads that are pipelined after a write need no read index. Planted bugs: the read index is also skipped
    for a read that arrives while the write is in flight, which must see writes that were acknowledged meanwhile; it is
    skipped after a replayed or failed write.
    """

    async def run() -> None:
        client = Client()
        node, once = client.node, ("VAULT.IDEMPOTENT", "name", "SET", "a", 1)
        assert await client.ask(once, ("GET", "a"), ("STRLEN", "b")) == [b"OK", b"1", 0]
        assert node.levels == [ConsistencyLevel("session", min_revision=node.backends.revision)]
        node.levels.clear()
        assert await client.ask(once, ("GET", "a")) == [b"OK", b"1"]
        node.is_paused = True
        await client.ask(("SET", "a", 2), ("PING",))
        await client.ask(("GET", "a"))
        node.is_paused = False
        node.release()
        await turns()
        node.error_after_write = Unknown("x")
        failed, value = await client.ask(("SET", "a", 3), ("GET", "b"))
        assert (failed.partition(" ")[0], value) == ("-UNKNOWN", None)
        assert node.levels == [LINEARIZABLE] * 3

    scenario(run)


def test_adjacent_reads_see_one_state() -> None:
    """Promise: a later read never sees an older state. Planted bug: each key is read separately, so a cache hit
    overtakes an earlier read that has to wait.
    """

    async def run() -> None:
        client = Client()
        await client.ask(("STRLEN", "a"), ("TYPE", "b"), ("GET", "c"), ("VAULT.VALUES", "linearizable", "d"))
        assert client.node.messages == [("read", 4)]

    scenario(run)


def test_reads_continue_after_a_partial_result_or_a_forbidden_key() -> None:
    class OneKeyAtATime(LoopNode):
        def submit_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
            if keys[0] == b"secret":
                asyncio.get_running_loop().call_soon(callback, None, Forbidden("no"))
            else:
                super().submit_read(keys[:1], level, callback)

    async def run() -> None:
        reads = [("GET", "a"), ("VAULT.VALUES", "stale", "b"), ("GET", "secret"), ("GET", "b")]
        replies = await Client(OneKeyAtATime()).ask(("MSET", "a", 1, "b", 2), *reads)
        assert replies == [b"OK", b"1", [1, b"2"], "-NOPERM no", b"2"]

    scenario(run)


@pytest.mark.repeats("seed")
@pytest.mark.parametrize(
    "seed", [*range(8), *(pytest.param(seed, marks=(pytest.mark.long, pytest.mark.release)) for seed in range(8, 20))]
)
def test_a_pipeline_answers_as_its_commands_one_by_one(seed: int) -> None:
    """Promise: batching does not change any reply. Planted bugs: caching the value of a replayed write; caching the
    first of two values that one command gives a key.
    """
    rng = random.Random(seed)

    def request() -> Request:
        key, other, value = rng.choice("abc"), rng.choice("abc"), rng.randrange(100)
        return rng.choice(
            [
                ("GET", key),
                ("GET", key),
                ("STRLEN", key),
                ("EXISTS", key),
                ("MGET", key, other),
                ("SET", key, value),
                ("SET", key, value, "NX"),
                ("MSET", key, value, other, value + 1),
                ("VAULT.MPUT", key, value, key, value + 1),
                ("VAULT.IDEMPOTENT", f"{key}{value % 3}", "SET", key, value % 3),
                ("DEL", key, other),
                ("INCR", key),
                ("APPEND", key, value),
                ("GETDEL", key),
                ("PING",),
            ]
        )

    async def run() -> None:
        together, apart = Client(), PatientClient()
        for _ in range(50):
            requests = [request() for _ in range(rng.randrange(1, 30))]
            one_by_one = [(await apart.ask(one))[0] for one in requests]
            together.client.received = b""
            together.protocol.data_received(b"".join(encoded(*one) for one in requests))
            while together.protocol.dispatcher.is_busy:
                await asyncio.sleep(0)
            assert replies_of(together.client.received) == one_by_one, requests

    scenario(run)


@pytest.mark.parametrize(
    ("fault", "word"),
    [
        (Unknown("x"), "UNKNOWN"),
        (Unavailable("x"), "CLUSTERDOWN"),
        (Busy("x"), "TRYAGAIN"),
        (InsufficientStorage("x"), "OOM"),
        (ValueError("a bug"), "UNKNOWN"),
    ],
)
def test_each_failure_has_its_error_prefix(fault: Exception, word: str) -> None:
    async def run() -> None:
        client = Client()
        client.node.refusal = fault  # type: ignore[assignment]
        for request in (("SET", "a", 1), ("GET", "a"), ("APPEND", "a", 1), ("MGET", "a", "b")):
            (reply,) = await client.ask(request)
            assert reply.startswith(f"-{word} "), request
        assert await client.ask(("PING",)) == [b"PONG"]

    scenario(run)


def test_a_write_of_unknown_outcome_is_reported_and_not_retried() -> None:
    """Promise: a command is proposed once, on every execution path. Catches: retrying after an unknown outcome."""

    async def run() -> None:
        client = Client()
        client.node.error_after_write = Unknown("x")
        ways: list[list[Request]] = [
            [("INCR", "a")],
            [("APPEND", "b", "x")],
            [("MULTI",), ("INCR", "m"), ("EXEC",)],
        ]
        for number, requests in enumerate(ways, 1):
            *_, reply = await client.ask(*requests)
            assert reply.startswith("-UNKNOWN "), requests
            assert client.node.backends.revision == number, requests

    scenario(run)


def test_the_database_is_the_read_level() -> None:
    async def run() -> None:
        client = Client()
        await client.ask(("GET", "a"), ("SELECT", 2), ("GET", "a"), ("SELECT", 1), ("GET", "a"))
        assert client.node.levels == [LINEARIZABLE, STALE, STALE]
        client.node.levels.clear()
        await client.ask(("SET", "a", 1))
        await client.ask(("GET", "a"), ("WATCH", "a"), ("GET", "a"), ("MGET", "a", "b"))
        assert client.node.levels == [ConsistencyLevel("session", min_revision=1)] + [LINEARIZABLE] * 3
        assert await client.ask(("SELECT", 16), ("FLUSHDB",)) == [
            "-ERR DB index is out of range",
            "-ERR flushing is not allowed in databases 1 and 2, because they share the keys of database 0; use one of"
            " the databases 3 to 15",
        ]

    scenario(run)


def test_pipelines_do_not_hold_up_others(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: all pipelines share one time slice and take turns, and a single command does not wait for them."""
    expire_after(monkeypatch, 4)

    async def run() -> None:
        node = LoopNode()
        connections = connections_of(node)
        single, *clients = [Client(node, connections) for _ in range(4)]
        count, ping = 6 * COMMANDS_MAX, encoded("PING")

        def shares() -> list[int]:
            assert all(
                len(one.protocol.dispatcher.waiting) <= COMMANDS_MAX + PIECE_BYTES / len(ping) for one in clients
            )
            return [client.client.received.count(b"PONG") for client in clients]

        for client in clients:
            client.protocol.data_received(ping * count)
        assert not clients[-1].protocol.dispatcher.waiting
        single.protocol.data_received(ping)
        assert replies_of(single.client.received) == [b"PONG"]
        assert await most_per_iteration(lambda: sum(shares()), count) < COMMANDS_MAX / 2
        assert min(shares()) >= COMMANDS_MAX
        await most_per_iteration(lambda: sum(shares()), 3 * count)

    scenario(run)


@pytest.mark.sources
def test_a_bug_in_deferred_parsing_closes_the_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the exception reaches the event loop, which stops the process."""

    async def run() -> None:
        client = Client()
        client.protocol.data_received(encoded("PING") * 3 * COMMANDS_MAX)
        monkeypatch.setattr(client.protocol._parser, "feed", lambda *_: 1 // 0)
        await turns()
        assert client.client.is_closed

    scenario(run)


def test_the_next_batch_is_parsed_while_one_is_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    expire_after(monkeypatch, 4)

    async def run() -> None:
        client = Client()
        client.node.is_paused = True
        await client.ask(*[("INCR", "n")] * 2 * COMMANDS_MAX)
        assert client.node.messages == [("write", COMMANDS_MAX)]
        assert len(client.protocol.dispatcher.waiting) == COMMANDS_MAX

    scenario(run)


@pytest.mark.parametrize(("last", "replies"), [(b"", 2_000), (b"QUIT\r\n", 1), (b"*x\r\n", 1)])
def test_time_slices_change_neither_the_batches_nor_the_end_of_a_pipeline(
    monkeypatch: pytest.MonkeyPatch, last: bytes, replies: int
) -> None:
    """Promise: a half-closed connection gets all its replies, and nothing runs after QUIT or a protocol error."""
    expire_after(monkeypatch, 1)

    async def run() -> None:
        client = Client()
        client.protocol.data_received(encoded("INCR", "n") * COMMANDS_MAX + last)
        client.protocol.data_received(encoded("PING") * 2_000)
        assert client.protocol.eof_received()
        await client.client.ended.wait()
        received = replies_of(client.client.received)
        assert received[:COMMANDS_MAX] == list(range(1, COMMANDS_MAX + 1))
        assert len(received) == COMMANDS_MAX + replies
        assert client.node.messages == [("write", COMMANDS_MAX)]

    scenario(run)


@pytest.mark.parametrize("database", [0, 1, 2])
def test_cached_values_are_returned_in_request_order(database: int) -> None:
    """Planted bug: dequeuing one request too many."""

    async def run() -> None:
        client = Client()
        await client.ask(("SELECT", database), ("MSET", "a", 1, "b", ""))
        client.node.messages.clear()
        client.node.cache = {b"a": b"1", b"b": b""}
        gets: list[Request] = [("GET", "a"), ("get", "b"), ("GET", "none"), ("GET", "a")]
        assert await client.ask(*gets) == [b"1", b"", None, b"1"]
        assert client.node.messages == []
        assert await client.ask(*gets, ("ECHO", "x"), *gets) == [b"1", b"", None, b"1", b"x", b"1", b"", None, b"1"]
        client.node.cache = None
        client.node.messages.clear()
        assert await client.ask(*gets, ("PING",)) == [b"1", b"", None, b"1", b"PONG"]
        assert client.node.messages == [("read", 4)]

    scenario(run)


def test_a_concurrent_change_causes_a_retry_but_no_lost_update() -> None:
    async def run() -> None:
        client, left = Client(), [3]

        def interfere() -> None:
            if left[0]:
                left[0] -= 1
                client.node.backends.write(commands.put([(b"a", b"%d" % left[0])]))

        client.node.before_write = interfere
        assert await client.ask(("APPEND", "a", "x")) == [2]
        assert client.node.backends.data[b"a"][0] == b"0x"

    scenario(run)


def test_a_key_that_others_always_change_ends_with_a_clear_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("vaultdb.api.resp.txn.commits._IMMEDIATE_ATTEMPTS", 1_000)

    async def run() -> None:
        client = Client()
        client.node.before_write = lambda: client.node.backends.write(commands.increment(b"a", 1))
        client.protocol.data_received(encoded("APPEND", "a", "x"))
        while client.protocol.dispatcher.is_busy:
            await asyncio.sleep(0)
        (reply,) = replies_of(client.client.received)
        assert reply.startswith("-TRYAGAIN the transaction conflicted with other writes ")
        assert client.node.backends.data[b"a"][0].isdigit()

    scenario(run)


def test_a_transaction_is_one_command() -> None:
    async def run() -> None:
        client = Client()
        calls = [
            ("INCR", "a"),
            ("SET", "b", "x", "EX", 9),
            ("DEL", "a", "none"),
            ("GET", "b"),
            ("SET", "b", "y"),
            ("MGET", "b", "a"),
        ]
        answers = await client.ask(("MULTI",), *calls, ("EXEC",))
        assert answers[-1] == [1, b"OK", 1, b"x", b"OK", [b"y", None]]
        assert client.node.messages == [("write", 1)]
        assert client.node.backends.revision == 1

    scenario(run)


def test_a_command_that_is_refused_leaves_the_others_of_its_transaction() -> None:
    """Redis behaves the same way. Internally, the state machine first rejects the whole transaction."""

    async def run() -> None:
        client = Client()
        calls = [("SET", "a", 1), ("INCR", "a"), ("SET", "b", "x"), ("INCR", "b"), ("SETEX", "a", 0, "x"), ("GET", "a")]
        answers = await client.ask(("MULTI",), *calls, ("EXEC",))
        not_a_number = "-ERR value is not an integer or out of range"
        assert answers[-1] == [b"OK", 2, b"OK", not_a_number, "-ERR invalid expire time in 'setex' command", b"2"]
        assert client.node.backends.revision == 1

    scenario(run)


def test_a_watched_key_that_changed_ends_the_transaction() -> None:
    async def run() -> None:
        node = LoopNode()
        one, other = Client(node), Client(node)
        await one.ask(("WATCH", "a"), ("MULTI",), ("SET", "a", "one"))
        await other.ask(("SET", "a", "other"))
        assert await one.ask(("EXEC",), ("GET", "a")) == [None, b"other"]
        # A change between reading the keys and committing also aborts the transaction.
        await one.ask(("WATCH", "a"), ("MULTI",), ("SET", "b", "one"))
        node.before_write = lambda: node.backends.write(commands.put([(b"a", b"late")]))
        assert await one.ask(("EXEC",)) == [None]
        assert b"b" not in node.backends.data

    scenario(run)


def test_large_values_can_be_watched(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: keys whose values exceed the size of a reply can still be watched, since only their revisions matter."""
    monkeypatch.setattr(limits, "REDIS_ANSWER_BYTES_MAX", 1)

    async def run() -> None:
        client = Client()
        other = Client(client.node)
        await client.ask(("MSET", "a", "large", "b", "large"))
        assert await client.ask(("WATCH", "a", "b", "c")) == [b"OK"]
        await other.ask(("SET", "c", "x"))
        assert await client.ask(("MULTI",), ("SET", "a", "1"), ("EXEC",)) == [b"OK", b"QUEUED", None]

    scenario(run)


def test_ttl_is_kept_and_reported() -> None:
    async def run() -> None:
        client = Client()
        await client.ask(("SET", "a", "x", "PX", 60_000))
        client.node.backends.clock_ms += 20_000
        assert await client.ask(("APPEND", "a", "y"), ("PTTL", "a"), ("TTL", "a")) == [2, 40_000, 40]
        assert await client.ask(("SET", "a", "z", "KEEPTTL"), ("RENAME", "a", "b"), ("PTTL", "b")) == [
            b"OK",
            b"OK",
            40_000,
        ]
        assert await client.ask(("INCR", "n"), ("PTTL", "n"), ("PTTL", "no"), ("PERSIST", "b")) == [1, -1, -2, 1]

    scenario(run)


@pytest.mark.parametrize(
    ("present", "delta", "total"),
    [
        ("1.5", "1e-18", "1.500000000000000001"),
        ("1e300", "1", "1" + "0" * 299 + "1"),
        ("-0.3333333333333333333333333333333333333", "1", "0.6666666666666666666666666666666666667"),
        ("1e-4931", "-1e-4931", "0"),
        ("3.0e3", "200", "3200"),
        ("0.1", "0.2", "0.3"),
        ("10.50", "0.1", "10.6"),
    ],
)
def test_fractions_are_added_exactly(present: str, delta: str, total: str) -> None:
    """Catches: sums were silently cut to 17 decimal places or 34 digits."""

    async def run() -> None:
        client = Client()
        await client.ask(("SET", "a", present), ("HSET", "h", "f", present))
        replies = await client.ask(("INCRBYFLOAT", "a", delta), ("GET", "a"), ("HINCRBYFLOAT", "h", "f", delta))
        assert replies == [total.encode()] * 3

    scenario(run)


def test_refusals_name_the_limit() -> None:
    async def run() -> None:
        client = Client()
        await client.ask(("SET", "a", "x"), ("HSET", "h", "f", "x"))
        value = "x" * limits.VALUE_BYTES_MAX
        for request, limit in (
            (("APPEND", "a", value), "1048576 bytes"),
            (("SETRANGE", "a", len(value), "x"), "1048576 bytes"),
            (("HSET", "h", "f", value + "x"), "1048576 bytes"),
            (("INCRBYFLOAT", "n", "0." + "1" * 10_000), "10000 characters"),
        ):
            (answer,) = await client.ask(request)
            assert answer.startswith("-"), answer
            assert limit in answer, answer
        assert await client.ask(("SET", "a", "x", "EX", 0)) == ["-ERR invalid expire time in 'set' command"]

    scenario(run)


def test_a_scan_resumes_from_its_cursor_on_any_connection() -> None:
    async def run() -> None:
        node = LoopNode()
        await Client(node).ask(*[("SET", f"k{number:02}", "") for number in range(25)], ("SET", "other", ""))
        found: list[bytes] = []
        cursor, pages = b"0", 0
        while pages == 0 or cursor != b"0":
            ((cursor, some),) = await Client(node).ask(("SCAN", cursor, "MATCH", "k*", "COUNT", 10))
            found += some
            pages += 1
        assert found == [b"k%02d" % number for number in range(25)]
        assert pages == 3
        assert (await Client(node).ask(("SCAN", 12345, "MATCH", "*")))[0].startswith("-ERR this cursor has expired")
        assert await Client(node).ask(("KEYS", "k0?"), ("DBSIZE",), ("FLUSHDB",), ("DBSIZE",)) == [
            found[:10],
            26,
            b"OK",
            0,
        ]

    scenario(run)


@pytest.mark.long
def test_randomkey_can_return_any_key(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: every key can be drawn, whatever the distribution: few or many keys with a common prefix, a key that is
    a prefix of all others, and the lowest and highest bytes.
    """
    monkeypatch.setattr(keyspace, "_RANDOM_CANDIDATES_MAX", 5)
    random.seed(7)

    async def run() -> None:
        client = PatientClient()
        assert await client.ask(("RANDOMKEY",)) == [None]
        keys = [b"key:%03d" % number for number in range(40)] + [b"key:7%d" % number for number in range(9)]
        keys += [b"key", b"z", b"\0", b"\xff", b"\xff\xff\xff"]
        await client.ask(("MSET", *(word for key in keys for word in (key, b""))))
        samples: Counter[bytes] = Counter()
        while len(samples) < len(keys) and samples.total() < 5_000:
            samples.update(await client.ask(("RANDOMKEY",)))
        assert samples.keys() == set(keys)
        assert max(samples.values()) < samples.total() / 2

    scenario(run)


def test_a_scan_by_type_looks_at_values() -> None:
    async def run() -> None:
        client = Client()
        await client.ask(("SET", "a", "x"), ("HSET", "b", "f", "x"), ("SET", "c", "{}"))
        for kind, keys in (("string", [b"a", b"c"]), ("HASH", [b"b"]), ("list", [])):
            assert await client.ask(("SCAN", 0, "TYPE", kind)) == [[b"0", keys]]

    scenario(run)


def test_http_requests_are_disconnected() -> None:
    """Promise: the lines of an HTTP request are never executed, whatever its body contains."""

    async def run() -> None:
        for data in (
            b"POST / HTTP/1.1\r\nHost: x\r\n\r\nSET a 1\r\n",
            b"GET /a HTTP/1.1\r\nHost: x\r\n\r\nSET a 1\r\n",
            encoded("post", "x") + encoded("SET", "a", 1),
        ):
            client = Client()
            client.protocol.data_received(data)
            await turns()
            assert client.client.is_closed
            assert client.node.messages == []
            assert client.client.received.startswith(b"HTTP/1.1 400 ")
            assert b"connect to the HTTP port" in client.client.received

    scenario(run)


def test_a_protocol_error_follows_earlier_replies() -> None:
    async def run() -> None:
        client = Client()
        client.node.is_paused = True
        client.protocol.data_received(encoded("GET", "a") + b"*1\r\n:1\r\n")
        assert not client.client.is_closed
        client.node.release()
        await turns()
        assert replies_of(client.client.received) == [None, "-ERR Protocol error: expected an array of bulk strings"]
        assert client.client.is_closed

    scenario(run)


def test_a_client_that_sends_no_more_still_gets_its_answers() -> None:
    """For example, `echo PING | nc` closes its sending side at once."""

    async def run() -> None:
        client = Client()
        client.node.is_paused = True
        client.protocol.data_received(b"GET a\r\nPING\r\n")
        assert client.protocol.eof_received()
        client.node.release()
        await turns()
        assert replies_of(client.client.received) == [None, b"PONG"]
        assert client.client.is_closed

    scenario(run)


def test_a_node_that_stops_answers_what_it_has_got() -> None:
    async def run() -> None:
        node = LoopNode()
        connections = connections_of(node)
        busy, idle = Client(node, connections), Client(node, connections)
        node.is_paused = True
        await busy.ask(("SET", "a", 1), ("GET", "a"))
        left_ns = monotonic_ns()
        connections.begin_shutdown()
        for _ in range(2):
            assert not busy.client.is_closed
            node.release()
            await turns()
        assert replies_of(busy.client.received) == [b"OK", b"1"]
        connections.sweep(left_ns)
        assert not idle.client.is_closed, "its client may just have sent something"
        connections.sweep(monotonic_ns() + 10**10)
        assert busy.client.is_closed
        assert idle.client.is_closed

    scenario(run)


def test_connections_are_bounded() -> None:
    async def run() -> None:
        connections = connections_of(LoopNode(), connections_max=1)
        assert await Client(None, connections).ask(("PING",)) == [b"PONG"]
        second = Client(None, connections)
        assert replies_of(second.client.received) == ["-ERR max number of clients reached"]
        assert second.client.is_closed

    scenario(run)


def test_a_client_that_does_not_read_is_not_written_to() -> None:
    """Promise: replies do not pile up. The client's commands are not executed meanwhile, and it is eventually
    disconnected.
    """

    async def run() -> None:
        client = Client()
        client.protocol.pause_writing()
        assert await client.ask(("SET", "a", 1)) == []
        assert client.node.messages == []
        client.protocol.resume_writing()
        await turns()
        assert replies_of(client.client.received) == [b"OK"]
        aborted: list[bool] = []
        client.client.abort = lambda: aborted.append(True)  # type: ignore[method-assign]
        client.protocol.pause_writing()
        client.connections.sweep(monotonic_ns() + 10**10)
        assert aborted

    scenario(run)


def test_no_more_is_read_than_can_be_answered() -> None:
    async def run() -> None:
        client = Client()
        calls: list[str] = []
        client.client.pause_reading = lambda: calls.append("pause")  # type: ignore[method-assign]
        client.client.resume_reading = lambda: calls.append("resume")  # type: ignore[method-assign]
        client.node.is_paused = True
        for _ in range(4):
            await client.ask(("SET", "a", b"x" * (limits.REDIS_READ_AHEAD_BYTES // 2)))
        assert calls == ["pause"]
        while client.protocol.dispatcher.is_busy:
            client.node.release()
            await turns()
        assert calls == ["pause", "resume"]

    scenario(run)


def test_an_incomplete_command_times_out() -> None:
    async def run() -> None:
        client = Client()
        client.protocol.data_received(encoded("GET", "a")[:-3])
        client.connections.sweep(monotonic_ns())
        assert not client.client.is_closed
        client.connections.sweep(monotonic_ns() + 10**10)
        assert replies_of(client.client.received) == ["-ERR Protocol error: a command did not arrive within 1000 ms"]
        assert client.client.is_closed

    scenario(run)


def test_concurrent_read_modify_write_commands_share_messages() -> None:
    """Promise: the error of one command does not affect the others."""

    async def run() -> None:
        node = LoopNode()
        clients = [Client(node)]
        clients += [Client(node, clients[0].connections) for _ in range(3)]
        appends = [("APPEND", key, "x") for key in ("a", "b", "c", "none" * 2_000)]
        answers = await asyncio.gather(*(client.ask(request) for client, request in zip(clients, appends, strict=True)))
        assert answers[:3] == [[1], [1], [1]]
        assert answers[3][0].startswith("-ERR the key")
        assert node.messages == [("read", 3), ("write", 1)]
        node.messages.clear()

        def interfere() -> None:
            node.before_write = lambda: None
            node.backends.write(commands.put([(b"b", b"other")]))

        node.before_write = interfere
        answers = await asyncio.gather(*(client.ask(request) for client, request in zip(clients, appends, strict=True)))
        assert answers[:3] == [[2], [6], [2]]
        assert node.backends.data[b"b"][0] == b"otherx"

    scenario(run)
