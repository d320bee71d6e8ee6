"""Real signals, forks and exits, in programs of their own."""

from __future__ import annotations

import asyncio
import subprocess
import sys

import pytest

from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client import Codec

pytestmark = pytest.mark.system

PREAMBLE = """
import asyncio, ctypes, functools, os, signal, sys, threading
from contextlib import suppress
from vaultdb import AsyncClient, Client
from vaultdb.errors import Lost
client = Client(sys.argv[1])
"""


def run(address, program):
    command = [sys.executable, "-c", PREAMBLE + program, address]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S)
    assert done.returncode == 0, done.stderr
    return done


def test_workers_that_were_forked_in_c_lose_no_write(address):
    program = """
other = AsyncClient(sys.argv[1])
client.increment("n"), asyncio.run(other.increment("n"))
for _ in range(3):
    if not (pid := ctypes.PyDLL(None).fork()):
        client.increment("n"), asyncio.run(other.increment("n"))
        os._exit(0)
    assert os.waitpid(pid, 0)[1] == 0
assert client.increment("n") == 9
"""
    run(address, program)


def test_the_timeout_error_of_any_kind_of_handler_ends_a_wait(address):
    program = """
def variadic(*_):
    signal.signal(signal.SIGALRM, signal.SIG_DFL)
    raise TimeoutError("timed out")
def forgetful(number, frame):
    del number, frame
    raise TimeoutError
with client.watch("k") as events:
    for handler in variadic, forgetful, functools.partial(variadic, 1):
        signal.signal(signal.SIGALRM, handler)
        with suppress(TimeoutError):
            signal.setitimer(signal.ITIMER_REAL, 0.02)
            next(events)
        assert client.put("k", b"1") == next(events).revision
"""
    run(address, program)


def test_the_transaction_of_a_handler_outlives_the_one_that_it_interrupts(address):
    program = """
def halt(*_):
    client.transact(lambda tx: client.transact(lambda nested: nested.put("halted", b"yes")))
    sys.exit()
signal.signal(signal.SIGTERM, halt)
client.transact(lambda tx: (tx.put("order", b"1"), signal.raise_signal(signal.SIGTERM)))
"""
    run(address, program)
    assert Client(address).snapshot().values == {"halted": b"yes"}


def test_a_feed_reports_what_it_loses_at_exit():
    program = """
def publish():
    with client.feed() as feed:
        feed.put("quote", b"1")
        published.set()
        threading.Event().wait()
published = threading.Event()
threading.Thread(target=publish, daemon=True).start()
published.wait()
"""
    assert "discarded its unconfirmed values (1)" in run("gone.in-memory", program).stderr


def test_an_exception_that_a_codec_does_not_repeat_skips_no_entry(memory_node):
    def decode(value):
        if due:
            raise due.pop()
        return value

    due = []
    client = Client(memory_node.address, codec=Codec("OWN", bytes, decode))
    client.append("t/", b"1")
    with client.consume("t/", "risk") as consumer:
        due.append(TimeoutError)
        with pytest.raises(TimeoutError):
            next(consumer)
        assert next(consumer).value == b"1"


def test_a_watch_continues_in_another_event_loop(address):
    client = Client(address)
    events = AsyncClient(address).watch("k", from_revision=client.put("other", b""))
    for value in b"1", b"2":
        client.put("k", value)
        assert asyncio.run(events.__anext__()).changes == {"k": value}
    events.close()
