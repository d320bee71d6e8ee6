"""Runs a harness of bench/ as a user would, and shows its whole output when it fails."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

from bench.harness import results
from bench.harness.cluster import ROOT
from bench.harness.isolation import SKIPPED
from bench.harness.results import CampaignResult
from tests.processes import PATIENCE_S


def run_harness(name: str, *arguments: str) -> str:
    """Run a harness, check that it succeeds, and return its output. Skip the test if the machine lacks a
    requirement. Benchmarks run on the sources, because compiling them would take minutes.
    """
    command = [sys.executable, "-m", "bench", name, *arguments]
    environment = {"BENCH_PROGRAM": str(ROOT), **os.environ}
    with subprocess.Popen(
        command, cwd=ROOT, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        try:
            output, _ = process.communicate()
        except BaseException:
            process.terminate()  # SIGTERM lets it clean up
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(PATIENCE_S)
            process.kill()
            raise
    if process.returncode == SKIPPED:
        pytest.skip(output.strip())
    assert process.returncode == 0, f"{' '.join(command[1:])}: exit status {process.returncode}\n{output}"
    return output


def measure(name: str, *arguments: str) -> CampaignResult:
    """Run a harness, check that it found no fault, and return its results."""
    with tempfile.TemporaryDirectory(prefix="vdb") as directory:
        file = Path(directory) / "result.json"
        run_harness(name, *arguments, "--json", str(file))
        return results.read(file)
