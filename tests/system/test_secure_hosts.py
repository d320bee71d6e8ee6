"""Tests of a multi-host cluster that was set up with `config init --secure`, with the files copied as an operator
would. They cover encryption on the wire, rejected peers, and key rotation under load.
"""

from __future__ import annotations

import shutil
import subprocess
import threading
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import pytest

from bench.harness import network
from bench.harness.cluster import HttpReply
from bench.harness.encrypted import SecureHostCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client
from vaultdb.errors import VaultError

pytestmark = [pytest.mark.system, pytest.mark.long]

NODES = 3
KEY, VALUE = "portfolio-3f9c1d", "position-b81e77"


@pytest.fixture(scope="module", autouse=True)
def _needs_network() -> None:
    if reason := network.missing_requirement():
        pytest.skip(f"NOT TESTED: {reason}")


@pytest.fixture(scope="module")
def shared() -> Iterator[SecureHostCluster]:
    """A cluster shared by the module. Each test must leave it healthy."""
    with SecureHostCluster(NODES) as cluster:
        yield cluster
    assert cluster.processes() == [], "processes outlived the stop of the cluster"


@pytest.mark.skipif(shutil.which("tcpdump") is None, reason="NOT TESTED: tcpdump not found")
def test_the_wire_shows_neither_keys_nor_values(shared: SecureHostCluster, tmp_path: Path) -> None:
    """All traffic of every host is captured. A plaintext request is found in each capture, which shows that the search
    works.
    """
    captures = [tmp_path / f"host{node}" for node in range(NODES)]
    with ExitStack() as capturing:
        for node, capture in enumerate(captures):
            capturing.enter_context(_captured(shared, node, capture))
        for node in range(NODES):
            assert shared.put(node, f"{KEY}-{node}", VALUE).status == 200
        for node in range(NODES):
            assert shared.get(node, f"{KEY}-0") == VALUE
            assert _request_without_tls(shared, node).status == 400
            wait_until(partial(_has, captures[node], b"sent-without-tls"), "the capture to be written")
    for capture in captures:
        assert not _has(capture, KEY.encode())
        assert not _has(capture, VALUE.encode())


def _captured(cluster: SecureHostCluster, node: int, file: Path) -> ExitStack:
    """Capture all packets of a host to `file` until the returned context exits."""
    command = ["tcpdump", "-i", "eth0", "-U", "--immediate-mode", "-s", "0", "-Z", "root", "-w", str(file)]
    with cluster.network.inside(node):
        process = subprocess.Popen(command, stderr=subprocess.DEVNULL)
    stack = ExitStack()
    stack.callback(process.wait, 30)
    stack.callback(process.terminate)
    wait_until(lambda: file.exists() and file.stat().st_size > 0, "tcpdump to begin")
    return stack


def _has(capture: Path, text: bytes) -> bool:
    return text in capture.read_bytes()


def _request_without_tls(cluster: SecureHostCluster, node: int) -> HttpReply:
    trust, cluster.trust = cluster.trust, None
    try:
        return cluster.request(node, "GET", "/key/sent-without-tls")
    finally:
        cluster.trust = trust


def test_a_node_with_a_self_generated_key_is_rejected(shared: SecureHostCluster, tmp_path: Path) -> None:
    """The node has a member's host and data, and knows all public keys. The other nodes log its key and address."""
    shared.administer("config", "init", "forged.toml", "--hosts", "10.0.0.5", "--secure", at=tmp_path)
    forged, line = tmp_path / "keys", (tmp_path / "keys/peers").read_text(encoding="utf-8").splitlines()[-1]
    keys, right = shared.host_directory(2) / "keys", shared.host_directory(2) / "right"
    shutil.copytree(keys, right)
    shared.terminate(2)
    try:
        shutil.copy(forged / "node0.peer-key", keys / "node2.peer-key")
        with (keys / "peers").open("a", encoding="utf-8") as peers:
            peers.write(line.replace("node0 ", "node2 ") + "\n")
        shared.run(2)
        for node in range(2):
            wait_until(partial(_has_rejected, shared, node, line.split()[1]), f"node{node} to turn it away")
        wait_until(lambda: "rejected by a peer" in shared.last_output(2), "node2 to say so itself")
        shared.wait_until_up([2])
        assert not _is_ready(shared, 2)
        assert shared.put(0, "still", "served").status == 200
    finally:
        shutil.rmtree(keys)
        right.rename(keys)
        shared.terminate(2)
        shared.restart(2)
    wait_until(partial(_is_ready, shared, 2), "node2 to serve with its own key")


def _has_rejected(cluster: SecureHostCluster, node: int, key: str) -> bool:
    results = [line for line in _log(cluster, node).splitlines() if "rejected a connection" in line]
    return any(key in line and cluster.network.address(2) in line for line in results)


def test_all_keys_are_replaced_under_load_and_no_request_fails(shared: SecureHostCluster) -> None:
    """The keys are replaced one node at a time, as in docs/operating/security.md. Nothing is copied to the other
    hosts.
    """
    nodes = [f"{shared.network.address(node)}:11000" for node in range(NODES)]
    failures: list[VaultError] = []
    written = 0
    is_over = threading.Event()

    def write() -> None:
        nonlocal written
        with (
            shared.on_client_host(),
            Client(nodes, cacert=shared.cacert, token=shared.token, timeout_s=PATIENCE_S) as client,
        ):
            while not is_over.wait(0.05):
                try:
                    client.put("count", str(written + 1).encode())
                    written += 1
                except VaultError as error:
                    failures.append(error)

    writer = threading.Thread(target=write)
    writer.start()
    try:
        for node in range(NODES):
            shared.copy_keys(shared.administer("config", "keys", "--config", "production.toml", f"node{node}"))
            wait_until(partial(_knows_its_new_key, shared, node), f"node{node} may start with its new key")
            shared.terminate(node)
            shared.restart(node)
            wait_until(partial(_is_ready, shared, node), f"node{node} to serve")
    finally:
        is_over.set()
        writer.join()
    assert failures == []
    assert written > 0
    assert shared.get(0, "count") == str(written)


def _log(cluster: SecureHostCluster, node: int) -> str:
    return (cluster.directory / f"node{node}.err").read_text(encoding="utf-8", errors="replace")


def _knows_its_new_key(cluster: SecureHostCluster, node: int) -> bool:
    return "the new key of this node is registered" in _log(cluster, node)


def _is_ready(cluster: SecureHostCluster, node: int) -> bool:
    return cluster.request(node, "GET", "/health/ready").status == 200
