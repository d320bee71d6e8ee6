"""The compiled build: mypyc makes C of the modules that a write runs through, which saves a fifth of its CPU time.

    python packaging/compiled.py [DIRECTORY]      a copy of this checkout with compiled modules

setup.py calls `extensions` for the wheels that `make dist` builds. Nothing is ever compiled beside the sources that
somebody works on: Python would import it in their place, also after they were changed.

Compiled code trusts the types that are declared. What comes from a log or a socket must therefore be checked before it
is given a type.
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
    "vaultdb/consensus/interfaces.py",  # protocols, of which tests make doubles
    "vaultdb/raft/protocol.py",
    "vaultdb/kv/commands.py",  # checks types that mypyc would take for given: it adds True as 1
)
"""These stay as they are."""
LEFT_OUT = shutil.ignore_patterns(".*", "build", "dist", "data*", "__pycache__", "*.egg-info")
"""At the top of a checkout."""


def extensions() -> list[Any]:
    """For setuptools. Raises ImportError without mypy."""
    from mypyc.build import mypycify

    found = {str(path) for folder in COMPILED for path in Path("vaultdb", folder).rglob("*.py")}
    modules = [path for path in sorted(found.difference(SOURCES)) if not path.endswith("__init__.py")]
    made: list[Any] = mypycify(["--ignore-missing-imports", *modules], opt_level="1", debug_level="0", multi_file=True)
    return made


def main(directory: Path) -> None:
    """`directory` is replaced."""
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(ROOT, directory, ignore=_left_out, symlinks=True)
    (directory / ".venv").symlink_to(ROOT / ".venv")
    told = subprocess.check_output([sys.executable, "-I", ROOT / "vaultdb" / "cli" / "commit.py"])
    (directory / "vaultdb" / "cli" / "commit.txt").write_bytes(told)
    command = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace", f"--parallel={os.cpu_count() or 1}"]
    done = subprocess.run(command, cwd=directory, env={**os.environ, "VAULTDB_COMPILED": "1"}, capture_output=True)
    if done.returncode:
        sys.exit((done.stdout + done.stderr).decode(errors="replace"))
    shutil.rmtree(directory / "build", ignore_errors=True)
    print(f"{directory}/launcher.py runs the compiled modules")


def _left_out(folder: str, names: list[str]) -> set[str]:
    return LEFT_OUT(folder, names) if Path(folder) == ROOT else {"__pycache__"}.intersection(names)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT / "build" / "compiled")
