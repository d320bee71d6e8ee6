"""Locates the recorded releases. Each has a folder named after its commit."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

HERE = Path(__file__).parent

HTTP = "http.json"
REDIS = "redis.json"
PAGES = "pages.json"
COMMANDS = "commands.json"
SIGNATURES = "signatures.json"
CONFIGURATION = "configuration.json"
CONFIG_FILES = "config"


def read(release: Path, name: str) -> Any:
    return json.loads((release / name).read_text(encoding="utf-8"))


def _version(release: Path) -> list[int]:
    return [*map(int, read(release, "expected.json")["version"].split("."))]


RELEASES = sorted(sorted(path.parent for path in HERE.glob("*/expected.json")), key=_version)
"""The releases, from the oldest to the newest."""
NAMES = [release.name for release in RELEASES]
"""The ids for tests that are parametrized by release."""
