"""Runs typical programs for popular Redis-based libraries. Each must print the same with VaultDB as with redis-server.

`make test-release` installs the libraries in a separate environment. The output must not depend on timing, so keys and
locks last for an hour, and the libraries' timeouts are switched off.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster
from tests.api.resp.redis_server import PROGRAM, redis_server
from tests.api.resp.test_redis_py import RARE_ELECTIONS
from tests.patient import PatientCluster

PYTHON = Path(sys.prefix) / "libraries" / "bin" / "python"
PROGRAMS = sorted((Path(__file__).parent / "libraries").glob("*.py"))
RUNNER = Path(__file__).with_name("without_timeouts.py")
PATIENCE_S = 300

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(PROGRAM is None, reason="needs Debian's redis-tools"),
    pytest.mark.skipif(not PYTHON.exists(), reason="`make test-release` installs the libraries"),
]


@pytest.fixture(scope="module")
def redis_port() -> Iterator[int]:
    with redis_server() as port:
        yield port


@pytest.fixture(scope="module")
def cluster() -> Iterator[LocalCluster]:
    with PatientCluster(3, settings=RARE_ELECTIONS) as running:
        yield running


def output(program: Path, port: int) -> str:
    command = [PYTHON, "-P", RUNNER, program, str(port)]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 0, done.stderr
    assert done.stdout
    return done.stdout


@pytest.mark.parametrize("program", PROGRAMS, ids=lambda program: program.stem)
def test_a_library_works_as_with_redis(cluster: LocalCluster, redis_port: int, program: Path) -> None:
    follower = (cluster.leader() + 1) % cluster.nodes
    assert output(program, cluster.ports(follower)["native"]) == output(program, redis_port)
