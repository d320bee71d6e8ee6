"""Scripts call `vaultdb get` and `put` in loops, so these commands must import few modules."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster

pytestmark = [pytest.mark.system, pytest.mark.long]

PROJECT = Path(__file__).parents[2]
PROGRAM = "import sys; sys.path.insert(0, sys.argv.pop(1)); from vaultdb.cli import main; main()"


def loaded(*arguments: str, **variables: str) -> set[str]:
    """Run a Python program, and return the names of all modules that it imports."""
    command = [sys.executable, "-X", "importtime", "-c", *arguments]
    done = subprocess.run(command, env={**os.environ, **variables}, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    lines = [line for line in done.stderr.splitlines() if line.startswith("import time:")]
    return {line.rpartition("|")[2].strip() for line in lines[1:]}


@pytest.mark.parametrize("arguments", [("put", "price", "100.50"), ("get", "price")], ids=["put", "get"])
def test_a_key_command_imports_few_modules(arguments: tuple[str, ...], node: LocalCluster, tmp_path: Path) -> None:
    """Planted bug: every invocation parses the configuration and queries all nodes, and imports the modules for
    that.
    """
    node.put(0, "price", "100")
    budget = 2 * len(loaded("import click, asyncio"))
    line = (PROGRAM, str(PROJECT), *arguments, "--config", str(node.config_path))
    first = loaded(*line, XDG_CACHE_HOME=str(tmp_path))
    assert "pydantic" in first
    again = loaded(*line, XDG_CACHE_HOME=str(tmp_path))
    assert len(again) < budget
    assert again.isdisjoint({"pydantic", "psutil", "rich", "ssl", "asyncio", "vaultdb.config"})


@pytest.mark.parametrize("option", ["--help", "--version"])
def test_the_program_describes_itself_without_importing_subcommands(option: str) -> None:
    found = loaded(PROGRAM, str(PROJECT), option)
    assert {name for name in found if name.startswith("vaultdb.")} <= {
        "vaultdb.cli", "vaultdb.cli.commit", "vaultdb.cli.completion", "vaultdb.cli.console",
        "vaultdb.cli.first_process", "vaultdb.cli.paths", "vaultdb.runtime", "vaultdb.runtime.locations",
        "vaultdb.cli.options", "vaultdb.cli.program", "vaultdb.errors", "vaultdb.supervisor",
        "vaultdb.supervisor.open_files", "vaultdb.runtime.command_line",
    }  # fmt: skip
