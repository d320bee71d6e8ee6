"""The programs of docs/getting-started/languages.md, saved and run as the page says."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess

import pytest

from bench.harness.cluster import LocalCluster
from tests.documentation.pages import blocks

pytestmark = [pytest.mark.system, pytest.mark.long]

PAGE = "docs/getting-started/languages.md"
COMMANDS = {"java": "java Book.java", "go": "go run book.go", "js": "node book.mjs"}


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(1) as running:
        yield running


@pytest.mark.parametrize("language", COMMANDS)
def test_the_program_fails_over_and_increments_once(language, cluster, tmp_path):
    command = COMMANDS[language].split()
    if shutil.which(command[0]) is None:
        pytest.skip(f"NOT TESTED: {command[0]} is not installed")
    (program,) = [block.text for block in blocks(PAGE) if block.language == language]
    # The first node is down: nothing listens on port 1.
    program = re.sub(r":1100[12]", f":{cluster.base_port}", program.replace(":11000", ":1"))
    (tmp_path / command[-1]).write_text(program, encoding="utf-8")
    cluster.request(0, "PUT", "/key/position", b"5")
    environment = os.environ | {"GOCACHE": str(tmp_path / "cache")}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=True)
    assert json.loads(done.stdout)["value"] == 105
    assert "127.0.0.1:1" in done.stderr
