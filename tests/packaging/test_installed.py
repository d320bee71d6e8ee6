"""Tests of the package as a user gets it: built, installed in a fresh virtual environment, and run in an empty
folder.
"""

from __future__ import annotations

import itertools
import re
import sys
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.cluster.conftest import PROJECT, free_ports
from tests.documentation.pages import printed, programs
from tests.packaging.environments import Environment, copy_of_source, repository_of, run
from tests.processes import PATIENCE_S

pytestmark = [pytest.mark.system, pytest.mark.long, pytest.mark.timeout(600)]

PATIENT = {"VAULTDB_API__LEADER_WAIT_MS": "15000", "VAULTDB_API__REQUEST_TIMEOUT_MS": "30000"}
"""urllib does not retry, so the nodes wait for the end of an election instead of refusing a request."""


def with_free_ports(packages: Path) -> list[int]:
    """Give the installed configuration free ports, so that it does not collide with a cluster on this machine. Return
    the nodes' HTTP ports, followed by the monitor's port.
    """
    path = packages / "vaultdb" / "configurations" / "local.toml"
    assert path.read_bytes() == (PROJECT / "config" / "local.toml").read_bytes()
    fresh = itertools.count(free_ports(16)[0])
    text = re.sub(r"(?m)^(\w*port) = \d+", lambda found: f"{found[1]} = {next(fresh)}", path.read_text())
    path.write_text(text)
    monitor, *http = [int(port) for port in re.findall(r"^(?:http_)?port = (\d+)", text, re.MULTILINE)]
    return [*http, monitor]


@pytest.fixture(params=["wheel", "git"])
def installed(request: pytest.FixtureRequest, tmp_path: Path) -> Environment:
    """An environment with the package installed from a wheel or from a Git URL."""
    environment = Environment(tmp_path / "fresh")
    source = copy_of_source(tmp_path / "source")
    url = repository_of(source)
    if request.param == "wheel":
        run(source / "packaging" / "build_dist.sh", tmp_path, cwd=tmp_path, PYTHON=sys.executable)
        environment.install(next(tmp_path.glob("vaultdb-*.whl")))
    else:
        environment.install(url)
    return environment


@pytest.fixture
def vaultdb(installed: Environment, tmp_path: Path) -> Iterator[Callable[..., str]]:
    """Runs the installed command in an empty folder, as a user whose home directory is `tmp_path`."""
    (tmp_path / "empty").mkdir()

    def call(*arguments: str) -> str:
        return run(installed.programs / "vaultdb", *arguments, cwd=tmp_path / "empty", HOME=str(tmp_path), **PATIENT)

    yield call
    call("stop")


def get(url: str) -> str:
    request = urllib.request.Request(url, headers={"Accept": "text/html, application/octet-stream"})
    with urllib.request.urlopen(request, timeout=PATIENCE_S) as answer:
        text: str = answer.read().decode()
    return text


def test_an_installed_package_works_end_to_end(
    vaultdb: Callable[..., str], installed: Environment, tmp_path: Path
) -> None:
    """Promise: `vaultdb start` works without a checkout or a configuration. A write on one node can be read on another,
    the monitor serves its page, and the README's program prints what the README shows.

    Planted bugs: the package lacks its configuration, or the files of the monitor's page.
    """
    for name in ("vaultdb", "monitor"):
        for path in (PROJECT / name).rglob("*"):
            if path.is_file() and "__pycache__" not in path.parts:
                assert (installed.packages / path.relative_to(PROJECT)).exists(), path.name
    assert re.search(r" \([0-9a-f]{7,}\)$", vaultdb("--version")), "the version does not name its commit"
    *http, monitor = with_free_ports(installed.packages)
    data = tmp_path / ".local" / "share" / "vaultdb"
    assert f"The data is stored in {data}." in vaultdb("start", "--detach")
    request = urllib.request.Request(f"http://127.0.0.1:{http[0]}/key/price", data=b"100.50", method="PUT")
    urllib.request.urlopen(request, timeout=PATIENCE_S).close()
    assert get(f"http://127.0.0.1:{http[4]}/key/price") == "100.50"
    (program,) = programs("README.md")
    nodes = ",".join(f"127.0.0.1:{port}" for port in http)
    assert installed.run("python", "-c", program.text, VAULTDB_NODES=nodes).splitlines() == printed(program)
    assert "<title>VaultDB monitor</title>" in get(f"http://127.0.0.1:{monitor}/")
    assert "The cluster is available" in vaultdb("status", "--wait")
    assert vaultdb("stop") == "The cluster is stopped.\n"
    assert sorted(path.name for path in data.glob("node?")) == [f"node{i}" for i in range(5)]
    assert not list((tmp_path / "empty").iterdir())
