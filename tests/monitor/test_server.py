"""Tests of the monitor process, which polls fake nodes over real connections."""

from __future__ import annotations

import socket
from pathlib import Path

import pytest

from monitor.server import run
from monitor.token_source import MonitorTokenSource
from tests.monitor.fakes import FakeCluster, FakeNode, configuration, status
from tests.monitor.process import MonitorProcess
from tests.monitor.waiting import eventually
from vaultdb.errors import AddressTaken, ExitCode
from vaultdb.net import tokens
from vaultdb.runtime.supervisor_link import SupervisorLink


def test_a_port_in_use_reports_a_clear_one_line_error(free_port: int) -> None:
    """A second monitor on the same port reports the address, and exits with a code that marks the failure as
    permanent.
    """
    with (
        socket.create_server(("127.0.0.1", free_port)),
        pytest.raises(AddressTaken, match=f"127.0.0.1:{free_port}") as e,
    ):
        run(configuration([free_port + 1], monitor_port=free_port), SupervisorLink(-1, 0))
    assert e.value.exit_code == ExitCode.ADDRESS_TAKEN


@pytest.mark.long
@pytest.mark.system
def test_monitor_follows_the_nodes(cluster: FakeCluster, free_port: int) -> None:
    """Covers the whole path from /status to /api/state: a leader change, the loss and recovery of a node, and rates."""
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250) as monitor:

        def writes_show() -> bool:
            cluster.serve(writes=500, reads=900)  # repeated, because not every poll adds a sample
            return any(sample[1][0] for sample in monitor.state()["samples"])

        eventually("all five answer", lambda: monitor.state()["cluster"]["nodes_up"] == 5)
        eventually("it serves", lambda: monitor.state()["cluster"]["condition"] == "serving")
        cluster.nodes[3].update(role="leader", leader_id=3, term=4)  # first, so that every poll finds a leader
        eventually("node3 leads", lambda: monitor.state()["cluster"]["leader"] == "node3")
        cluster.elect(3, 4)
        eventually("writes show", writes_show)
        cluster.lose(1)
        eventually("node1 is down", lambda: monitor.state()["nodes"][1]["contact"] == "down")
        eventually("it says so", lambda: monitor.state()["cluster"]["headline"] == "Serving – node1 is down")
        cluster.regain(1)
        eventually("node1 is back", lambda: monitor.state()["nodes"][1]["contact"] == "up")
        texts = [event["text"] for event in monitor.state()["events"]]
        assert "node0 → node3 is the new leader, term 3 → 4" in texts
        assert any(text.startswith("node1 is down (for ") for text in texts)


@pytest.mark.long
@pytest.mark.system
def test_a_node_that_hangs_is_down(cluster: FakeCluster, free_port: int) -> None:
    with MonitorProcess(cluster.http_ports, free_port, poll_ms=250, polls_time_out=True) as monitor:
        eventually("node2 answers", lambda: monitor.state()["nodes"][2]["contact"] == "up")
        cluster.nodes[2].hang(True)
        eventually("node2 is down", lambda: monitor.state()["nodes"][2]["contact"] == "down")


@pytest.mark.long
@pytest.mark.system
def test_a_new_token_in_the_file_is_used_without_a_restart(
    free_port: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Promise: the monitor reloads its token file, just as the nodes reload their certificates. Planted bug: the file
    is read only once.
    """
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text("vault_first\n")
    monkeypatch.delenv("VAULTDB_TOKEN", raising=False)
    monkeypatch.setenv("VAULTDB_TOKEN_FILE", str(file))
    node = FakeNode(status(0, nodes=1))
    node.token = "vault_first"
    try:
        with MonitorProcess([node.port], free_port, poll_ms=250) as monitor:

            def is_seen() -> bool:
                return bool(monitor.state()["nodes"][0]["contact"] == "up")

            eventually("the node answers", is_seen)
            node.token = "vault_second"
            eventually("the old token is refused", lambda: not is_seen())
            file.write_text("vault_second\n")
            eventually("the new one is shown", is_seen)
    finally:
        node.stop()


def test_the_last_token_stays_while_the_file_has_none(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The file may be briefly empty or missing while it is rewritten. Planted bug: the monitor polls without a token,
    which the nodes log as a refused request.
    """
    for name in (tokens.VARIABLE, tokens.FILE_VARIABLE):
        monkeypatch.delenv(name, raising=False)
    file = tmp_path / "token"
    file.touch(0o600)
    file.write_text("vault_first\n")
    held = MonitorTokenSource(str(file))
    file.write_text("")
    assert held.current() == "vault_first"
    file.unlink()
    assert held.current() == "vault_first"
    file.touch(0o600)
    file.write_text("vault_second\n")
    assert held.current() == "vault_second"


@pytest.mark.long
@pytest.mark.system
def test_monitor_sends_heartbeats_and_stops(cluster: FakeCluster, free_port: int) -> None:
    """The monitor sends heartbeats to its supervisor, and an open stream does not prevent it from stopping."""
    with MonitorProcess(cluster.http_ports, free_port) as monitor:
        monitor.beats()
        beats = 0

        def enough() -> bool:
            nonlocal beats
            beats += monitor.beats()
            return beats >= 4

        eventually("four beats", enough)
        with socket.create_connection(("127.0.0.1", free_port)) as stream:
            stream.sendall(b"GET /api/stream HTTP/1.1\r\nHost: monitor\r\n\r\n")
            assert stream.recv(100).startswith(b"HTTP/1.1 200")
            assert monitor.stop() == ExitCode.CLEAN
