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
from vaultdb.net import hosts

_NAME = "members.json"


def load(config: Config, directory: Path) -> list[NodeAddress]:
    """Return the members that were last saved in `directory` for the cluster of `config`."""
    return _read(config, directory)[0]


def save(config: Config, directory: Path, members: Collection[NodeAddress]) -> None:
    saved, seen = _read(config, directory)
    addresses = seen | _addresses([*config.nodes, *members])
    if ({*members}, addresses) == ({*saved}, seen):
        return
    record = {"members": [*map(asdict, members)], "seen": sorted(addresses)}
    temporary = directory / f"{_NAME}.new"
    with contextlib.suppress(OSError):
        directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        temporary.write_text(json.dumps({config.cluster.name: record}), encoding="utf-8")
        temporary.replace(directory / _NAME)


def _read(config: Config, directory: Path) -> tuple[list[NodeAddress], set[str]]:
    """Return the members and all addresses that their cluster has had, provided that `config` lists one of these.

    The name does not identify the cluster, because copies of one file often differ only in their hosts.
    """
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError, ConfigInvalid):
        record = json.loads((directory / _NAME).read_bytes())[config.cluster.name]
        if (seen := {*map(str, record["seen"])}) & _addresses(config.nodes):
            return [node_address(row, _NAME) for row in record["members"]], seen
    return [], set()


def _addresses(nodes: Collection[NodeAddress]) -> set[str]:
    return {hosts.with_port(node.host, node.http_port) for node in nodes}
