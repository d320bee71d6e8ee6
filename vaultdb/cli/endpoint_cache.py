"""Caches the cluster's endpoints in a file for one minute, to speed up data commands.

Loading the configuration and querying every node takes several times as long as a `get`, and scripts run that in loops.
A node on this machine is cached with the identity of its supervisor, and the cache is used only while that process
runs, because the node may then be recovered, or another cluster may take over its port.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
from collections.abc import Iterable
from dataclasses import astuple
from pathlib import Path
from typing import Any, NamedTuple

from vaultdb import __version__
from vaultdb.cli.options import ClusterOptions
from vaultdb.net import hosts
from vaultdb.runtime import clock
from vaultdb.runtime.disks import file_stamps
from vaultdb.supervisor import status
from vaultdb.supervisor.identity import ProcessIdentity

_VALID_MS = 60_000
_TOKEN_VARIABLE = "VAULTDB_TOKEN"


class ClusterEndpoints(NamedTuple):
    """The addresses and credential files that a client needs to connect to a cluster."""

    nodes: list[str]
    """The HTTP URLs of the nodes."""
    cacert: str | None
    cert: tuple[str, str] | None
    token_file: str


class DiscoveredNode(NamedTuple):
    """A node that responded during discovery."""

    url: str
    host: str
    supervisor: ProcessIdentity | None
    """The node's supervisor process, or None if it is not known to run on this machine."""


def load(options: ClusterOptions, cacert: str | None) -> ClusterEndpoints | None:
    """Return the cached endpoints for these options, or None if there are none or they are outdated."""
    found = status.read(_path(options, cacert)) or {}
    try:
        is_valid = 0 <= clock.wall_ms() - found["time_ms"] < _VALID_MS and found["stamp"] == _stamp(options)
        is_valid &= all(supervisor is None or _is_running(supervisor) for _, supervisor in found["nodes"])
        nodes = [url for url, _ in found["nodes"]]
        cert = None if found["cert"] is None else (str(found["cert"][0]), str(found["cert"][1]))
        return ClusterEndpoints(nodes, found["cacert"], cert, found["token_file"]) if is_valid and nodes else None
    except (KeyError, TypeError, ValueError):  # written by another release
        return None


def save(
    places: Iterable[DiscoveredNode], endpoints: ClusterEndpoints, options: ClusterOptions, cacert: str | None
) -> None:
    """Write the endpoints to the cache. Errors are ignored."""
    nodes = [
        (one.url, one.supervisor and one.supervisor.record())
        for one in places
        if one.url in endpoints.nodes and (one.supervisor is not None or not hosts.is_loopback(one.host))
    ]
    if not nodes:
        return
    path = _path(options, cacert)
    with contextlib.suppress(OSError):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    fields = endpoints._asdict() | {"nodes": nodes, "time_ms": clock.wall_ms(), "stamp": _stamp(options)}
    status.write(path, fields)


def clear() -> None:
    """Delete this user's cached endpoints, so that the next command finds the nodes again. Errors are ignored."""
    with contextlib.suppress(OSError):
        for path in _directory().glob("reached-*.json"):
            path.unlink(missing_ok=True)


def _directory() -> Path:
    return Path(os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")) / "vaultdb"


def _is_running(supervisor: dict[str, Any]) -> bool:
    identity = ProcessIdentity.parse(supervisor)
    return identity is not None and identity.is_alive()


def _stamp(options: ClusterOptions) -> list[Any]:
    """Return the modification time, size and inode of the configuration file. They are lists, so that they compare
    equal after a round trip through JSON.
    """
    file = options.file()
    return [] if file is None else [one and list(one) for one in file_stamps(str(file))]


def _path(options: ClusterOptions, cacert: str | None) -> Path:
    """Return the path of the cache file. Its name is a hash of all inputs that decide which cluster is found."""
    variables = sorted(
        item for item in os.environ.items() if item[0].startswith("VAULTDB_") and item[0] != _TOKEN_VARIABLE
    )
    places = [os.environ.get(name) for name in ("TMPDIR", "HOME", "XDG_DATA_HOME")]
    identity_json = json.dumps(
        [__version__, os.getcwd(), places, variables, str(options.file()), *astuple(options), cacert]
    )
    digest = hashlib.blake2b(identity_json.encode(), digest_size=8).hexdigest()
    return _directory() / f"reached-{digest}.json"
