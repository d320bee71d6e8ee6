"""Runs nodes on separate hosts (network namespaces), each with its own /etc/hosts and a DNS server that never answers.

    with HostCluster(3) as cluster:
        cluster.network.cut()        all packets between the hosts are silently dropped
        cluster.clear_etc_hosts()    from now on, every lookup of a name goes to the DNS server

The kernel kills the nodes when the thread that started them ends.
"""

from __future__ import annotations

import contextlib
import http.client
import subprocess
from pathlib import Path
from typing import IO

from bench.harness.connections import TimedConnection
from bench.harness.network import BLACKHOLE_ADDRESS, Network
from bench.harness.nodes import StandaloneCluster
from vaultdb.net import tls

_MOUNT_ETC = 'for file in "$0"/*; do mount --bind "$file" "/etc/${file##*/}" || exit; done; exec "$@"'


class HostCluster(StandaloneCluster):
    """A cluster in which node i runs on its own host, `vault<i>.internal`.

    `request` connects from the node's own host, so it reaches a node that is cut off. In a secure cluster it connects
    from the clients' host, so that TLS is used across the network.
    """

    def __init__(self, nodes: int = 3, *, founders: int | None = None, settings: dict[str, str] | None = None) -> None:
        """Create a network namespace for each node, and one for the clients. Only the first `founders` nodes (default:
        all) are initial members.

        Raises OSError or CalledProcessError if network namespaces are unavailable.
        """
        self.network = Network(nodes + 1)
        self._programs: dict[int, Path] = {}
        self._machines: dict[int, int] = {}
        super().__init__(nodes, founders=founders, settings=settings)
        for node in range(nodes):
            self.etc(node).mkdir()
            (self.etc(node) / "resolv.conf").write_text(f"nameserver {BLACKHOLE_ADDRESS}\n", encoding="ascii")
            (self.etc(node) / "nsswitch.conf").write_text("hosts: files dns\n", encoding="ascii")
            self.write_etc_hosts(node)

    def etc(self, node: int) -> Path:
        """Return the directory whose files are mounted over those in /etc on the node's host.

        A running node sees a file being modified in place, but not a file being replaced.
        """
        return self.directory / f"etc{node}"

    def host_of(self, node: int) -> str:
        return f"vault{node}.internal"

    def machine_of(self, node: int) -> int:
        """Return the number of the host on which the node runs. It equals the node's number unless `move` has changed
        it.
        """
        return self._machines.get(node, node)

    def move(self, node: int, machine: int) -> None:
        """Move the node to another host from its next start on, and point its name to the new address on every host."""
        self._machines[node] = machine
        for other in range(self.nodes):
            self.write_etc_hosts(other)

    def http_address(self, node: int) -> tuple[str, int]:
        """Return the IP address and HTTP port of the node, for callers that cannot resolve its name."""
        return self.network.address(self.machine_of(node)), self.ports(node)["http"]

    def on_client_host(self) -> contextlib.AbstractContextManager[None]:
        """Return a context in which this thread is on the clients' host, which runs no node."""
        return self.network.inside(self.nodes)

    def program_of(self, node: int) -> Path:
        return self._programs.get(node, super().program_of(node))

    def install(self, node: int, program: Path) -> None:
        """Set the checkout that the node runs from its next start on."""
        self._programs[node] = program

    def write_etc_hosts(self, node: int, **other: str) -> None:
        """Write the /etc/hosts file of the node's host. Each keyword argument, such as `vault2="10.0.0.9"`, overrides
        the address of one host name.
        """
        found = {f"vault{host}": self.network.address(self.machine_of(host)) for host in range(self.nodes)} | other
        lines = [f"{address} {name}.internal\n" for name, address in found.items()]
        (self.etc(node) / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines), encoding="ascii")

    def clear_etc_hosts(self) -> None:
        for node in range(self.nodes):
            (self.etc(node) / "hosts").write_text("127.0.0.1 localhost\n", encoding="ascii")

    def close(self) -> None:
        super().close()
        self.network.close()

    def connection(self, node: int, timeout_s: float) -> TimedConnection:
        """Return a connection to the node. It is opened in the network namespace of the event loop's thread, which
        `on_client_host` can set.
        """
        return TimedConnection(*self.http_address(node), timeout_s=timeout_s, trust=self.trust, token=self.token)

    def _connect(self, node: int, timeout_s: float) -> http.client.HTTPConnection:
        connection = tls.connection(*self.http_address(node), self.trust, timeout_s)
        with self.on_client_host() if self.token else self.network.inside(self.machine_of(node)):
            connection.connect()
        return connection

    def _spawn(self, node: int, command: list[str], output: IO[bytes]) -> subprocess.Popen[bytes]:
        with self.network.inside(self.machine_of(node)):
            return super()._spawn(node, [*self._namespace_prefix(node), *command], output)

    def _namespace_prefix(self, node: int) -> list[str]:
        """Return a command prefix that mounts the files of `etc(node)`, and kills the command when this thread ends."""
        private_mounts = ["unshare", "--mount", "--propagation", "slave"]
        return ["setpriv", "--pdeathsig", "KILL", *private_mounts, "sh", "-c", _MOUNT_ETC, str(self.etc(node))]
