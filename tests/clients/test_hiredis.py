"""A C program that uses the Redis protocol through Debian's hiredis library."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import pytest

from bench.harness.cluster import LocalCluster

pytestmark = pytest.mark.system

SOURCE = Path(__file__).parent / "orders.c"
HEADER = Path("/usr/include/hiredis/hiredis.h")


@pytest.mark.long
@pytest.mark.skipif(shutil.which("cc") is None or not HEADER.exists(), reason="needs gcc and Debian's libhiredis-dev")
def test_a_program_in_c(node: LocalCluster, tmp_path: Path) -> None:
    program = tmp_path / "orders"
    subprocess.run(["cc", "-Wall", "-Werror", SOURCE, "-o", program, "-lhiredis"], check=True)
    done = subprocess.run(
        [program, str(node.ports(0)["native"])], capture_output=True, text=True, timeout=100, check=True
    )
    *lines, refusal = done.stdout.splitlines()
    revision = int(re.fullmatch(r"\d+", lines[13])[0])  # type: ignore[index]
    assert lines == [
        "OK",
        "OK",
        "1",
        *("100", "100", "200", "200", "300", "300"),
        *("OK", "QUEUED", "QUEUED", "[1 [side buy]]"),
        f"{revision}",
        f"[{revision} 101 {revision} nil 0]",
        *[f"[{revision + 1} 0]"] * 2,
    ]
    message = f'ERR the condition does not hold: the key "price" has revision {revision}'
    fields = f'{{"code":"precondition_failed","outcome":"rejected","revision":{revision}}}'
    assert refusal == f"{message}\t{fields}"
