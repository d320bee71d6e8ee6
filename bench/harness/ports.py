"""Finds loopback ports for clusters that are started, killed and started again."""

from __future__ import annotations

import os
import random
import socket

_PORTS = range(*map(int, os.environ.get("BENCH_PORTS", "20000-32000").split("-")))
"""The ports to choose from. They are below the kernel's range of ephemeral ports."""
_TRIES = 1_000


class _PortRange:
    """The ports that this process may use. Each worker of a test run has its own range.

    Ports are handed out in order, rather than by looking for the first unbound port. A port may be unbound only because
    its node is down at the moment.
    """

    def __init__(self) -> None:
        worker, workers = os.environ.get("PYTEST_XDIST_WORKER", "gw0"), os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")
        size = len(_PORTS) // int(workers)
        first = _PORTS.start + size * int(worker.removeprefix("gw"))
        self.ports = range(first, first + size)
        self._next = random.SystemRandom().choice(self.ports)

    def take(self, count: int) -> int:
        for _ in range(_TRIES):
            if self._next + count > self.ports.stop:
                self._next = self.ports.start
            base, self._next = self._next, self._next + count
            if all(_is_free(port) for port in range(base, base + count)):
                return base
        raise OSError(f"no run of {count} free ports found")


_share = _PortRange()


def free_ports(count: int) -> int:
    """Return the first of `count` consecutive ports on which nothing listens now."""
    return _share.take(count)


def nested_run_variables() -> dict[str, str]:
    """Return the environment variables that keep a nested test run within the ports of this process."""
    return {"BENCH_PORTS": f"{_share.ports.start}-{_share.ports.stop}"}


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
