"""Runs a node on Debian's Python for aarch64, under QEMU, and checks that it serves reads from shared memory."""

from __future__ import annotations

import os
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from zlib import crc32

from bench.arm import packages
from bench.harness.cluster import ROOT, LocalCluster, wait_until

_READS = 200
_SETTINGS = {"supervisor.silence_timeout_ms": "120000", "api.request_timeout_ms": "60000"}


def check(directory: Path) -> Iterator[str]:
    """Yield a message for each stale read, and if no read was local."""
    python = _python(directory)
    environment = {**os.environ, "PYTHONPATH": f"{_libraries(directory)}:{ROOT}"}
    with closing(LocalCluster(1, settings=_SETTINGS)) as cluster:
        _, _, *arguments = cluster.command("node", "--id", "0")
        with subprocess.Popen([python, "-m", "vaultdb.cli", *arguments], env=environment) as node:
            try:
                wait_until(lambda: node.poll() is not None or _is_ready(cluster), "the node serves", 600_000, 500)
                for price in map(str, range(_READS)):
                    cluster.put(0, "price", price)
                    if (found := cluster.get(0, "price")) != price:
                        yield f"a read returned {found} after {price} was written"
                metrics = cluster.request(0, "GET", "/metrics", timeout_s=60).body.decode()
            finally:
                node.terminate()
    (local,) = map(float, re.findall(r"^vaultdb_local_reads_total\S* (\S+)", metrics, re.MULTILINE))
    print(f"The emulated node served {local:.0f} local reads for {_READS} requests.")
    if not local:
        yield "the emulated node served no read locally"


def _is_ready(cluster: LocalCluster) -> bool:
    return cluster.request(0, "GET", "/health/ready").status == 200


def _python(directory: Path) -> Path:
    """Return a script that runs the emulated interpreter. It is also `sys.executable`, so subprocesses work."""
    qemu = packages.unpack(directory / "qemu", "trixie", "amd64", ["qemu-user"]) / "usr/bin/qemu-aarch64"
    root = packages.unpack(directory / "python", "bookworm", "arm64", ["python3.11", "libatomic1", "libstdc++6"])
    emulator = shlex.join([str(qemu), "-cpu", "neoverse-n1", "-L", str(root)])
    script = root / "usr/bin/armpython"
    script.write_text(f'#!/bin/sh\nexec {emulator} -0 "$0" "${{0%/*}}/python3.11" "$@"\n', encoding="utf-8")
    script.chmod(0o755)
    return script


def _libraries(directory: Path) -> Path:
    """Return a directory with the aarch64 builds of the locked dependencies."""
    lock = ROOT / "requirements/run.lock"
    target = directory / f"libraries-{crc32(lock.read_bytes()):08x}"
    if not target.exists():
        options = [f"--platform=manylinux{version}_aarch64" for version in ("2014", "_2_24", "_2_28", "_2_34")]
        options += ["--quiet", "--no-deps", "--only-binary=:all:", "--python-version=3.11", f"--target={target}"]
        subprocess.run([sys.executable, "-m", "pip", "install", *options, "-r", lock], check=True)
    return target
