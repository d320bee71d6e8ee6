"""Spin explores every state of the model of read leases, and finds each bug that is planted in it."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

MODEL = Path(__file__).with_name("read_leases.pml")
BUGS = dict(re.findall(r"^#define ([A-Z_]+) (\d+)$", MODEL.read_text().partition("#ifndef")[0], re.MULTILINE))

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(not (shutil.which("spin") and shutil.which("cc")), reason="needs Debian's spin and gcc"),
]


def check(directory: Path, bug: str, optimization: str) -> str:
    shutil.copy(MODEL, directory)
    for command in (["spin", f"-DBUG={bug}", "-a", MODEL.name], ["cc", optimization, "-DSAFETY", "-o", "pan", "pan.c"]):
        subprocess.run(command, cwd=directory, check=True, capture_output=True)
    return subprocess.run(["./pan", "-w26"], cwd=directory, check=True, capture_output=True, text=True).stdout


@pytest.mark.timeout(900)
def test_no_read_by_a_lease_is_stale(tmp_path: Path) -> None:
    report = check(tmp_path, "0", "-O1")
    assert "errors: 0" in report, report
    assert not re.search("max search depth too small|Search not completed", report), report
    assert int(re.search(r"(\d+) states, stored", report)[1]) > 100_000, report


@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(tmp_path: Path, name: str) -> None:
    assert "assertion violated" in check(tmp_path, BUGS[name], "-O0")
