"""Importing the client in a Python that lacks its dependencies."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

PROJECT = Path(__file__).parents[2]


def test_an_import_without_the_dependencies_says_where_they_are() -> None:
    """Planted bug: Python's own error is raised. It names a package that the program never imported, and suggests no
    fix.
    """
    program = "import sys; sys.modules['httptools'] = None; from vaultdb import Client"
    done = subprocess.run([sys.executable, "-c", program], cwd=PROJECT, capture_output=True, text=True)
    *_, last = done.stderr.splitlines()
    assert last.startswith(
        "ModuleNotFoundError: the VaultDB client needs the package httptools, which is not installed for "
    )
    assert ".venv/bin/python" in last


def test_tab_completion_finds_lazily_loaded_names() -> None:
    """Catches: dir(vaultdb) did not list Client, which is imported lazily."""
    program = "import vaultdb, vaultdb.client; print(*dir(vaultdb), *dir(vaultdb.client))"
    done = subprocess.run([sys.executable, "-c", program], cwd=PROJECT, capture_output=True, text=True, check=True)
    assert {"Client", "AsyncClient", "__version__", "JSON", "Key", "Lock"} <= set(done.stdout.split())
