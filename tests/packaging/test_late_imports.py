"""A running node must not load modules from disk, because an upgrade may have replaced them."""

from __future__ import annotations

import subprocess
import sys
from typing import IO

import pytest

from tests.patient import PatientNodes

pytestmark = pytest.mark.system

_LOG_IMPORTS = """
import os, sys
class Telling:
    def find_spec(self, name, path=None, target=None):
        os.write(2, f"looked for {name}\\n".encode())
sys.meta_path.insert(0, Telling())
from vaultdb.cli import main
main()
"""


class ImportLoggingNode(PatientNodes):
    """Runs nodes that log every module that they import."""

    def _spawn(self, node: int, command: list[str], output: IO[bytes]) -> subprocess.Popen[bytes]:
        _, _launcher, *arguments = command
        return super()._spawn(node, [sys.executable, "-c", _LOG_IMPORTS, *arguments], output)


@pytest.mark.long
def test_processes_load_no_package_after_their_fork() -> None:
    """Planted bug: a package is imported only when a process starts to serve. A process that restarts after an upgrade
    would then load the new release's version, or fail to find it.
    """
    with ImportLoggingNode(1) as cluster:
        assert cluster.put(0, "price", "100.50").status == 200
        assert cluster.get(0, "price") == "100.50"
        assert cluster.request(0, "GET", "/no/such/route").status == 404
        result = (cluster.directory / "node0.err").read_text(encoding="utf-8")
    before, starts, after = result.partition('"node starting"')
    assert "looked for httptools\n" in before
    assert starts
    late = {line.split()[-1] for line in after.splitlines() if line.startswith("looked for ")}
    assert {name for name in late if name.partition(".")[0] not in sys.stdlib_module_names} == set()
