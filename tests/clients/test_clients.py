"""Common HTTP clients on a real node. Each has a program in this directory that performs the same operations."""

from __future__ import annotations

import importlib.util
import json
import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple
from urllib.parse import quote

import pytest

from bench.harness.cluster import LocalCluster
from tests.processes import PATIENCE_S

pytestmark = pytest.mark.system

HERE = Path(__file__).parent
KEY = "a/café +1&?;=#%41"
PLAIN_KEY = "a/café 1"
"""A key whose only special characters are those that wget and HTTPie percent-encode by themselves."""
PATH = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"


class Client(NamedTuple):
    needs: str
    """The name of a required program on the PATH, or of a required Python module."""
    install: str
    command: tuple[str, ...]
    key: str = KEY


def python(module: str) -> Client:
    return Client(module, f"pip install {module}", (sys.executable, f"with_{module}.py"))


CLIENTS = {
    "curl": Client("curl", "apt install curl", ("sh", "curl.sh"), quote(KEY)),
    "wget": Client("wget", "apt install wget", ("sh", "wget.sh"), PLAIN_KEY),
    "httpie": Client("httpie", "apt install httpie", ("sh", "httpie.sh"), PLAIN_KEY),
    "requests": python("requests"),
    "httpx": python("httpx"),
    "aiohttp": python("aiohttp"),
    "node": Client("node", "apt install nodejs", ("node", "fetch.mjs")),
    "java": Client("javac", "apt install default-jdk-headless", ("java", "-XX:TieredStopAtLevel=1", "Client.java")),
    "go": Client("go", "apt install golang-go", ("go", "run", "client.go")),
}


@pytest.mark.repeats("name")
@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=pytest.mark.long if "apt" in CLIENTS[name].install else ()) for name in CLIENTS]
)
def test_a_client_puts_gets_compares_scans_deletes_and_watches(node: LocalCluster, name: str) -> None:
    """Promise: common HTTP clients work without special settings, however they offer HTTP/2, send chunked bodies, wait
    for `100 Continue`, or encode paths.
    """
    client = CLIENTS[name]
    if shutil.which(client.needs, path=PATH) is None and importlib.util.find_spec(client.needs) is None:
        pytest.skip(f"NO {client.needs.upper()}, it is NOT tested as a client: {client.install}")
    done = subprocess.run(
        [*client.command, f"http://127.0.0.1:{node.base_port}", client.key],
        cwd=HERE,
        env={**os.environ, "PATH": PATH, "LC_ALL": "C.UTF-8"},
        capture_output=True,
        timeout=4 * PATIENCE_S,  # Go may have to compile its standard library first
    )
    assert done.returncode == 0, (done.stdout, done.stderr)
    put, fetched, refused, changed, *scanned, deleted, begin, first, second, last = done.stdout.decode().splitlines()
    key = PLAIN_KEY if client.key == PLAIN_KEY else KEY
    revision = json.loads(put)["revision"]
    assert json.loads(fetched) == {key: "100.50 €"}
    assert json.loads(refused)["status"] == 412
    assert json.loads(changed) == {"revision": revision + 1}
    assert [json.loads(line) for line in scanned] == [
        {"revision": revision + 1},
        {"key": key, "value": "101", "revision": revision + 1},
        {"count": 1, "more": False, "cursor": None},
    ]
    assert json.loads(deleted) == {"revision": revision + 2, "deleted": 1}
    assert [begin, first, second, last] == [f"id: {revision + step}" for step in (-1, 0, 1, 2)]
