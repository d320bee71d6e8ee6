"""Locates the recorded releases. Each has a folder named after its commit."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

from tests.released import diffs

HERE = Path(__file__).parent

HTTP = "http.json"
REDIS = "redis.json"
PAGES = "pages.json"
COMMANDS = "commands.json"
SIGNATURES = "signatures.json"
CONFIGURATION = "configuration.json"
EXPECTED = "expected.json"
PAST = "past.json"
CONFIG_FILES = "config"
PACKED = (HTTP, REDIS, PAGES, COMMANDS, SIGNATURES, CONFIGURATION, EXPECTED, PAST)
"""The files that a release stores as differences from the previous one."""


def read(release: Path, name: str) -> Any:
    return json.loads(diffs.read(release / name))


def folders_with(name: str) -> list[Path]:
    """Return the folders that have this file: those of releases, and the fixtures of command formats."""
    return sorted(folder for folder in HERE.iterdir() if diffs.exists(folder / name))


def releases_with(name: str) -> list[Path]:
    """Return the releases that have this file, from the oldest to the newest."""
    return sorted((release for release in folders_with(EXPECTED) if diffs.exists(release / name)), key=_version)


def versions_of(name: str) -> list[Path]:
    return [release / name for release in releases_with(name)]


def _version(release: Path) -> list[int]:
    return [*map(int, read(release, EXPECTED)["version"].split("."))]


RELEASES = releases_with(EXPECTED)
"""The releases, from the oldest to the newest."""
NAMES = [release.name for release in RELEASES]
"""The ids for tests that are parametrized by release."""
