"""The api process as its supervisor sees it (start, heartbeats, stop, a port in use), and as a client sees it while
the other processes restart.
"""

from __future__ import annotations

import signal
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

from bench.harness.ports import free_ports
from tests.api.conversation import statuses
from tests.api.server import ApiServer, SiblingsThread, rest_of
from tests.processes import PATIENCE_S, wait_until
from vaultdb.api import process
from vaultdb.config import ApiSettings, SupervisorSettings
from vaultdb.errors import ExitCode, Unknown
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms
from vaultdb.supervisor.supervisor import STOP_ORDER

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture
def own() -> Iterator[ApiServer]:
    """A process that the test may stop."""
    server = ApiServer()
    try:
        yield server.wait_until_up()
    finally:
        server.close()


def test_a_stop_fits_this_processs_share_of_the_deadline() -> None:
    """The supervisor kills the process once its share of the stop deadline has passed."""
    share_ms = SupervisorSettings().stop_deadline_ms / len(STOP_ORDER)
    assert share_ms > process.STOP_GRACE_MS + process.STOP_LAST_MS + 1_000 * (process.IDLE_TICK_S + process.TICK_S)


def test_sigterm_ends_it_cleanly(own: ApiServer) -> None:
    """Promise: idle connections do not hold up a stop, and the exit code is CLEAN."""
    with closing(own.connect()) as idle:
        idle.sendall(b"GET /health/live HTTP/1.1\r\nHost: x\r\n\r\n")
        assert idle.recv(65536)
        assert own.stop() == ExitCode.CLEAN
        assert idle.recv(65536) == b""


def test_an_idle_connection_is_closed_after_the_configured_timeout() -> None:
    """Promise: the default idle timeout exceeds those of the AWS load balancers (at most 350 s by default), so they
    close the connection first. Otherwise a request that they send just as the server closes it would be lost.
    """
    assert ApiSettings().idle_timeout_ms > 350_000
    server = ApiServer(idle_timeout_ms=100)
    try:
        with closing(server.wait_until_up().connect()) as client:
            client.sendall(b"GET /health/live HTTP/1.1\r\nHost: x\r\n\r\n")
            received = rest_of(client)
        assert statuses(received) == [200]
        assert b"connection: close" not in received
    finally:
        server.close()


@pytest.mark.parametrize("is_stalled", [False, True])
def test_requests_in_flight_are_answered_on_shutdown(own: ApiServer, is_stalled: bool) -> None:
    """Promise: when the process stops, a write that was already proposed gets an unknown outcome. This holds even if
    the process is suspended until its stop deadline has passed.
    """
    assert own.siblings is not None
    own.backends.failure = Unknown("silence")
    with closing(own.connect()) as writer, closing(own.connect()) as slow:
        writer.sendall(b"PUT /key/k HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nv")
        slow.sendall(b"PUT /key/k HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\nv")
        while own.request("GET", "/status").json["api"]["operations"] < 1:
            pass
        own.child.send_signal(signal.SIGTERM)
        assert slow.recv(65536).startswith(b"HTTP/1.1 503 ")
        if is_stalled:
            own.child.send_signal(signal.SIGSTOP)
            sleep_ms(process.STOP_GRACE_MS + process.STOP_LAST_MS)
            own.child.send_signal(signal.SIGCONT)
        assert own.child.wait(PATIENCE_S) == ExitCode.CLEAN
        assert writer.recv(65536).startswith(b"HTTP/1.1 504 ")


def test_clients_that_do_not_read_do_not_delay_shutdown(own: ApiServer) -> None:
    """Promise: the process exits whatever its clients do. Planted bugs: it waits for the timeout of a connection that
    is blocked on writing, or of one that is closing with unsent bytes.
    """
    assert own.request("PUT", "/key/large", body=bytes(1_000_000)).status == 200
    stalled = [socket.socket() for _ in range(8)]
    try:
        for number, client in enumerate(stalled):
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            client.connect(("127.0.0.1", own.port))
            client.sendall(b"GET /key/large HTTP/1.1\r\nHost: x\r\n\r\n" * (1 + number % 2))
        for client in stalled:
            assert client.recv(8) == b"HTTP/1.1"
        assert own.stop() == ExitCode.CLEAN
    finally:
        for client in stalled:
            client.close()


def test_a_restart_takes_the_same_port_at_once(own: ApiServer) -> None:
    """Promise: connections in TIME_WAIT do not prevent a new process from binding the port."""
    for _ in range(5):
        own.request("GET", "/health/live")
    assert own.stop() == ExitCode.CLEAN
    successor = ApiServer(port=own.port)
    try:
        successor.wait_until_up()
    finally:
        successor.close()


def test_a_port_in_use_gives_a_one_line_error_and_its_own_exit_code() -> None:
    """Promise: the exit code is ADDRESS_TAKEN, and the message names the address."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        taken.listen()
        port = taken.getsockname()[1]
        server = ApiServer(port=port, siblings=False)
        try:
            assert server.child.wait(PATIENCE_S) == ExitCode.ADDRESS_TAKEN
            assert f"cannot listen on http://127.0.0.1:{port}: Address already in use" in server.log()
            assert "Traceback" not in server.log()
        finally:
            server.close()


def test_ctrl_c_is_left_to_the_launcher(own: ApiServer) -> None:
    """Promise: the process ignores SIGINT, which a terminal sends to the whole process group. Catches: a server
    library, such as uvicorn, installs its own signal handlers.
    """
    own.child.send_signal(signal.SIGINT)
    until_ns = deadline_after_ms(500)
    while ms_until(until_ns) > 0:
        assert own.request("GET", "/health/live").status == 200


def test_without_siblings_it_is_alive_not_ready_and_reports_status() -> None:
    """Promise: the api degrades gracefully. /status has nulls and names the missing processes, and reads and writes get
    503.
    """
    server = ApiServer(request_timeout_ms=700, siblings=False, port=free_ports(1))
    try:
        server.wait_until_up("/health/live")
        status = server.request("GET", "/status")
        fields = status.json
        assert (status.status, fields["degraded"]) == (200, ["consensus", "storage"])
        for name in ("role", "term", "commit_index", "applied_index", "revision", "leader", "consensus", "storage"):
            assert fields[name] is None, name
        assert fields["me"]["id"] == "node0"
        assert [follower["id"] for follower in fields["followers"]] == ["node0"]
        for method, target in (
            ("PUT", "/key/k"),
            ("GET", "/key/k"),
            ("GET", "/key/k?consistency=stale"),
            ("GET", "/health/ready"),
        ):
            reply = server.request(method, target)
            assert (reply.status, reply.json["outcome"]) == (503, "rejected"), target
            assert reply.headers["retry-after"] == "1"
    finally:
        server.close()


def test_status_names_everything(own: ApiServer) -> None:
    own.node.supervisor_status_path.write_text('{"processes": [{"name": "api", "pid": 1}]}')
    own.request("PUT", "/key/k", body=b"v")
    fields: dict[str, Any] = {}

    def is_complete() -> bool:
        """The page leaves out a sibling that is slow to reply, and the node then needs another readiness check."""
        fields.update(own.wait_until_up().request("GET", "/status").json)
        return not fields["degraded"]

    wait_until(is_complete, "a complete status")
    me = {"id": "node0", "address": own.node.me.peer_address, "http": own.node.http_url}
    assert fields["me"] == fields["leader"] == me
    assert fields["followers"] == []
    expected = {"node": "node0", "id": 0, "cluster": "local", "role": "leader", "term": 3, "leader_id": 0}
    expected |= {"commit_index": 2, "applied_index": 2, "revision": 1, "degraded": []}
    assert {name: fields[name] for name in expected} == expected
    assert fields["processes"] == [{"name": "api", "pid": 1}]
    assert fields["consensus"]["term"] == 3
    assert fields["storage"]["flushed_index"] == 0
    assert fields["api"]["writes_total"] == 1
    assert fields["api"]["requests_total"]["done"] >= 2
    own.node.supervisor_status_path.write_text("not json")
    assert own.request("GET", "/status").json["processes"] == []


def test_requests_wait_for_siblings_that_restart(own: ApiServer) -> None:
    """Promise: while consensus and storage restart, requests wait within their deadline, and then succeed.

    A write that is sent before the api has noticed the disconnection has an unknown outcome. So a read goes first. It
    is queued as soon as the connection to consensus is known to be down.
    """
    assert own.siblings is not None
    assert own.request("PUT", "/key/k", body=b"v").status == 200
    own.siblings.stop()

    def are_queued(count: int) -> bool:
        assert not any(reply.done() for reply in replies), "a request did not wait"
        return bool(own.request("GET", "/status").json["api"]["outbox_messages"] >= count)

    with ThreadPoolExecutor(3) as threads:
        replies = [threads.submit(own.request, "GET", "/key/k")]
        wait_until(lambda: are_queued(1), "the read is queued")
        replies.append(threads.submit(own.request, "PUT", "/key/new"))
        replies.append(threads.submit(own.request, "GET", "/key/k?consistency=stale"))
        wait_until(lambda: are_queued(3), "all requests are queued")
        own.siblings = SiblingsThread(own.node.consensus_endpoint, own.node.storage_endpoint, backends=own.backends)
        assert [reply.result().status for reply in replies] == [200] * 3
