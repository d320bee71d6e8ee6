"""Plays an operator who runs nodes with the launcher and with `-id`, makes mistakes, and follows the printed advice.

In each round, a node fails and misses a write, and the operator makes a mistake. Every read must return the last
acknowledged value or be refused, and the advice must bring the cluster back. A seed determines the operator's choices,
but not the nodes' timing. The captured output of a failed test has all commands.
"""

from __future__ import annotations

import contextlib
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from tests.processes import PATIENCE_S, wait_until
from vaultdb.errors import Unavailable, Unknown
from vaultdb.runtime import clock

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(900)]

NODES = range(5)
LAYOUTS = {"tutorial": "node{}", "launcher": "data", "unrelated": "disk{}/data"}
"""The data directory of each node. In the last layout, no node can find the data of another."""
OBSERVE_MS = 2_000
"""How long nodes that were started by mistake get to form a cluster. A slow machine can only hide a fault."""
ADVICE = re.compile(r"python3 (\S+launcher\.py (?:start|restart|rebuild|node|-id) [^`#\n]*)")


class Operator:
    def __init__(self, home: Path, seed: int) -> None:
        self.random = random.Random(seed)
        self.layout = [*LAYOUTS][seed % len(LAYOUTS)]
        self.cluster = LocalCluster(len(NODES), directory=home / "config.d")
        self.places = [home / LAYOUTS[self.layout].format(node) for node in NODES]
        self.used = [*NODES] if self.layout == "launcher" else self.random.sample(NODES, 3)
        """The nodes that have data, in the order of their first start."""
        self.outdated = self.used[0]
        self.terminals: list[subprocess.Popen[bytes]] = []
        self.value = 0

    # Commands and requests.

    def spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        print("$", shlex.join(command[2:]))
        environment = os.environ | {"XDG_CACHE_HOME": str(self.cluster.directory / "cache")}
        with (self.cluster.directory / "output").open("ab") as output:
            self.terminals.append(subprocess.Popen(command, stdout=output, stderr=output, env=environment))
        return self.terminals[-1]

    def start(self, node: int | None, place: Path) -> None:
        """Run a node, or the launcher for None, and wait until it answers or has refused to start."""
        words = ("start", "--data") if node is None else ("-id", f"node{node}")
        process = self.spawn(self.cluster.command(*words, str(place)))
        wait_until(lambda: process.poll() is not None or self.ask(node or 0, "/status"), "the command has an effect")

    def run(self, *words: str, place: Path) -> str:
        done = self.cluster.launch(*words, "--data", str(place), is_checked=False)
        print("$", *words, "--data", place, f"\n{done.stdout}{done.stderr}")
        return done.stdout + done.stderr

    def stop_all(self) -> None:
        for process in self.terminals:
            process.terminate()
        while self.terminals:
            self.terminals.pop().wait(PATIENCE_S)

    def ask(self, node: int, path: str, value: bytes | None = None) -> int | None:
        with contextlib.suppress(Unavailable, Unknown):
            return self.cluster.request(node, "PUT" if value else "GET", path, value).status
        return None

    def write(self, node: int) -> None:
        """Write the next value. Each is a key too, so that a delayed attempt cannot overwrite a later value."""
        self.value += 1
        wait_until(lambda: self.ask(node, f"/key/{self.value}", b"%d" % self.value) == 200, "a write is acknowledged")

    def serving(self) -> set[int]:
        """Check all keys on every node that is ready, and return the nodes that have answered."""
        found = set()
        for node in (node for node in NODES if self.ask(node, "/health/ready") == 200):
            with contextlib.suppress(Unavailable, Unknown):
                for key in map(str, range(1, self.value + 1)):
                    assert self.cluster.get(node, key) == key, f"node{node} denies an acknowledged write"
                found.add(node)
        return found

    def observe(self) -> None:
        deadline_ns = clock.deadline_after_ms(OBSERVE_MS)
        while any(one.poll() is None for one in self.terminals) and clock.ms_until(deadline_ns) > 0:
            self.serving()
            clock.sleep_ms(100)
        self.stop_all()

    def follow(self, text: str) -> None:
        """Run the suggested commands as they are printed. The operator only fills in the placeholder DIRECTORY."""
        for words in dict.fromkeys(tuple(shlex.split(line)) for line in ADVICE.findall(text)):
            command = [sys.executable, *words]
            if words[1] in ("-id", "node"):
                node = int(words[2 if words[1] == "-id" else 3].removeprefix("node"))
                if "DIRECTORY" in words and node not in self.used:
                    continue
                command = [str(self.places[node]) if word == "DIRECTORY" else word for word in command]
                assert str(self.places[node]) in command, f"the data of node{node} is not there: {command}"
            self.spawn(command)

    def wait_for_all(self) -> None:
        wait_until(lambda: self.serving() >= {*self.used}, f"the nodes {self.used} serve")

    # The steps of a round.

    def fail_over(self) -> None:
        """Kill or stop a node, and write. If the majority will need a new node, that must join first."""
        self.outdated = node = self.random.choice(self.used)
        if len(self.used) == 3:
            self.used.append(new := self.random.choice([one for one in NODES if one not in self.used]))
            self.start(new, self.places[new])
            self.wait_for_all()
        if self.layout == "launcher" or self.random.random() < 0.5:
            self.run("kill", f"node{node}", place=self.places[node])
        else:
            self.run("stop", place=self.places[node])
        self.write(self.survivor())

    def survivor(self) -> int:
        return next(node for node in reversed(self.used) if node != self.outdated)

    def launch_beside_the_data(self) -> None:
        self.stop_all()
        place = self.places[self.outdated]
        for wrong in self.random.sample([place, place.parent, place / f"node{self.outdated}"], 3):
            self.start(None, wrong)
            self.observe()

    def run_nodes_beside_their_data(self) -> None:
        self.stop_all()
        patterns = ["..", "node{node}", *(["../node{other}"] if self.layout == "tutorial" else [])]
        for node in self.random.sample(self.used, 3):
            wrong = self.random.choice(patterns).format(node=node, other=self.random.choice(NODES))
            self.start(node, self.places[node] / wrong)
        self.observe()

    def move_a_directory(self) -> None:
        """Start the outdated node with one whose data is gone and with the unused ones. Then put the data back."""
        self.stop_all()
        moved = self.survivor()
        directory = self.places[moved] / f"node{moved}"
        aside = directory.rename(self.cluster.directory / "moved")
        unused = [node for node in NODES if node not in self.used]
        for node in (self.outdated, moved, *unused):
            self.start(node, self.places[node])
        self.observe()
        shutil.rmtree(directory)
        aside.rename(directory)

    def ask_another_node(self) -> None:
        """Ask for advice about the failed node, with the directory of a running one."""
        self.follow(self.run("status", place=self.places[self.survivor()]))
        if self.layout != "unrelated":
            self.wait_for_all()
        self.observe()

    def play(self) -> None:
        for node in [None] if self.layout == "launcher" else self.used:
            self.start(node, self.places[node or 0])
        self.wait_for_all()
        self.write(self.used[0])
        steps = [self.launch_beside_the_data, self.run_nodes_beside_their_data, self.move_a_directory]
        for mistake in [*self.random.sample(steps, len(steps)), self.ask_another_node]:
            self.fail_over()
            print("#", mistake.__name__)
            mistake()
            question = self.random.choice([("status",), ("get", "1"), ("restart", f"node{self.outdated}")])
            self.follow(self.run(*question, place=self.places[self.outdated]))
            self.wait_for_all()


@pytest.mark.parametrize("seed", [*range(3), *(pytest.param(seed, marks=pytest.mark.release) for seed in range(3, 12))])
def test_no_mistake_and_no_advice_loses_a_write(tmp_path: Path, seed: int) -> None:
    operator = Operator(tmp_path, seed)
    try:
        operator.play()
    finally:
        operator.stop_all()
