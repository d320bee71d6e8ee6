"""Tests of a node that joins a running cluster: its requests, its stored identity, and the cases that are refused."""

from __future__ import annotations

import codecs
import contextlib
import json
import shutil
import signal
import socket
import tempfile
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from tests.cluster.conftest import LaunchedCluster, free_ports
from tests.cluster.fake_cluster import FakeApi, FakeMembers, row
from tests.ipv6 import needs_ipv6
from tests.processes import wait_until
from vaultdb import config as configuration
from vaultdb.cli.admin_client import drop_spent_token
from vaultdb.cluster import discovery, joining
from vaultdb.config import Config, NodeAddress
from vaultdb.errors import (
    AddressTaken,
    ChangeRefused,
    ConfigInvalid,
    ExitCode,
    Unauthorized,
    Unavailable,
    Unknown,
    VaultError,
    WrongIdentity,
)
from vaultdb.maintenance.archive.source import ClusterSource
from vaultdb.net import tokens


@pytest.fixture
def config(monkeypatch: pytest.MonkeyPatch) -> Iterator[Config]:
    """The configuration of three nodes on free ports."""
    directory = Path(tempfile.mkdtemp(prefix="vdb"))
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    ports = sorted(free_ports(9))
    nodes = tuple(
        NodeAddress(i, f"node{i}", "127.0.0.1", ports[3 * i], ports[3 * i + 1], ports[3 * i + 2]) for i in range(3)
    )
    yield Config(nodes=nodes, data_dir=str(directory / "data"))
    shutil.rmtree(directory)


@pytest.fixture
def cluster(config: Config) -> FakeMembers:
    """A fake cluster whose members are exactly the configured nodes."""
    return FakeMembers(*(as_row(address) for address in config.nodes))


def as_row(address: NodeAddress) -> dict[str, object]:
    ports = {port: getattr(address, port) for port in joining.PORTS}
    return row(address.id, address.name, 1) | {"host": address.host, **ports}


def wanted_ports() -> dict[str, int]:
    return dict(zip(joining.PORTS, free_ports(3), strict=True))


def test_a_new_node_is_added_and_remembers_it(config: Config, cluster: FakeMembers) -> None:
    """Promise: the node requests one membership change, stores the id that the cluster assigns, and learns all
    members.
    """
    ports = wanted_ports()
    node = joining.join(config, "extra", ports, cluster)
    me = {"name": "extra", "host": "127.0.0.1", **ports}
    assert cluster.admin_requests == [{"change": "add", **me}]
    assert (node.id, node.name, node.joins) == (5, "extra", True)
    assert node.data_dir == config.data_path / "extra"
    assert [address.id for address in node.config.nodes] == [0, 1, 2, 5]
    assert [peer.id for peer in node.peers] == [0, 1, 2]
    kept = json.loads(node.identity_path.read_text())
    assert (kept["cluster"], kept["cluster_id"], kept["me"]) == ("local", cluster.cluster_id, {"id": 5, **me})


def test_nodes_of_the_configuration_do_not_join(config: Config) -> None:
    assert not config.node(1).joins


def test_a_restarted_node_sends_no_join_request(config: Config, cluster: FakeMembers) -> None:
    """Promise: repeating the command restarts the node. Planted bug: it is added without checking for a stored
    identity.
    """
    ports = wanted_ports()
    joining.join(config, "extra", ports, cluster)
    cluster.rows.append(row(6, "later", 40_000))
    again = joining.join(config, "extra", ports, cluster)
    assert len(cluster.admin_requests) == 1
    assert (again.id, again.joins) == (5, True)
    assert [address.id for address in again.config.nodes] == [0, 1, 2, 6, 5], "it learned who joined meanwhile"
    without_flags = joining.join(config, "extra", {}, cluster)
    assert without_flags.me == again.me


@needs_ipv6
def test_a_host_may_be_written_as_in_a_url(config: Config, cluster: FakeMembers) -> None:
    """`--host [::1]` works on the first start and on later ones. Planted bug: the host is compared with its
    brackets.
    """
    wanted = {"host": "[::1]", **wanted_ports()}
    assert joining.join(config, "extra", wanted, cluster).http_url.startswith("http://[::1]:")
    assert cluster.admin_requests[0]["host"] == "::1"
    assert joining.join(config, "extra", wanted, cluster).me.host == "::1"


def test_the_listen_address_is_remembered(config: Config, cluster: FakeMembers) -> None:
    """Promise: --listen is needed only once, is not sent to the cluster, and can be changed on any start. The identity
    file remains readable by the first release.
    """
    ports = wanted_ports()
    first = joining.join(config, "extra", ports, cluster, "0.0.0.0")
    assert (first.listen_host, first.me.host, first.has_listen) == ("0.0.0.0", "127.0.0.1", True)
    assert "listen" not in cluster.admin_requests[0]
    record = json.loads(first.identity_path.read_text())
    assert (record["version"], record["listen"], "listen" in record["me"]) == (1, "0.0.0.0", False)
    assert joining.join(config, "extra", ports, cluster).listen_host == "0.0.0.0"
    found = discovery.with_joined(config)
    assert found.node(first.id).listen_host == "0.0.0.0"
    kept = joining.JoinedIdentity.read(first.identity_path)
    assert kept is not None
    replace(kept, listen=None).write(first.identity_path)  # as `rebuild` does
    assert joining.join(config, "extra", {}, cluster).listen_host == "0.0.0.0"
    assert joining.join(config, "extra", {}, cluster, "127.0.0.1").listen_host == "127.0.0.1"
    assert joining.join(config, "extra", {}, cluster).listen_host == "127.0.0.1"
    with pytest.raises(ConfigInvalid) as error:
        joining.join(config, "extra", {}, cluster, "no host")
    assert "--listen" in str(error.value)


def test_an_identity_that_was_edited_elsewhere_is_read(config: Config, cluster: FakeMembers) -> None:
    """Editors may put a byte order mark before the text."""
    first = joining.join(config, "extra", wanted_ports(), cluster)
    first.identity_path.write_bytes(codecs.BOM_UTF8 + first.identity_path.read_bytes())
    assert joining.join(config, "extra", {}, cluster).me == first.me


@pytest.mark.parametrize("failure", [Unavailable("nobody answers"), Unavailable("no leader"), Unknown("silence")])
def test_a_restarted_node_needs_no_running_cluster(config: Config, cluster: FakeMembers, failure: VaultError) -> None:
    """Promise: after the whole cluster loses power, no node needs another node's HTTP port in order to start."""
    first = joining.join(config, "extra", wanted_ports(), cluster)
    cluster.failure = failure
    again = joining.join(config, "extra", {}, cluster)
    assert again.config.nodes == first.config.nodes


def test_ports_are_above_all_others_by_default(config: Config, cluster: FakeMembers) -> None:
    """Promise: two nodes that join without specifying ports get different ones."""
    highest = {"http_port": 62_000, "peer_port": 62_100, "native_port": 62_200}
    cluster.rows.append(row(4, "node4", 1) | highest)
    requested = {"host": "127.0.0.1", **{port: number + 1 for port, number in highest.items()}}
    with socket.create_server(("127.0.0.1", 62_101)), pytest.raises(AddressTaken, match=r"62101 \(extra peer\)"):
        joining.join(config, "extra", {}, cluster)
    assert cluster.admin_requests == [], "a node that cannot run here was added"
    joining.join(config, "extra", {}, cluster)
    assert cluster.admin_requests == [{"change": "add", "name": "extra", **requested}]


def test_ports_of_the_configuration_are_refused(config: Config, cluster: FakeMembers) -> None:
    """Promise: this includes the ports of a configured node that is not a member now, since it may be started again."""
    cluster.rows.pop()
    taken = config.nodes[2]
    with pytest.raises(ConfigInvalid) as error:
        joining.join(config, "extra", wanted_ports() | {"peer_port": taken.http_port}, cluster)
    assert error.value.faults == [f"peer_port {taken.http_port} is already the http_port of node2 in the configuration"]
    assert cluster.admin_requests == []


def test_ports_of_a_member_are_refused(config: Config, cluster: FakeMembers) -> None:
    ports = wanted_ports()
    cluster.rows.append(row(6, "other", 1) | ports)
    with pytest.raises(ConfigInvalid, match="is used twice"):
        joining.join(config, "extra", ports, cluster)
    assert cluster.admin_requests == []


@pytest.mark.parametrize(
    ("name", "wanted", "message"),
    [
        ("Extra", {}, "name: must be 1 to 32 lower-case letters"),
        ("extra", {"http_port": 0}, "http_port: must be greater than"),
    ],
)
def test_an_invalid_address_is_refused(
    config: Config, cluster: FakeMembers, name: str, wanted: dict[str, int], message: str
) -> None:
    with pytest.raises(ConfigInvalid, match=message):
        joining.join(config, name, wanted, cluster)
    assert cluster.admin_requests == []


def test_a_name_that_another_member_has_is_refused(config: Config, cluster: FakeMembers) -> None:
    """Promise: a new node never replaces a member, whether or not that member is running."""
    cluster.rows.append(row(6, "extra", 40_000))
    with pytest.raises(ChangeRefused, match=r"extra is already a member \(id 6, 127.0.0.1:40000\); remove it first"):
        joining.join(config, "extra", wanted_ports(), cluster)
    for name in ("node1", "extra"):
        with pytest.raises(ChangeRefused, match="is already a member"):
            joining.join(config, name, {}, cluster)
    assert cluster.admin_requests == []


def test_an_interrupted_join_is_completed(config: Config, cluster: FakeMembers) -> None:
    """Promise: if the node was added but the reply was lost, repeating the command does not add it twice."""
    ports = wanted_ports()
    cluster.failure_after = Unknown("no answer came in time")
    with pytest.raises(Unknown, match="run the same command again to check"):
        joining.join(config, "extra", ports, cluster)
    with pytest.raises(ChangeRefused, match="is already a member"):
        joining.join(config, "extra", wanted_ports(), cluster)
    node = joining.join(config, "extra", {}, cluster)
    assert (len(cluster.admin_requests), node.id, node.me.http_port) == (1, 5, ports["http_port"])


def test_a_wiped_node_of_the_configuration_joins_under_its_id_and_address(config: Config, cluster: FakeMembers) -> None:
    """Promise: a node that is removed and rejoins matches its configuration entry, so it can later be started from
    that.
    """
    cluster.rows = [one for one in cluster.rows if one["name"] != "node1"]
    node = joining.join(config, "node1", {}, cluster)
    assert node.me == config.nodes[1]
    assert cluster.admin_requests[0]["id"] == 1


def test_a_log_without_an_identity_is_refused(config: Config, cluster: FakeMembers) -> None:
    """Promise: a new node never adopts a log that an earlier node left in its directory."""
    (config.data_path / "extra" / "log").mkdir(parents=True)
    with pytest.raises(WrongIdentity, match="a node that was not created with --join; empty the directory first"):
        joining.join(config, "extra", wanted_ports(), cluster)
    assert cluster.admin_requests == []


def test_a_cluster_that_is_being_formed_is_refused(config: Config, cluster: FakeMembers) -> None:
    """Promise: a node joins only once the cluster has an id, which it needs to recognize the cluster later."""
    cluster.cluster_id = ""
    with pytest.raises(Unavailable, match="being formed"):
        joining.join(config, "extra", {}, cluster)


def test_a_member_with_an_unknown_address_is_skipped(config: Config, cluster: FakeMembers) -> None:
    unknown = dict.fromkeys(("name", *joining.ADDRESS_FIELDS))
    cluster.rows.append(row(4, "", 1) | unknown)
    node = joining.join(config, "extra", wanted_ports(), cluster)
    assert [address.id for address in node.config.nodes] == [0, 1, 2, 5]


def test_the_stored_identity_is_validated_against_the_options(config: Config, cluster: FakeMembers) -> None:
    node = joining.join(config, "extra", wanted_ports(), cluster)
    with pytest.raises(ConfigInvalid, match="http_port is 1, but the node joined with"):
        joining.join(config, "extra", {"http_port": 1}, cluster)
    cluster.cluster_id = "00" * 16
    with pytest.raises(WrongIdentity, match="belongs to a different cluster"):
        joining.join(config, "extra", {}, cluster)
    cluster.cluster_id = "ab" * 16
    cluster.rows.pop()
    with pytest.raises(WrongIdentity, match=r"extra \(id 5\) was removed from the cluster; to rejoin, empty"):
        joining.join(config, "extra", {}, cluster)
    for damage in ("", "[]", "{}", '{"me": 1}'):
        node.identity_path.write_text(damage)
        with pytest.raises(WrongIdentity, match="is not a valid node identity file"):
            joining.join(config, "extra", {}, cluster)


def test_an_identity_of_another_cluster_name_is_refused(config: Config, cluster: FakeMembers) -> None:
    joining.join(config, "extra", wanted_ports(), cluster)
    other = configuration.with_nodes(config, config.nodes, "test")
    object.__setattr__(other, "cluster", configuration.ClusterSettings("other"))
    with pytest.raises(WrongIdentity, match="belongs to the cluster 'local', not to 'other'"):
        joining.join(other, "extra", {}, cluster)


@pytest.mark.system
def test_a_joined_node_runs_in_the_foreground_and_starts_again(make_cluster: object) -> None:
    """Promise: the same command joins the cluster and later restarts the node. On SIGTERM, it exits with status 0."""
    launched = make_cluster()  # type: ignore[operator]
    assert isinstance(launched, LaunchedCluster)
    members = FakeMembers(*(row(i, f"node{i}", port) for i, port in enumerate(free_ports(9)[::3])))
    api = FakeApi(members)
    flags = [f"--{port.replace('_', '-')}={number}" for port, number in wanted_ports().items()]
    try:
        for attempt in (1, 2):
            node = launched.launch("node", "--join", api.url, "--name", "extra", *flags)
            wait_until(lambda attempt=attempt: len(launched.starts("extra", "api")) == attempt, "the node runs")  # type: ignore[misc]
            code, output = launched.finish(node, signal.SIGTERM)
            assert code == 0, output
            assert "extra is member 5 of the cluster" in output
        assert len(members.admin_requests) == 1
        members.rows.pop()
        removed = launched.command("node", "--join", api.url, "--name", "extra", *flags)
        assert removed.returncode == ExitCode.CONFIG
        assert "was removed from the cluster" in removed.stderr
        api.close()
        node = launched.launch("node", "--join", api.url, "--name", "extra")
        wait_until(lambda: len(launched.starts("extra", "api")) == 3, "the node runs without the one it joined by")
        assert launched.finish(node, signal.SIGTERM)[0] == 0
    finally:
        api.close()
    assert not launched.live_processes()


def test_a_wiped_node_starts_as_its_old_self_only_if_it_will_rebuild(config: Config, cluster: FakeMembers) -> None:
    first = joining.join(config, "extra", wanted_ports(), cluster)
    shutil.rmtree(first.data_dir)
    healing = replace(config, cluster=replace(config.cluster, auto_rebuild=True))
    cluster.rows[-1]["incarnation"] = "0abc"
    with pytest.raises(ChangeRefused, match="remove it first"):
        joining.join(healing, "extra", {}, cluster)
    cluster.rows[-1]["connected"] = False
    with pytest.raises(ChangeRefused, match="vaultdb rebuild extra"):
        joining.join(config, "extra", {}, cluster)
    seed = FakeMembers()
    seed.failure = Unavailable("gone")
    assert joining.join(healing, "extra", {}, seed, fallback=cluster).me == first.me
    seed.failure = Unavailable("gone")
    with pytest.raises(Unavailable, match="gone"):
        joining.join(healing, "new", wanted_ports(), seed, fallback=cluster)
    assert len(cluster.admin_requests) == 1


@pytest.mark.parametrize(("failure", "used"), [(None, "join"), (Unavailable(""), "join"), (Unauthorized(""), "host")])
def test_the_hosts_token_replaces_a_spent_join_token(tmp_path, config, cluster, monkeypatch, failure, used):
    with tokens.new_file(tmp_path / "token") as file:
        file.write("host")
    config = replace(config, security=replace(config.security, token_file=str(tmp_path / "token")))
    monkeypatch.setenv(tokens.VARIABLE, "join")
    cluster.failure = failure
    with contextlib.closing(FakeApi(cluster)) as api:
        drop_spent_token(config, [("127.0.0.1", api.port)])
    assert tokens.find(config.security.token_file) == used


def test_the_archiver_and_the_monitor_remember_members_that_are_not_configured(config: Config) -> None:
    cluster = FakeMembers()
    with contextlib.closing(FakeApi(cluster)) as api:
        extra = NodeAddress(5, "extra", "127.0.0.1", api.port, 1, 2)
        cluster.rows = [as_row(extra)]
        ClusterSource(replace(config, nodes=(extra, *config.nodes))).refresh_members()
        assert ClusterSource(config).refresh_members() == ["extra"]
        assert discovery.with_remembered(config).nodes == (*config.nodes, extra)
        cluster.rows = [as_row(replace(extra, name="stranger"))]
        with pytest.raises(Unavailable):
            ClusterSource(config).refresh_members()
