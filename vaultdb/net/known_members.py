"""Remembers the members of a cluster, so that it can still be found when all configured nodes are gone.

The commands keep them in the user's cache. Under systemd, the archiver and the monitor each see only their own
directory, so each has a copy there. It is written by the program itself, and by a node that has joined on the same
machine. The addresses are only hints, so all errors are ignored.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
from collections.abc import Collection
from dataclasses import asdict
from pathlib import Path
from typing import NamedTuple

from vaultdb.config import Config, NodeAddress, node_address
from vaultdb.errors import ConfigInvalid
from vaultdb.net import hosts

_NAME = "members.json"


class KnownMembers(NamedTuple):
    members: tuple[NodeAddress, ...] = ()
    cluster_id: str = ""
    seen: frozenset[str] = frozenset()
    """All HTTP addresses that the cluster has had. They identify it in a directory, which several configurations may
    share. Its name does not, because copies of one file often differ only in their hosts.
    """


def load(config: Config, directory: Path | None) -> KnownMembers:
    """Return what was last saved for the cluster of `config` in `directory`. None stands for the user's cache."""
    with contextlib.suppress(OSError, ValueError, KeyError, TypeError, ConfigInvalid):
        document = json.loads(_path(config, directory).read_bytes())
        record = document if directory is None else document[config.cluster.name]
        members = tuple(node_address(row, _NAME) for row in record["members"])
        seen = frozenset(map(str, record.get("seen", ())))
        if directory is None or seen & _addresses(config.nodes):
            return KnownMembers(members, str(record.get("cluster_id", "")), seen)
    return KnownMembers()


def save(config: Config, directory: Path | None, members: Collection[NodeAddress], cluster_id: str = "") -> None:
    saved = load(config, directory)
    seen = saved.seen | _addresses([*config.nodes, *members])
    if ({*members}, cluster_id, seen) == ({*saved.members}, saved.cluster_id, saved.seen):
        return
    record = {"members": [*map(asdict, members)], "cluster_id": cluster_id, "seen": sorted(seen)}
    path = _path(config, directory)
    temporary = path.with_name(f"{path.name}.new")
    with contextlib.suppress(OSError):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        temporary.write_text(json.dumps(record if directory is None else {config.cluster.name: record}), "utf-8")
        temporary.replace(path)


def _path(config: Config, directory: Path | None) -> Path:
    """In the user's cache, each configuration has a file of its own, so that clusters are never mixed up."""
    if directory is not None:
        return directory / _NAME
    inputs = [config.cluster.name, str(config.data_path), [*map(asdict, config.nodes)]]
    digest = hashlib.blake2b(json.dumps(inputs).encode(), digest_size=8).hexdigest()
    base = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(base) / "vaultdb" / f"{config.cluster.name}-{digest}.json"


def _addresses(nodes: Collection[NodeAddress]) -> set[str]:
    return {hosts.with_port(node.host, node.http_port) for node in nodes}
