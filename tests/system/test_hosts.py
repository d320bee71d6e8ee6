"""Tests of nodes on separate hosts, simulated on one machine, with packet loss and DNS failures."""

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

OUTAGE_MS = 42_000
"""After an outage of this length, the kernel's own backoff would delay the next connection attempt by at least 23 s."""
SOON_MS = 20_000
LONG_MS = 120_000
WRITES = 50
BETWEEN_WRITES_MS = 200
"""This spreads the writes over the duration of a DNS lookup that gets no reply."""


@pytest.fixture(scope="module", autouse=True)
def _needs_network() -> None:
    if reason := network.missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")


@pytest.fixture(scope="module")
def shared() -> Iterator[HostCluster]:
    """A cluster on three hosts. Each test must leave it healthy."""
    with HostCluster(3) as cluster:
        yield cluster
    assert cluster.processes() == [], "processes outlived the stop of the cluster"


def is_written(cluster: HostCluster, node: int) -> bool:
    return cluster.put(node, "key", "value").status == 200


def test_nodes_serve_soon_after_their_packets_were_lost_for_long(shared: HostCluster) -> None:
    """Planted bug: the timing of reconnection attempts is left to the kernel."""
    shared.network.cut()
    sleep_ms(OUTAGE_MS)
    shared.network.heal()
    for node in range(shared.nodes):
        wait_until(partial(is_written, shared, node), f"a write through node{node}", SOON_MS)


def test_a_dead_node_and_a_silent_dns_server_hold_up_no_write(shared: HostCluster) -> None:
    """Planted bug: host names are passed to ZeroMQ, whose blocking DNS lookups delay the heartbeats."""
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
    """Another node listens at the wrong address and accepts the connection.

    Planted bug: the leader treats that connection as working, and tries no other address.
    """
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


def test_hosts_that_boot_before_their_dns_server_answers_wait_for_it(shared: HostCluster) -> None:
    """Planted bug: the node exits as if its port were taken, and is therefore not restarted."""
    shared.stop()
    shared.clear_etc_hosts()
    for node in range(shared.nodes):
        shared.run(node)
    for node in range(shared.nodes):
        wait_until(
            partial(has_logged, shared, node, "waiting for the listen address"), f"a line of node{node}", LONG_MS
        )
    for node in range(shared.nodes):
        shared.write_etc_hosts(node)
    shared.wait_until_up(range(shared.nodes))
    wait_until(partial(is_written, shared, 0), "a write", LONG_MS)


def test_a_host_that_takes_its_own_name_for_loopback_is_told_to_listen_elsewhere(shared: HostCluster) -> None:
    """Debian's /etc/hosts maps the host's own name to 127.0.1.1.

    Planted bug: the node listens on an address that no peer can reach, and reports that it is serving.
    """
    shared.terminate(0)
    shared.write_etc_hosts(0, vault0="127.0.1.1")
    with pytest.raises(Unavailable, match="set `listen`"):
        shared.restart(0)
    text = shared.config_of(0).read_text(encoding="utf-8")
    listening = text.replace('name = "node0"', 'name = "node0"\nlisten = "0.0.0.0"')
    shared.config_of(0).write_text(listening, encoding="utf-8")
    shared.restart(0)
    wait_until(partial(is_written, shared, 0), "a write through node0", LONG_MS)
    shared.write_etc_hosts(0)
    shared.config_of(0).write_text(text, encoding="utf-8")


def leads(cluster: HostCluster, node: int) -> bool:
    """Request a leadership transfer to `node`, and return whether it is the leader."""
    cluster.request(node, "POST", "/cluster/leader", json.dumps({"id": node}).encode())
    return bool(cluster.status(node)["role"] == "leader")


def holds(cluster: HostCluster, node: int, value: str) -> bool:
    return cluster.get(node, "key", "stale") == value


def has_faults(cluster: HostCluster, node: int, count: int) -> bool:
    return len(cluster.full_status(node)["consensus"]["address_faults"]) == count


def has_logged(cluster: HostCluster, node: int, text: str) -> bool:
    return text in cluster.last_output(node)
