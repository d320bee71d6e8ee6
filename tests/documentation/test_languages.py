"""The programs of docs/getting-started/languages.md, saved and run as the page says."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess

import pytest

from bench.harness.cluster import LocalCluster
from tests.documentation.pages import blocks, code_in_text

pytestmark = [pytest.mark.system, pytest.mark.long]

PAGE = "docs/getting-started/languages.md"
COMMANDS = {"java": "java Book.java", "go": "go run book.go", "js": "node book.mjs"}
AUTHORIZATION = {
    "java": '"Authorization", "Bearer {}").header(',
    "go": '"Authorization", "Bearer {}"); request.Header.Set(',
    "js": '"Authorization": "Bearer {}", ',
}
"""The code that sends a token when it is inserted before the name of the Idempotency-Key header."""


@pytest.fixture(scope="module", params=[False, True], ids=["plain", "secure"])
def cluster(request):
    with LocalCluster(1, is_secure=request.param) as running:
        yield running


@pytest.mark.parametrize("language", COMMANDS)
def test_the_program_fails_over_and_increments_once(language, cluster, tmp_path):
    command = COMMANDS[language]
    executable, *_, file = command.split()
    if shutil.which(executable) is None:
        pytest.skip(f"NOT TESTED: {executable} is not installed")
    (program,) = [block.text for block in blocks(PAGE) if block.language == language]
    # The first node is down: nothing listens on port 1.
    program = re.sub(r":1100[12]", f":{cluster.base_port}", program.replace(":11000", ":1"))
    if cluster.token:
        header = AUTHORIZATION[language].format(cluster.token)
        program = program.replace("http://", "https://").replace('"Idempotency-Key"', f'{header}"Idempotency-Key"')
        (tmp_path / "keys").symlink_to(cluster.keys)
        (command,) = [code for code in code_in_text(PAGE) - {file, command} if code.endswith(file)]
        if language == "java":
            (keytool,) = [code for code in code_in_text(PAGE) if code.startswith("keytool ")]
            command = f"{keytool} && {command}"
    (tmp_path / file).write_text(program, encoding="utf-8")
    cluster.request(0, "PUT", "/key/position", b"5")
    environment = os.environ | {"GOCACHE": str(tmp_path.parent / "go-cache")}
    done = subprocess.run(["sh", "-c", command], cwd=tmp_path, env=environment, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    written, read = (json.loads(line) for line in done.stdout.splitlines() if line)
    assert written["value"] == 105
    assert read == {"position": "105"}
    assert "127.0.0.1:1" in done.stderr
