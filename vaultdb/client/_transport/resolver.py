"""Resolves the host names of nodes in threads, so that a silent DNS server cannot delay a call past its deadline.

Each new connection asks again, because a node may have moved. If the answer is late, or is a temporary failure, the
connection uses the last known addresses. All clients of a process share these, and the lookups that are in flight.
"""

from __future__ import annotations

import socket
from collections.abc import Callable
from typing import Any

from vaultdb.client._core.runtime import forks
from vaultdb.client._core.runtime.threads import start_thread
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.client._core.steps import Steps, WaitStep
from vaultdb.client._transport import in_memory
from vaultdb.errors import Unavailable
from vaultdb.net import hosts
from vaultdb.runtime import clock

_SHARE = 0.25
"""The part of an attempt's timeout for which a lookup may delay a connection that has an address to fall back on."""


class _Lookup:
    def __init__(self, host: str) -> None:
        self.process, self.started_ns = forks.process(), clock.monotonic_ns()
        self.is_done = False
        self.error: OSError = TimeoutError("the DNS server did not answer in time")
        self.waiters: set[Callable[[], object]] = set()
        self._host = host

    def run(self) -> None:
        try:
            _known[self._host] = addresses_of(self._host)
        except OSError as error:
            self.error = error
            if error.errno == socket.EAI_NONAME:  # The address may belong to another host by now.
                _known.pop(self._host, None)
        finally:
            self.is_done = True
            for wake in self.waiters.copy():
                wake()


def addresses_of(host: str) -> list[str]:
    """Block until `host` is resolved, and return its addresses in the system's order of preference. Raises OSError."""
    found = socket.getaddrinfo(hosts.checked_name(host), 0, 0, socket.SOCK_STREAM)
    return [f"{one[0]}%{one[-1]!s}" if any(one[3:]) else str(one[0]) for *_, one in found]  # IPv6 has zones.


_known: dict[str, list[str]] = {}
_lookups: dict[str, _Lookup] = {}


def resolve(node: NodeEndpoint, timeout_s: float, new_event: Callable[[], Any]) -> Steps[list[str]]:
    """Return the node's addresses. `new_event` makes the ThreadEvent or LoopEvent to wait for. Raises Unavailable."""
    host = node.dns_name
    if hosts.is_address(host) or node.host.endswith(in_memory.DOMAIN):
        return [host]
    lookup = _lookups.get(host)
    if lookup is None or lookup.is_done or lookup.process != forks.process():
        lookup = _Lookup(host)
        if start_thread(lookup.run, f"vaultdb resolves {host}"):
            _lookups[host] = lookup
        elif known := _known.get(host):  # The program is ending, or can have no more threads.
            return known
        else:
            lookup.run()
    event = new_event()
    try:
        lookup.waiters.add(event.set)
        if not lookup.is_done:
            wait_s = _SHARE * timeout_s + clock.ms_until(lookup.started_ns) / 1000 if host in _known else timeout_s
            yield WaitStep(event.wait, max(wait_s, 0))
    finally:
        lookup.waiters.discard(event.set)
    if (addresses := _known.get(host)) is None:
        raise Unavailable(f"{node.name} cannot be reached: {lookup.error.strerror or lookup.error}") from lookup.error
    return addresses
