"""Simulates a network of hosts on one machine.

Each host is a network namespace. A bridge in another namespace connects them, and packets can be dropped.

    network = Network(3)
    with network.inside(0): ...       sockets and processes that this thread creates belong to host 0
    network.cut((0, 1))               packets from host 0 to host 1 are silently dropped
    network.cut((1, 0), percent=20)   a random fifth of the packets from host 1 to host 0 are dropped
    network.heal()
    network.separate(Distance(80, mbit_per_s=10), (0, 1))    hosts 0 and 1 are at different sites

The namespaces are anonymous and no packet leaves them, so concurrent runs do not collide. The kernel removes each
namespace with its last process and descriptor, however this process ends. It needs root, iproute2 and nftables.
"""

from __future__ import annotations

import collections
import contextlib
import ctypes
import itertools
import os
import shutil
import subprocess
import threading
from collections.abc import Iterable, Iterator

from bench.harness import wire
from bench.harness.partition import Link

_CLONE_NEWNET = 0x40000000
_HERE = "/proc/thread-self/ns/net"
_DROP = """
table inet cut
delete table inet cut
table inet cut {{
    chain input {{ type filter hook input priority 0;
{rules}
    }}
}}
"""
"""An nftables script that replaces the previous rules atomically."""
_ALL = 100
_DROP_ALL = """
table inet silence {
    chain input { type filter hook input priority 0; policy drop; }
}
"""
BLACKHOLE_ADDRESS = "10.0.0.254"
"""An address that accepts every packet and never answers."""

_libc = ctypes.CDLL(None, use_errno=True)


def missing_requirement() -> str | None:
    """Return the reason why this machine cannot create such a network, or None if it can."""
    missing = [name for name in ("ip", "nft", "unshare", "setpriv", "mount") if shutil.which(name) is None]
    if missing:
        return f"{', '.join(missing)} not found"
    try:
        Network(1).close()
    except (OSError, subprocess.CalledProcessError) as error:
        return f"no network namespaces, bridges or nftables here: {getattr(error, 'stderr', None) or error}"
    return None


class Network:
    """A set of connected network namespaces, which exist until `close`. Hosts are numbered from 0."""

    def __init__(self, hosts: int) -> None:
        """Create the namespaces and the bridge. Raises OSError or CalledProcessError on failure."""
        self._switch = _new_namespace()
        self._hosts = [_new_namespace() for _ in range(hosts)]
        self._wire: wire.Wire | None = None
        self.losses: collections.Counter[tuple[Link, int]] = collections.Counter()
        """The number of `cut` calls that have not been undone, for each pair of a link and the percentage of packets to
        drop on it.
        """
        with _in_namespace(self._switch):
            _run("ip", "link", "add", "bridge", "type", "bridge")
            _run("ip", "address", "add", f"{BLACKHOLE_ADDRESS}/24", "dev", "bridge")
            _run("ip", "link", "set", "bridge", "up")
            _run("nft", "-f", "-", stdin=_DROP_ALL)
        for host, namespace in enumerate(self._hosts):
            port, place = f"port{host}", f"/proc/{os.getpid()}/fd/{namespace}"
            with _in_namespace(self._switch):
                _run("ip", "link", "add", port, "type", "veth", "peer", "name", "eth0", "netns", place)
                _run("ip", "link", "set", port, "master", "bridge", "up")
            with _in_namespace(namespace):
                _run("ip", "link", "set", "lo", "up")
                _run("ip", "address", "add", f"{self.address(host)}/24", "dev", "eth0")
                _run("ip", "link", "set", "eth0", "up")

    def address(self, host: int) -> str:
        return f"10.0.0.{host + 1}"

    def inside(self, host: int) -> contextlib.AbstractContextManager[None]:
        """Return a context in which this thread is on `host`. Its sockets and child processes are created there."""
        return _in_namespace(self._hosts[host])

    def cut(self, *links: Link, percent: int = _ALL) -> None:
        """Drop `percent` of the packets on these links (default: all links) from now on."""
        self.losses.update((link, percent) for link in links or self._links())
        self._enforce(links or self._links())

    def heal(self, *links: Link, percent: int = _ALL) -> None:
        """Undo one `cut` of each of these links, and keep any other cuts. Without links, undo all cuts."""
        if links:
            self.losses -= collections.Counter((link, percent) for link in links)
        else:
            self.losses.clear()
        self._enforce(links or self._links())

    def separate(self, distance: wire.Distance, *pairs: Link) -> None:
        """Put `distance` between the two hosts of each pair from now on. `cut` still works, and `heal` keeps it.

        TCP remembers its shortest round trip, so call this before the hosts connect if they will transfer much data.
        """
        if self._wire is None:
            tuns = []
            for host in range(len(self._hosts)):
                with self.inside(host):
                    tuns.append(wire.open_device())
                    _run("ip", "link", "set", wire.DEVICE, "txqueuelen", "10000", "up")
            self._wire = wire.Wire(tuns)
        for src, dst in (*pairs, *(pair[::-1] for pair in pairs)):
            self._wire.set(src, dst, distance)
            with self.inside(src):
                route = self.address(dst), "dev", wire.DEVICE, "src", self.address(src), "congctl", "cubic"
                _run("ip", "route", "replace", *route)

    def _links(self) -> list[Link]:
        return list(itertools.permutations(range(len(self._hosts)), 2))

    def _enforce(self, links: Iterable[Link]) -> None:
        """Rewrite the nftables rules on the receiving hosts of these links."""
        for host in sorted({dst for _, dst in links}):
            rules = [
                f"ip saddr {self.address(src)} {'' if percent == _ALL else f'numgen random mod 100 < {percent} '}drop"
                for (src, dst), percent in self.losses
                if dst == host
            ]
            with self.inside(host):
                _run("nft", "-f", "-", stdin=_DROP.format(rules="\n".join(rules)))

    def close(self) -> None:
        if self._wire is not None:
            self._wire.close()
        for namespace in (self._switch, *self._hosts):
            os.close(namespace)


def _run(*command: str, stdin: str = "") -> None:
    subprocess.run(command, input=stdin, capture_output=True, text=True, check=True)


def _new_namespace() -> int:
    """Return the descriptor of a new namespace. Raises OSError."""
    found: list[int | OSError] = []

    def make() -> None:
        try:
            _check(_libc.unshare(_CLONE_NEWNET))
            found.append(os.open(_HERE, os.O_RDONLY | os.O_CLOEXEC))
        except OSError as error:
            found.append(error)

    thread = threading.Thread(target=make)  # unshare moves the calling thread, so use a throwaway one
    thread.start()
    thread.join()
    if isinstance(found[0], OSError):
        raise found[0]
    return found[0]


@contextlib.contextmanager
def _in_namespace(namespace: int) -> Iterator[None]:
    before = os.open(_HERE, os.O_RDONLY | os.O_CLOEXEC)
    try:
        _check(_libc.setns(namespace, _CLONE_NEWNET))
        try:
            yield
        finally:
            _check(_libc.setns(before, _CLONE_NEWNET))
    finally:
        os.close(before)


def _check(result: int) -> None:
    if result != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
