"""Simulates an operator's machines. Each has its own disk, /etc and copy of the configuration file, and a service that
runs its node. Everything else is done with `vaultdb` commands, as docs/operating/operations.md describes.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import IO

from bench.harness.builds import checkout
from bench.harness.cluster import DEFAULT_PORTS, ROOT, kill_now
from bench.harness.hosts import HostCluster
from vaultdb.errors import Unavailable

_COMMAND_TIMEOUT_S = 300.0


class Deployment(HostCluster):
    """A cluster that is set up and administered with `vaultdb` commands.

    Node i starts on machine i. The first `founders` machines run the initial members, and the others are spares.
    """

    def __init__(
        self,
        machines: int,
        founders: int,
        *,
        disks: dict[int, Path] | None = None,
        settings: dict[str, str] | None = None,
        is_secure: bool = False,
    ) -> None:
        """`disks` maps a machine to the directory that serves as its disk. By default that is a temporary directory.

        With `is_secure`, the configuration is created with `--secure`, and all machines share one directory of keys.
        """
        self._init_options = ["--secure"] if is_secure else []
        self._disks = disks or {}
        self._dead: set[int] = set()
        super().__init__(machines, founders=founders, settings=settings)
        for machine in range(machines):
            self.disk_of(machine).mkdir(mode=0o700, exist_ok=True)
        self.write_configs(founders)
        if is_secure:
            self._use_credentials(self.keys)

    def ports(self, _node: int) -> dict[str, int]:
        return dict(DEFAULT_PORTS)

    def disk_of(self, machine: int) -> Path:
        return self._disks.get(machine, self.directory / f"disk{machine}")

    def data_of(self, node: int) -> Path:
        return self.disk_of(self.machine_of(node)) / f"node{node}"

    def write_configs(self, nodes: int) -> None:
        """Write a configuration that lists the first `nodes` nodes, and copy it to every machine."""
        hosts = ",".join(self.host_of(node) for node in range(nodes))
        self.vaultdb(0, "config", "init", "--force", *self._init_options, "--hosts", hosts, str(self.config_path))
        for node in range(self.nodes):
            shutil.copy(self.config_path, self.config_of(node))

    def install_release(self, commit: str, nodes: Iterable[int]) -> None:
        """Install a commit of this repository on the nodes. Raises CalledProcessError if the repository does not have
        it.
        """
        program = checkout(commit, self.directory / commit)
        for node in nodes:
            self.install(node, program)

    def vaultdb(self, node: int, *arguments: str, is_checked: bool = True) -> subprocess.CompletedProcess[str]:
        """Run this checkout's `vaultdb` on the machine of `node`. Raises Unavailable with its output if it fails."""
        command = self.spawn_vaultdb(node, *arguments)
        output, _ = command.communicate(timeout=_COMMAND_TIMEOUT_S)
        if is_checked and command.returncode != 0:
            raise Unavailable(f"vaultdb {' '.join(arguments)}: exit {command.returncode}: {output}")
        return subprocess.CompletedProcess(arguments, command.returncode, output)

    def spawn_vaultdb(self, node: int, *arguments: str) -> subprocess.Popen[str]:
        """Start a `vaultdb` command on the machine of `node`, without waiting for it."""
        program = [sys.executable, str(ROOT / "launcher.py")]
        environment = {**os.environ, "PYTHONUNBUFFERED": "1", **self._environment(node)}
        with self.network.inside(self.machine_of(node)):
            return subprocess.Popen(
                [*self._namespace_prefix(node), *program, *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.PIPE,
                stderr=subprocess.STDOUT,
                text=True,
                env=environment,
            )

    def cli(self, node: int, *arguments: str, is_checked: bool = True) -> subprocess.CompletedProcess[str]:
        """Run `vaultdb` with the machine's configuration file."""
        return self.vaultdb(node, *arguments, "--config", str(self.config_of(node)), is_checked=is_checked)

    def rebuild(self, node: int) -> None:
        """Run `vaultdb rebuild`, which replaces the node's data with a copy from the cluster. Start the node's service
        when the command prints the instruction to do so.
        """
        command = self.spawn_vaultdb(node, "rebuild", f"node{node}", "--config", str(self.config_of(node)))
        assert command.stdout is not None
        output = ""
        for line in command.stdout:
            output += line
            if "start it now" in line:
                self.run(node)
        if command.wait(_COMMAND_TIMEOUT_S) != 0:
            raise Unavailable(f"vaultdb rebuild node{node}: exit {command.returncode}: {output}")

    def wait_until_healthy(self, node: int) -> None:
        """Wait until all members are healthy, as seen from the node's machine."""
        self.cli(node, "status", "--wait", str(int(_COMMAND_TIMEOUT_S) - 10))

    def free_machines(self, members: Iterable[int]) -> list[int]:
        """Return the machines that have power and run none of `members`."""
        taken = self._dead.union(map(self.machine_of, members))
        return [machine for machine in range(self.nodes) if machine not in taken]

    def restart_service(self, node: int) -> None:
        """Restart the service like `systemctl restart`, without waiting for the node to serve."""
        self.terminate(node)
        self.run(node)

    def wait_for_exit(self, node: int) -> int:
        """Wait for a node that ends by itself, and return its exit status."""
        return self._processes.pop(node).wait(_COMMAND_TIMEOUT_S)

    def cut_power(self, node: int) -> None:
        """Cut the power of the node's machine. Its connections go silent without being closed."""
        machine = self.machine_of(node)
        self._dead.add(machine)
        pids = self.pids(node)
        others = [other for other in range(self.nodes + 1) if other != machine]
        self.network.cut(*((machine, other) for other in others), *((other, machine) for other in others))
        kill_now(pids)
        self._processes.pop(node).wait(_COMMAND_TIMEOUT_S)

    def _spawn(self, node: int, command: list[str], output: IO[bytes]) -> subprocess.Popen[bytes]:
        settings = [f"{name}={value}" for name, value in self._environment(node).items()]
        return super()._spawn(node, ["env", *settings, *command], output)

    def _environment(self, node: int) -> dict[str, str]:
        """Return the environment variables that differ between machines that share a file system."""
        machine = self.machine_of(node)
        return {
            "VAULTDB_DATA_DIR": str(self.disk_of(machine)),
            "XDG_CACHE_HOME": str(self.directory / f"cache{machine}"),
        }
