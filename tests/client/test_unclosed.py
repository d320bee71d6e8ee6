"""Clients that are not closed leave no sessions behind."""

from __future__ import annotations

import asyncio
import gc
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from bench.harness.cluster import ROOT, LocalCluster
from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.errors import Undecided
from vaultdb.testing import MemoryNode


def sessions_of(client: Any) -> set[str]:
    return {one.id for one in client._calls.executor._process_state().sessions._sessions}


def count(kind: Any, address: str) -> set[str]:
    """Increment a counter with a new client, and return that client's sessions."""
    client = kind(address).using(timeout_s=PATIENCE_S)
    if kind is Client:
        client.increment("n")
    else:
        asyncio.run(client.increment("n"))
    return sessions_of(client)


@pytest.mark.parametrize("kind", [Client, AsyncClient])
def test_dropped_clients_use_one_session_in_turn(memory_node: MemoryNode, kind: Any) -> None:
    gc.disable()
    try:
        used = {session for _ in range(20) for session in count(kind, memory_node.address)}
    finally:
        gc.enable()
    assert len(used) == 1
    assert Client(memory_node.address).get("n") == b"20"


def test_threads_that_drop_their_clients_write_exactly_once(memory_node: MemoryNode) -> None:
    with ThreadPoolExecutor(4) as pool:
        used = set().union(*pool.map(count, [Client] * 100, [memory_node.address] * 100))
    assert len(used) <= 4
    assert Client(memory_node.address).get("n") == b"100"


def test_a_client_keeps_its_session_while_a_derived_one_lives(memory_node: MemoryNode) -> None:
    derived = Client(memory_node.address).using(read="session")
    derived.increment("n")
    assert count(Client, memory_node.address).isdisjoint(sessions_of(derived))


def test_a_session_that_has_expired_is_not_passed_on(memory_node: MemoryNode) -> None:
    count(Client, memory_node.address)
    memory_node.advance(3_600)
    memory_node.lose_next_write(done=True)
    with pytest.raises(Undecided):
        count(Client, memory_node.address)
    assert Client(memory_node.address).get("n") == b"2"


@pytest.mark.system
def test_a_forked_child_takes_no_session_of_its_parent(address: str) -> None:
    """It would use the same sequence numbers as its parent, and get the stored results of the parent's writes."""
    kept = Client(address)
    kept.increment("n")
    parents = sessions_of(kept) | count(Client, address)
    if (child := os.fork()) == 0:
        is_right = False
        try:
            del kept
            is_right = count(Client, address).isdisjoint(parents)
        finally:
            os._exit(0 if is_right else 1)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    count(Client, address)
    assert kept.increment("n") == 5


EXITING = """
import asyncio, os, sys
from vaultdb import AsyncClient, Client
from vaultdb.client import _unclosed
from vaultdb.client._core.requests import KeepSession
_unclosed.CLOSE_TIMEOUT_S = 600
clients = [Client(sys.argv[1]), AsyncClient(sys.argv[1]), Client(sys.argv[1])]
clients[0].increment("n"), asyncio.run(clients[1].increment("n")), clients[2].increment("n")
sessions = [client._calls.executor.open_sessions()._sessions[0].id for client in clients]
del clients[2]
if os.fork() == 0:
    sys.exit()
os.wait()
for session in sessions:  # This fails if the child has closed it.
    clients[0]._run(clients[0]._calls.read(KeepSession(session)))
print(*sessions)
"""


@pytest.mark.system
def test_a_program_closes_its_own_sessions_when_it_exits(address: str, node: LocalCluster) -> None:
    done = subprocess.run(
        [sys.executable, "-c", EXITING, address], cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True
    )
    statuses = [node.request(0, "POST", f"/session/{one}/keepalive").status for one in done.stdout.split()]
    assert statuses == [410] * 3


def test_a_client_that_outlives_the_modules_prints_nothing() -> None:
    program = "import sys, vaultdb; client = vaultdb.Client('127.0.0.1:1'); sys.excepthook = lambda *_: client"
    assert subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, check=True).stderr == b""
