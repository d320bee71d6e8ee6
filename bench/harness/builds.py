"""Selects the build of VaultDB from which nodes run: this checkout, its compiled copy, or another commit."""

from __future__ import annotations

import filecmp
import os
import subprocess
import sys
from functools import cache
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
COMPILED = ROOT / "build" / "compiled"
"""The compiled copy of this checkout, which the benchmarks of a cluster's performance measure by default."""
PROGRAM = Path(os.environ.get("BENCH_PROGRAM") or ROOT).resolve()
"""The source tree from which nodes run by default. It is this checkout, unless the environment variable BENCH_PROGRAM
names another, as `python -m bench` does for the compiled copy.
"""
_COPIED = ("vaultdb/**/*.py", "vaultdb/**/*.lua", "monitor/**/*.py", "launcher.py", "packaging/compiled.py")


def is_compiled(program: Path) -> bool:
    return any(program.glob("vaultdb/raft/*.so"))


def is_outdated(copy: Path, original: Path = ROOT) -> bool:
    """Return whether a compiled copy is missing or unfinished, or was made from other sources than `original` has."""
    names = {path.relative_to(tree) for tree in (copy, original) for pattern in _COPIED for path in tree.glob(pattern)}
    same, _, _ = filecmp.cmpfiles(copy, original, list(map(str, names)), shallow=False)
    return not is_compiled(copy) or (copy / "build").exists() or len(same) < len(names)


@cache
def prepared(program: Path) -> Path:
    """Return `program`. If it is the compiled copy of this checkout, first bring it up to date."""
    if program == COMPILED and is_outdated(program):
        print(f"Compiling {program} takes some minutes. BENCH_PROGRAM=. measures the sources instead.", file=sys.stderr)
        subprocess.run([sys.executable, ROOT / "packaging/compiled.py", program], check=True, stdout=sys.stderr)
    return program


def checkout(commit: str, directory: Path) -> Path:
    """Extract a commit of this repository into a new directory, and return the directory.

    Raises CalledProcessError if the repository does not have the commit.
    """
    archive = subprocess.run(["git", "archive", commit], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout
    directory.mkdir()
    subprocess.run(["tar", "-x", "-C", directory], input=archive, check=True)
    return directory
