"""Acts as the cluster's operator during a run: keeps the services running, and retries each membership change until it
succeeds.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

from bench.harness.machines import MEMBERS, MachineCluster
from vaultdb.errors import Unavailable

_START_PROMPT = "start it now"
"""The text that `rebuild` prints when the node's service must be started."""


@dataclass
class MembershipCommand:
    """A `vaultdb` command that changes the membership. It is retried on the machine of node `via` until it succeeds."""

    arguments: tuple[str, ...]
    via: int
    process: subprocess.Popen[str]
    output: str = ""
    keeps_node_down: bool = False
    """Whether the command needs the node to stay stopped. Such a command prints a line when the node may be started
    again.
    """

    def read_output(self) -> None:
        assert self.process.stdout is not None
        with contextlib.suppress(BlockingIOError):
            while data := os.read(self.process.stdout.fileno(), 4096):
                self.output += data.decode(errors="replace")

    @property
    def last_line(self) -> str:
        return self.output.strip().rpartition("\n")[2]


class ChaosOperator:
    """Runs membership changes in the background. Call `tend` about once a second. No method waits for a command."""

    def __init__(self, cluster: MachineCluster) -> None:
        self._cluster = cluster
        self._changes: dict[int, MembershipCommand] = {}
        """Maps each node whose membership is being changed to the running `vaultdb` command that adds, removes or
        rebuilds it.
        """
        self.failures: list[str] = []
        """A message for each node that exited with an error that a restart cannot fix."""

    @property
    def changing_nodes(self) -> set[int]:
        """The nodes whose membership is being changed."""
        return set(self._changes)

    def rebuild(self, node: int) -> None:
        """Removes the node and adds it again with an empty disk."""
        self._start(node, node, "rebuild", f"node{node}", "--force", "--discard")

    def grow(self) -> int:
        """Adds a node as a learner, then makes it a voter, and returns its number. Raises Unavailable if no host is
        free.
        """
        for node in range(MEMBERS, self._cluster.nodes):
            if node not in self._cluster.members and node not in self._changes:
                self._cluster.members.add(node)
                self._cluster.run(node)
                self._start(node, node, "add", f"node{node}")
                return node
        raise Unavailable("no host is free")

    def shrink(self, node: int) -> None:
        """Removes the node, whether it is a voter yet or not."""
        if (change := self._changes.pop(node, None)) is not None:
            self._kill(change)
        self._cluster.members.discard(node)
        self._start(node, min(self._cluster.members), "remove", f"node{node}")

    def tend(self) -> Iterator[str]:
        """Polls the running commands, retries those that failed, and restarts stopped services. Yields a line about
        each command that ended.
        """
        for node, change in list(self._changes.items()):
            status = change.process.poll()
            change.read_output()
            change.keeps_node_down &= status is None and _START_PROMPT not in change.output
            if status is None:
                continue
            self._kill(change)
            if status == 0 or self._has_left(node):
                del self._changes[node]
                yield f"node{node}: `{' '.join(change.arguments)}` is done"
                if node not in self._cluster.members:
                    self._cluster.empty_disk(node)
            else:
                yield f"node{node}: `{' '.join(change.arguments)}` failed: {change.last_line}"
                self._start(node, change.via, *change.arguments)
        kept_down = {node for node, change in self._changes.items() if change.keeps_node_down}
        self.failures += self._cluster.keep_running(but=kept_down)

    def settle(self) -> bool:
        """Returns whether the cluster has the intended members. If not, starts the changes that are missing."""
        leader = self._cluster.leader_now()
        status_report = None if leader is None else self._cluster.probe(leader)
        if self._changes or status_report is None or status_report["consensus"] is None:
            return False
        membership = status_report["consensus"]["membership"]
        if membership["joint"] or not membership["committed"]:
            return False
        roles = {row["id"]: row["role"] for row in membership["members"]}
        for node in roles.keys() - self._cluster.members:
            self.shrink(node)
        for node in self._cluster.members:
            if roles.get(node) != "voter":
                self.rebuild(node)
        return not self._changes

    def close(self) -> None:
        """Kills the commands that are running."""
        for change in self._changes.values():
            self._kill(change)
        self._changes.clear()

    def kill_commands_on(self, node: int) -> None:
        """Kills the commands that run on the node's machine. `tend` starts them again."""
        for change in self._changes.values():
            if change.via == node:
                change.process.kill()
                change.process.wait()

    def _has_left(self, node: int) -> bool:
        """Returns whether a node that is being removed has left the membership, even if the command reported a
        failure.
        """
        leader = self._cluster.leader_now()
        status_report = None if leader is None else self._cluster.probe(leader)
        if node in self._cluster.members or status_report is None or status_report["consensus"] is None:
            return False
        membership = status_report["consensus"]["membership"]
        return bool(membership["committed"]) and node not in [row["id"] for row in membership["members"]]

    def _start(self, node: int, via: int, *arguments: str) -> None:
        config = ("--config", str(self._cluster.config_of(via)))
        process = self._cluster.spawn_vaultdb(via, *arguments, *config)
        assert process.stdout is not None
        os.set_blocking(process.stdout.fileno(), False)
        self._changes[node] = MembershipCommand(arguments, via, process, keeps_node_down=arguments[0] == "rebuild")

    def _kill(self, change: MembershipCommand) -> None:
        assert change.process.stdout is not None
        change.process.kill()
        change.process.wait()
        change.process.stdout.close()
