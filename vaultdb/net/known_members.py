"""Remembers the members for the archiver and the monitor, which must find them when all configured nodes are gone.

Under systemd, each of the two sees only its own directory, so each has a copy there. It is written by the program
itself, and by a node that has joined on the same machine. The addresses are only hints, so all errors are ignored.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Collection
from dataclasses import asdict
from pathlib import Path

from vaultdb.config import Config, NodeAddress, node_address
from vaultdb.errors import ConfigInvalid

_NAME = "members.json"


def load(config: Config, directory: Path) -> list[NodeAddress]:
    """Return the members that were last saved in `directory` for a cluster with this name."""
    try:
        rows = json.loads((directory / _NAME).read_bytes())[config.cluster.name]
        return [node_address(row, _NAME) for row in rows]
    except (OSError, ValueError, KeyError, TypeError, ConfigInvalid):
        return []


def save(config: Config, directory: Path, members: Collection[NodeAddress]) -> None:
    if {*members} == {*load(config, directory)}:
        return
    temporary = directory / f"{_NAME}.new"
    with contextlib.suppress(OSError):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        temporary.write_text(json.dumps({config.cluster.name: [*map(asdict, members)]}), encoding="utf-8")
        temporary.replace(directory / _NAME)
