"""The pages of collections, between the Redis commands and the database: loading, staging and removal."""

import asyncio
import functools

import pytest

from bench.chaos.page_owners import page_faults
from tests.api.node import LoopNode
from tests.api.resp.client import Client
from tests.api.resp.page_cache import forget_pages
from tests.api.resp.wire import replies_of
from tests.btree.store import use_tiny_pages
from vaultdb import limits
from vaultdb.api.gateway.pages import StoredPages
from vaultdb.api.model.admin import UsageSpec
from vaultdb.api.model.idempotency import from_key
from vaultdb.api.model.levels import STALE
from vaultdb.api.model.node import write
from vaultdb.api.resp.commands import lookup_command
from vaultdb.api.resp.replies import WRONG_TYPE
from vaultdb.api.resp.txn import pages, staging
from vaultdb.api.resp.txn.attempt import TxnAttempt
from vaultdb.api.resp.txn.buffer import TxnBuffer
from vaultdb.errors import AnswerTooLarge, Unavailable, Unknown
from vaultdb.kv import commands
from vaultdb.kv.encoding import rows
from vaultdb.kv.execution import page_table
from vaultdb.versions import NEWEST

ITEMS = [b"item %05d" % number for number in range(1_000)]


class Port(Client):
    """A connection that starts each request without cached pages, and checks the owners of all pages after it."""

    async def ask(self, *request):
        return (await self.ask_all(request))[0]

    async def ask_all(self, *requests):
        forget_pages()
        self.send(*requests)
        async with asyncio.timeout(120):
            while self.protocol.dispatcher.is_busy or len(replies_of(self.client.received)) < len(requests):
                await asyncio.sleep(0.001)
        assert page_faults(self.engine) == []
        return replies_of(self.client.received)

    @property
    def engine(self):
        return self.node.backends._open()[1]._engine

    @property
    def pages(self):
        return dict(self.engine.rows_in(rows.PAGES, rows.PAGES_END, 1 << 30))

    def advance(self, duration_ms):
        """Let time pass. No entry may remove more than a step of pages, or lose track of one."""
        backends = self.node.backends
        backends.clock_ms += duration_ms
        storage = backends._open()[1]
        while 0 < storage.machine.next_due_ms <= backends.clock_ms:
            before = len(self.pages)
            storage.apply(storage.machine.next_due_ms, [])
            storage.machine.revert()  # As after a restart, only the stored state is left.
            assert before - len(self.pages) <= page_table.STEP_PAGES + 16
            assert page_faults(self.engine) == []

    def write_elsewhere(self, *words):
        """Commit a command at once, as another node might."""
        request = [word if isinstance(word, bytes) else str(word).encode() for word in words]
        loader = pages.PageLoader(lambda addresses: self.engine.rows([*map(rows.page, addresses)]), lambda: None)
        buffer = TxnBuffer({request[1]: self.engine.read(request[1:2])[0]}, 0, 0, NEWEST.commands, loader)
        lookup_command(request).execute(request[1:], buffer)
        self.node.backends.write(buffer.commit_command())
        forget_pages()


@pytest.fixture
def port(monkeypatch):
    use_tiny_pages(monkeypatch)
    return Port.__new__(Port)


def with_list(test):
    """Run an async test on a node that has ITEMS in the list "l"."""

    async def run(port, **fixtures):
        port.__init__(LoopNode())
        try:
            assert await port.ask("RPUSH", "l", *ITEMS) == len(ITEMS)
            await test(port, **fixtures)
        finally:
            port.protocol.dispatcher.session.server.transactions.script_process.close()

    return functools.wraps(test)(lambda **fixtures: asyncio.run(run(**fixtures)))


def before_fetch(monkeypatch, action):
    fetch = StoredPages.fetch

    async def patched(reader, addresses):
        action(reader)
        return await fetch(reader, addresses)

    monkeypatch.setattr(StoredPages, "fetch", patched)


@pytest.mark.parametrize(
    ("command", "duration_ms"),
    [
        ("DEL l", 500),
        ("FLUSHDB", 500),
        ("PEXPIRE l 5", 500),
        ("PEXPIRE l 0", 500),
        ("LTRIM l 0 0", 500),
        ("LTRIM l 1 0", 500),
        ("SET l 1", page_table.OWNER_CHECK_MS + 500),
    ],
)
@with_list
async def test_the_space_of_a_collection_comes_back_in_steps(port, command, duration_ms):
    port.advance(page_table.OWNER_CHECK_MS)
    await port.ask(*command.split())
    assert len(port.pages) > page_table.STEP_PAGES
    port.advance(duration_ms)
    assert not port.pages


@with_list
async def test_a_purge_removes_the_pages_of_an_overwritten_collection(port):
    await port.node.admin().purge(b"l")
    assert await port.ask_all(("LRANGE", "l", 0, -1), ("SET", "l", 1)) == [ITEMS, b"OK"]
    await port.node.admin().purge(b"l")
    assert not port.pages


@pytest.mark.long
@with_list
async def test_renamed_and_copied_collections_outlive_their_sources(port):
    before = port.pages
    await port.ask("RENAME", "l", "m")
    assert port.pages == before
    block = "MULTI, LPOP m, COPY m n, RPOP n, COPY n o, LPOP o, DEL m, RENAME n m, EXEC"
    await port.ask_all(*map(str.split, block.split(",")))
    port.advance(2 * page_table.OWNER_CHECK_MS)
    assert await port.ask_all(("LRANGE", "m", 0, -1), ("LRANGE", "o", 0, -1)) == [ITEMS[1:-1], ITEMS[2:-1]]


@with_list
async def test_no_write_moves_a_deadline(port):
    await port.ask_all(("HSET", "h", "f", 1), ("SET", "s", 1), *[("EXPIRE", key, 100) for key in "lhs"])
    backends = port.node.backends
    port.node.before_write = lambda: setattr(backends, "clock_ms", backends.clock_ms + 7)
    writes = "LPOP l, HSET h g 2, APPEND s 1, SET s 2 KEEPTTL, INCRBYFLOAT s 1, RENAME s t, COPY h i, RENAME l m"
    for line in writes.split(","):
        await port.ask(*line.split())
    assert [backends.data[key][2] for key in (b"h", b"i", b"t", b"m")] == [100_001] * 4
    backends.clock_ms = 100_001
    assert await port.ask_all(("RPUSH", "m", "new"), ("TTL", "m")) == [1, -1], "an expired collection starts anew"


@with_list
async def test_string_commands_leave_a_collection_alone(port):
    wrong = f"-{WRONG_TYPE}"
    lines = "GET l, INCR l, APPEND l x, STRLEN l, GETSET l x, GETDEL l, GETEX l, SET l x GET, SET l x GET KEEPTTL"
    expected = dict.fromkeys(lines.split(","), wrong) | {"MGET l": [None], "SETNX l x": 0, "TYPE l": b"list"}
    for line, reply in (expected | {"LINDEX l 500": ITEMS[500], "HGET l f": wrong}).items():
        request, write = line.split(), ("SET", "s", 1)
        assert await port.ask(*request) == reply, line
        assert (await port.ask_all(write, request, write))[1] == reply, line
        for other in (write, ("HSET", "h", "f", 1)):
            assert (await port.ask_all(["MULTI"], other, request, ["EXEC"]))[-1][1] == reply, line
    assert await port.ask_all(("GET", "s"), ("GET", "l"), ("GET", "none")) == [b"1", wrong, None]
    assert await port.ask_all(("LLEN", "l"), ("SET", "l", 2, "KEEPTTL"), ("GET", "l")) == [len(ITEMS), b"OK", b"2"]


@with_list
async def test_usage_counts_the_elements(port):
    usage = await port.node.usage(UsageSpec(b"l", b"", b"/", False, 10, STALE))
    assert usage["bytes"] == await port.ask("MEMORY", "USAGE", "l") == port.engine.key_count.size_bytes
    assert 1 < usage["bytes"] / sum(map(len, ITEMS)) < 1.5


def test_collections_wait_for_the_upgrade():
    async def run():
        port = Port()
        port.node.backends.in_use = NEWEST._replace(commands=6)
        for line in ("RPUSH l 1", "LLEN l", "BLPOP l 0", "SADD s 1", "ZADD z 1 a", "XADD x * f 1"):
            assert "vaultdb cluster upgrade" in await port.ask(*line.split())
        port.node.backends.write(commands.txn([], [commands.StoreOp(commands.STORE, b"k", b"v", b"", 0, 0, 0)]))
        assert port.node.backends.data == {}
        assert await port.ask_all(("SET", "s", 1, "EX", 9), ("APPEND", "s", 2), ("GETDEL", "s")) == [b"OK", 2, b"12"]

    asyncio.run(run())


@with_list
async def test_a_handler_runs_once_in_bounded_memory_however_many_pages_it_misses(port, monkeypatch):
    runs, execute = [], TxnAttempt.execute
    monkeypatch.setattr(TxnAttempt, "execute", lambda *arguments: runs.append(1) or execute(*arguments))
    monkeypatch.setattr(limits, "PAGE_CACHE_BYTES_MAX", 10_000)
    assert await port.ask("LRANGE", "l", 0, -1) == ITEMS
    assert runs == [1]
    assert 0 < len(pages.CACHE._pages) < 20


@pytest.mark.long
@pytest.mark.parametrize("read", [("LRANGE", "l", 0, -1), ("EVAL_RO", "return redis.call('LRANGE', 'l', 0, -1)", 0)])
@with_list
async def test_a_long_read_finishes_beside_a_writer(port, monkeypatch, read):
    def rotate(_):
        port.write_elsewhere("LMOVE", "l", "l", "LEFT", "RIGHT")

    before_fetch(monkeypatch, rotate)
    found = await port.ask(*read)
    first = ITEMS.index(found[0])
    assert found == ITEMS[first:] + ITEMS[:first]
    await port.ask("GET", "other")
    assert port.node.backends._open()[1]._reads.statistics()["scans"]["views"] == 0


@pytest.mark.long
@with_list
async def test_a_script_finds_undeclared_keys_in_pages(port):
    script = "for i = 1, 30 do redis.call('INCR', redis.call('LINDEX', 'l', 30 * i)) end return redis.call('RPOP', 'l')"
    assert await port.ask_all(("EVAL", script, 0), ("GET", ITEMS[900]), ("RPOP", "l")) == [ITEMS[-1], b"1", ITEMS[-2]]


@with_list
async def test_a_failed_fetch_fails_the_whole_transaction(port, monkeypatch):
    def fail(_):
        raise Unavailable("no storage")

    before_fetch(monkeypatch, fail)
    assert (await port.ask_all(["MULTI"], ("SET", "s", 1), ("LPOP", "l"), ["EXEC"]))[-1] == "-CLUSTERDOWN no storage"
    script = "redis.call('SET', 's', 1) pcall(redis.pcall, 'LPOP', 'l')"
    assert await port.ask("EVAL", script, 1, "l") == "-CLUSTERDOWN no storage"
    assert await port.ask("EVAL", "return {redis.call('LLEN', 'l'), redis.call('EXISTS', 's')}", 0) == [len(ITEMS), 0]


@with_list
async def test_a_missing_page_is_reported_as_damage(port, monkeypatch):
    port.engine.amend({row: None for row, page in port.pages.items() if ITEMS[0] in page})
    assert "1 pages are missing" in page_faults(port.engine)[0]
    monkeypatch.setitem(globals(), "page_faults", lambda _: [])
    for request in (("LINDEX", "l", 0), ("LPOP", "l")):
        assert "is damaged" in await port.ask(*request)
    assert await port.ask("DEL", "l") == 1


@with_list
async def test_a_resent_pop_is_not_repeated_after_a_restart_of_its_attempt(port, monkeypatch):
    request = ("VAULT.IDEMPOTENT", "once", "LPOP", "l")
    assert await port.ask(*request) == ITEMS[0]
    writes = [("LSET", "l", 0, "x")]
    before_fetch(monkeypatch, lambda _: writes and port.write_elsewhere(*writes.pop()))
    assert await port.ask_all(request, ("LLEN", "l")) == [ITEMS[0], len(ITEMS) - 1]


@pytest.mark.repeats("step", "fault")
@pytest.mark.parametrize("step", range(4))
@pytest.mark.parametrize("fault", ["conflict", "delete", "lost", "late"])
@with_list
async def test_a_staged_change_is_atomic(port, monkeypatch, fault, step):
    """The change takes three commands with pages, and a fourth with the root. One of them meets a fault."""
    monkeypatch.setattr(limits, "COMMAND_BYTES_MAX", 30_000)
    monkeypatch.setattr(staging, "STEP_BYTES", 15_000)
    steps, old = iter(range(100)), port.node.backends.data[b"l"]

    def interfere():
        assert page_faults(port.engine) == []
        if next(steps) != step:
            return
        assert port.node.backends.data[b"l"] == old
        if fault == "lost":
            port.node.error_after_write = Unknown("lost")
        elif fault == "late":
            port.advance(page_table.RESERVATION_MS)
        else:
            port.write_elsewhere("LPOP" if fault == "conflict" else "DEL", "l")

    port.node.before_write = interfere
    reply = await port.ask("RPUSH", "l", *ITEMS)
    port.node.error_after_write = None
    code, expected = {
        "conflict": ("1999", ITEMS[1:] + ITEMS),
        "delete": ("1000", ITEMS),
        "lost": ("-UNKNOWN", 2 * ITEMS) if step == 3 else ("-CLUSTERDOWN", ITEMS),
        "late": ("-TRYAGAIN", ITEMS) if step else ("2000", 2 * ITEMS),
    }[fault]
    assert str(reply).startswith(code)
    port.advance(2 * page_table.RESERVATION_MS)
    assert await port.ask("LRANGE", "l", 0, -1) == expected
    assert sum(page.count(b"item") for page in port.pages.values()) == len(expected)


@with_list
async def test_a_change_beyond_a_limit_changes_nothing(port, monkeypatch):
    for name in ("COMMAND_BYTES_MAX", "COLLECTION_CHANGE_BYTES_MAX", "COLLECTION_WRITE_READ_BYTES_MAX"):
        monkeypatch.setattr(limits, name, 5_000)
    before = port.pages, port.node.backends.data
    for request in (("RPUSH", "l", *ITEMS), ("COPY", "l", "m"), ("LREM", "l", 0, ITEMS[-1])):
        assert "more than the limit" in await port.ask(*request)
    assert (port.pages, port.node.backends.data) == before
    assert await port.ask("LRANGE", "l", 0, -1) == ITEMS


@pytest.mark.parametrize("line", ["COPY s {}", "SUNIONSTORE {} s"])
@with_list
@pytest.mark.sources
async def test_a_transaction_stops_building_collections_at_the_limit(port, monkeypatch, line):
    await port.ask("SADD", "s", *[item * 14 for item in ITEMS[:10]])
    for name in ("COMMAND_BYTES_MAX", "COLLECTION_CHANGE_BYTES_MAX"):
        monkeypatch.setattr(limits, name, 5_000)
    built, put = [], TxnBuffer.put_collection
    monkeypatch.setattr(TxnBuffer, "put_collection", lambda *arguments: built.append(1) or put(*arguments))
    requests = [line.format(number).split() for number in range(12)]
    assert "more than the limit" in (await port.ask_all(["MULTI"], *requests, ["EXEC"]))[-1]
    assert len(built) == 4
    assert (await port.ask_all(["MULTI"], *[requests[0], ("DEL", 0)] * 12, ["EXEC"]))[-1][1::2] == [1] * 12
    assert (await port.ask_all(*requests, ("EXISTS", *range(12))))[-1] == 12, "a pipeline is split instead"


@with_list
async def test_comparing_a_range_is_charged_for_the_roots_in_it(port, monkeypatch):
    for key in (b"r1", b"r2"):
        port.node.backends.write(commands.txn([], [commands.StoreOp(commands.STORE, key, b"", bytes(60_000), 0, 0, 0)]))
    monkeypatch.setattr(limits, "ENTRY_READ_BYTES_MAX", 100_000)
    with pytest.raises(AnswerTooLarge):
        await write(port.node, commands.txn([commands.compare_range(b"r", b"s", 2, 99)], []))


@with_list
async def test_a_plain_value_that_resembles_a_summary_keeps_its_old_results(port):
    """Nodes of older releases accept such a value."""
    port.node.backends.write((commands.PUT, [b"k", limits.COLLECTION_MARKER]))
    assert "not an integer" in await port.ask("INCR", "k")


@pytest.mark.parametrize("line", ["GETDEL k", "GETSET k new", "SET k new GET"])
@with_list
async def test_a_write_is_recognized_when_it_is_resent_after_an_upgrade(port, line):
    """Release 0.4.0 executed these commands without checking for a collection."""
    get = commands.op_get(b"k")
    branches = ([get, commands.op_put(b"k", b"new")], [get]) if "new" in line else ([get, commands.op_delete(b"k")],)
    await port.ask("SET", "k", "old")
    await write(port.node, commands.txn([], *branches), from_key(b"once"))
    assert await port.ask("VAULT.IDEMPOTENT", "once", *line.split()) == b"old"
