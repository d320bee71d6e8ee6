"""Remembers the members of a cluster, so that it can still be found when all configured nodes are gone.

The commands keep them in the user's cache. Under systemd, the archiver and the monitor each see only their own
directory, so each has a copy there. It is written by the program itself, and by a node that has joined on the same
machine. The addresses are only hints, so all errors are ignored.

For a minute, the user's file also records which nodes a data command has reached. Loading the configuration and probing
every node takes several times as long as a `get`, so the next command looks up that record without doing either.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
from collections.abc import Collection, Iterator
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

from vaultdb.errors import ConfigInvalid
from vaultdb.net import hosts
from vaultdb.runtime import clock

if TYPE_CHECKING:
    from vaultdb.config import Config, NodeAddress

_NAME = "members.json"
_REACHED_MS = 60_000
_DAMAGED = (OSError, ValueError, KeyError, TypeError, AttributeError, ConfigInvalid)


class KnownMembers(NamedTuple):
    members: tuple[NodeAddress, ...] = ()
    cluster_id: str = ""
    seen: frozenset[str] = frozenset()
    """All HTTP addresses that the cluster has had. They identify it in a directory, which several configurations may
    share. Its name does not, because copies of one file often differ only in their hosts.
    """


def load(config: Config, directory: Path | None) -> KnownMembers:
    """Return what was last saved for the cluster of `config` in `directory`. None stands for the user's cache."""
    from vaultdb.config import node_address  # imported late, because `load_reached` must be quick

    with contextlib.suppress(*_DAMAGED):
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
    _write(_path(config, directory), record if directory is None else {config.cluster.name: record})


def load_reached(key: str) -> Any:
    """Return what was last saved under `key`, or None if that was more than a minute ago."""
    found = [reached[key] for path in _recent_files() if key in (reached := _read(path)["reached"])]
    return max(found, key=lambda one: one["time_ms"]).get("endpoints") if found else None


def save_reached(config: Config, key: str, endpoints: object) -> None:
    """Add `endpoints` to the user's file for `config`. A change of the members removes them."""
    document = _read(path := _path(config, None))
    document["reached"][key] = {"time_ms": clock.wall_ms(), "endpoints": endpoints}
    _write(path, document)


def forget_reached() -> None:
    """Make this user's next command probe the nodes again. The members are kept."""
    for path in _recent_files():
        if (document := _read(path))["reached"]:
            _write(path, document | {"reached": {}})


def _recent_files() -> Iterator[Path]:
    with contextlib.suppress(OSError):
        for path in _user_cache().glob("*.json"):
            if clock.wall_ms() - 1000 * path.stat().st_mtime < _REACHED_MS:
                yield path


def _read(path: Path) -> dict[str, Any]:
    """Return the content of a file in the user's cache, without the records of reached nodes that have expired."""
    document: dict[str, Any] = {"members": [], "cluster_id": ""}
    with contextlib.suppress(*_DAMAGED):
        document |= json.loads(path.read_bytes())
        now_ms, reached = clock.wall_ms(), document["reached"].items()
        return document | {"reached": {key: one for key, one in reached if 0 <= now_ms - one["time_ms"] < _REACHED_MS}}
    return document | {"reached": {}}


def _write(path: Path, document: dict[str, Any]) -> None:
    temporary = path.with_name(f"{path.name}.{os.getpid()}")  # Several commands may write at once.
    with contextlib.suppress(OSError):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        temporary.touch(0o644)
        try:
            temporary.write_text(json.dumps(document), "utf-8")
            temporary.replace(path)
        finally:
            temporary.unlink(missing_ok=True)


def _path(config: Config, directory: Path | None) -> Path:
    """In the user's cache, each configuration has a file of its own, so that clusters are never mixed up."""
    if directory is not None:
        return directory / _NAME
    inputs = [config.cluster.name, str(config.data_path), [*map(asdict, config.nodes)]]
    digest = hashlib.blake2b(json.dumps(inputs).encode(), digest_size=8).hexdigest()
    return _user_cache() / f"{config.cluster.name}-{digest}.json"


def _user_cache() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")) / "vaultdb"


def _addresses(nodes: Collection[NodeAddress]) -> set[str]:
    return {hosts.with_port(node.host, node.http_port) for node in nodes}
