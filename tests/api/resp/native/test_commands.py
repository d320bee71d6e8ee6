"""The VAULT.* commands as docs/developing/protocol.md specifies them, on the real state machine."""

from __future__ import annotations

import asyncio
import json
import random
from typing import Any

import pytest

from tests.api.node import LoopNode
from tests.api.resp.client import Client, scenario
from tests.api.resp.wire import replies_of
from vaultdb import limits
from vaultdb.api.model.levels import LINEARIZABLE, STALE, ConsistencyLevel
from vaultdb.api.resp.native import grammar, reads
from vaultdb.errors import Unavailable, Unknown


async def ask(client: Client, line: str) -> Any:
    await client.ask(tuple(line.split()))
    while not client.client.received:  # A retry may be waiting for a timer.
        await asyncio.sleep(0.001)
    (answer,) = replies_of(client.client.received)
    return answer


def fields_of(answer: Any) -> dict[str, Any]:
    """Return the JSON fields of an error reply."""
    assert isinstance(answer, str), answer
    fields: dict[str, Any] = json.loads(answer.partition("\t")[2])
    return fields


def test_single_operations() -> None:
    async def run() -> None:
        client = Client()
        for line, answer in {
            "VAULT.PUT a 1": 1,
            "vault.put a 2 if 1 ttl 60000": 2,
            "VAULT.INCREMENT a": [3, 3],
            "VAULT.INCREMENT a BY -5 MIN -2 MAX 0": [4, -2],
            "VAULT.MPUT a x b y": 5,
            "VAULT.DELETE b IF 5": [6, 1],
            "VAULT.DELETE b": [6, 0],
            "VAULT.PUT b new IF 0": 7,
        }.items():
            assert await ask(client, line) == answer, line
        assert [len(client.node.backends.data[key]) for key in (b"a", b"b")] == [2, 2]
        assert fields_of(await ask(client, "VAULT.PUT b newer IF 0")) == {
            "code": "precondition_failed",
            "outcome": "rejected",
            "revision": 7,
        }

    scenario(run)


def test_reads_have_their_level_whatever_the_database() -> None:
    async def run() -> None:
        client = Client()
        await client.ask(("SELECT", 2), ("MSET", "a", "1", "b", ""))
        for word, level in {
            "linearizable": LINEARIZABLE,
            "stale": STALE,
            "SESSION:1": ConsistencyLevel("session", min_revision=1),
            "bounded:50": ConsistencyLevel("bounded", 50),
        }.items():
            client.node.levels.clear()
            assert await ask(client, f"VAULT.GET {word} a none b") == [1, b"1", 1, None, 0, b"", 1]
            assert await ask(client, f"VAULT.VALUES {word} a none b") == [1, b"1", None, b""]
            assert client.node.levels == [level] * 2
        client.node.cache = {b"a": b"1"}
        client.node.levels.clear()
        assert await ask(client, "VAULT.VALUES stale a none") == [1, b"1", None]
        assert client.node.levels == [], "nobody is asked for what is there"
        client.node.cache = None
        await client.ask(("VAULT.GET", "stale", "a"), ("SET", "a", "2"), ("VAULT.GET", "session:1", "a"))
        assert client.node.levels == [STALE, ConsistencyLevel("session", min_revision=1)], "beside writes too"

    scenario(run)


def test_an_answer_ends_early_rather_than_being_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Promise: the reply contains at least the first key, and stays within the size limit."""
    monkeypatch.setattr(reads, "_REPLY_BYTES_MAX", 1_000)
    monkeypatch.setattr(reads, "REPLY_KEYS_MAX", 5)

    async def run() -> None:
        client = Client()
        await client.ask(*[("SET", f"k{number}", "x" * 400) for number in range(4)], ("SET", "large", "x" * 1_001))
        assert len(await ask(client, "VAULT.VALUES stale k0 k1 k2 k3")) == 1 + 2
        assert len(await ask(client, "VAULT.GET stale large k1")) == 1 + 2
        assert len(await ask(client, "VAULT.VALUES stale " + "none " * 9)) == 1 + 5

    scenario(run)


def test_pages() -> None:
    async def run() -> None:
        client = Client()
        await client.ask(*[("SET", f"k{number}", number) for number in range(5)], ("SET", "other", ""))
        revision, cursor, *rows = await ask(client, "VAULT.SCAN linearizable PREFIX k LIMIT 3")
        assert (revision, rows[:3], len(rows)) == (6, [b"k0", b"0", 1], 9)
        revision, end, *rows = await ask(client, f"VAULT.NEXT {cursor.decode()} LIMIT 10")
        assert rows == [b"k3", b"3", 4, b"k4", b"4", 5]
        assert end is None
        assert await ask(client, "VAULT.SCAN stale START k3 END k4 KEYS") == [6, None, b"k3", None, 4]

    scenario(run)


def test_a_transaction_takes_one_of_its_branches() -> None:
    async def run() -> None:
        client = Client()
        order = "VAULT.TXN IF MISSING order REVISION cash = 0 THEN PUT order open INCREMENT cash BY 9 DELETE x GET cash"
        assert await ask(client, f"{order} ELSE GET order GET x") == [1, 1, 1, 9, 0, [b"9", 1]]
        assert await ask(client, f"{order} ELSE GET order GET x") == [1, 0, [b"open", 1], None]
        assert await ask(client, "VAULT.TXN IF VALUE order != open EXISTS cash THEN PUT order x") == [1, 0]
        assert await ask(client, "vault.txn if value order > o then put then else") == [2, 1, 2]
        assert client.node.backends.data[b"then"][0] == b"else", "a word is what its place makes of it"
        refusal = fields_of(await ask(client, "VAULT.TXN THEN PUT a 1 INCREMENT cash BY -50 MIN 0"))
        assert refusal["code"] == "out_of_range"
        assert (refusal["operation"], refusal["value"], refusal["by"], refusal["min"]) == ("then[1]", 9, -50, 0)
        assert b"a" not in client.node.backends.data

    scenario(run)


@pytest.mark.repeats("seed")
@pytest.mark.parametrize("seed", range(4))
def test_many_puts_are_parsed_together_as_one_by_one(seed: int) -> None:
    rng = random.Random(seed)
    words = [b"THEN", b"PUT", b"put", b"a", b"", b"TTL", b"IF", b"5", b"k" * 4_097]
    found = 0
    for _ in range(20_000):
        line = [
            b"THEN",
            *(word for _ in range(rng.randrange(4)) for word in (b"PUT", rng.choice(words), rng.choice(words))),
        ]
        if rng.random() < 0.5:
            line.insert(rng.randrange(len(line) + 1), rng.choice(words))
        together = grammar.put_only_transaction(line)
        if together is not None:
            found += 1
            assert together == grammar.parse_transaction(grammar.ArgumentReader(line))
    assert found > 1_000


def test_operations_of_a_batch_are_independent() -> None:
    async def run() -> None:
        client = Client()
        revision, *results = await ask(
            client, "VAULT.BATCH PUT a 1 TTL 60000 INCREMENT a BY 4 PUT a x IF 1 GET a IF 9 GET none DELETE a"
        )
        assert revision == 3
        assert results[:2] == [1, 5]
        assert fields_of(results[2]) == {
            "code": "precondition_failed",
            "outcome": "rejected",
            "revision": 2,
            "operation": "operations[2]",
            "key": "a",
        }
        assert fields_of(results[3])["operation"] == "operations[3]"
        assert results[4:] == [None, 1]
        client.node.error_after_write = Unknown("no answer came in time")
        _, unknown, found = await ask(client, "VAULT.BATCH PUT b 1 GET b")
        assert fields_of(unknown)["outcome"] == "unknown"
        assert unknown.startswith("-UNKNOWN no answer came in time\t")
        assert found == [b"1", 4]

    scenario(run)


def test_a_batch_of_only_puts_behaves_like_any_other(monkeypatch: pytest.MonkeyPatch) -> None:
    """Planted bugs: one idempotency key for all puts; the last revision instead of the highest; an error without its
    key.
    """
    answers: list[list[Any]] = []

    async def run() -> None:
        client = Client()
        _, session = await ask(client, "VAULT.IDEMPOTENT once VAULT.SESSION OPEN 60000")
        once = f"VAULT.ONCE {session.decode()}"
        puts = "VAULT.BATCH PUT a 1 PUT b 2 PUT a 3"
        lines = [puts, f"{once} 1 1 {puts}", f"{once} 4 1 {puts}", f"{once} 1 1 {puts}", f"{once} 2 1 {puts}"]
        lines += [f"VAULT.IDEMPOTENT key {puts}"] * 2 + [f"VAULT.ONCE 00 1 1 {puts}", f"{once} 0 0 {puts}"]
        results = [await ask(client, line) for line in lines]
        client.node.error_after_write = Unavailable("no leader")
        answers.append([*results, await ask(client, puts), client.node.backends.data])

    scenario(run)
    monkeypatch.setattr(grammar, "plain_puts", lambda *_: None)
    scenario(run)
    assert answers[0] == answers[1]
    assert answers[0][0] == [3, 1, 2, 3]
    assert answers[0][3] == [6, 4, 5, 6]


def test_leases_and_sessions() -> None:
    async def run() -> None:
        client = Client()
        _, lease = await ask(client, "VAULT.LEASE GRANT 60000")
        assert await ask(client, f"VAULT.PUT worker alive LEASE {lease.decode()}") == 1
        assert await ask(client, f"VAULT.LEASE KEEP {lease.decode()}") == [1, 60_000]
        assert await ask(client, f"VAULT.LEASE REVOKE {lease.decode()}") == [2, 1]
        assert fields_of(await ask(client, f"VAULT.LEASE KEEP {lease.decode()}"))["code"] == "lease_not_found"
        _, session = await ask(client, "VAULT.IDEMPOTENT me VAULT.SESSION OPEN 60000")
        assert await ask(client, "VAULT.IDEMPOTENT me VAULT.SESSION OPEN 60000") == [2, session]
        assert await ask(client, f"VAULT.SESSION CLOSE {session.decode()}") == [2, session]
        reply = await ask(client, f"VAULT.ONCE {session.decode()} 1 1 VAULT.PUT a 1")
        assert fields_of(reply)["code"] == "session_not_found"

    scenario(run)


@pytest.mark.parametrize("name", ["VAULT.ONCE {session} 7 1", "VAULT.IDEMPOTENT fill-8412"])
@pytest.mark.parametrize(
    ("command", "is_in_log"),
    [
        ("VAULT.INCREMENT n BY 5", True),
        ("INCRBY n 5", True),
        ("SET n 5 GET", True),
        ("VAULT.TXN IF MISSING n THEN INCREMENT n ELSE DELETE n", True),
        ("VAULT.BATCH INCREMENT n INCREMENT n PUT n 9 IF 77", True),
        ("VAULT.DELETERANGE PREFIX n LIMIT 1", True),
        ("VAULT.LEASE GRANT 5000", False),
        ("VAULT.PUT n 1 IF 77", False),
    ],
)
def test_a_command_can_be_retried_after_a_lost_reply(name: str, command: str, is_in_log: bool) -> None:
    """Promise: the command is executed once and always gets its first reply, on any node and whatever has changed
    since.
    """

    async def run() -> None:
        node = LoopNode()
        (session,) = await Client(node).ask(("VAULT.SESSION", "OPEN", 60_000))
        named = f"{name.format(session=session[1].decode())} {command}"
        await Client(node).ask(("SET", "n", 1), ("SET", "n2", 1))
        node.error_after_write = Unknown("the answer is lost")
        lost = await ask(Client(node), named)
        revision = node.backends.revision
        assert "unknown" in str(lost)
        node.error_after_write = None
        first = await ask(Client(node), named)
        assert "unknown" not in str(first)
        await Client(node).ask(("SET", "n", 1_000), ("SET", "n2", 1_000))
        again = await ask(Client(node), named)
        assert str(again).partition("\t")[0] == str(first).partition("\t")[0]
        assert node.backends.revision == revision + 2
        assert (revision > 2) == is_in_log
        assert node.backends.data[b"n"][0] == b"1000"
        other = await ask(Client(node), f"{name.format(session=session[1].decode())} VAULT.PUT n 2")
        assert "BATCH" in command or fields_of(other)["code"] == "idempotency_mismatch"

    scenario(run)


@pytest.mark.parametrize("command", ["APPEND n 5", "INCRBYFLOAT n 0.5", "HINCRBY h f 2", "GETEX n EX 9"])
def test_a_command_that_reads_first_is_executed_once(command: str) -> None:
    """Another client changes the keys between the read and the commit, so the command needs two attempts."""

    async def run() -> None:
        node = LoopNode()
        await Client(node).ask(("SET", "n", 1), ("HSET", "h", "f", 1))
        named = [f"VAULT.IDEMPOTENT {name} {command}" for name in "abab"]
        first = await asyncio.gather(*(ask(Client(node), line) for line in named))
        assert first[:2] == first[2:]
        revision = node.backends.revision
        assert [await ask(Client(node), line) for line in named] == first
        assert node.backends.revision == revision
        assert fields_of(await ask(Client(node), "VAULT.IDEMPOTENT a INCR n"))["code"] == "idempotency_mismatch"
        assert set(node.backends.data) == {b"h", b"n"}

    scenario(run)


def test_commands_that_cannot_be_made_idempotent_are_refused() -> None:
    async def run() -> None:
        client = Client()
        assert "use VAULT.IDEMPOTENT instead" in await ask(client, "VAULT.ONCE 00 1 1 APPEND a x")
        for command in ("GET a", "KEYS a", "PING", "VAULT.IDEMPOTENT a SET a 1", "VAULT.GET stale a"):
            assert fields_of(await ask(client, f"VAULT.IDEMPOTENT k {command}"))["code"] == "bad_request", command
        assert (
            await ask(client, "VAULT.IDEMPOTENT k NONE a")
            == "-ERR unknown command 'NONE', with args beginning with: 'a' "
        )
        assert client.node.backends.revision == 0

    scenario(run)


def test_an_error_says_whether_and_when_to_try_again() -> None:
    async def run() -> None:
        client = Client()
        client.node.refusal = Unavailable("no\tleader\r\nis known")
        answer = await ask(client, "VAULT.PUT a 1")
        assert answer.startswith("-CLUSTERDOWN no leader  is known\t")
        assert fields_of(answer) == {"code": "unavailable", "outcome": "rejected", "retry_after_s": 1}
        client.node.refusal = ValueError("a bug")  # type: ignore[assignment]
        answer = await ask(client, "VAULT.PUT a 1")
        assert fields_of(answer) == {"code": "internal_error", "outcome": "unknown"}

    scenario(run)


def test_limits() -> None:
    """A request at the limit is accepted, and a larger one is refused as too large."""

    async def run() -> None:
        client = Client()
        most = limits.BATCH_OPERATIONS_MAX
        assert len(await ask(client, "VAULT.BATCH" + " DELETE a" * most)) == 1 + most
        for line in (
            "VAULT.BATCH" + " DELETE a" * (most + 1),
            "VAULT.MPUT" + " a 1" * (limits.COMMAND_OPERATIONS_MAX + 1),
            "VAULT.TXN THEN" + " DELETE a" * (limits.COMMAND_OPERATIONS_MAX + 1),
            "VAULT.GET stale a " + "k" * (limits.KEY_BYTES_MAX + 1),
            "VAULT.PUT a " + "v" * (limits.VALUE_BYTES_MAX + 1),
            f"VAULT.DELETERANGE PREFIX a LIMIT {limits.COMMAND_OPERATIONS_MAX + 1}",
        ):
            assert fields_of(await ask(client, line))["code"] == "too_large", line[:30]
        assert client.node.backends.revision == 0

    scenario(run)


def test_a_key_of_maximum_length_can_be_deleted_as_a_range() -> None:
    """Catches: the end of a single-key range was one byte over the key size limit, so the key could not be deleted."""

    async def run() -> None:
        client, key = Client(), "a" * limits.KEY_BYTES_MAX
        await ask(client, f"VAULT.MPUT {key} 1 {key[:-1]}b 2")
        assert await ask(client, f"VAULT.DELETERANGE KEY {key}") == [2, 1, 0]

    scenario(run)


@pytest.mark.parametrize(
    "line",
    [
        "VAULT.GET fresh a",
        "VAULT.GET session a",
        "VAULT.GET bounded:x a",
        "VAULT.GET stale:5 a",
        "VAULT.PUT a 1 TTL",
        "VAULT.PUT a 1 TTL 1.5",
        "VAULT.PUT a 1 TTL 5 TTL 5",
        "VAULT.PUT a 1 TTL 5 LEASE 7",
        "VAULT.PUT a 1 2",
        "VAULT.PUT a 1 IF -1",
        "VAULT.MPUT a 1 b",
        "VAULT.INCREMENT a BY 9223372036854775808",
        "VAULT.INCREMENT a MIN 5 MAX 4",
        "VAULT.DELETERANGE LIMIT 5",
        "VAULT.DELETERANGE PREFIX a START b",
        "VAULT.DELETERANGE START b END a",
        "VAULT.DELETERANGE KEY a END b",
        "VAULT.SCAN stale LIMIT 0",
        "VAULT.SCAN stale a",
        "VAULT.TXN PUT a 1",
        "VAULT.TXN ELSE PUT a 1",
        "VAULT.TXN THEN PUT a 1 THEN PUT a 2",
        "VAULT.TXN IF EXISTS a THEN",
        "VAULT.TXN IF REVISION a ~ 1 THEN GET a",
        "VAULT.TXN IF OLDER a THEN GET a",
        "VAULT.TXN THEN PUT a 1 IF 3",
        "VAULT.BATCH PUT a",
        "VAULT.BATCH SET a 1",
        "VAULT.BATCH GET a THEN GET a",
        "VAULT.LEASE GIVE 5000",
        "VAULT.LEASE KEEP xyz",
        "VAULT.SESSION OPEN 5",
        "VAULT.SESSION KEEP xyz",
        "VAULT.ONCE ab 1 2 VAULT.PUT a 1",
        "VAULT.ONCE ab 0 0 VAULT.PUT a 1",
        "VAULT.ONCE xy 1 1 VAULT.PUT a 1",
        "VAULT.IDEMPOTENT a,b VAULT.PUT a 1",
        "VAULT.WATCH w FROM 0",
        "VAULT.WATCH w PROGRESS 4",
    ],
)
def test_bad_requests(line: str) -> None:
    """Promise: the error has a readable message, and nothing is changed."""

    async def run() -> None:
        client = Client()
        await client.ask(("HELLO", 3))
        fields = fields_of(await ask(client, line))
        assert (fields["code"], fields["outcome"]) == ("bad_request", "rejected")
        assert client.node.messages == []

    scenario(run)


def client_of_a_follower() -> Client:
    client = Client()
    leader = {"id": 1, "name": "node1", "host": "db1", "http_port": 11001, "native_port": 13001}
    client.node.backends.admin_reply = {"cluster_id": "c0ffee", "leader": 1, "members": [{"id": 0}, leader]}
    return client


def test_the_cluster() -> None:
    """Clients check the cluster's id before they write."""

    async def run() -> None:
        assert await ask(client_of_a_follower(), "VAULT.CLUSTER") == b"c0ffee"

    scenario(run)


def test_the_leader() -> None:
    async def run() -> None:
        assert await ask(client_of_a_follower(), "VAULT.LEADER") == [b"node1", b"db1", 11001, 13001]

    scenario(run)
