"""Unpacks Debian packages of any suite and architecture into a directory, without installing them."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path


def unpack(directory: Path, suite: str, architecture: str, names: Sequence[str]) -> Path:
    """Return a directory with the files of these packages and their dependencies, from this machine's Debian mirror."""
    root, unfinished = directory / "root", directory / "unfinished"
    if root.exists():
        return root
    query = ["apt-get", "indextargets", "--format", "$(REPO_URI)", "Label: Debian"]
    mirrors = subprocess.check_output(query, text=True).split()
    if not mirrors:
        raise SystemExit("apt knows no Debian mirror; run this on Debian, after `apt-get update`.")
    for name in ("lists/partial", "archives/partial"):
        (directory / name).mkdir(parents=True, exist_ok=True)
    (directory / "status").touch()
    (directory / "sources.list").write_text(f"deb {mirrors[0]} {suite} main\n", encoding="utf-8")
    options = {
        "Dir::State": directory,
        "Dir::State::status": directory / "status",
        "Dir::Cache": directory,
        "Dir::Etc::SourceList": directory / "sources.list",
        "Dir::Etc::SourceParts": "-",
        "APT::Architecture": architecture,
        "APT::Architectures": architecture,
    }
    apt = ["apt-get", "-qq", *(f"-o{name}={value}" for name, value in options.items())]
    subprocess.run([*apt, "update"], check=True)
    subprocess.run([*apt, "install", "--download-only", "--no-install-recommends", *names], check=True)
    for package in sorted(directory.glob("archives/*.deb")):
        subprocess.run(["dpkg-deb", "--extract", package, unfinished], check=True)
    return unfinished.rename(root)
