"""Pages are fetched in batches, or taken from shared memory, and neither changes a result."""

import asyncio
import functools
import mmap
import random

import pytest
import redis

from tests.api.resp import test_pages
from tests.api.resp.client import Client
from tests.api.resp.page_cache import forget_pages
from tests.api.resp.test_pages import Port
from tests.api.resp.wire import encoded, replies_of
from vaultdb import limits
from vaultdb.api.model.results import ReadValues
from vaultdb.api.resp.txn import pages
from vaultdb.kv.encoding import rows
from vaultdb.kv.store import AppliedPosition
from vaultdb.storage.db.cache import ValueCache
from vaultdb.wire import ipc
from vaultdb.wire.cache import CacheReader

MEMBERS = [b"%05d" % number + 200 * b"x" for number in range(2_000)]
"""They fill more than 200 leaves, below two levels of inner pages."""
SCATTERED = random.Random(0).sample(MEMBERS, 200)
SETUP = {
    "hash": ("HSET", *[word for member in MEMBERS for word in (member, member[:5])]),
    "set": ("SADD", *MEMBERS),
    "zset": ("ZADD", *[word for number, member in enumerate(MEMBERS) for word in (number, member)]),
}
ROUND_TRIPS_MAX = 12
"""Without batches, the commands of these tests need more than a hundred."""


class CountingPort(Port):
    """Counts the replies with pages that storage has sent for the last requests."""

    def __init__(self):
        super().__init__()
        self.round_trips = self.fetched = self.node.hash_bytes_max = 0
        deliver = self.node.backends.send_from_storage

        def count(frame):
            if type(reply := ipc.decode(frame)) is ipc.PagesReply:
                self.round_trips += 1
                self.fetched += len(reply.found)
            deliver(frame)

        self.node.backends.send_from_storage = count

    async def ask_all(self, *requests):
        self.round_trips = self.fetched = 0
        return await super().ask_all(*requests)

    async def create(self, key):
        await self.ask(SETUP[key][0], key, *SETUP[key][1:])


def with_port(test):
    async def run(port, **fixtures):
        port.__init__()
        try:
            await test(port, **fixtures)
        finally:
            port.protocol.dispatcher.session.server.transactions.script_process.close()

    return functools.wraps(test)(lambda **fixtures: asyncio.run(run(**fixtures)))


@pytest.fixture
def port(monkeypatch):
    monkeypatch.setattr("vaultdb.api.resp.txn.permits.SHORT_MS", 600_000)  # A slow host must not restart anything.
    return CountingPort.__new__(CountingPort)


def request_of(line, member):
    return [{"M": member, "S": -int(member[:5]) * 7 % 2_000 + 0.5}.get(word, word) for word in line.split()]


@pytest.mark.parametrize(
    ("line", "reply_of"),
    [
        ("HGET hash M", lambda member: member[:5]),
        ("HSET hash M new", lambda _: 0),
        ("SREM set M", lambda _: 1),
        ("ZADD zset S M", lambda _: 0),
        ("ZADD zset XX CH S M", lambda _: 1),
        ("ZINCRBY zset 500 M", lambda member: b"%d" % (int(member[:5]) + 500)),
        ("ZRANK zset M", lambda member: int(member[:5])),
    ],
)
@with_port
async def test_a_pipeline_fetches_its_pages_in_batches(port, line, reply_of):
    await port.create(line.split()[1])
    assert await port.ask_all(*[request_of(line, member) for member in SCATTERED]) == [*map(reply_of, SCATTERED)]
    assert port.round_trips <= ROUND_TRIPS_MAX < 100 < port.fetched


@with_port
async def test_the_writes_of_many_connections_fetch_their_pages_together(port):
    await port.create("zset")
    port.connections.connections_max = 100
    others = [Client(connections=port.connections) for _ in range(64)]
    forget_pages()
    port.round_trips = port.fetched = 0
    for other, member in zip(others, SCATTERED, strict=False):
        other.protocol.data_received(encoded(*request_of("ZADD zset CH S M", member)))
    async with asyncio.timeout(120):
        while not all(other.client.received for other in others):
            await asyncio.sleep(0.001)
    assert [replies_of(other.client.received) for other in others] == [[1]] * len(others)
    assert port.round_trips <= 6 + ROUND_TRIPS_MAX < 100 < port.fetched, (
        "the first write runs alone, and the others together"
    )


@pytest.mark.parametrize(
    "line", ["HMGET hash M", "HSET hash M,new", "SADD set M", "ZADD zset S,M", "ZREM zset M", "ZMSCORE zset M"]
)
@with_port
async def test_a_command_with_many_members_fetches_their_pages_in_batches(port, line):
    name, key, words = line.split()
    await port.create(key)
    await port.ask(name, key, *[word for one in SCATTERED for word in request_of(words.replace(",", " "), one)])
    assert port.round_trips <= 2 * ROUND_TRIPS_MAX < 100 < port.fetched


@with_port
async def test_the_ends_of_many_lists_are_fetched_together(port):
    await port.ask_all(*[("RPUSH", key, *MEMBERS[:30]) for key in range(50)])
    pops = [(name, key) for key in range(50) for name in ("LPOP", "RPOP")]
    assert await port.ask_all(*pops) == 50 * [MEMBERS[0], MEMBERS[29]]
    assert port.round_trips <= 2 < 100 <= port.fetched


@with_port
async def test_a_script_fetches_the_pages_of_many_members_in_batches(port):
    """Each command takes effect once, and a script that fails on a skipped command is not affected by that."""
    await port.create("zset")
    script = """
        local sum = 0
        for _, member in ipairs(ARGV) do
            redis.call('INCR', KEYS[2])
            sum = sum + redis.call('ZINCRBY', KEYS[1], 1, member)
        end
        return sum"""
    expected = sum(int(member[:5]) + 1 for member in SCATTERED)
    assert await port.ask("EVAL", script, 2, "zset", "count", *SCATTERED) == expected
    assert port.round_trips < 100 < 200 < port.fetched
    assert await port.ask("GET", "count") == b"200"


@pytest.mark.long
@with_port
async def test_a_script_fetches_the_pages_of_many_collections_in_batches(port):
    await port.ask_all(*[("RPUSH", key, *MEMBERS[key : key + 30]) for key in range(150)])
    script = "for at, key in ipairs(KEYS) do ARGV[at] = redis.call('LINDEX', key, 15) end return ARGV"
    assert await port.ask("EVAL", script, 150, *range(150)) == MEMBERS[15:165]
    assert port.round_trips < 75 < 150 <= port.fetched


@pytest.mark.long
@pytest.mark.parametrize(
    "reaction",
    [
        "error('missing')",
        "while true do redis.call('HLEN', KEYS[1]) end",
        pytest.param("while true do end", marks=pytest.mark.long),
    ],
)
@with_port
async def test_the_reply_to_a_skipped_command_has_no_effect(port, reaction):
    await port.create("hash")
    script = f"""
        for at, member in ipairs(ARGV) do
            ARGV[at] = redis.call('HGET', KEYS[1], member)
            if not ARGV[at] then redis.call('SET', 'wrong', 1) {reaction} end
        end
        return ARGV"""
    assert await port.ask("EVAL", script, 1, "hash", *SCATTERED[:40]) == [member[:5] for member in SCATTERED[:40]]
    assert await port.ask("EXISTS", "wrong") == 0


def overwriting(members):
    """Return a transaction that needs none of the pages that its arguments suggest."""
    return ["MULTI"], ("DEL", "hash"), *[("HSET", "hash", member, 1) for member in members], ["EXEC"]


@with_port
async def test_a_damaged_page_that_is_only_prefetched_fails_nothing(port, monkeypatch):
    await port.create("hash")
    port.engine.amend({row: None for row, page in port.pages.items() if MEMBERS[5] in page})
    monkeypatch.setattr(test_pages, "page_faults", lambda _: [])
    assert (await port.ask_all(*overwriting(MEMBERS[4:6])))[-1] == [1, 1, 1]


@with_port
async def test_pages_that_are_only_prefetched_exceed_no_limit(port, monkeypatch):
    await port.create("hash")
    monkeypatch.setattr(limits, "COLLECTION_WRITE_READ_BYTES_MAX", 5_000)
    assert (await port.ask_all(*overwriting(SCATTERED)))[-1] == [1] * 201
    assert port.fetched <= limits.STEP_ROWS + 20, "prefetching stops at the limit"


def share_memory(port, monkeypatch):
    """Let the port read roots and pages without storage. Return a function that caches (address, page) pairs."""
    memory, node = mmap.mmap(-1, limits.MIB), port.node
    cache = ValueCache(len(memory), memory)
    cache.begin(AppliedPosition(1))
    node._page_cache = CacheReader(memory, of_pages=True)
    node.read_cached = lambda keys, _: ReadValues([*map(node.backends.data.get, keys)], node.backends.revision, 1)
    monkeypatch.setattr(pages.CACHE, "shared", node.page_reader(()).cached)

    def add(items):
        cache.add_pages(items)
        cache.fill((), ())

    add([(row[len(rows.PAGES) :], page) for row, page in port.pages.items()])
    return add


@with_port
async def test_a_read_takes_pages_from_shared_memory_without_a_transaction(port, monkeypatch):
    await port.create("hash")
    share_memory(port, monkeypatch)
    messages = port.node.backends.messages_received
    for member in SCATTERED[:10]:
        assert await port.ask("HGET", "hash", member) == member[:5]
    assert port.node.backends.messages_received == messages


@with_port
async def test_an_outdated_page_in_shared_memory_is_not_served(port, monkeypatch):
    await port.create("hash")
    share_memory(port, monkeypatch)
    port.write_elsewhere("HSET", "hash", MEMBERS[7], "new")
    assert await port.ask("HGET", "hash", MEMBERS[7]) == b"new"
    assert port.round_trips
    await port.ask("DEL", "hash")
    await port.ask("HSET", "hash", *[word for member in MEMBERS for word in (member, "again")])
    assert await port.ask("HGET", "hash", MEMBERS[-1]) == b"again"


@with_port
async def test_a_page_whose_shared_memory_is_reused_is_fetched_again(port, monkeypatch):
    await port.create("hash")
    add, (row, page) = share_memory(port, monkeypatch), next(iter(port.pages.items()))
    found = set()
    for number in range(3_000):  # The steps are smaller than the page, whose body is overwritten before its header.
        found.update(pages.CACHE.shared([row[len(rows.PAGES) :]]))
        add([(b"%24d" % number, b"?" * 300)])
    assert found == {page, None}
    assert await port.ask("HGET", "hash", MEMBERS[0]) == MEMBERS[0][:5]
    assert port.round_trips


def test_a_real_node_reads_pages_from_shared_memory(node):
    """A script writes the pages, so the api process has not decoded them. A transaction would read the key again."""
    with redis.Redis(port=node.ports(0)["native"], db=2) as client:
        client.eval("for _, member in ipairs(ARGV) do redis.call('SADD', KEYS[1], member) end", 1, "shared", *MEMBERS)
        before = node.status(0)["api"]["reads_total"]
        assert all(client.sismember("shared", member) for member in MEMBERS[::20])
        assert 100 <= node.status(0)["api"]["reads_total"] - before < 150
        client.delete("shared")
