"""Connections to the in-memory nodes of this process (vaultdb/testing), which need no port."""

from __future__ import annotations

import errno
import socket
from collections.abc import Callable

DOMAIN = ".in-memory"
"""The end of their host names. No such name is looked up elsewhere."""
UNDECIDED = "undecided"
"""The code of a write that a test lets end so. The client does not ask for its outcome again."""

nodes: dict[str, Callable[[], socket.socket]] = {}
"""For each host name, the function that connects to the node."""


def connect(host: str) -> socket.socket | None:
    """A connection to an in-memory node, or None if `host` is not the name of one. Raises OSError."""
    if not host.endswith(DOMAIN):
        return None
    if host not in nodes:
        raise ConnectionRefusedError(errno.ECONNREFUSED, "this in-memory node is closed, or is in another process")
    return nodes[host]()
