"""Runs the Python client of any release in a process of its own, as a step of a Load."""

import select
import subprocess
import sys
import threading
from contextlib import contextmanager

from tests.processes import PATIENCE_S

COUNTERS = ("locked", "transacted", "incremented")
_PROGRAM = """
import os, sys, vaultdb.client
assert vaultdb.client.__file__.startswith(os.getcwd())
timeout_s = float(sys.argv[2])
with vaultdb.Client(sys.argv[1], codec=vaultdb.client.JSON, timeout_s=timeout_s) as client:
    with client.watch("orders/") as events:
        for _ in sys.stdin:
            with client.lock("book", ttl_s=3600, wait_s=timeout_s):
                number = (client.get("locked") or 0) + 1
                client.put("locked", number)
                assert client.append("orders/", number) == number
            client.transact(lambda tx: tx.put("transacted", (tx.get("transacted") or 0) + 1))
            client.increment("incremented")
            assert any(number in event.changes.values() for event in events)
            print(number, flush=True)
"""


@contextmanager
def booking(cluster, program, numbers):
    """Yield a step that books an order with the client of `program`, and adds its number to `numbers`.

    Each order also adds 1 to the COUNTERS. The client uses all nodes, including one that is being replaced.
    """
    addresses = ",".join(f"{cluster.host}:{cluster.ports(node)['http']}" for node in range(cluster.nodes))
    command, lock = [sys.executable, "-c", _PROGRAM, addresses, str(PATIENCE_S)], threading.Lock()
    with subprocess.Popen(command, cwd=program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:

        def book(_node):
            with lock:
                process.stdin.write(b"\n")
                assert select.select([process.stdout], [], [], PATIENCE_S)[0], f"the client of {program} hangs"
                line = process.stdout.readline()
            assert line, f"the client of {program} has failed"
            numbers.append(int(line))

        try:
            yield book
        finally:
            process.kill()
