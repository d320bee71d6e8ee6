"""The compiled build: mypyc compiles the modules that most requests pass through to C.

    python packaging/compiled.py [DIRECTORY]      creates a copy of this checkout with compiled modules

setup.py calls `extensions` for the Debian package, the image and the wheels of `make dist`. Modules are never compiled
in a working checkout, because Python would import them instead of the sources, even after the sources have been edited.

Compiled code trusts the declared types. Data from a log or a socket must therefore be validated before it is assigned
to a typed variable. Compiled code also ignores the `from` of a `raise`, so `__cause__` is not set. It copies
tuples whose length is declared, so they have no identity. It assumes that an attribute which was checked against None
is still set after a call, so check a local variable if the call may clear it.
tests/packaging/test_compiled.py checks for two more traps.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

ROOT = Path(__file__).parent.parent
COMPILED = (
    *("raft", "kv", "btree", "wire", "storage", "consensus"),
    *(f"api/gateway/{name}" for name in ("reads", "writes", "pacing", "stages")),
    *(f"api/gateway/ipc/{name}" for name in ("batcher", "channel", "link")),
    *(f"runtime/{name}" for name in ("histograms", "loop_timer")),
    *(f"api/model/{name}" for name in ("callbacks", "operations")),
    *(f"api/http/{name}" for name in ("fast_path", "handler", "protocol/head", "protocol/responses")),
    "api/http/operations/reads",  # Its sibling for writes has pydantic models, whose annotations mypyc would replace.
    *(f"api/http/server/{name}" for name in ("connection", "connections", "request", "request_cache", "state")),
    *(f"api/resp/{name}" for name in ("connection", "dispatcher", "merging", "parser", "pipeline", "writer")),
    *(f"api/resp/txn/{name}" for name in ("attempt", "buffer", "commits", "optimistic", "pages", "scheduler")),
    "api/resp/txn/steps",
    "api/resp/pubsub/events",  # Only a compiled class can inherit from a compiled class.
    "api/transport/connections",
)
"""The packages and modules that are compiled, relative to vaultdb/."""
SOURCES = (
    "vaultdb/consensus/interfaces.py",  # protocols that tests implement with fakes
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


def modules() -> list[str]:
    """Return the source files that are compiled, relative to the checkout, which must be the current directory."""
    paths = [Path("vaultdb", name) for name in COMPILED]
    found = {str(one) for path in paths for one in (path.rglob("*.py") if path.is_dir() else [f"{path}.py"])}
    return [path for path in sorted(found.difference(SOURCES)) if not path.endswith("__init__.py")]


def extensions() -> list[Any]:
    """Return the extension modules for setuptools. Raise ImportError if mypy is not installed."""
    from mypyc.build import mypycify

    compiled: list[Any] = mypycify(
        ["--ignore-missing-imports", *modules()], opt_level="1", debug_level="0", multi_file=True
    )
    _correct_slices(Path("build", "bytes_ops.c"))
    return compiled


def _correct_slices(runtime: Path) -> None:
    """In mypyc 2.4, a slice of bytes whose start is after its end raises SystemError. It must be empty."""
    code = runtime.read_text(encoding="utf-8")
    correction = "slice_len = endn > startn ? endn - startn : 0;"
    corrected = code.replace("slice_len = endn - startn;", correction)
    if correction not in corrected and not _are_slices_correct():
        raise RuntimeError(f"this version of mypyc slices bytes wrongly, and the correction does not fit {runtime}")
    runtime.write_text(corrected, encoding="utf-8")


def _are_slices_correct() -> bool:
    """Compile and run a slice with mypyc's runtime as it is installed."""
    with tempfile.TemporaryDirectory() as directory:
        source = "def cut(data: bytes, start: int, end: int) -> bytes:\n    return data[start:end]\n"
        Path(directory, "probe.py").write_text(source, encoding="ascii")
        subprocess.run([sys.executable, "-m", "mypyc", "probe.py"], cwd=directory, check=True, capture_output=True)
        command = [sys.executable, "-c", "import probe; assert probe.cut(b'abc', 2, 1) == b''"]
        return subprocess.run(command, cwd=directory, capture_output=True).returncode == 0


def main(directory: Path) -> None:
    """Replace `directory` with a compiled copy of this checkout."""
    shutil.rmtree(directory, ignore_errors=True)
    shutil.copytree(ROOT, directory, ignore=_ignored, symlinks=True)
    (directory / ".venv").symlink_to(ROOT / ".venv")
    commit = subprocess.check_output([sys.executable, "-I", ROOT / "vaultdb" / "cli" / "commit.py"])
    (directory / "vaultdb" / "cli" / "commit.txt").write_bytes(commit)
    command = [sys.executable, "setup.py", "--quiet", "build_ext", "--inplace"]
    done = subprocess.run(command, cwd=directory, env={**os.environ, "VAULTDB_COMPILED": "1"}, capture_output=True)
    if done.returncode:
        sys.exit((done.stdout + done.stderr).decode(errors="replace"))
    shutil.rmtree(directory / "build", ignore_errors=True)
    print(f"{directory}/launcher.py runs the compiled modules")


def _ignored(folder: str, names: list[str]) -> set[str]:
    return LEFT_OUT(folder, names) if Path(folder) == ROOT else {"__pycache__"}.intersection(names)


if __name__ == "__main__":
    main(Path(sys.argv[1]) if len(sys.argv) > 1 else ROOT / "build" / "compiled")
