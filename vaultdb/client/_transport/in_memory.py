"""Connections to the in-memory nodes of this process (vaultdb/testing), which need no port."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable

from vaultdb.runtime.clock import boot_ns

DOMAIN = ".in-memory"
"""The suffix of the host names of in-memory nodes. Such names are never looked up in DNS."""
UNDECIDED = "undecided"
"""The error code with which a test makes a write end as Undecided. The client does not retry such a write."""

nodes: dict[str, Callable[[], socket.socket]] = {}
"""For each host name, the function that connects to the node."""
advanced_ns: dict[str, int] = {}
"""For each host name, how far tests have advanced the node's clock."""


def clock_of(host: str) -> Callable[[], int]:
    """Return the clock that measures how stale the mirrors (local copies of key ranges) of a node are. For an in-memory
    node, this clock jumps when a test advances the node's time.
    """
    return (lambda: boot_ns() + advanced_ns.get(host, 0)) if host.endswith(DOMAIN) else boot_ns


def connect(host: str) -> socket.socket | None:
    """Connect to an in-memory node. Returns None if `host` is an ordinary host name. Raises OSError if the node is
    gone.
    """
    if not host.endswith(DOMAIN):
        return None
    if host not in nodes:
        raise ConnectionRefusedError(
            errno.ECONNREFUSED, "this in-memory node has been closed, or was created in another process"
        )
    return nodes[host]()
