"""Nodes on hosts of their own, as far as one machine can have them: packets are lost, names are not found."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial

import pytest

from bench.harness import network
from bench.harness.hosts import HostCluster
from tests.system.test_five_nodes import wait_until
from vaultdb.errors import Unavailable
from vaultdb.runtime.clock import sleep_ms

pytestmark = [pytest.mark.system, pytest.mark.long]

OUTAGE_MS = 24_000
"""Left to itself the kernel would try to connect again some 10 s later."""
SOON_MS = 6_000
LONG_MS = 120_000
WRITES = 50
BETWEEN_WRITES_MS = 200
"""So they last as long as a look-up does."""


@pytest.fixture(scope="module", autouse=True)
def _needs_network() -> None:
    if reason := network.missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")


@pytest.fixture(scope="module")
def shared() -> Iterator[HostCluster]:
    """Three hosts; each test leaves them healthy."""
    with HostCluster(3) as cluster:
        yield cluster
    assert cluster.processes() == [], "processes outlived the stop of the cluster"


def is_written(cluster: HostCluster, node: int) -> bool:
    return cluster.put(node, "key", "value").status == 200


def test_nodes_serve_soon_after_their_packets_were_lost_for_long(shared: HostCluster) -> None:
    """Planted bug: leaving it to the kernel when a lost connection is tried again."""
    shared.network.cut()
    sleep_ms(OUTAGE_MS)
    shared.network.heal()
    for node in range(shared.nodes):
        wait_until(partial(is_written, shared, node), f"a write through node{node}", SOON_MS)


def test_a_dead_node_and_a_silent_dns_server_hold_up_no_write(shared: HostCluster) -> None:
    """Planted bug: giving names to ZeroMQ, which looks them up where heartbeats wait."""
    dead = shared.leader()
    alive = [node for node in range(shared.nodes) if node != dead]
    shared.clear_etc_hosts()
    shared.kill(dead)
    shared.leader(but=dead, among=alive)
    for turn in range(WRITES):
        reply = shared.put(alive[turn % len(alive)], "key", "value")
        assert reply.status == 200, reply.body
        sleep_ms(BETWEEN_WRITES_MS)
    for node in range(shared.nodes):
        shared.write_etc_hosts(node)
    shared.restart(dead)
    wait_until(partial(is_written, shared, dead), f"a write through node{dead}")


def test_a_wrong_address_in_the_leaders_file_cuts_nobody_off(shared: HostCluster) -> None:
    """There another node listens, and takes the connection. Planted bug: being content with that."""
    right = shared.config_of(0).read_text(encoding="utf-8")
    wrong = shared.config_text(range(shared.nodes), {2: shared.ports(1)["peer"]})
    elsewhere = wrong.replace(f'host = "{shared.host_of(2)}"', f'host = "{shared.network.address(1)}"')
    for text, faults in ((elsewhere, 1), (right, 0)):
        shared.terminate(0)
        shared.config_of(0).write_text(text, encoding="utf-8")
        shared.restart(0)
        wait_until(partial(leads, shared, 0), "node0 to lead", LONG_MS)
        assert shared.put(0, "key", f"{faults}").status == 200
        wait_until(partial(holds, shared, 2, f"{faults}"), "node2 to have what node0 wrote", LONG_MS)
        wait_until(partial(has_faults, shared, 0, faults), f"node0 to know of {faults} wrong addresses", LONG_MS)
        ports = {row["id"]: row["peer_port"] for row in shared.full_status(2)["consensus"]["membership"]["members"]}
        assert ports == {node: shared.ports(node)["peer"] for node in range(shared.nodes)}


def test_hosts_that_boot_before_their_dns_server_answers_wait_for_it() -> None:
    """Planted bug: ending as if the port were taken, which nobody restarts."""
    with HostCluster(3) as cluster:
        cluster.stop()
        cluster.clear_etc_hosts()
        for node in range(cluster.nodes):
            cluster.run(node)
        for node in range(cluster.nodes):
            wait_until(partial(says, cluster, node, "waiting for the listen address"), f"a line of node{node}", LONG_MS)
        for node in range(cluster.nodes):
            cluster.write_etc_hosts(node)
        cluster.wait_until_up(range(cluster.nodes))
        wait_until(partial(is_written, cluster, 0), "a write", LONG_MS)


def test_a_host_that_takes_its_own_name_for_loopback_is_told_to_listen_elsewhere() -> None:
    """As Debian's /etc/hosts has it. Planted bug: listening where nobody can reach the node, and saying "serving"."""
    with HostCluster(3) as cluster:
        cluster.terminate(0)
        cluster.write_etc_hosts(0, vault0="127.0.1.1")
        with pytest.raises(Unavailable, match="set `listen`"):
            cluster.restart(0)
        text = cluster.config_of(0).read_text(encoding="utf-8")
        listening = text.replace('name = "node0"', 'name = "node0"\nlisten = "0.0.0.0"')
        cluster.config_of(0).write_text(listening, encoding="utf-8")
        cluster.restart(0)
        wait_until(partial(is_written, cluster, 0), "a write through node0", LONG_MS)


def leads(cluster: HostCluster, node: int) -> bool:
    """Asks for it, too."""
    cluster.request(node, "POST", "/cluster/leader", json.dumps({"id": node}).encode())
    return bool(cluster.status(node)["role"] == "leader")


def holds(cluster: HostCluster, node: int, value: str) -> bool:
    return cluster.get(node, "key", "stale") == value


def has_faults(cluster: HostCluster, node: int, count: int) -> bool:
    return len(cluster.full_status(node)["consensus"]["address_faults"]) == count


def says(cluster: HostCluster, node: int, words: str) -> bool:
    return words in cluster.last_output(node)
