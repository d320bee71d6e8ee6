"""Transactions that must read before they write, while other clients write at this node and at others."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

import pytest

from tests.api.node import LoopNode
from tests.api.resp.client import Client, PatientClient, connections_of, scenario
from tests.api.resp.wire import encoded, replies_of
from tests.api.served_node import ServedNode, with_ports
from vaultdb import limits
from vaultdb.api.model.levels import ConsistencyLevel
from vaultdb.api.model.results import OnValues, ReadValues
from vaultdb.api.resp.connection import RedisConnections
from vaultdb.api.resp.txn.attempt import TxnAttempt
from vaultdb.api.resp.txn.jobs import JobOutcome, JobRefused
from vaultdb.kv import commands


async def ask(node: LoopNode, line: str, connections: RedisConnections | None = None) -> Any:
    """Send a command from a new client, and wait for its reply."""
    client = Client(node, connections)
    client.protocol.data_received(encoded(*line.split()))
    while not client.client.received:
        await asyncio.sleep(0)
    (answer,) = replies_of(client.client.received)
    return answer


class StaleFollower(LoopNode):
    """A node whose local state is as stale as the test chooses. The leader's state is current."""

    def __init__(self) -> None:
        super().__init__()
        self.old: dict[bytes, Any] = {}

    def execute_read(self, keys: Sequence[bytes], level: ConsistencyLevel, callback: OnValues) -> None:
        if level.needs_consensus:
            super().execute_read(keys, level, callback)
        else:
            callback(ReadValues([self.old.get(key) for key in keys], 0, self.backends.applied_index), None)


@pytest.mark.parametrize(
    ("command", "answer"),
    [("RENAME n m", b"OK"), ("EXPIRE n 100000 GT", 1), ("HDEL h f", 1), ("GETEX n EX 9", b"1")],
)
def test_a_result_from_a_stale_state_is_not_returned(command: str, answer: Any) -> None:
    """Planted bug: a follower first finds nothing to do, then finds the keys and fetches the log time for their ttl. As
    they have not changed since, it gives its first, stale reply.
    """

    async def run() -> None:
        node = StaleFollower()
        await Client(node).ask(("SET", "n", 1, "EX", 100), ("HSET", "h", "f", 1, "g", 2), ("EXPIRE", "h", 100))
        assert await ask(node, command) == answer

    scenario(run)


@pytest.mark.parametrize(
    "lines", ["LLEN l", "SCARD s", "ZCARD z", "XREAD STREAMS x 0", "HLEN h; LLEN l", "MULTI; LLEN l; EXEC"]
)
def test_collections_are_read_linearizably_in_database_1(lines: str) -> None:
    async def run() -> None:
        client = PatientClient(StaleFollower())
        await client.ask(*map(str.split, ("RPUSH l a", "SADD s a", "ZADD z 1 a", "XADD x 1 f v")))
        client.node.read_cached = lambda keys, level: (
            None if level.needs_consensus else ReadValues([None] * len(keys), 0, 0)
        )
        current, pooled, stale = [
            await PatientClient(client.node).ask(("SELECT", database), *map(str.split, lines.split(";")))
            for database in range(3)
        ]
        assert current == pooled != stale

    scenario(run)


@pytest.mark.parametrize("read", ["HGET r/h f", "GETSET r/s 2", "GETDEL r/s", "SET r/s 2 GET"])
def test_a_block_that_reads_plain_values_neither_conflicts_nor_reads_its_other_keys(read: str) -> None:
    async def run(ports: ServedNode) -> None:
        await ports.create("desk", read=["r/"], write=[""])
        client = await ports.redis("desk", PatientClient)
        ports.before_write = lambda: ports.backends.write(commands.put([(b"r/h", b'{"f":"1"}'), (b"r/s", b"1")]))
        for watched, other, reply in (("r/x", "r/x", [b"1", b"OK"]), ("r/x", "w", [b"1", b"OK"]), ("r/s", "w", None)):
            block = ("WATCH", watched), ("MULTI",), read.split(), ("SET", other, 1), ("EXEC",)
            assert (await client.ask(*block))[-1] == reply

    with_ports(run)


def test_checking_the_types_does_not_count_towards_the_size_of_a_block(monkeypatch: pytest.MonkeyPatch) -> None:
    async def run() -> None:
        monkeypatch.setattr(limits, "COMMAND_OPERATIONS_MAX", 4)
        lines = "MULTI", "HLEN a", "HLEN b", "INCR c", "INCR d", "EXEC"
        assert (await PatientClient().ask(*map(str.split, lines)))[-1] == [0, 0, 1, 1]

    scenario(run)


@pytest.mark.parametrize("hash_bytes_max", [1, 100])
@pytest.mark.parametrize(("read", "reply"), [("HGET h f", b"1"), ("HRANDFIELD h -9000", [b"f"] * 9_000)])
def test_a_block_writes_once_whichever_way_its_hash_is_stored(hash_bytes_max: int, read: str, reply: Any) -> None:
    async def run() -> None:
        client = PatientClient()
        client.node.hash_bytes_max = hash_bytes_max
        for count, first in enumerate(("HSET h f 1", "WATCH h"), 1):
            assert (await client.ask(*map(str.split, (first, "MULTI", read, "INCR n", "EXEC"))))[-1] == [reply, count]

    scenario(run)


def test_transactions_that_are_refused_together_do_not_disturb_each_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: all are retried at once and conflict on the same key, until some run out of attempts."""
    carry_out = TxnAttempt.execute

    def alone(work: TxnAttempt, *arguments: Any) -> JobOutcome:
        return carry_out(work, *arguments) if len(work.transaction.calls) == 1 else JobRefused("ERR one is bad")

    monkeypatch.setattr(TxnAttempt, "execute", alone)

    async def run() -> None:
        node = LoopNode()
        connections = connections_of(node, connections_max=100)
        lengths = await asyncio.gather(*(ask(node, "APPEND n x", connections) for _ in range(40)))
        assert sorted(lengths) == [*range(1, 41)]
        assert sum(kind == "write" for kind, _ in node.messages) == 40

    scenario(run)


def test_an_answer_that_is_too_long_to_be_kept_is_refused() -> None:
    async def run() -> None:
        node = LoopNode()
        value = b"x" * limits.ANSWER_BYTES_MAX
        await Client(node).ask(("SET", "n", value))
        for _ in range(2):
            assert (await ask(node, "VAULT.IDEMPOTENT a GETEX n EX 9")).startswith(
                "-ERR the reply exceeds the limit of 65536 bytes"
            )
        assert await ask(node, "TTL n") == -1
        assert await ask(node, "GETEX n EX 9") == value

    scenario(run)


class DelayedWriteNode(LoopNode):
    """A node whose first write reaches the log only when the test releases it."""

    held: Callable[[], None] | None = None

    def propose(self, commands: Any, callback: Any, idempotency_keys: Any = None, **options: Any) -> None:
        if self.held is None:
            self.held = partial(super().propose, commands, callback, idempotency_keys, **options)
        else:
            super().propose(commands, callback, idempotency_keys, **options)


def test_a_stored_error_also_cancels_an_attempt_in_flight(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bug: the client gets an error saying that nothing was done, and then the delayed first attempt commits
    under another idempotency key.
    """

    async def run() -> None:
        node = DelayedWriteNode()
        line = "VAULT.IDEMPOTENT a APPEND n x"
        first = asyncio.ensure_future(ask(node, line))
        while node.held is None:
            await asyncio.sleep(0)
        with monkeypatch.context() as patches:
            patches.setattr(TxnAttempt, "execute", lambda *_: JobRefused("ERR not now"))
            refused = await ask(node, line)
        assert refused == "-ERR not now"
        node.held()
        assert await first == refused
        assert await ask(node, line) == refused
        assert b"n" not in node.backends.data

    scenario(run)
