"""The compiled build: mypyc compiles the modules on the write path to C, which saves a fifth of a write's CPU time.

    python packaging/compiled.py [DIRECTORY]      creates a copy of this checkout with compiled modules

setup.py calls `extensions` for the wheels that `make dist` builds. Modules are never compiled in a working checkout,
because Python would import them instead of the sources, even after the sources have been edited.

Compiled code trusts the declared types. Data from a log or a socket must therefore be validated before it is assigned
to a typed variable. Compiled code also ignores the `from` of a `raise`, so `__cause__` is not set.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parent.parent
COMPILED = ("raft", "kv", "wire", "storage", "consensus")
SOURCES = (
    "vaultdb/consensus/interfaces.py",  # protocols that tests implement with fakes
    "vaultdb/raft/protocol.py",
    "vaultdb/wire/ipc.py",  # mypyc cannot compile msgspec's Structs
    "vaultdb/raft/messages.py",
    "vaultdb/raft/state.py",
    "vaultdb/consensus/peers/format.py",
    "vaultdb/wire/history.py",
    "vaultdb/storage/apply/entries.py",
    "vaultdb/kv/commands.py",  # checks types that mypyc would assume: it would add True as 1
)
"""The modules that are not compiled."""
LEFT_OUT = shutil.ignore_patterns(".*", "build", "dist", "data*", "__pycache__", "*.egg-info")
"""The files at the top level of a checkout that are not copied."""


def extensions() -> list[Any]:
    """Return the extension modules for setuptools. Raise ImportError if mypy is not installed."""
    from mypyc.build import mypycify

    found = {str(path) for folder in COMPILED for path in Path("vaultdb", folder).rglob("*.py")}
    modules = [path for path in sorted(found.difference(SOURCES)) if not path.endswith("__init__.py")]
    compiled: list[Any] = mypycify(
        ["--ignore-missing-imports", *modules], opt_level="1", debug_level="0", multi_file=True
    )
    return compiled


def main(directory: Path) -> None:
    """Replace `directory` with a compiled copy of this checkout."""
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(ROOT, directory, ignore=_ignored, symlinks=True)
    (directory / ".venv").symlink_to(ROOT / ".venv")
    commit = subprocess.check_output([sys.executable, "-I", ROOT / "vaultdb" / "cli" / "commit.py"])
    (directory / "vaultdb" / "cli" / "commit.txt").write_bytes(commit)
    command = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace", f"--parallel={os.cpu_count() or 1}"]
    done = subprocess.run(command, cwd=directory, env={**os.environ, "VAULTDB_COMPILED": "1"}, capture_output=True)
    if done.returncode:
        sys.exit((done.stdout + done.stderr).decode(errors="replace"))
    shutil.rmtree(directory / "build", ignore_errors=True)
    print(f"{directory}/launcher.py runs the compiled modules")


def _ignored(folder: str, names: list[str]) -> set[str]:
    return LEFT_OUT(folder, names) if Path(folder) == ROOT else {"__pycache__"}.intersection(names)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT / "build" / "compiled")
