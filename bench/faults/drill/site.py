"""The machines of a drill, and the commands and tokens with which the operator runs them."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import IO, Any

from bench.faults.drill.records import expect
from bench.harness import wall_clock
from bench.harness.cluster import is_alive, kill_now, wait_until
from bench.harness.nodes import StandaloneCluster
from vaultdb import Client
from vaultdb.client import TEXT
from vaultdb.client.admin import ClusterAdmin
from vaultdb.maintenance.archive import reader
from vaultdb.maintenance.archive.store import open_store
from vaultdb.net import tokens

VOTERS = (0, 1, 2)
LEARNER = 3
ROOT_TOKEN = "root"
_SETTINGS = {
    "security.cut_off_ms": "10000",
    # The drill measures no times, so it uses timeouts that a busy machine does not reach.
    "raft.tick_ms": "30",
    "raft.heartbeat_ms": "250",
    "raft.election_timeout_min_ms": "1500",
    "raft.election_timeout_max_ms": "3000",
    "api.request_timeout_ms": "15000",
    "log.stall_timeout_ms": "60000",
    "supervisor.silence_timeout_ms": "60000",
    "cluster.founding_timeout_ms": "60000",
}
_COMMAND_TIMEOUT_S = 300
_POLL_MS = 250


class Site(StandaloneCluster):
    """A secure cluster with an archive. Each node has its own data directory and cache, as on a host of its own, and
    all nodes share an adjustable wall clock.
    """

    def __init__(self, nodes: int = LEARNER + 1, founders: int = len(VOTERS)) -> None:
        super().__init__(nodes, founders=founders, settings=_SETTINGS, is_secure=True)
        self.archive = str(self.directory / "archive")
        self._settings += ["--set", f"backup.archive={self.archive}"]
        self.clock = wall_clock.WallClock(self.directory / "clock", wall_clock.library(self.directory))
        addresses = [(self.host, self.ports(node)["http"]) for node in range(self.nodes)]
        self.admin = ClusterAdmin(addresses, timeout_s=60, trust=self.trust, token=self.token)
        self.timeline = ""
        """The timeline of the cluster that has the real data."""
        self._archivers: dict[int, subprocess.Popen[bytes]] = {}

    def data_of(self, node: int) -> Path:
        return self.directory / f"host{node}" / f"node{node}"

    def token_file(self, name: str) -> Path:
        return self.keys / ("token" if name == ROOT_TOKEN else f"{name}.token")

    def client(self, token: str | None, timeout_s: float) -> Client[str]:
        nodes = [f"{self.host}:{self.ports(node)['http']}" for node in range(self.nodes)]
        return Client(nodes, codec=TEXT, cacert=self.cacert, token=token, timeout_s=timeout_s)

    def _environment(self, host: int, token: str) -> dict[str, str]:
        return os.environ | {
            "VAULTDB_DATA_DIR": str(self.data_of(host).parent),
            "VAULTDB_TOKEN_FILE": str(self.token_file(token)),
            "XDG_CACHE_HOME": str(self.directory / f"cache{host}"),
        }

    def _spawn(self, node: int, command: list[str], output: IO[bytes]) -> subprocess.Popen[bytes]:
        environment = self._environment(node, f"node{node}" if "--join" in command else "host") | self.clock.environment
        return subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, env=environment)

    # Commands.

    def attempt(self, host: int, *arguments: str, token: str = "host") -> subprocess.CompletedProcess[str]:
        """Run a command on a host, and return its result. The host's node is started if the command asks for that."""
        print(f"  host{host}, {token} token: vaultdb {shlex.join(arguments)}", flush=True)
        command = self.command(*arguments)
        output = ""
        with subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True,
            env=self._environment(host, token),
        ) as process:  # fmt: skip
            timeout = threading.Timer(_COMMAND_TIMEOUT_S, process.terminate)
            timeout.daemon = True
            timeout.start()
            for line in process.stdout or ():
                output += line
                if "start it now" in line:
                    self.run(host)
        timeout.cancel()
        expect("Traceback" not in output, output)
        if process.returncode:
            print(f"    {output.strip().rpartition(os.linesep)[2]}", flush=True)
        return subprocess.CompletedProcess(arguments, process.returncode, output)

    def cli(self, host: int, *arguments: str, token: str = "host") -> str:
        """Run a command that must succeed, and return its output."""
        done = self.attempt(host, *arguments, token=token)
        expect(done.returncode == 0, f"{shlex.join(arguments)}: exit {done.returncode}: {done.stdout}")
        return done.stdout

    # Nodes.

    def destroy(self, nodes: Sequence[int]) -> None:
        """Kill those of the nodes that are running, all at once, and erase their disks."""
        running = {node: self.pids(node) for node in nodes if node in self._processes}
        for pids in running.values():
            kill_now(pids)
        for node in running:
            self._processes.pop(node).wait(_COMMAND_TIMEOUT_S)
        wait_until(lambda: not any(is_alive(pid) for pids in running.values() for pid in pids.values()), "nodes exit")
        for node in nodes:
            shutil.rmtree(self.data_of(node).parent)

    def wait_until_ready(self, *nodes: int) -> None:
        def are_ready() -> bool:
            return all(self.request(node, "GET", "/health/ready").status == 200 for node in nodes)

        wait_until(are_ready, f"the nodes {nodes} are ready", poll_ms=_POLL_MS)

    def wait_until_applied(self, node: int) -> None:
        """Wait until the node has every write that has been acknowledged."""
        wait_until(lambda: self.get(node, "none") is None, f"node{node} catches up", poll_ms=_POLL_MS)

    def wait_for_cut_off(self, node: int) -> None:
        """Wait until the node has been without a leader for so long that it refuses tokens."""
        path = "/key/none?consistency=stale"
        wait_until(
            lambda: self.request(node, "GET", path, timeout_s=60).status == 503, "the cut-off passes", poll_ms=1000
        )

    def join_with_token(self, node: int, via: int) -> None:
        self.create_token(f"node{node}", may=["join"])
        self.join(node, via)
        self.wait_until_ready(node)

    # Tokens.

    def create_token(self, name: str, **fields: Any) -> None:
        with tokens.new_file(self.token_file("new")) as file:
            file.write(self.admin.create_token({"name": name, **fields})["token"])
        self.token_file("new").replace(self.token_file(name))

    def recreate_tokens(self, host: int, output: str) -> None:
        """Run the `token` commands that `restore` or `recover` has printed, and hand out the new tokens."""
        for words in map(shlex.split, re.findall(r"^  .*? (token .*)$", output, re.MULTILINE)):
            if words[1] == "create":
                self.cli(host, *words, "--file", str(self.token_file("new")), token=ROOT_TOKEN)
                self.token_file("new").replace(self.token_file(words[2]))
            else:
                self.cli(host, *words, token=ROOT_TOKEN)

    def access(self) -> dict[str, Any]:
        """Return the rights and limits of all roles and tokens."""
        roles = {f"role {row['name']}": row for row in self.admin.roles()["roles"]}
        return roles | {f"token {row['name']}": row | {"created_ms": 0} for row in self.admin.tokens()["tokens"]}

    # The archive.

    def start_archiver(self, host: int, token: str = "archiver") -> str:
        """Start the archiver of a new cluster, and return the name of its timeline once that has a base backup."""
        before = self._timeline_ends().keys()
        self.run_archiver(host, token)
        wait_until(lambda: self._timeline_ends().keys() - before, "a new timeline", poll_ms=_POLL_MS)
        return max(self._timeline_ends().keys() - before)

    def run_archiver(self, host: int, token: str = "archiver") -> None:
        with open(self.directory / "archiver.err", "ab") as output:
            command = self.command("archive", "run", "--set", f"backup.scratch_dir={self.directory}/scratch{host}")
            self._archivers[host] = subprocess.Popen(
                command, stdout=output, stderr=output, env=self._environment(host, token)
            )

    def kill_archiver(self, *hosts: int) -> None:
        """Kill the archivers on `hosts`, by default all."""
        for archiver in map(self._archivers.pop, hosts or [*self._archivers]):
            archiver.kill()
            archiver.wait(_COMMAND_TIMEOUT_S)

    def wait_until_archived(self, revision: int) -> None:
        wait_until(lambda: self.archived() >= revision, f"revision {revision} is archived", poll_ms=_POLL_MS)

    def archived(self) -> int:
        """Return the last revision of the current timeline, as `archive list` shows it."""
        return self._timeline_ends()[self.timeline]

    def _timeline_ends(self) -> dict[str, int]:
        timelines = reader.timelines(open_store(self.archive)) if os.path.isdir(self.archive) else []
        return {one.name: span.last.revision for one in timelines for span in one.spans()}

    def close(self) -> None:
        self.kill_archiver()
        super().close()
