"""Runs nodes that are started one by one with the `node` command, as on separate machines, each with its own
configuration file.
"""

from __future__ import annotations

import contextlib
import json
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from typing import IO

import psutil

from bench.harness.cluster import LocalCluster, kill_now, wait_until
from bench.harness.partition import Partitions
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime.clock import deadline_after_ms, ms_until, sleep_ms

_POLL_MS = 20
_START_TIMEOUT_MS = 180_000
_STOP_TIMEOUT_S = 60.0


class StandaloneCluster(LocalCluster):
    """A cluster without a launcher: each node is a child process of this one.

    Only the first `founders` nodes are in the configuration. The others can `join`.
    """

    def __init__(
        self,
        nodes: int = 5,
        *,
        founders: int | None = None,
        settings: dict[str, str] | None = None,
        is_relayed: bool = False,
        is_secure: bool = False,
    ) -> None:
        """The first `founders` nodes (default: all) are the initial members. With `is_relayed`, they reach each other
        only through TCP relays, which `partitions` can cut.
        """
        super().__init__(nodes, settings=settings, is_secure=is_secure)
        self.founders = range(nodes if founders is None else founders)
        self._processes: dict[int, subprocess.Popen[bytes]] = {}
        self._partitions: Partitions | None = None
        if is_relayed:
            self._partitions = Partitions({node: self.ports(node)["peer"] for node in self.founders})
        for path in (self.config_path, *map(self.config_of, self.founders)):
            path.write_text(self.config_text(self.founders), encoding="utf-8")

    @property
    def partitions(self) -> Partitions:
        assert self._partitions is not None, "these nodes talk to each other directly"
        return self._partitions

    def config_of(self, node: int) -> Path:
        return self.directory / f"node{node}.toml"

    def data_of(self, node: int) -> Path:
        return self.directory / f"node{node}"

    def program_of(self, _node: int) -> Path:
        """Return the checkout that the node runs."""
        return self._program

    # Starting and stopping.

    def start(self) -> None:
        """Start the initial members. Return once they serve and every one of them is registered in the Raft log."""
        for node in self.founders:
            self.run(node)
        self.wait_until_up(self.founders)
        self.leader(among=self.founders, within_ms=_START_TIMEOUT_MS)
        wait_until(self._is_formed, "the cluster is formed", _START_TIMEOUT_MS)

    def run(self, node: int, *options: str) -> None:
        """Start the process of a node and return at once. If `options` are given, they are passed on the command line
        instead of the default `--config` and `--id` options.
        """
        arguments = options or ("--config", str(self.config_of(node)), "--id", str(node))
        launcher = self.program_of(node) / "launcher.py"
        command = [sys.executable, *self._relay_prefix(node), str(launcher), "node", *arguments, *self._settings]
        with open(self.directory / f"node{node}.err", "ab") as errors:
            self._processes[node] = self._spawn(node, command, errors)

    def _relay_prefix(self, node: int) -> list[str]:
        """Return a command prefix that redirects the node's peer connections through the relays.

        The relays cannot be named in its configuration, because nodes announce their own addresses. The node would then
        know two addresses for each peer, and could bypass a cut link.
        """
        if self._partitions is None:
            return []
        ports = {self.ports(dst)["peer"]: port for (src, dst), port in self._partitions.ports.items() if src == node}
        return [str(Path(__file__).with_name("redirect_ports.py")), json.dumps(ports)]

    def _spawn(self, _node: int, command: list[str], output: IO[bytes]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    def join(self, node: int, via: int) -> None:
        """Start a node that joins the cluster through the node `via`, or has joined before.

        Returns once it is up, at least as a learner.
        """
        ports = [part for kind, port in self.ports(node).items() for part in (f"--{kind}-port", str(port))]
        seed = f"{'http' if self.trust is None else 'https'}://127.0.0.1:{self.base_port + via}"
        self.run(node, "--config", str(self.config_path), "--join", seed, "--name", f"node{node}", *ports)
        self.wait_until_up([node])

    def wait_until_up(self, nodes: Iterable[int]) -> None:
        """Wait until the consensus process of each node answers. Raises Unavailable, with the node's last output, if
        one has ended.
        """
        deadline_ns = deadline_after_ms(_START_TIMEOUT_MS)
        for node in nodes:
            while not self._is_up(node):
                if self._processes[node].poll() is not None or ms_until(deadline_ns) < 0:
                    raise Unavailable(f"node{node} did not start: {self.last_output(node)}")
                sleep_ms(_POLL_MS)

    def last_output(self, node: int) -> str:
        return (self.directory / f"node{node}.err").read_text(encoding="utf-8", errors="replace")[-2_000:]

    def _is_up(self, node: int) -> bool:
        with contextlib.suppress(Unavailable, Unknown):
            return self.status(node).get("consensus") is not None
        return False

    def _is_formed(self) -> bool:
        """Return whether the cluster has finished forming: each initial member's own copy of the member list shows an
        instance id for every member.
        """
        for node in self.founders:
            reply = self.request(node, "GET", "/cluster/members?consistency=stale")
            if reply.status != 200 or not all(row["incarnation"] for row in reply.json["members"]):
                return False
        return True

    def kill(self, node: int, process: str | None = None) -> None:
        kill_now(self.pids(node), process)
        if process in (None, "supervisor"):
            self._processes.pop(node).wait(_STOP_TIMEOUT_S)

    def terminate(self, node: int) -> None:
        """Stop the node cleanly with SIGTERM. Returns once it has ended."""
        process = self._processes.pop(node)
        process.terminate()
        process.wait(_STOP_TIMEOUT_S)

    def restart(self, node: int) -> None:
        """Start one of the initial members again, and return once it is up."""
        self.run(node)
        self.wait_until_up([node])

    def stop(self) -> None:
        for process in self._processes.values():
            process.terminate()
        for process in self._processes.values():
            process.wait(_STOP_TIMEOUT_S)
        self._processes.clear()

    def close(self) -> None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.stop()
        for left in self.processes():
            with contextlib.suppress(psutil.Error):
                left.kill()
        if self._partitions is not None:
            self._partitions.close()
        shutil.rmtree(self.directory, ignore_errors=True)
