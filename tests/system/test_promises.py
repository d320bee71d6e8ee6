"""Runs ./test_cluster.sh as a user does, from another directory."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from tempfile import TemporaryDirectory

import psutil
import pytest

from bench.harness.cluster import ROOT, wait_until

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.fixture
def directory() -> Iterator[Path]:
    """Provide the script's temporary directory, and check that the script leaves no process or file behind."""
    with TemporaryDirectory() as name:
        yield Path(name)
        wait_until(
            lambda: (
                not any(
                    one.info["cwd"] == name or any(file.path.startswith(name) for file in one.info["open_files"] or ())
                    for one in psutil.process_iter(["cwd", "open_files"])
                )
            ),
            "all processes have ended",
        )
        assert {path.name for path in Path(name).rglob("*")} <= {f"vaultdb-{os.getuid()}"}  # All clusters share that.


@contextmanager
def script(directory: Path, *options: str) -> Iterator[subprocess.Popen[str]]:
    """Run the script without a C compiler, and with a variable that is meant for another cluster."""
    variables = {
        "TMPDIR": str(directory),
        "PATH": os.path.dirname(sys.executable),
        "VAULTDB_DATA_DIR": f"{directory}/other",
    }
    command = [str(ROOT / "test_cluster.sh"), "--json", *options]
    with subprocess.Popen(
        command, cwd=directory, env=os.environ | variables, stdout=subprocess.PIPE, text=True, process_group=0
    ) as process:
        try:
            yield process
        finally:
            process.terminate()


def succeeds(directory: Path, method: str, path: str) -> bool:
    """Send a request to the nodes that the script has started, until one of them executes it."""
    for config in directory.glob("*/cluster.toml"):
        for node in tomllib.loads(config.read_text(encoding="utf-8")).get("node", ()):
            connection = HTTPConnection(node["host"], node["http_port"], timeout=10)
            with suppress(OSError), closing(connection):
                connection.request(method, path)
                if connection.getresponse().status == 200:
                    return True
    return False


def test_a_correct_cluster_passes_and_rows_without_a_compiler_say_so(directory: Path) -> None:
    with script(directory, "--only", "speed", "quorum") as process:
        *speeds, majority, minority = json.loads(process.communicate()[0])["rows"]
    assert (process.returncode, majority["verdict"], minority["verdict"]) == (0, "met", "met")
    assert {(row["verdict"], "C compiler" in row["result"]) for row in speeds} == {("not measured", True)}


def test_a_cluster_that_loses_a_write_fails(directory: Path) -> None:
    """Planted bug: one of the script's writes disappears from all nodes."""
    with script(directory, "--only", "quorum") as process:
        wait_until(lambda: succeeds(directory, "GET", "/key/counter/7"), "the write is committed")
        wait_until(lambda: succeeds(directory, "DELETE", "/key/counter/7"), "the write is lost")
        rows = json.loads(process.communicate()[0])["rows"]
    (row,) = (row for row in rows if row["verdict"] == "failed")  # Each row verifies the writes.
    assert process.returncode == 1
    assert "lost or executed twice: 1, including counter/7" in row["result"]


def test_ctrl_c_leaves_nothing_behind(directory: Path) -> None:
    with script(directory, "--only", "availability") as process:
        wait_until(lambda: succeeds(directory, "GET", "/key/counter/7"), "the load runs")
        os.killpg(process.pid, signal.SIGINT)
        assert (process.communicate()[0], process.returncode) == ("", 130)
