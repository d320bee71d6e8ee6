"""Tests a rolling upgrade of three nodes from a release to the current program, and the downgrade, under write load.

The procedure is that of docs/operating/upgrading.md. A future release with newer formats is simulated by a copy of the
current program with higher version numbers.
"""

from __future__ import annotations

import atexit
import io
import shutil
import subprocess
import sys
import tarfile
import tempfile
from collections.abc import Iterable
from functools import cache, partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from bench.harness.cluster import ROOT, wait_until
from bench.load import steady
from bench.load.steady import Writer, lost_writes, running
from tests import fork_server
from tests.consensus.programs import NEWER
from tests.patient import PatientNodes
from tests.processes import PATIENCE_S
from tests.released import state
from tests.released.releases import NAMES, RELEASES
from vaultdb.consensus.peers.roster import Roster, render
from vaultdb.errors import ExitCode
from vaultdb.versions import COMMANDS_WITH_TIME, FIRST

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.parametrize("release", RELEASES, ids=NAMES, scope="module"),
]

RATE = 20.0


class Refusal(NamedTuple):
    """Describes how a release exits if the cluster uses formats that it does not know (docs/operating/upgrading.md)."""

    exit_code: ExitCode
    words: str
    reader: str
    """The module in which that release parses a roster."""


FIRST_RELEASE_REFUSAL = Refusal(
    ExitCode.CORRUPT_DATA, "is no roster of a version known here", "vaultdb.consensus.members"
)
LATER_RELEASE_REFUSAL = Refusal(
    ExitCode.CONFIG, "install the release that the other nodes run", "vaultdb.consensus.peers.roster"
)


def refusal_of(release: Path) -> Refusal:
    return FIRST_RELEASE_REFUSAL if release.name == "ac90281" else LATER_RELEASE_REFUSAL


class MixedNodes(PatientNodes):
    """A cluster in which each node can run a different version of the program."""

    def __init__(self, nodes: int, program: Path, **options: Any) -> None:
        super().__init__(nodes, **options)
        self._programs = dict.fromkeys(range(nodes), program)

    def program_of(self, node: int) -> Path:
        return self._programs[node]

    def replace(self, node: int, program: Path) -> None:
        """Stop `node`, restart it with `program`, and wait until it is ready."""
        self.terminate(node)
        self.start_with(node, program)

    def start_with(self, node: int, program: Path) -> None:
        """Start the stopped `node` with `program`, and wait until it is ready."""
        self._programs[node] = program
        self.restart(node)
        wait_until(lambda: self.request(node, "GET", "/health/ready").status == 200, f"node{node} serves")

    def replace_all(self, program: Path) -> None:
        """Replace the program on all nodes, with the leader last. At each step, check that every running node accepts
        writes, even while another is stopped.
        """
        leader = self.leader()
        for node in [*({*self._programs} - {leader}), leader]:
            self.terminate(node)
            self.check_writes({*self._programs} - {node})
            self.start_with(node, program)
            self.check_writes()

    def check_writes(self, nodes: Iterable[int] | None = None) -> None:
        """Check that each node accepts a write, either as the leader or by forwarding it to a leader of any version."""
        for node in range(self.nodes) if nodes is None else nodes:
            wait_until(partial(self._takes_writes, node), f"node{node} takes writes")

    def _takes_writes(self, node: int) -> bool:
        return self.put(node, f"by/{node}", "x").status == 200

    def refusal(self, node: int, program: Path) -> tuple[int, str]:
        """Run `program` on the data of the stopped `node` until it exits. Return its exit status and final output."""
        self._programs[node] = program
        self.run(node)
        return self._processes.pop(node).wait(PATIENCE_S), self.last_output(node)


@cache
def check_out(release: Path) -> Path:
    """Extract the source of the release from this Git repository. Tests share it, so it is imported only once."""
    packed = subprocess.run(["git", "archive", release.name], cwd=ROOT, capture_output=True)
    if packed.returncode != 0:
        pytest.skip(f"no program of the release {release.name}: {packed.stderr.decode().strip()}")
    directory = Path(tempfile.mkdtemp(prefix="vdb"))
    atexit.register(shutil.rmtree, directory, ignore_errors=True)
    with tarfile.open(fileobj=io.BytesIO(packed.stdout)) as tar:
        state.extract(tar, directory)
    fork_server.SOURCES.add(directory)
    return directory


@pytest.fixture(scope="module")
def older(release: Path) -> Path:
    return check_out(release)


@pytest.fixture(scope="module")
def newer(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the directory of the simulated future release."""
    directory = tmp_path_factory.mktemp("newer") / "program"
    for package in ("vaultdb", "monitor", "requirements", "config"):
        shutil.copytree(ROOT / package, directory / package)  # The bytecode stays valid.
    for file in ("launcher.py", "pyproject.toml"):
        shutil.copy(ROOT / file, directory)
    with (directory / "vaultdb" / "versions.py").open("a", encoding="utf-8") as table:
        table.write(f"NEWEST = {NEWER}\n")
    fork_server.SOURCES.add(directory)
    return directory


@pytest.fixture(autouse=True)
def _patient_writer(monkeypatch: pytest.MonkeyPatch) -> None:
    """While one node of three is stopped, a stall of another one delays all writes."""
    monkeypatch.setattr(steady, "_GIVE_UP_MS", 40_000)
    monkeypatch.setattr(steady, "_FINISH_TIMEOUT_S", 2 * PATIENCE_S)


def has_timestamp(cluster: MixedNodes) -> bool:
    """Return whether the last write has a wall-clock timestamp."""
    (change,) = cluster.request(1, "GET", "/history?key=by/1&limit=1").json["changes"]
    return "time" in change


def test_nodes_are_upgraded_one_after_the_other_and_go_back(older: Path) -> None:
    """No write is abandoned or lost, whichever version leads, and all nodes end in the same state."""
    with MixedNodes(3, older) as cluster:
        writer = Writer(cluster, RATE)
        with running(writer):
            cluster.replace_all(ROOT)
            cluster.replace_all(older)
        assert writer.given_up == 0
        assert lost_writes(cluster, writer) == []
        cluster.digests()


def test_the_released_program_does_not_read_a_roster_of_newer_formats(release: Path, older: Path) -> None:
    """Planted bug: the old program keeps running, and rejects commands that the other nodes execute."""
    refusal = refusal_of(release)
    for in_use, is_read in ((FIRST, True), (NEWER, False)):
        program = f"from {refusal.reader} import parse; parse({render(Roster('ab', 1, {}, (), in_use))!r})"
        done = subprocess.run([sys.executable, "-c", program], cwd=older, capture_output=True, text=True)
        assert (done.returncode == 0) == is_read, done.stderr
        assert is_read or refusal.words in done.stderr


def test_newer_formats_are_switched_on_under_writes_and_older_programs_refused(
    release: Path, older: Path, newer: Path
) -> None:
    """Promise: a program that cannot understand the log exits with an error message before it votes or serves
    requests.
    """
    with MixedNodes(3, older) as cluster:
        writer = Writer(cluster, RATE)
        with running(writer):
            cluster.replace(0, newer)
            refused = cluster.request(0, "POST", "/cluster/version")
            assert (refused.status, refused.json["code"]) == (409, "change_refused")
            cluster.replace_all(newer)
            wait_until(
                lambda: cluster.request(1, "GET", "/cluster/version").json.get("obstacles") == [], "all nodes are heard"
            )
            knows_times = state.expected(release)["formats"]["commands"] >= COMMANDS_WITH_TIME
            assert has_timestamp(cluster) == knows_times, "an older program would take such entries for damage"
            assert cluster.request(1, "POST", "/cluster/version").json["in_use"] == NEWER._asdict()
            cluster.check_writes()
            assert has_timestamp(cluster)
            cluster.terminate(2)
            for program, refusal in ((older, refusal_of(release)), (ROOT, LATER_RELEASE_REFUSAL)):
                code, words = cluster.refusal(2, program)
                assert (code, refusal.words in words) == (refusal.exit_code, True), words
            cluster.start_with(2, newer)
            cluster.check_writes()
        assert writer.given_up == 0
        assert lost_writes(cluster, writer) == []
        cluster.digests()
