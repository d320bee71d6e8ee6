"""Forks, signals, unresponsive nodes and program exit never make the client hang or execute a write twice."""

from __future__ import annotations

import asyncio
import os
import pickle
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from types import FrameType
from typing import Any

import pytest

from bench.harness.cluster import ROOT, LocalCluster
from tests.processes import PATIENCE_S
from vaultdb import AsyncClient, Client
from vaultdb.client import JSON, TEXT, Key
from vaultdb.net.tls import Trust

pytestmark = pytest.mark.system


@pytest.fixture
def silent() -> Iterator[str]:
    """The address of a fake node that accepts connections and requests, but never replies."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def test_parent_and_child_keep_working_after_a_fork(address: str) -> None:
    """Planted bug: the child keeps the parent's session, and so receives the stored results of the parent's writes."""
    client = Client(address)
    client.increment("n")
    child = os.fork()
    if child == 0:
        try:
            for _ in range(100):
                client.increment("n")
        finally:
            os._exit(0 if client.get("n") else 1)
    for _ in range(100):
        client.increment("n")
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert client.get("n") == b"201"
    client.close()


IN_ANOTHER_PROCESS = """
import asyncio, pickle, sys
blocking, asynchronous = pickle.load(sys.stdin.buffer)
async def main():
    async with asynchronous as client:
        return await client.increment("n"), await client.get("price")
print(blocking.increment("n"), blocking.get("price"), *asyncio.run(main()))
"""


def test_a_client_works_in_a_spawned_process(address: str) -> None:
    """Catches: "cannot pickle '_thread.RLock' object"."""
    client = Client(address, codec=JSON)
    client.put("price", {"of": "a"})
    assert client.increment("n") == 1
    sent = pickle.dumps((client, AsyncClient(address).using(codec=TEXT, timeout_s=PATIENCE_S)))
    done = subprocess.run([sys.executable, "-c", IN_ANOTHER_PROCESS], input=sent, cwd=ROOT, stdout=subprocess.PIPE)
    assert done.stdout.decode().strip() == """2 {'of': 'a'} 3 {"of":"a"}"""
    assert client.increment("n") == 4


PICKLED_BY_3E3D948 = (
    "ccopy_reg|_reconstructor|p0|(cvaultdb.client.blocking|Client|p1|c__builtin__|object|p2|Ntp3|Rp4|(((lp5|"
    "(V127.0.0.1|p6|I1|tp7|aNg0|(cvaultdb.tokens|Login|p8|g2|Ntp9|Rp10|(dp11|V_is_found|p12|I00|sVtoken|p13|Vabc|p14|"
    "sbI00|tp15|(cvaultdb.client.codecs|TEXT|p16|Vlinearizable|p17|F30.0|tp18|tp19|b."
)
"""`Client("127.0.0.1:1", codec=TEXT, token="abc")`, pickled with protocol 0, with | for each line break."""


def test_a_client_that_an_earlier_release_pickled_can_be_loaded() -> None:
    with pickle.loads(PICKLED_BY_3E3D948.replace("|", "\n").encode()) as client:
        (addresses, _, token_source, _), (codec, _, _) = client.__getstate__()
    assert (addresses, token_source.token, codec) == ([("127.0.0.1", 1)], "abc", TEXT)
    assert pickle.loads(b"cvaultdb.tls\nTrust\n.") is Trust  # a client with TLS refers to this too


def test_a_forked_child_does_not_release_its_parents_lock_or_watch(address: str) -> None:
    """Planted bug: when the child leaves the `with` block, it releases the parent's lock and closes the parent's
    watch.
    """
    with Client(address) as client, client.watch("n") as changes, client.lock("l", ttl_s=3_600) as lock:
        client.put("n", b"1")
        child = os.fork()
        if child == 0:
            try:
                is_right = next(changes).changes == {"n": b"1"} and not lock.is_held
                changes.close()
                lock.release()
            finally:
                os._exit(0 if is_right else 1)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        client.put("n", b"2")
        assert [next(changes).changes, next(changes).changes] == [{"n": b"1"}, {"n": b"2"}]
        assert client.txn(lock.held, then=[Key("held").put(b"")])


def test_a_signal_handler_may_write_at_any_time(address: str) -> None:
    client = Client(address)
    seen = []

    def handler(_number: int, _frame: FrameType | None) -> None:
        seen.append(client.increment("n"))
        if len(seen) < 30:
            signal.setitimer(signal.ITIMER_REAL, 0.001)

    before = signal.signal(signal.SIGALRM, handler)
    signal.setitimer(signal.ITIMER_REAL, 0.001)
    try:
        mine = 0
        while len(seen) < 30:
            client.increment("n")
            mine += 1
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0)
        signal.signal(signal.SIGALRM, before)
    assert client.get("n") == b"%d" % (mine + len(seen))
    client.close()


def test_an_interrupt_ends_a_call(silent: str) -> None:
    def handler(_number: int, _frame: FrameType | None) -> None:
        raise KeyboardInterrupt

    before = signal.signal(signal.SIGALRM, handler)

    def put_until_interrupted(client: Client[bytes]) -> None:
        signal.setitimer(signal.ITIMER_REAL, 0.1)
        client.put("k", b"")

    try:
        with Client(silent, timeout_s=10 * PATIENCE_S) as client, pytest.raises(KeyboardInterrupt):
            put_until_interrupted(client)
    finally:
        signal.signal(signal.SIGALRM, before)


def test_the_client_fails_over_from_an_unresponsive_node(silent: str, address: str) -> None:
    for _ in range(3):  # The client picks its first node at random.
        with Client([silent, address]) as client:
            assert client.increment("n") > 0


def test_a_client_serves_one_event_loop_after_the_other(address: str) -> None:
    """Notebooks use a client in this way."""
    client = AsyncClient(address)

    async def count() -> int:
        return await client.increment("n")

    assert [asyncio.run(count()) for _ in range(3)] == [1, 2, 3]


def test_event_loops_of_many_threads_share_a_client(address: str) -> None:
    """Flask's asynchronous views do this, because each runs in its own event loop."""
    client = AsyncClient(address, timeout_s=PATIENCE_S)

    async def count() -> None:
        for _ in range(5):
            await asyncio.gather(*(client.increment("n") for _ in range(20)))
        await client.close()

    with ThreadPoolExecutor(8) as pool:
        for done in [pool.submit(asyncio.run, count()) for _ in range(8)]:
            done.result()
    assert asyncio.run(client.get("n")) == b"800"


def test_a_cancelled_call_leaves_the_others_alone(silent: str, address: str) -> None:
    async def main() -> None:
        async with AsyncClient(silent) as stuck, AsyncClient(address) as client:
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(stuck.put("k", b""), 0.05)
            tasks = [asyncio.create_task(client.increment("n")) for _ in range(50)]
            for task in tasks[::2]:
                task.cancel()
            assert len(await asyncio.gather(*tasks[1::2])) == 25
            assert await client.increment("m") == 1

    asyncio.run(main())


def test_a_client_still_works_after_a_long_idle_period(address: str, node: LocalCluster) -> None:
    """The test simulates a long idle period by ending the client's session."""
    with Client(address) as client:

        def end_session() -> None:
            (session,) = client._calls.executor._process_state().sessions._sessions
            assert node.request(0, "DELETE", f"/session/{session.id}").status == 200

        client.increment("n")
        end_session()
        assert client.increment("n") == 2
        end_session()
        with client.batch() as batch:
            total, value = batch.increment("n"), batch.get("none")
        assert (total.value, value.value) == (3, None)


PROGRAM = """
import sys
from vaultdb import Client
client = Client(sys.argv[1])
client.put("k", b"1")
changes = client.watch("k")
scan = client.scan()
next(scan)
print("done")
"""


def test_a_program_exits_without_closing_the_client(address: str) -> None:
    done = subprocess.run(
        [sys.executable, "-X", "dev", "-c", PROGRAM, address],
        cwd=ROOT, capture_output=True, text=True, timeout=PATIENCE_S,
    )  # fmt: skip
    assert (done.stdout, done.stderr, done.returncode) == ("done\n", "", 0)


ELSEWHERE = """
import os, select, time
del os.fork, os.register_at_fork, select.poll, time.clock_gettime_ns, time.CLOCK_BOOTTIME, time.CLOCK_MONOTONIC
"""
"""Removes the functions and constants that Windows lacks."""


def test_the_client_does_not_depend_on_linux(address: str) -> None:
    done = subprocess.run(
        [sys.executable, "-X", "dev", "-c", ELSEWHERE + PROGRAM, address],
        cwd=ROOT, capture_output=True, text=True, timeout=PATIENCE_S,
    )  # fmt: skip
    assert (done.stdout, done.stderr) == ("done\n", "")


def test_the_package_is_cheap_to_import() -> None:
    """This matters to nodes, which fork often, and to programs that only need the version."""
    program = (
        "import sys, vaultdb, vaultdb.client.admin; print([m for m in ('httptools', 'asyncio') if m in sys.modules])"
    )
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=True)
    assert done.stdout == "[]\n"


@pytest.mark.parametrize("client", ["blocking-http", "asynchronous-native"], indirect=True)
def test_closing_ends_the_session_and_leaves_the_client_usable(client: Any, node: LocalCluster) -> None:
    for total in (1, 2):
        assert client.increment("n") == total
        (session,) = client._calls.executor._process_state().sessions._sessions
        client.close()
        assert node.request(0, "POST", f"/session/{session.id}/keepalive").status == 410


def test_a_watch_can_be_aborted_if_sockets_are_wrapped(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Eventlet replaces the socket class with a wrapper, which has `shutdown` only on its instances."""

    class GreenSocket:
        def __init__(self, plain: socket.socket) -> None:
            self.fd, self.shutdown, self.close = plain, plain.shutdown, plain.close

    with Client(address) as client, client.watch("k") as watch, monkeypatch.context() as patch:
        stream: Any = watch._watcher.stream
        stream.sock = GreenSocket(stream.sock)
        patch.setattr(socket, "socket", GreenSocket)
        stream.abort()
        with pytest.raises(BrokenPipeError):
            stream.sock.fd.send(b"x")
