"""Tests of the checks before a start: whether the servers can bind their ports, and which nodes have data."""

from __future__ import annotations

import contextlib
import os
import socket
from pathlib import Path

import psutil
import pytest

from bench.harness.ports import free_ports
from tests.processes import wait_until
from vaultdb.cluster import preflight
from vaultdb.config import Config, MonitorSettings, NodeAddress
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.new_log import begin_log
from vaultdb.errors import AddressTaken, WrongIdentity
from vaultdb.raft.membership import NOBODY_YET, Membership


def unused_port() -> int:
    """Return a free port that no connection of an earlier test still has in TIME-WAIT."""
    for _ in range(1_000):
        port = free_ports(1)
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            return port
    pytest.fail("all ports are in use")


@pytest.fixture
def config(tmp_path: Path) -> Config:
    """The configuration of one node on free ports."""
    http, peer, native, monitor = (unused_port() for _ in range(4))
    me = NodeAddress(id=0, name="node0", host="127.0.0.1", http_port=http, peer_port=peer, native_port=native)
    return Config(nodes=(me,), data_dir=str(tmp_path), monitor=MonitorSettings(port=monitor))


def leave_in_time_wait(port: int, *, reuses: bool) -> None:
    """Open a connection from `port` and close that end first, which leaves the port in TIME-WAIT."""
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, reuses)
        client.bind(("127.0.0.1", port))
        client.connect(listener.getsockname())
        server, _ = listener.accept()
        with server:
            client.close()
            assert server.recv(1) == b""

    def is_waiting() -> bool:
        found = [one for one in psutil.net_connections("tcp") if one.laddr and one.laddr.port == port]
        return [one.status for one in found] == [psutil.CONN_TIME_WAIT]

    wait_until(is_waiting, f"the connection from {port} is in TIME-WAIT")


def test_a_node_can_do_without_its_native_port(config: Config) -> None:
    """Planted bug: the check also requires the native port to be free."""
    with socket.create_server(("127.0.0.1", config.nodes[0].native_port)):
        preflight.check_ports_free(config)
        preflight.check_node(config.node(0))


def test_the_owner_of_a_required_port_is_reported(config: Config) -> None:
    me = f"{psutil.Process().name()} (pid {os.getpid()})"
    for port, use in [
        (config.nodes[0].http_port, "node0 http"),
        (config.nodes[0].peer_port, "node0 peer"),
        (config.monitor.port, "monitor"),
    ]:
        with socket.create_server(("127.0.0.1", port)), pytest.raises(AddressTaken) as caught:
            preflight.check_ports_free(config)
        assert str(caught.value) == f"cannot listen on 127.0.0.1:{port} ({use}): Address already in use by {me}"


def test_connections_of_an_exited_server_do_not_block_the_next_start(config: Config) -> None:
    """Planted bug: the check binds without SO_REUSEADDR, which all VaultDB servers set."""
    for port in (config.nodes[0].http_port, config.nodes[0].peer_port, config.monitor.port):
        leave_in_time_wait(port, reuses=True)
    preflight.check_ports_free(config)


def test_a_port_in_time_wait_from_another_program_is_reported(config: Config) -> None:
    """The servers could not bind this port either, but the condition is temporary."""
    port = config.nodes[0].http_port
    leave_in_time_wait(port, reuses=False)
    with pytest.raises(AddressTaken, match="in use by a closed connection; it will be free within a minute"):
        preflight.check_ports_free(config)


def test_a_non_local_host_is_reported(config: Config) -> None:
    elsewhere = Config(nodes=config.nodes, data_dir=config.data_dir, monitor=MonitorSettings(host="192.0.2.1"))
    with pytest.raises(AddressTaken, match=r"192.0.2.1:11100 \(monitor\): Cannot assign requested address"):
        preflight.check_ports_free(elsewhere)


def test_a_node_that_has_only_waited_has_no_data(config: Config) -> None:
    """Planted bug: the node is started without the nodes that have data, and founds a second cluster."""
    waited = WriteAheadLog(config.node(0).log_dir, "local", 0, NOBODY_YET)
    waited.close()
    preflight.check_data_complete(config)
    founder = WriteAheadLog(config.data_path / "node1" / "log", "local", 1, NOBODY_YET)
    begin_log(founder, Membership((1,)))
    founder.close()
    with pytest.raises(WrongIdentity, match="contains data for node1, but not for node0"):
        preflight.check_data_complete(config)
    begin_log(waited := WriteAheadLog(config.node(0).log_dir, "local", 0, NOBODY_YET), Membership((0, 1)))
    waited.close()
    preflight.check_data_complete(config)
