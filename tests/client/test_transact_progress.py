"""A quick transaction function commits although others keep writing the keys that it reads."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from typing import Any
from unittest.mock import Mock

import pytest

from tests.client.test_transact import transact
from tests.client.transports import second_client
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client, errors, limits
from vaultdb.api.gateway import gate
from vaultdb.api.http.operations import transactions
from vaultdb.client import DECIMAL
from vaultdb.client._core.requests import KeepLease, Put
from vaultdb.client._core.sending import executor
from vaultdb.client._core.transactions import holds
from vaultdb.client._transport.async_connections import pool_of
from vaultdb.testing import MemoryNode

pytestmark = pytest.mark.system


@pytest.fixture(autouse=True)
def _patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep a busy machine from making a function slow, or a hold of an in-memory node expire."""
    monkeypatch.setattr(limits, "READ_HOLD_MS", limits.HOLD_MS_MAX)
    monkeypatch.setattr(gate, "_WINDOW_S", PATIENCE_S)
    monkeypatch.setattr(executor, "ATTEMPT_TIMEOUT_S_MIN", PATIENCE_S)
    for name in ("QUICK_S", "_HOLD_S"):
        monkeypatch.setattr(holds, name, PATIENCE_S)


class Rival:
    """Writes during each run of a function."""

    def __init__(self, node: MemoryNode, client: Client[bytes], pool: ThreadPoolExecutor) -> None:
        self.client, self.gate, self._pool = client, node._api.gate, pool
        self.writes: list[Future[Any]] = []

    def interfere(self, write: Callable[[], object] | None = None) -> None:
        """Start a write, and wait until it is committed or delayed."""
        assert len(self.writes) < 5, "the function is starving"
        waiting = len(self.gate._waiting)
        self.writes.append(future := self._pool.submit(write or (lambda: self.client.increment("price"))))
        wait_until(lambda: future.done() or len(self.gate._waiting) > waiting, "the write has reached the node")


@pytest.fixture
def rival(memory_node: MemoryNode) -> Iterator[Rival]:
    with Client(memory_node.address) as client, ThreadPoolExecutor(5) as pool:
        yield Rival(memory_node, client, pool)


def test_the_second_run_commits_and_other_keys_do_not_wait(any_client: Any, rival: Rival) -> None:
    def book(tx: Any) -> None:
        tx.put("order", tx.get("price") or b"")
        tx.using(codec=DECIMAL).increment("orders")
        rival.interfere()
        rival.client.put("unrelated", b"")

    transact(any_client, book)
    assert ([write.result() for write in rival.writes], any_client.get("order")) == ([1, 2], b"1")
    assert not rival.gate.holds


def test_appends_cannot_starve_a_function_that_reads_the_last_entry(any_client: Any, rival: Rival) -> None:
    def copy(tx: Any) -> None:
        tx.put("last", tx.scan("t/", limit=1, reverse=True)[0].key.encode())
        rival.interfere(lambda: rival.client.append("t/", b""))

    any_client.append("t/", b"")
    transact(any_client, copy)
    assert (len(rival.writes), any_client.get("last")) == (2, b"t/%020d" % 2)


def test_the_commit_does_not_wait_for_its_own_clients_delayed_write(rival: Rival) -> None:
    def double(tx: Any) -> None:
        tx.put("price", b"%d" % (2 * int(tx.get("price") or 0)))
        rival.interfere()

    rival.client.transact(double)
    assert [write.result() for write in rival.writes] == [1, 3]


@pytest.mark.parametrize("ending", ["raises", "writes nothing", "reads nothing", "is refused", "is slow"])
def test_the_hold_is_released(any_client: Any, rival: Rival, ending: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def function(tx: Any) -> None:
        runs = len(rival.writes)
        if runs == 0 or ending != "reads nothing":
            tx.get("price")
        if runs == 2:
            assert not rival.gate.holds
            return
        rival.interfere()
        assert len(rival.gate.holds) == runs
        if runs and ending == "raises":
            raise LookupError
        if runs and ending == "is slow":  # The commit fails, because a range deletion is not delayed.
            monkeypatch.setattr(holds, "QUICK_S", 0)
            other.delete_range("p")
        if runs == 0 or ending != "writes nothing":
            tx.increment("n", max=0 if ending == "is refused" else 9)

    with suppress(LookupError, errors.OutOfRange), second_client(any_client) as other:
        transact(any_client, function)
    assert (len(rival.writes), rival.gate.holds) == (2, {})


def test_a_slow_function_delays_nobody(any_client: Any, rival: Rival, monkeypatch: pytest.MonkeyPatch) -> None:
    def function(tx: Any) -> None:
        tx.put("order", tx.get("price") or b"")
        assert not rival.gate.holds
        if len(rival.writes) < 2:
            rival.interfere()

    monkeypatch.setattr(holds, "QUICK_S", 0)
    transact(any_client, function)


@pytest.mark.parametrize(
    "refusal", [errors.BadRequest('the field "hold" is unknown'), errors.ChangeRefused("upgrade the cluster")]
)
def test_a_cluster_without_holds_is_asked_once(
    any_client: Any, rival: Rival, monkeypatch: pytest.MonkeyPatch, refusal: Exception
) -> None:
    def function(tx: Any) -> None:
        tx.put("order", tx.get("price") or b"")
        if len(rival.writes) < 3:
            rival.interfere()

    monkeypatch.setattr(transactions, "with_hold", with_hold := Mock(side_effect=refusal))
    transact(any_client, function)
    assert (any_client.get("order"), with_hold.call_count) == (b"3", 1)


def test_it_commits_over_every_transport(client: Any) -> None:
    writes: list[Future[Any]] = []

    def book(tx: Any) -> None:
        tx.put("order", tx.get("price") or b"")
        writes.append(pool.submit(other.increment, "price"))
        wait(writes, timeout=0.1 if len(writes) > 1 else PATIENCE_S)

    with second_client(client) as other, ThreadPoolExecutor(1) as pool:
        transact(client, book)
    assert 0 < int(client.get("order")) < int(client.get("price")) == len(writes)


def test_a_renewal_is_not_pipelined_behind_writes() -> None:
    assert pool_of(KeepLease("1")) != pool_of(Put("price", b""))
