"""Tests of the checks before a start: whether the servers can bind their ports, and which nodes have data."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import socket
import tempfile
from dataclasses import replace
from pathlib import Path

import psutil
import pytest

from bench.harness.ports import free_ports
from tests.processes import wait_until
from vaultdb.cluster import defaults, preflight
from vaultdb.config import Config, MonitorSettings, NodeAddress
from vaultdb.consensus.log.wal import WriteAheadLog
from vaultdb.consensus.members.new_log import begin_log
from vaultdb.errors import AddressTaken, AlreadyOwned, IoFailed, WrongIdentity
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


def five_in(path: Path) -> Config:
    return defaults.load(data_dir=str(path))


def leave_data(path: Path, *nodes: int, voters: int = 5, is_launched: bool = False) -> Config:
    for node in nodes:
        log = WriteAheadLog(path / f"node{node}/log", "local", node, NOBODY_YET)
        begin_log(log, Membership(tuple(range(voters))))
    if is_launched:
        (path / "launcher.lock").touch()
    return five_in(path)


@pytest.mark.parametrize(
    ("holders", "voters", "is_launched", "starts"),
    [
        pytest.param(1, 5, False, False, id="one node run by hand"),
        pytest.param(4, 5, False, False, id="most nodes run by hand"),
        pytest.param(5, 5, False, True, id="all nodes run by hand"),
        pytest.param(1, 1, False, True, id="added members"),
        pytest.param(1, 5, True, False, id="one node restored or launched"),
        pytest.param(3, 5, True, True, id="a minority wiped"),
        pytest.param(2, 3, True, True, id="a minority wiped and members added"),
    ],
)
def test_the_launcher_creates_no_voters_that_may_have_run_elsewhere(
    tmp_path: Path, holders: int, voters: int, is_launched: bool, starts: bool
) -> None:
    obstacle = preflight.launch_obstacle(leave_data(tmp_path, *range(holders), voters=voters, is_launched=is_launched))
    expected = [] if starts else [str(tmp_path)] * holders + ["DIRECTORY"] * (5 - holders)
    assert re.findall(r"-id node\d (\S+)", obstacle) == expected


def test_an_interrupted_first_start_can_be_repeated(tmp_path: Path) -> None:
    config = leave_data(tmp_path, 0, is_launched=True)
    for node in map(config.node, range(5)):
        node.data_dir.mkdir(exist_ok=True)
        node.log_file.touch()
    assert preflight.launch_obstacle(config) == ""


def test_the_old_nodes_are_not_advised_after_a_recovery(tmp_path: Path) -> None:
    leave_data(tmp_path / "node1", 1)
    assert preflight.launch_obstacle(leave_data(tmp_path / "node0", 0, voters=1, is_launched=True)) == ""


@pytest.mark.parametrize("given", ["", "data/node0", "data/node1", "data/node4"])
def test_a_directory_beside_the_data_is_refused_unless_it_has_data_too(tmp_path: Path, given: str) -> None:
    leave_data(data := tmp_path / "data", 0, 1, 2, voters=3, is_launched=True)
    config = five_in(tmp_path / given)
    assert f"`vaultdb start --data {data}`" in preflight.launch_obstacle(config)
    with pytest.raises(WrongIdentity, match=f"the data directory of node0 is {data}, not"):
        preflight.check_directory(config, "node0")
    preflight.check_directory(leave_data(config.data_path, 0), "node0")
    preflight.check_data_free(config)


def test_nothing_is_restored_into_the_files_of_a_node(tmp_path: Path) -> None:
    leave_data(tmp_path, 0)
    with pytest.raises(AlreadyOwned, match=f"the data directory is {tmp_path}$"):
        preflight.check_data_free(five_in(tmp_path / "node0"))


def test_data_that_was_set_aside_is_ignored(tmp_path: Path) -> None:
    leave_data(tmp_path / "data.old", *range(5), is_launched=True)
    assert preflight.launch_obstacle(five_in(tmp_path)) == ""


@pytest.mark.long
@pytest.mark.skipif(os.geteuid() != 0, reason="acting as another user needs root")
@pytest.mark.parametrize("pattern", ["launcher.lock", "node0", "node0/lock", "node0/log/*.log"])
def test_files_that_root_has_left_are_explained(config: Config, pattern: str) -> None:
    with tempfile.TemporaryDirectory() as name:
        leave_data(data := Path(name), 0, is_launched=True)
        (data / "node0/lock").touch()
        for path in {data, *data.rglob("*")} - {*data.glob(pattern)}:
            shutil.chown(path, 4242)
        os.setresuid(4242, 4242, 0)
        try:
            with pytest.raises(IoFailed, match=f"belongs to root.*`sudo chown -R 4242:0 {data}`"):
                preflight.check(replace(config, data_dir=name))
        finally:
            os.setresuid(0, 0, 0)


def test_a_nearby_cluster_with_another_name_is_ignored(tmp_path: Path) -> None:
    begin_log(WriteAheadLog(tmp_path / "staging/node0/log", "staging", 0, NOBODY_YET), Membership((0,)))
    assert preflight.launch_obstacle(five_in(tmp_path)) == ""
    preflight.check_directory(five_in(tmp_path), "node0")


def test_dated_log_files_are_not_the_data_of_a_node(tmp_path: Path) -> None:
    (tmp_path / "log").mkdir()
    (tmp_path / "log/20251220.log").touch()
    preflight.check_data_free(five_in(tmp_path))
