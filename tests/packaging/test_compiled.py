"""The tests pass on the compiled build (packaging/compiled.py), except for those that patch the compiled modules."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
import sysconfig
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

HEADER = Path(sysconfig.get_path("include"), "Python.h")
pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.timeout(7200),  # it can take half an hour on a busy machine
    pytest.mark.skipif(shutil.which("cc") is None or not HEADER.exists(), reason="needs gcc and Python's headers"),
]

PROJECT = Path(__file__).parents[2]
SUITES = [
    ["tests/wire", "tests/consensus", "tests/system/test_five_nodes.py"],
    ["tests/raft", "tests/kv", "tests/storage"],
]
"""The tests of the compiled modules and of a whole cluster. The lists run in parallel, so only the first may use
ports.
"""


def test_the_suite_passes_with_compiled_modules(tmp_path: Path) -> None:
    """The C code is built without optimization, which would take most of the time and test only the C compiler."""
    copy, compiler = tmp_path / "compiled", tmp_path / "cc"
    compiler.write_text('#!/bin/sh\nexec cc "$@" -O0\n')
    compiler.chmod(0o755)
    build = [sys.executable, str(PROJECT / "packaging" / "compiled.py"), str(copy)]
    subprocess.run(build, env={**os.environ, "CC": str(compiler)}, check=True)
    version = subprocess.check_output([sys.executable, "launcher.py", "--version"], cwd=copy, text=True)
    assert re.search(r" \(([0-9a-f]{7,}(-dirty)?, )?compiled\)$", version)

    def run_tests(paths: list[str]) -> None:
        selection = "(not long or repetition) and not sources"
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-m", selection]
        done = subprocess.run([*command, *paths], cwd=copy, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout[-8_000:]

    with ThreadPoolExecutor(len(SUITES)) as pool:
        list(pool.map(run_tests, SUITES))
