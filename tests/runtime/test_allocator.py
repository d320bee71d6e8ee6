"""The buffers of large values are reused."""

from __future__ import annotations

import platform
import subprocess
import sys

import pytest

from bench.harness.cluster import ROOT

PROGRAM = """
import resource
from vaultdb.runtime.supervisor_link import tune_allocator

tune_allocator()
before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
for _ in range(100):
    [b"x" * size for size in [1_000_000] * 6]
print((resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before) * resource.getpagesize())
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc is tuned")
def test_large_buffers_are_not_faulted_in_again_for_each_request() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM], cwd=ROOT)) < 60_000_000
