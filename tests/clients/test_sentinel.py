"""The programs of docs/developing/sentinel.md keep working through the loss of any node of a secure cluster.

Each program books one share after another, repeats a booking that fails, and prints each position with the node that it
uses. `make test-long` installs the clients for Node.js.
"""

from __future__ import annotations

import contextlib
import json
import os
import re
import subprocess
import sys
from collections.abc import Callable, Iterator
from itertools import count
from pathlib import Path

import pytest
import redis

from bench.harness.cluster import wait_until
from bench.harness.nodes import StandaloneCluster
from tests.clients.test_typescript import MODULES
from tests.documentation.pages import blocks
from tests.processes import PATIENCE_S

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(not (MODULES / "ioredis").exists(), reason="`make test-long` installs ioredis, if there is npm"),
]

NODES = range(3)
PYTHON_LOOP = """
import sys, time

fill = 1
while True:
    try:
        print(book(f"py-{fill}", "py", 1), client.info("server")["vaultdb_node"], flush=True)
        fill += 1
    except Exception as error:
        print(repr(error), file=sys.stderr)
    time.sleep(0.2)
"""
JAVASCRIPT_LOOP = """
for (let fill = 1; ; await new Promise((resolve) => setTimeout(resolve, 200))) {
  try {
    const position = await book(`${process.argv[2]}-${fill}`, process.argv[2], 1);
    console.log(`${position} ${/vaultdb_node:(\\w+)/.exec(await client.info("server"))[1]}`);
    fill++;
  } catch (error) {
    console.error(`${error}`);
  }
}
"""


class Program:
    """A running example program from the documentation."""

    def __init__(self, name: str, source: str, directory: Path, token: str) -> None:
        self.name = name
        is_python = name == "redis-py"
        path = directory / (f"{name}.py" if is_python else f"{name}.mjs")
        path.write_text(source + (PYTHON_LOOP if is_python else JAVASCRIPT_LOOP), encoding="utf-8")
        self._output, self._errors = path.with_suffix(".out"), path.with_suffix(".err")
        with self._output.open("wb") as output, self._errors.open("wb") as errors:
            self.process = subprocess.Popen(
                [sys.executable if is_python else "node", str(path), name],
                cwd=directory, env=os.environ | {"VAULTDB_TOKEN": token}, stdout=output, stderr=errors,
            )  # fmt: skip

    def _lines(self) -> list[list[str]]:
        assert self.process.poll() is None, self._errors.read_text(encoding="utf-8")
        return [line.split() for line in self._output.read_text(encoding="utf-8").split("\n")[:-1]]

    def book_more(self) -> int:
        """Wait for a booking that began after this call, and return the node that the program then uses."""
        before = len(self._lines())
        try:
            wait_until(lambda: len(self._lines()) >= before + 2, f"{self.name} books", poll_ms=100)
        except TimeoutError as error:
            pytest.fail(f"{error}\n{self._errors.read_text(encoding='utf-8')[-3_000:]}")
        positions, nodes = zip(*self._lines(), strict=True)
        assert [*map(int, positions)] == [*range(1, len(positions) + 1)], f"{self.name} booked each fill once"
        return int(nodes[-1].removeprefix("node"))


@pytest.fixture(scope="module")
def cluster() -> Iterator[StandaloneCluster]:
    with StandaloneCluster(len(NODES), is_relayed=True, is_secure=True) as running:
        yield running


@pytest.fixture(scope="module")
def token(cluster: StandaloneCluster) -> str:
    """A token that has access only to the keys under "position/"."""
    numbers, found = count(), {}

    def is_created() -> bool:
        body = {"name": f"desk{next(numbers)}", "read": ["position/"], "write": ["position/"]}
        found.update(cluster.request(0, "POST", "/auth/tokens", json.dumps(body).encode()).json)
        return "token" in found

    wait_until(is_created, "a token is created")
    return found["token"]


@pytest.fixture(scope="module")
def programs(cluster: StandaloneCluster, token: str) -> Iterator[list[Program]]:
    (cluster.directory / "node_modules").symlink_to(MODULES)
    sources = [block.text for block in blocks("docs/developing/sentinel.md") if block.language != "sh"]
    with contextlib.ExitStack() as stack:
        started = []
        for name, source in zip(("redis-py", "ioredis", "node-redis"), sources, strict=True):
            here = re.sub(r"\b1300(\d)\b", lambda port: str(cluster.ports(int(port[1]))["native"]), source)
            started.append(Program(name, here, cluster.directory, token))
            stack.callback(started[-1].process.wait)
            stack.callback(started[-1].process.kill)
        yield started


def wait_until_ready(cluster: StandaloneCluster) -> None:
    wait_until(
        lambda: all(cluster.request(node, "GET", "/health/ready").status == 200 for node in NODES),
        "all nodes are ready",
        poll_ms=200,
    )


@contextlib.contextmanager
def killed(cluster: StandaloneCluster, node: int) -> Iterator[None]:
    cluster.kill(node)
    try:
        yield
    finally:
        cluster.restart(node)


@contextlib.contextmanager
def cut_off(cluster: StandaloneCluster, node: int) -> Iterator[None]:
    """Cut the node off from the other nodes, but not from its clients."""
    cluster.partitions.cut(*cluster.partitions.around(node))
    try:
        yield
    finally:
        cluster.partitions.heal()


Fault = Callable[[StandaloneCluster, int], contextlib.AbstractContextManager[None]]


def survive(cluster: StandaloneCluster, programs: list[Program], fault: Fault, node: int) -> None:
    wait_until_ready(cluster)
    with fault(cluster, node):
        for program in programs:
            program.book_more()


def test_the_clients_survive_the_death_of_each_node(cluster: StandaloneCluster, programs: list[Program]) -> None:
    for program in programs:
        program.book_more()
    for node in NODES:
        survive(cluster, programs, killed, node)


@pytest.mark.parametrize("fault", [StandaloneCluster.paused, cut_off], ids=["frozen", "cut off"])
def test_the_clients_leave_a_node_that_keeps_their_connections_open(
    cluster: StandaloneCluster, programs: list[Program], fault: Fault
) -> None:
    unaffected = programs
    while unaffected:
        used = [program.book_more() for program in unaffected]
        survive(cluster, programs, fault, used[0])
        unaffected = [program for program, node in zip(unaffected, used, strict=True) if node != used[0]]


def test_a_removed_member_is_not_listed_and_loses_its_clients(
    cluster: StandaloneCluster, programs: list[Program], token: str
) -> None:
    """This test comes last, because it leaves two members."""
    wait_until_ready(cluster)
    removed = programs[-1].book_more()
    ports = [cluster.ports(node)["native"] for node in (removed, (removed + 1) % len(NODES))]
    secure = {"ssl": True, "ssl_ca_certs": cluster.cacert, "password": token, "socket_timeout": PATIENCE_S}
    with redis.Redis("127.0.0.1", ports[1], **secure) as sentinel:

        def others() -> dict[int, bool] | None:
            with contextlib.suppress(redis.RedisError):
                return {one["port"]: one["is_sdown"] for one in sentinel.sentinel_sentinels("local")}
            return None

        def is_removed() -> bool:
            cluster.request((removed + 1) % len(NODES), "DELETE", f"/cluster/members/{removed}")
            return ports[0] not in (others() or ports)

        wait_until(lambda: (others() or {}).get(ports[0]) is False, "the sentinel is connected to the member")
        wait_until(is_removed, "the member is no longer listed", poll_ms=200)
    for program in programs:
        program.book_more()
