"""Real nodes lose no asynchronous write when they are stopped, or when the leadership is transferred."""

from __future__ import annotations

import contextlib
import http.client
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.patient import PatientCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb import Client

pytestmark = [pytest.mark.system, pytest.mark.long]


def write(port: int, prefix: str, acknowledged: list[str], stopping: threading.Event) -> None:
    """Write new keys without a pause, until `stopping` is set or the node closes the connection."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        for number in itertools.takewhile(lambda _: not stopping.is_set(), itertools.count()):
            connection.request("PUT", f"/key/{prefix}{number}?ack=queued", b"1")
            reply = connection.getresponse()
            reply.read()
            if reply.status == 202:
                acknowledged.append(f"{prefix}{number}")


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_transfer_and_a_restart_of_the_leader_lose_nothing(nodes: int) -> None:
    acknowledged: list[str] = []
    stopping = threading.Event()
    with PatientCluster(nodes) as cluster, ThreadPoolExecutor(nodes) as pool:
        ports = [cluster.ports(node)["http"] for node in range(nodes)]
        writers = [pool.submit(write, port, f"{port}/", acknowledged, stopping) for port in ports]
        try:
            wait_until(lambda: len(acknowledged) > 100, "writes are acknowledged")
            if nodes > 1:
                wait_until(lambda: cluster.request(0, "POST", "/cluster/leader").status == 200, "a transfer succeeds")
            cluster.restart(cluster.leader())
        finally:
            stopping.set()
        for writer in writers:
            writer.result()
        with Client(f"127.0.0.1:{ports[0]}", timeout_s=PATIENCE_S) as client:
            client.put("last", b"1")
            assert not set(acknowledged) - {item.key for item in client.scan()}
