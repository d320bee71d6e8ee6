"""The client, the data commands and `vaultdb.testing` use nothing that only Linux has. macos/ simulates its absence."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.packaging.environments import PROJECT, run
from tests.packaging.main_job import CLIENT, use_data_commands
from tests.patient import PatientCluster

pytestmark = pytest.mark.system

MACOS = f"{Path(__file__).parent / 'macos'}{os.pathsep}{PROJECT}"
VAULTDB = ("-m", "vaultdb.cli")

_TESTING = """
import os, pytest
from vaultdb import Client
from vaultdb.errors import Unavailable
from vaultdb.testing import RealNode

def test_the_simulation_is_in_effect():
    assert not hasattr(os, "eventfd")
    with pytest.raises(FileNotFoundError):
        open("/proc/self/stat")

def test_a_node_in_memory(vault, vault_node):
    vault.put("a", b"1", ttl_s=5)
    assert vault.get("a") == b"1"
    vault_node.advance(6)
    assert vault.get("a") is None

def test_a_real_node():
    with pytest.raises(Unavailable, match="needs Linux"):
        RealNode()
"""


@pytest.mark.long
def test_the_tools_for_tests_work(tmp_path: Path) -> None:
    (tmp_path / "test_desk.py").write_text(_TESTING)
    command = (sys.executable, "-m", "pytest", "-p", "vaultdb.testing.plugin")
    assert "3 passed" in run(*command, cwd=tmp_path, PYTHONPATH=MACOS, PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    program = (
        f"from vaultdb.testing import MemoryNode\nwith MemoryNode() as node: address = node.address; exec({CLIENT!r})"
    )
    run(sys.executable, "-c", program, cwd=tmp_path, PYTHONPATH=MACOS)


@pytest.mark.long
@pytest.mark.ci
def test_every_command_can_be_loaded(tmp_path: Path) -> None:
    """Shell completion loads all commands."""
    program = "from vaultdb.cli import cli\nfor name in cli.list_commands(None): cli.get_command(None, name)"
    run(sys.executable, "-c", program, cwd=tmp_path, PYTHONPATH=MACOS)


@pytest.mark.long
def test_the_client_and_the_commands_work_with_a_cluster(tmp_path: Path) -> None:
    with PatientCluster(1) as cluster:
        address = f"{cluster.host}:{cluster.base_port}"
        variables = {"PYTHONPATH": MACOS, "XDG_CACHE_HOME": str(tmp_path / "cache")}

        def vaultdb(*arguments: str) -> str:
            return run(sys.executable, *VAULTDB, *arguments, "--config", cluster.config_path, cwd=tmp_path, **variables)

        run(sys.executable, "-c", f"address = {address!r}\n{CLIENT}", cwd=tmp_path, **variables)
        use_data_commands(vaultdb, tmp_path)


@pytest.mark.parametrize(
    "arguments",
    [VAULTDB, (*VAULTDB, "start"), (*VAULTDB, "node", "--id", "0"), (str(PROJECT / "launcher.py"),)],
    ids=["no command", "start", "node", "launcher.py"],
)
def test_running_a_node_is_refused_with_a_one_line_error(arguments: tuple[str, ...], tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": MACOS}
    done = subprocess.run([sys.executable, *arguments], cwd=tmp_path, env=environment, capture_output=True, text=True)
    (message,) = done.stderr.splitlines()
    assert "needs Linux" in message
    assert (done.returncode, done.stdout, list(tmp_path.iterdir())) == (1, "", [])
