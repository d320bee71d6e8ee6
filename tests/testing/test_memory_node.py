"""The test controls of MemoryNode. test_alike.py and tests/client check that it behaves like a real node."""

from __future__ import annotations

import asyncio
import pickle
import subprocess
import sys
import threading
from datetime import timedelta

import pytest

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client, limits
from vaultdb.client import Key
from vaultdb.errors import BadRequest, Compacted, Lost, Unavailable, Undecided
from vaultdb.testing import MemoryNode

pytest_plugins = ["vaultdb.testing.plugin"]

GIVE_UP_S = 0.5
"""The timeout for calls that are expected to fail, however fast the machine is."""


def test_time_passes_only_when_the_test_says_so(vault: Client[bytes], vault_node: MemoryNode) -> None:
    vault.put("quote", b"1", ttl_s=0.001)
    vault.put("order", b"1", ttl_s=60)
    with vault.watch() as changes:
        assert vault.get("quote") == b"1"
        vault_node.advance(59.9)
        assert [entry.key for entry in vault.scan()] == ["order"]
        vault_node.advance(0.1)
        assert [entry.key for entry in vault.scan()] == []
        assert [next(changes).deleted for _ in range(2)] == [{"quote"}, {"order"}]


def test_a_copy_of_an_event_keeps_its_cause(vault: Client[bytes], vault_node: MemoryNode) -> None:
    vault.put("quote", b"1", ttl_s=1)
    with vault.watch() as changes:
        vault_node.advance(1)
        copy = next(changes)._replace(time_ms=0)
    assert (copy.time_ms, copy.cause) == (0, "ttl_over")


def test_all_that_is_due_expires_at_once(vault: Client[bytes], vault_node: MemoryNode) -> None:
    """Planted bug: `advance` applies only one log entry, which can expire only a limited number of keys."""
    vault.put_many({str(key): b"" for key in range(2 * limits.EXPIRIES_PER_ENTRY + 1)}, ttl_s=1)
    vault_node.advance(1)
    assert not list(vault.scan(limit=1))


def test_a_key_is_read_as_it_was_an_hour_ago(vault: Client[bytes], vault_node: MemoryNode) -> None:
    vault.put("limit", b"500")
    vault_node.advance(3_600)
    vault.put("limit", b"900")
    now = vault.history("limit", limit=1)[0].time
    assert now is not None
    assert vault.at(now - timedelta(minutes=1)).get("limit") == b"500"


def test_time_does_not_go_back(vault_node: MemoryNode) -> None:
    with pytest.raises(BadRequest, match="-1"):
        vault_node.advance(-1)


def test_a_paused_program_loses_its_lock(vault: Client[bytes], vault_node: MemoryNode) -> None:
    lost = threading.Event()
    with vault.lock("report", ttl_s=1, on_lost=lost.set) as lock:
        vault_node.advance(1)
        with Client(vault_node.address).lock("report", wait_s=0) as next_lock:
            assert next_lock.token > lock.token
            assert not vault.txn(lock.held, then=Key("report").put(b""))
        assert lost.wait(PATIENCE_S)
        with pytest.raises(Lost):
            lock.check()


@pytest.mark.parametrize("done", [True, False])
def test_a_write_whose_outcome_is_unknown(vault: Client[bytes], vault_node: MemoryNode, done: bool) -> None:
    vault_node.lose_next_write(done=done)
    with pytest.raises(Undecided):
        vault.increment("n")
    assert vault.get("n") == (b"1" if done else None)
    assert vault.increment("n") == 1 + done


def test_each_lost_write_has_its_own_outcome(vault_node: MemoryNode) -> None:
    vault_node.lose_next_write(done=True)
    vault_node.lose_next_write(done=False)

    async def write() -> None:
        async with AsyncClient(vault_node.address) as client:
            for key in ("a", "b"):
                with pytest.raises(Undecided):
                    await client.txn(then=Key(key).put(b""))
            assert [entry.key async for entry in client.scan()] == ["a"]

    asyncio.run(write())


def test_an_unavailable_node_refuses_until_it_is_back(vault: Client[bytes], vault_node: MemoryNode) -> None:
    vault.put("a", b"1")
    short_timeout = vault.using(timeout_s=GIVE_UP_S)
    with vault_node.unavailable():
        with pytest.raises(Unavailable):
            short_timeout.get(
                "a", read="stale"
            )  # this uses the existing connection, which is closed after the response
        with pytest.raises(Unavailable, match="the test"):
            short_timeout.put("a", b"2")
        waiting = threading.Thread(target=vault.increment, args=("a",))
        waiting.start()
    waiting.join()
    assert vault.get("a") == b"2"


def test_nodes_know_nothing_of_each_other(vault: Client[bytes]) -> None:
    with MemoryNode() as other, Client(other.address) as client:
        client.put("a", b"1")
        assert vault.get("a") is None


def test_a_closed_node_says_so(vault: Client[bytes], vault_node: MemoryNode) -> None:
    with vault.watch():
        vault_node.close()
        vault_node.close()
        with pytest.raises(Unavailable, match="closed"):
            vault.using(timeout_s=GIVE_UP_S).get("a")
    with pytest.raises(Unavailable, match="closed"):
        vault_node.advance(1)


def test_a_node_can_be_closed_while_clients_connect() -> None:
    """Planted bug: the event loop is closed while a connection is still being accepted."""
    for _ in range(20):
        with MemoryNode() as node:
            client = Client(node.address)
            client.put("a", b"")
            mirror = client.mirror()  # its thread starts connecting now
        mirror.close()


def test_connecting_from_another_process_fails_with_an_explanation(vault: Client[bytes]) -> None:
    """Planted bug: the client looks up the in-memory node's address as a host name."""
    program = f"import pickle; pickle.loads({pickle.dumps(vault.using(timeout_s=1))!r}).get('a')"
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True)
    assert "in another process" in done.stderr


FORKS = f"""
import gc, os, signal
from vaultdb import Client, errors
from vaultdb.testing import MemoryNode

gc.disable()
with MemoryNode() as node, Client(node.address) as client:
    client.put("a", b"of a node that is garbage in the fork")
with MemoryNode() as node, Client(node.address) as client:
    client.put("a", b"1")
    if child := os.fork():
        print(os.waitpid(child, 0)[1], client.get("a"), flush=True)
    else:
        signal.alarm({PATIENCE_S:.0f})
        gc.collect()
        for call in (lambda: client.using(timeout_s=1).get("a"), lambda: node.advance(1)):
            try:
                call()
            except errors.Unavailable as error:
                print("in another process" in str(error), flush=True)
os._exit(0)
"""


@pytest.mark.long
def test_a_fork_never_waits_for_the_threads_of_its_parent() -> None:
    """The child process collects garbage, uses the node and leaves the `with` block. Planted bugs: a closed node leaves
    its database to the garbage collector; `advance` or `close` waits for the node's thread.
    """
    done = subprocess.run([sys.executable, "-c", FORKS], stdout=subprocess.PIPE, text=True, check=True)
    assert done.stdout.splitlines() == ["True", "True", "0 b'1'"]


def test_advancing_the_clock_applies_the_limits_of_retention_rules() -> None:
    with MemoryNode(history_revisions=1) as node, Client(node.address) as client:
        client.set_retention("a", count=1)
        client.put("b", b"")
        first = client.put("a", b"1")
        client.put("a", b"2")
        client.put("b", b"")
        assert client.at(first).get("a") == b"1"
        node.advance(60)
        with pytest.raises(Compacted):
            client.at(first).get("a")


def test_a_transaction_that_only_reads_is_not_the_next_write(node: MemoryNode, client: Client[str]) -> None:
    node.lose_next_write(done=True)
    assert client.txn(Key("a").missing, then=[Key("a").get(), Key("b").get()])
    assert client.last_number("t/") == 0
    with pytest.raises(Undecided):
        client.txn(Key("a").exists, otherwise=Key("a").put("1"))
