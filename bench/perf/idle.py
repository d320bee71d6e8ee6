"""Measures the cost of five idle nodes: processor time in percent of one core, and memory as the sum of proportional
set sizes.

    python -m bench idle [--seconds 20]

The monitor and the launcher are counted separately. The monitor's page is open, as in one browser.
The exit status is 0 only if the nodes use less than 10 % of a core, and the monitor less than 3 %.
"""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator

import psutil

from bench.harness import tables
from bench.harness.cluster import LocalCluster
from bench.harness.results import plain_parser
from vaultdb.runtime.clock import sleep_ms

COLUMNS = ("process", "count", "CPU (% of a core)", "memory (MB)")
_SETTLE_MS = 10_000
"""This includes the start of the processes that run Lua scripts."""
_NODES_PERCENT_MAX = 10.0
_MONITOR_PERCENT_MAX = 3.0
_MONITOR = "monitor"
_LAUNCHER = "launcher"


def processor_seconds(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


@contextlib.contextmanager
def page(cluster: LocalCluster) -> Iterator[None]:
    """Keep the event stream of the monitor's page open during the block, as a browser does."""
    with socket.create_connection((cluster.host, cluster.monitor_port)) as stream:
        stream.sendall(f"GET /api/stream HTTP/1.1\r\nHost: {cluster.host}\r\n\r\n".encode())

        def read() -> None:
            with contextlib.suppress(OSError):
                while stream.recv(1 << 16):
                    pass

        threading.Thread(target=read, daemon=True).start()
        yield
        stream.shutdown(socket.SHUT_RDWR)


def main() -> int:
    parser = plain_parser(__doc__)
    parser.add_argument("--seconds", type=float, default=20.0)
    seconds: float = parser.parse_args().seconds
    with LocalCluster(5) as cluster, page(cluster):
        sleep_ms(_SETTLE_MS)
        pids = {name: [cluster.pids(node)[name] for node in range(5)] for name in cluster.pids(0)}
        pids["scripts"] = [child.pid for pid in pids["api"] for child in psutil.Process(pid).children(recursive=True)]
        parts = {name: [psutil.Process(pid) for pid in found] for name, found in pids.items()}
        nodes = {pid for found in pids.values() for pid in found}
        others = [process for process in cluster.processes() if process.pid not in nodes]
        parts[_MONITOR] = [process for process in others if "monitor" in " ".join(process.cmdline())]
        parts[_LAUNCHER] = [process for process in others if process not in parts[_MONITOR]]
        before = {name: processor_seconds(processes) for name, processes in parts.items()}
        sleep_ms(1000 * seconds)
        used = {name: 100 * (processor_seconds(parts[name]) - before[name]) / seconds for name in parts}
        memory = {name: sum(process.memory_full_info().pss for process in parts[name]) for name in parts}
    total, total_bytes = sum(used[name] for name in pids), sum(memory[name] for name in pids)
    rows = [(name, len(parts[name]), f"{used[name]:.1f}", f"{memory[name] / 1e6:.0f}") for name in parts]
    rows.insert(len(pids), ("all five nodes", len(nodes), f"{total:.1f}", f"{total_bytes / 1e6:.0f}"))
    print(tables.table(COLUMNS, rows))
    return 0 if total < _NODES_PERCENT_MAX and used[_MONITOR] < _MONITOR_PERCENT_MAX else 1
