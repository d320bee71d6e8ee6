"""The commands on a Python that was built without some optional modules."""

from __future__ import annotations

import subprocess
import sys

import pytest

pytestmark = pytest.mark.long

_LOAD_EVERYTHING = """
from vaultdb.cli import cli, options
for name in cli.list_commands(None):
    cli.get_command(None, name)
parts = options.preload_parts()
print("loaded")
parts.monitor(None, None)
"""


def run_without(modules: str, program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    hide = f"import sys\nfor name in {modules.split()}: sys.modules.pop(name[1:], None); sys.modules[name] = None\n"
    return subprocess.run([sys.executable, "-c", hide + program, *arguments], capture_output=True, text=True)


def test_commands_and_nodes_load_without_the_modules_that_they_do_not_need() -> None:
    done = run_without("_lzma _bz2 _zstd _sqlite3 _curses _uuid _dbm _gdbm _tkinter readline", _LOAD_EVERYTHING)
    assert done.stdout == "loaded\n", done.stderr
    assert "ConfigInvalid: the monitor cannot run" in done.stderr
    assert "without the module _sqlite3" in done.stderr


@pytest.mark.parametrize("module", ["_ctypes", "_ssl", "zlib"])
def test_a_required_module_is_named(module: str) -> None:
    done = run_without(module, "from vaultdb.cli import main; main()", "backup", "--help")
    assert done.returncode == 1
    assert done.stderr == f"Error: {sys.executable} was built without the module {module}; use a Python that has it\n"
