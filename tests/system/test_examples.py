"""Runs the programs in examples/ against three real nodes, and checks what docs/developing/recipes.md promises."""

from __future__ import annotations

import contextlib
import itertools
import os
import queue
import random
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

import pytest

from bench.harness.cluster import ROOT, LocalCluster, kill_now
from bench.harness.lossy_proxy import LossyProxy, served
from examples import market_data
from examples.order_book import Exchange, NotPossible, Order, OrderBook, State, work
from examples.positions import OverLimit, Positions
from examples.strategy_config import Config, Strategy
from examples.vault import Compacted, Refused, SessionVault, Undecided, Vault
from examples.vault_locks import Election, FencedResource, Lock, Lost
from tests.patient import TooSlow, needs_to_end_within, with_enough_time
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.runtime.clock import deadline_after_ms, ms_until

pytestmark = [pytest.mark.system, pytest.mark.long]

NODES = 3
TTL_MS = 5_000
"""The TTL of leases that are meant to expire."""
IDLE_S = 30.0
"""The longest time that `leader_killed` waits for writes. The test may already have finished writing."""
HISTORY_REVISIONS = 20_000
WARM_UP_REVISIONS = 60
VOID = "too few replies were lost: the run is void"


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with LocalCluster(NODES, settings={"storage.history_revisions": str(HISTORY_REVISIONS)}) as running:
        yield running


def addresses(cluster: LocalCluster, first: int = 0) -> list[str]:
    """Return the addresses of all nodes, starting with the node `first`."""
    return [f"127.0.0.1:{cluster.base_port + (first + n) % NODES}" for n in range(NODES)]


def client(nodes: list[str]) -> Client[str]:
    return Client(nodes, codec=TEXT, timeout_s=PATIENCE_S)


@contextlib.contextmanager
def leader_killed(cluster: LocalCluster) -> Iterator[threading.Event]:
    """Kill the leader once writes are in progress, and restart it on exit.

    Yields an event that is set when another node has become the leader.
    """
    over = threading.Event()
    leader = cluster.leader()
    pids = cluster.pids(leader)

    def revision() -> int:
        return int(cluster.request(leader, "GET", "/key/none?consistency=stale").headers["vaultdb-revision"])

    def kill() -> None:
        begin, deadline_ns = revision(), deadline_after_ms(1_000 * IDLE_S)
        while revision() < begin + WARM_UP_REVISIONS and ms_until(deadline_ns) > 0:
            over.wait(0.01)
        kill_now(pids)
        cluster.leader(but=leader, among=[node for node in range(NODES) if node != leader])
        over.set()

    with ThreadPoolExecutor(1) as pool:
        killing = pool.submit(kill)
        try:
            yield over
        finally:
            killing.result()
            cluster.restart(leader)


def until(over: threading.Event, at_least: int) -> Iterator[int]:
    """Yield consecutive numbers until `over` is set, and then `at_least` more."""
    left = at_least
    for number in itertools.count():
        left -= over.is_set()
        if left < 0:
            return
        yield number


@contextlib.contextmanager
def lossy(cluster: LocalCluster, share: float = 0.3) -> Iterator[list[LossyProxy]]:
    """Run a proxy in front of each node that drops the fraction `share` of the replies."""
    droppers = [LossyProxy(cluster.base_port + node, share, random.Random(node)) for node in range(NODES)]
    with served(droppers):
        yield droppers


class Program:
    """Runs an example program as a subprocess, and reads its output line by line."""

    def __init__(self, cluster: LocalCluster, module: str, *arguments: str) -> None:
        command = [sys.executable, "-m", f"examples.{module}", "--nodes", ",".join(addresses(cluster)), *arguments]
        self._process = subprocess.Popen(
            command, cwd=ROOT, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, bufsize=1
        )
        self._lines: queue.Queue[str] = queue.Queue()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self._process.wait()
        self._reader.join()
        assert self._process.stdout is not None
        self._process.stdout.close()

    def line(self, word: str) -> str:
        """Return the next output line that contains `word`."""
        seen: list[str] = []
        while True:
            try:
                seen.append(self._lines.get(timeout=PATIENCE_S))
            except queue.Empty:
                raise AssertionError(f"no line with {word!r} within {PATIENCE_S} s: {seen}") from None
            if word in seen[-1]:
                return seen[-1]

    def has_exited(self) -> bool:
        return self._process.poll() is not None

    def signal(self, number: signal.Signals) -> None:
        os.kill(self._process.pid, number)

    def _read(self) -> None:
        assert self._process.stdout is not None
        for line in self._process.stdout:
            self._lines.put(line.rstrip("\n"))


def token_of(line: str) -> int:
    return int(line.split("token ")[1].split(":")[0])


# Locks.


def test_a_paused_holder_is_followed_by_a_greater_token_and_its_late_write_is_refused(cluster: LocalCluster) -> None:
    """A lock alone cannot protect against this: the paused holder resumes and continues as if it still held the
    lock.

    The test starts again with a longer TTL if the second holder loses the lock before its first write, as it does after
    a stall. The next test checks that a lease does not end early.
    """
    vault = Vault(addresses(cluster))

    def holder(owner: str, ttl_ms: int, *options: str) -> Program:
        return Program(cluster, "locks", "paused", owner, "--ttl-ms", str(ttl_ms), *options)

    def is_last_writer(owner: str) -> bool:
        work = vault.get("lock/paused/work")
        return work is not None and work.text.startswith(owner)

    def scenario(ttl_ms: int) -> None:
        with holder("ann", ttl_ms) as ann:
            first = token_of(ann.line("holds token"))
            ann.signal(signal.SIGSTOP)
            with holder("bob", ttl_ms) as bob:
                second = token_of(bob.line("holds token"))
                assert second > first
                wait_until(lambda: bob.has_exited() or is_last_writer("bob"), "bob works")
                if not is_last_writer("bob"):
                    raise TooSlow(bob.line("lost token"))
                ann.signal(signal.SIGCONT)
                assert (
                    token_of(ann.line("lost token")) == first
                )  # she releases the lock that she lost, and bob keeps it
                assert is_last_writer("bob")
                bob.signal(signal.SIGKILL)
            with holder("cid", 600_000, "--rounds", "0") as cid:
                assert token_of(cid.line("holds token")) > second
                cid.line("released token")
        assert vault.get("lock/paused") is None, "a released lock is free at once"

    with_enough_time(scenario, TTL_MS)


def test_a_resource_outside_refuses_an_older_token(cluster: LocalCluster) -> None:
    """The holder stops renewing its lease, and does not notice that it has expired.

    Planted bug in examples/vault_locks.py: a put without the comparison lets the late write through.

    The test starts again with a longer TTL if the first holder's steps fail after they have taken longer than the TTL.
    """

    def scenario(ttl_ms: int) -> None:
        ann = Lock(Vault(addresses(cluster)), f"outside{ttl_ms}", "ann", ttl_ms=ttl_ms)
        bob = Lock(Vault(addresses(cluster, 1)), f"outside{ttl_ms}", "bob", ttl_ms=600_000)
        resource = FencedResource()
        with needs_to_end_within(ttl_ms):
            resource.write(ann.acquire(), "ann 1")
            assert ann.is_sure
            assert not bob.try_acquire()
        assert bob.acquire(within_s=PATIENCE_S) > ann.token
        assert not ann.is_sure, "bob got the lock while ann could be sure of it: its lease ended early"
        resource.write(bob.token, "bob 1")
        with pytest.raises(Lost):
            resource.write(ann.token, "ann 2")
        with pytest.raises(Lost):
            ann.put("outside", "ann 2")
        with pytest.raises(Lost):
            ann.keep_alive()
        ann.release()
        bob.keep_alive()
        bob.put("outside", "bob 2")
        assert resource.lines == ["ann 1", "bob 1"]
        bob.release()

    with_enough_time(scenario, TTL_MS)


def test_a_lock_whose_key_is_deleted_is_lost(cluster: LocalCluster) -> None:
    vault = Vault(addresses(cluster))
    lock = Lock(vault, "deleted", "ann", ttl_ms=100_000)
    lock.acquire(within_s=PATIENCE_S)
    lock.keep_alive()
    vault.call("DELETE", f"/key/{lock.key}")
    with pytest.raises(Lost, match="was deleted"):
        lock.keep_alive()
    assert not lock.is_sure


def test_a_lock_is_held_by_one_at_a_time_while_the_leader_is_killed(cluster: LocalCluster) -> None:
    """Six owners on three nodes increment a value that only the lock protects. No update is lost, and the fencing
    tokens strictly increase.
    """
    tokens: list[int] = []

    with leader_killed(cluster) as over, ThreadPoolExecutor(6) as pool:

        def owner(number: int) -> None:
            vault = Vault(addresses(cluster, number))
            lock = Lock(vault, "counter", f"owner{number}", ttl_ms=100_000)
            for _ in until(over, 3):
                tokens.append(lock.acquire(within_s=PATIENCE_S))
                value = vault.get("counted")
                lock.put("counted", str(int(value.text) + 1 if value else 1))
                lock.release()

        for one in [pool.submit(owner, number) for number in range(6)]:
            one.result(timeout=3 * PATIENCE_S)
    counted = Vault(addresses(cluster)).get("counted")
    assert counted is not None
    assert int(counted.text) == len(tokens) >= 18
    assert tokens == sorted(set(tokens))


def test_an_election_is_watched_by_everybody(cluster: LocalCluster) -> None:
    ann = Election(Vault(addresses(cluster)), "desk", "ann", ttl_ms=TTL_MS)
    bob = Election(Vault(addresses(cluster, 1)), "desk", "bob", ttl_ms=600_000)
    seen = Election(Vault(addresses(cluster, 2)), "desk", "nobody").follow()
    assert next(seen)[0] is None
    first = ann.lock.acquire()
    assert next(seen) == ("ann", first)
    second = bob.lock.acquire(within_s=PATIENCE_S)  # ann does not renew her lease
    assert next(seen)[0] is None
    assert next(seen) == ("bob", second)
    leader = ann.leader()
    assert leader is not None
    assert (leader.text, leader.revision) == ("bob", second)
    bob.lock.release()
    assert next(seen)[0] is None


# Orders.


def test_no_order_is_executed_twice_though_replies_are_lost(cluster: LocalCluster) -> None:
    """Three workers race for the same orders, while 30% of the replies are lost and the leader is killed. Every order
    is executed once, by one worker. Every fill is counted once, although the exchange reports it twice.

    Planted bug in the client: each retry of a write uses a new idempotency key, so some orders are never executed.
    """
    exchange, placed = Exchange(), set[str]()
    with lossy(cluster) as droppers, leader_killed(cluster) as over, ThreadPoolExecutor(NODES) as pool:
        names = [f"127.0.0.1:{dropper.port}" for dropper in droppers]

        def worker(number: int) -> int:
            book = OrderBook(client(names[number:] + names[:number]))
            sent = 0
            for one in until(over, 20):
                order = Order(id=f"lossy-{one}", symbol="AAPL", quantity=100)
                book.place(order)
                placed.add(order.id)
                sent += work(book, exchange, [order.id], f"worker{number}")
            return sent

        workers = [pool.submit(worker, number) for number in range(NODES)]
        sent = sum(worker.result(timeout=3 * PATIENCE_S) for worker in workers)
        assert sum(dropper.dropped for dropper in droppers) > 20, VOID
    assert sorted(exchange.received) == sorted(placed), "an order was executed twice, or never"
    assert sent == len(placed) >= 20
    book = OrderBook(client(addresses(cluster)))
    for order_id in placed:
        order, _ = book.read(order_id)
        assert (order.state, order.filled) == (State.FILLED, 100)


def test_without_an_idempotency_key_a_lost_reply_loses_the_order(cluster: LocalCluster) -> None:
    """Compare-and-set alone is not enough, because the retry of a successful write fails its condition. If senders
    treated that failure as a success, two of them could execute the same order.
    """
    path, body = "/key/order/naive", b"SENT"
    first = cluster.request(0, "PUT", path, body, {"If-None-Match": "*"})
    assert first.status == 200  # suppose that this reply is lost
    assert cluster.request(1, "PUT", path, body, {"If-None-Match": "*"}).status == 412
    named = {"If-None-Match": "*", "Idempotency-Key": "naive/1"}
    first = cluster.request(0, "PUT", f"{path}/named", body, named)
    again = cluster.request(1, "PUT", f"{path}/named", body, named)
    assert (again.status, again.json) == (200, first.json)
    assert again.headers["idempotent-replayed"] == "true"


def test_the_state_machine_of_an_order(cluster: LocalCluster) -> None:
    book = OrderBook(client(addresses(cluster)))
    order = Order(id="machine", symbol="JPM", quantity=10)
    assert book.place(order) == book.place(order)
    with pytest.raises(NotPossible):
        book.place(Order(id="machine", symbol="JPM", quantity=11))
    with pytest.raises(NotPossible):
        book.fill("machine", "1", 4)  # the order has not been sent yet
    assert book.claim("machine", "ann")
    assert not book.claim("machine", "bob")
    assert book.fill("machine", "1", 4).state is State.PARTLY_FILLED
    assert book.fill("machine", "1", 4).filled == 4
    with pytest.raises(NotPossible):
        book.fill("machine", "2", 7)
    assert book.cancel("machine").filled == 4
    with pytest.raises(NotPossible):
        book.fill("machine", "2", 6)
    with pytest.raises(NotPossible):
        book.cancel("machine")


# Positions.


def test_positions_agree_with_their_fills_and_never_pass_the_limit(cluster: LocalCluster) -> None:
    """Three clients book the same fills while replies are lost, the leader is killed, and an auditor checks the
    totals.
    """
    limit = 250
    auditor = Positions(client(addresses(cluster, 1)), "desk", limit=limit)
    with lossy(cluster) as droppers, leader_killed(cluster) as over, ThreadPoolExecutor(NODES) as pool:
        names = [f"127.0.0.1:{dropper.port}" for dropper in droppers]

        def booker(number: int) -> int:
            """Book fills, and return how many were refused."""
            positions = Positions(client(names[number:] + names[:number]), "desk", limit=limit)
            refused = 0
            for one in until(over, 40):
                try:
                    assert -limit <= positions.book("AAPL", str(one), (100, -50, 75)[one % 3]) <= limit
                except OverLimit:
                    refused += 1
            return refused

        bookers = [pool.submit(booker, number) for number in range(NODES)]
        audits = 0
        while not all(one.done() for one in bookers):
            account = auditor.audit()
            assert account.positions == account.fills
            audits += 1
            wait(bookers, timeout=0.05 if audits > 3 else 0)
        assert sum(one.result() for one in bookers) > 0, "nothing was refused: the limit was not tried"
        assert sum(dropper.dropped for dropper in droppers) > 20, VOID
    assert audits > 3
    account = auditor.audit()
    assert account.positions == account.fills
    assert -limit <= account.positions["AAPL"] <= limit
    assert auditor.position("AAPL") == account.positions["AAPL"]


def test_a_fill_over_the_limit_leaves_nothing_behind(cluster: LocalCluster) -> None:
    positions = Positions(client(addresses(cluster)), "small", limit=10)
    assert positions.book("XOM", "1", 10) == 10
    with pytest.raises(OverLimit):
        positions.book("XOM", "2", 1)
    assert positions.audit().fills == {"XOM": 10}
    assert positions.book("XOM", "3", -15) == -5
    assert positions.book("XOM", "2", 1) == -4, "a refused fill may come again when there is room"
    assert positions.book("XOM", "2", 1) == -4
    assert positions.position("XOM") == -4
    positions.glance("XOM")


# Configuration.


def test_every_reader_sees_whole_changes_only_and_all_of_them(cluster: LocalCluster) -> None:
    """Two readers follow each node while two writers race and the leader is killed. No reader sees a partial change or
    skips a version, and all end with the same state.
    """
    names = ("threshold", "window", "venue", "size")
    seen: dict[int, list[Config]] = {number: [] for number in range(2 * NODES)}
    started = threading.Barrier(2 * NODES + 1)

    def reader(number: int) -> None:
        for config in Strategy(client(addresses(cluster, number)), "whole").follow():
            if not seen[number]:
                started.wait(PATIENCE_S)
            seen[number].append(config)
            if "end" in config.values:
                return

    with ThreadPoolExecutor(2 * NODES) as readers, leader_killed(cluster) as over, ThreadPoolExecutor(2) as writers:

        def writer(number: int) -> None:
            strategy = Strategy(client(addresses(cluster, number)), "whole")
            for _ in until(over, 20):
                base = strategy.load()
                mark = f"{base.version + 1} of writer {number}"
                values: dict[str, str | None] = {"odd": None if base.version % 2 else mark}
                strategy.change(base, values | dict.fromkeys(names, mark))

        reading = [readers.submit(reader, number) for number in seen]
        started.wait(PATIENCE_S)
        for one in [writers.submit(writer, number) for number in range(2)]:
            one.result(timeout=3 * PATIENCE_S)
        strategy = Strategy(client(addresses(cluster)), "whole")
        last = strategy.load()
        assert strategy.change(last, {"end": "now"})
        for one in reading:
            one.result(timeout=3 * PATIENCE_S)
    assert last.version > 20
    for configs in seen.values():
        assert [config.version for config in configs] == list(range(last.version + 2))
        for config in configs[1:-1]:
            marks = {config.values[name] for name in names}
            assert len(marks) == 1, f"half a change: {config}"
            assert ("odd" in config.values) == (config.version % 2 == 1), f"half a change: {config}"
        assert configs[-2].values == last.values


def test_a_change_upon_an_old_state_is_refused(cluster: LocalCluster) -> None:
    strategy = Strategy(client(addresses(cluster)), "raced")
    base = strategy.load()
    assert strategy.change(base, {"a": "1", "b": "1"})
    assert not strategy.change(base, {"b": "2"})
    assert strategy.load().values == {"a": "1", "b": "1", "version": "1"}


def test_a_reader_that_fell_too_far_behind_resumes_from_the_current_state(cluster: LocalCluster) -> None:
    vault = Vault(addresses(cluster))
    strategy = Strategy(client(addresses(cluster)), "away")
    assert strategy.change(strategy.load(), {"a": "1", "b": "1"})
    states = strategy.follow()
    assert next(states).values == {"a": "1", "b": "1", "version": "1"}
    assert strategy.change(strategy.load(), {"a": "2", "b": "2"})
    assert strategy.change(strategy.load(), {"a": "3", "b": None})
    others = {"operations": [{"put": "other", "value": "x"}] * 1_000}
    for _ in range(HISTORY_REVISIONS // 1_000 + 2):
        vault.call("POST", "/batch", others)
    with pytest.raises(Compacted):
        next(event for event in vault.watch(1, prefix="strategy/") if event.changes)
    assert next(states).values == {"a": "3", "version": "3"}
    assert strategy.change(strategy.load(), {"c": "4"})
    assert next(state for state in states if state.version == 4).values == {"a": "3", "c": "4", "version": "4"}


def test_the_programs_run_as_their_usage_text_says(cluster: LocalCluster) -> None:
    with Program(cluster, "strategy_config", "follow", "shown") as follow:
        follow.line("revision")
        with Program(cluster, "strategy_config", "set", "shown", "threshold=1.5", "window=20"):
            assert follow.line("threshold").endswith(": threshold=1.5  version=1  window=20")
    with Program(cluster, "order_book") as orders:
        assert orders.line("reached") == "20 orders reached the exchange, 20 of them different"
    with Program(cluster, "positions") as positions:
        positions.line("sums of fills")
    with Program(cluster, "sessions", "50") as sessions:
        assert sessions.line("increments") == "50 increments, counted to 50"
    with Program(cluster, "market_data", "show") as show, Program(cluster, "market_data", "publish"):
        show.line("AAPL")


# Market data.


def test_a_slow_display_skips_states_and_ends_at_the_last(cluster: LocalCluster) -> None:
    """A display that keeps up sees all quotes of a tick together. One that falls behind still ends with the latest
    quotes.
    """
    publisher, ticks = client(addresses(cluster)), market_data.walk(seed=5)
    boards = market_data.boards(client(addresses(cluster, 1)))
    before = next(boards).revision
    expected = next(ticks)
    assert market_data.publish(publisher, expected) > before
    assert next(boards).changed == expected.keys()
    for tick in itertools.islice(ticks, 400):
        expected |= tick
        revision = market_data.publish(publisher, tick)
    board = next(board for board in boards if board.revision >= revision)
    assert board.quotes.items() >= expected.items()
    late = market_data.boards(client(addresses(cluster, 2)))
    assert next(late).quotes == board.quotes


# Compatibility with programs written for the first release.


def test_a_vault_is_accepted_in_place_of_a_client(cluster: LocalCluster) -> None:
    """The examples accept a Vault in place of a Client, and raise the errors that programs using a Vault catch."""
    vault: Any = Vault(addresses(cluster))
    book = OrderBook(vault)
    book.place(Order(id="old", symbol="XOM", quantity=1))
    assert book.claim("old", "ann")
    assert Positions(vault, "old", limit=1).book("XOM", "1", 1) == 1
    strategy = Strategy(vault, "old")
    assert strategy.change(strategy.load(), {"a": "1"})
    publisher: Any = SessionVault(addresses(cluster))
    revision = market_data.publish(publisher, {"XOM": "1.00"})
    assert next(market_data.boards(vault)).revision >= revision
    nobody: Any = Vault(["127.0.0.1:1"], patience_s=0.1)
    with pytest.raises(Undecided):
        Positions(nobody, "old", limit=1).position("XOM")


# Vault.


def test_a_refusal_says_its_code_and_a_name_given_twice_is_refused(cluster: LocalCluster) -> None:
    vault = Vault(addresses(cluster))
    first = vault.put("named", "a", once="one-name")
    assert vault.put("named", "a", once="one-name") == first
    with pytest.raises(Refused) as refused:
        vault.put("named", "b", once="one-name")
    assert (refused.value.status, refused.value.code) == (422, "idempotency_mismatch")
    value = vault.get("named", consistency="session", min_revision=first)
    assert value is not None
    assert value.text == "a"


@pytest.mark.parametrize("client", [Vault, SessionVault])
def test_every_increment_counts_once_though_replies_are_lost(cluster: LocalCluster, client: type[Vault]) -> None:
    """Three clients increment concurrently while 30% of the replies are lost and the leader is killed. Each increment
    is executed once, and its reply is the result of that execution.
    """
    path = f"/key/count-{client.__name__}/increment"
    with lossy(cluster) as droppers, leader_killed(cluster) as over, ThreadPoolExecutor(NODES) as pool:
        names = [f"127.0.0.1:{dropper.port}" for dropper in droppers]

        def count(number: int) -> list[int]:
            vault = client(names[number:] + names[:number])
            values = [int(vault.call("POST", path, {"by": 1})["value"]) for _ in until(over, 100)]
            if isinstance(vault, SessionVault):
                vault.end()
            return values

        counters = [pool.submit(count, number) for number in range(NODES)]
        results = [value for counter in counters for value in counter.result(timeout=3 * PATIENCE_S)]
        assert sum(dropper.dropped for dropper in droppers) > 50, VOID
    assert sorted(results) == list(range(1, len(results) + 1))


def test_all_pages_of_a_scan_have_the_same_revision(cluster: LocalCluster) -> None:
    vault = Vault(addresses(cluster))
    vault.put_all({f"many/{number:05}": str(number) for number in range(2_500)})
    snapshot = vault.scan(prefix="many/")
    assert len(snapshot.values) == 2_500
    assert list(snapshot.values) == sorted(snapshot.values)
    assert vault.scan(key="many/00007").values.keys() == {"many/00007"}
