"""Runs the tutorial's last section as it is written, in a network namespace in which the default ports are free."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
from pathlib import Path

import pytest

from tests.documentation.pages import PROJECT, blocks
from tests.processes import wait_until

pytestmark = [pytest.mark.system, pytest.mark.long]


@pytest.mark.skipif(os.geteuid() != 0, reason="a network namespace needs root")
def test_three_nodes_are_started_by_hand(tmp_path: Path) -> None:
    starts, requests = (block.text.splitlines() for block in [*blocks("docs/getting-started/tutorial.md")][-2:])
    assert starts[0] == "./bin/vaultdb -id node0 ~/node0"
    environment = {"PATH": os.environ["PATH"], "HOME": str(tmp_path)}
    output = tmp_path / "output"
    with contextlib.ExitStack() as stack:
        file = stack.enter_context(output.open("a"))

        def start(*command: str) -> subprocess.Popen[bytes]:
            process = stack.enter_context(subprocess.Popen(command, cwd=PROJECT, env=environment, stdout=file))
            stack.callback(process.terminate)
            return process

        nodes = [start("unshare", "-n", "sh", "-c", f"ip link set lo up && exec {starts[0]}")]
        wait_until(lambda: "node0 has no majority" in output.read_text(), "node0 says what it lacks")
        shell = ("nsenter", "-n", "-t", str(nodes[0].pid), "sh", "-c")
        for line in starts[1:]:
            assert f"  {line.replace('~', str(tmp_path))}\n" in output.read_text()
            nodes.append(start(*shell, f"exec {line}"))
        wait_until(lambda: all(f"node{n} is ready" in output.read_text() for n in range(3)), "the nodes are ready")

        def reply_to(line: str) -> dict[str, object]:
            return dict(json.loads(subprocess.check_output([*shell, line], cwd=tmp_path, env=environment)))

        # curl does not retry, and a busy machine may cause an election.
        wait_until(lambda: "revision" in reply_to(requests[0]), "the write succeeds")
        wait_until(lambda: reply_to(requests[1]) == {"price": "100.50"}, "another node has the price")
        assert reply_to(requests[2])["node"] == "node0"
        (tmp_path / "link").symlink_to(PROJECT / "bin/vaultdb")
        assert "members" in reply_to("./link members --json --data=~/node0")
    assert [node.returncode for node in nodes] == [0, 0, 0]
    assert (tmp_path / "node2/node2/log").is_dir()
