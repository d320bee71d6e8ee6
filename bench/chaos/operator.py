"""Does the work of an operator while a nemesis works on a cluster: keeps the services running, and repeats each change
of members until it succeeds.
"""

from __future__ import annotations

import contextlib
import os
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass

from bench.harness.machines import MEMBERS, MachineCluster
from vaultdb.errors import Unavailable

_START_IT = "start it now"
"""What `rebuild` prints when the node's service is to be started."""


@dataclass
class Order:
    """A command that is repeated on a node's machine until it succeeds."""

    arguments: tuple[str, ...]
    via: int
    command: subprocess.Popen[str]
    said: str = ""
    holds_node: bool = False
    """The command stops the node, and prints a line when the node is to be started again."""

    def listen(self) -> None:
        assert self.command.stdout is not None
        with contextlib.suppress(BlockingIOError):
            while heard := os.read(self.command.stdout.fileno(), 4096):
                self.said += heard.decode(errors="replace")

    @property
    def last_word(self) -> str:
        return self.said.strip().rpartition("\n")[2]


class Operator:
    """Call `tend` about once a second. No method waits for a command to end."""

    def __init__(self, site: MachineCluster) -> None:
        self._site = site
        self._orders: dict[int, Order] = {}
        """By the node that the command changes."""
        self.failures: list[str] = []
        """Nodes that ended in a way that no restart can fix."""

    @property
    def busy_with(self) -> set[int]:
        """The nodes whose membership is being changed."""
        return set(self._orders)

    def rebuild(self, node: int) -> None:
        """Removes the node and adds it again with an empty disk."""
        self._give(node, node, "rebuild", f"node{node}", "--force", "--discard")

    def grow(self) -> int:
        """Adds a node as a learner, then makes it a voter, and returns its number. Raises Unavailable if no host is
        free.
        """
        for node in range(MEMBERS, self._site.nodes):
            if node not in self._site.members and node not in self._orders:
                self._site.members.add(node)
                self._site.run(node)
                self._give(node, node, "add", f"node{node}")
                return node
        raise Unavailable("no host is free")

    def shrink(self, node: int) -> None:
        """Removes the node, whether it is a voter yet or not."""
        if (order := self._orders.pop(node, None)) is not None:
            self._break_off(order)
        self._site.members.discard(node)
        self._give(node, min(self._site.members), "remove", f"node{node}")

    def tend(self) -> Iterator[str]:
        """Does the work that is due, and yields a line about each command that ended."""
        for node, order in list(self._orders.items()):
            status = order.command.poll()
            order.listen()
            order.holds_node &= status is None and _START_IT not in order.said
            if status is None:
                continue
            self._break_off(order)
            if status == 0 or self._is_gone(node):
                del self._orders[node]
                yield f"node{node}: `{' '.join(order.arguments)}` is done"
                if node not in self._site.members:
                    self._site.empty_disk(node)
            else:
                yield f"node{node}: `{' '.join(order.arguments)}` failed: {order.last_word}"
                self._give(node, order.via, *order.arguments)
        held = {node for node, order in self._orders.items() if order.holds_node}
        self.failures += self._site.keep_running(but=held)

    def settle(self) -> bool:
        """Returns whether the cluster has the right members, and starts the changes that are missing."""
        leader = self._site.leader_now()
        seen = None if leader is None else self._site.probe(leader)
        if self._orders or seen is None or seen["consensus"] is None:
            return False
        membership = seen["consensus"]["membership"]
        if membership["joint"] or not membership["committed"]:
            return False
        roles = {row["id"]: row["role"] for row in membership["members"]}
        for node in roles.keys() - self._site.members:
            self.shrink(node)
        for node in self._site.members:
            if roles.get(node) != "voter":
                self.rebuild(node)
        return not self._orders

    def close(self) -> None:
        """Kills the commands that are running."""
        for order in self._orders.values():
            self._break_off(order)
        self._orders.clear()

    def lose_machine(self, node: int) -> None:
        """Kills the commands that run on the node's machine. `tend` starts them again."""
        for order in self._orders.values():
            if order.via == node:
                order.command.kill()
                order.command.wait()

    def _is_gone(self, node: int) -> bool:
        """Returns whether a node that was to leave has left, whatever the command itself reported."""
        leader = self._site.leader_now()
        seen = None if leader is None else self._site.probe(leader)
        if node in self._site.members or seen is None or seen["consensus"] is None:
            return False
        membership = seen["consensus"]["membership"]
        return bool(membership["committed"]) and node not in [row["id"] for row in membership["members"]]

    def _give(self, node: int, via: int, *arguments: str) -> None:
        config = ("--config", str(self._site.config_of(via)))
        command = self._site.spawn_vaultdb(via, *arguments, *config)
        assert command.stdout is not None
        os.set_blocking(command.stdout.fileno(), False)
        self._orders[node] = Order(arguments, via, command, holds_node=arguments[0] == "rebuild")

    def _break_off(self, order: Order) -> None:
        assert order.command.stdout is not None
        order.command.kill()
        order.command.wait()
        order.command.stdout.close()
