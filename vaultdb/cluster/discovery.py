"""Finds every member of a cluster from the nodes that are known, for commands.

Known are the nodes of the configuration, those that joined and have their data here (`identity.json`), and, when none
of these can tell who the members are, those that an earlier command of this user has found. They are remembered in
`$XDG_CACHE_HOME/vaultdb` (`~/.cache/vaultdb`) as soon as they are others than the configuration lists. What a
remembered node says counts only while it belongs to the same cluster.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
from collections.abc import Iterable, Sequence
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, NamedTuple

from vaultdb import config as configuration
from vaultdb.cluster import view
from vaultdb.cluster.joining import ADDRESS_FIELDS, JoinedIdentity
from vaultdb.cluster.view import ClusterView, ProbedNode
from vaultdb.config import Config, NodeAddress, NodeConfig
from vaultdb.errors import ConfigInvalid, IoFailed, WrongIdentity
from vaultdb.net import hosts
from vaultdb.supervisor import status

_SOURCE = "the members of the cluster"
_ROUNDS_MAX = 5
"""A member that was found may know of others: nodes that were away know old members only."""


class CachedMembers(NamedTuple):
    cluster_id: str
    members: tuple[NodeAddress, ...]


def with_joined(config: Config) -> Config:
    """`config` with the nodes that joined a cluster and have their data here, as their `identity.json` says."""
    joined = []
    with contextlib.suppress(OSError):
        for path in sorted(config.data_path.glob("*/identity.json")):
            with contextlib.suppress(IoFailed, WrongIdentity):  # not for this user to read, or damaged: `node` tells
                identity = JoinedIdentity.read(path)
                if identity is not None and identity.cluster == config.cluster.name:
                    joined.append(identity.me)
                    if identity.listen is not None:
                        config = replace(config, listen={**config.listen, identity.me.name: identity.listen})
    return with_nodes(config, joined)


def with_nodes(config: Config, nodes: Iterable[NodeAddress]) -> Config:
    """`config` with `nodes`, and with those of its own in whose place none of them is."""
    merged = list(nodes)
    taken = {mark for node in merged for mark in _unique_values(node)}
    merged += [node for node in config.nodes if taken.isdisjoint(_unique_values(node))]
    try:
        return configuration.with_nodes(config, sorted(merged, key=lambda node: node.id), _SOURCE)
    except ConfigInvalid:  # two of `nodes` contradict each other: what is configured must do
        return config


def _unique_values(node: NodeAddress) -> set[object]:
    """The values that no two nodes share."""
    ports = (node.http_port, node.peer_port, node.native_port)
    return {node.id, node.name, *((node.host, port) for port in ports)}


def may_run_elsewhere(config: Config) -> bool:
    """Whether nodes may run although this user finds none here: on other machines, or where it may not look."""
    return bool(unreadable_data_dirs(config)) or not all(hosts.is_loopback(address.host) for address in config.nodes)


def unreadable_data_dirs(config: Config) -> list[Path]:
    """Data directories of nodes that this user may not look into."""
    found = [config.node(address.id).data_dir for address in config.nodes]
    return [path for path in found if os.path.isdir(path) and not os.access(path, os.R_OK | os.X_OK)]


def discover(config: Config) -> ClusterView:
    """At every member, and at each other node of `config` that runs. If nobody tells who the members are: at the nodes
    of `config`. If these can only be here, and none is: at their files, for whoever answers is somebody else's.
    """
    here = view.read_cluster_files(config)
    if not any(one.supervisor is not None for one in here.nodes) and not may_run_elsewhere(config):
        return here

    def look_at(addresses: Iterable[NodeAddress]) -> list[ProbedNode]:
        return [_verify_identity(one) for one in view.probe_in_parallel([NodeConfig(config, one) for one in addresses])]

    observed = look_at(config.nodes)
    membership = _newest_membership(observed)
    cached = _read_cache(config)
    if membership is None and cached is not None:
        others = look_at(address for address in cached.members if address not in config.nodes)
        observed += [one for one in others if one.cluster_id == cached.cluster_id]
        membership = _newest_membership(observed)
    if membership is None:
        return ClusterView(observed[: len(config.nodes)])

    for _ in range(_ROUNDS_MAX):
        answered = {one.node.id for one in observed if one.answer is not None}
        probed = {one.node.me for one in observed}
        missing = [one for one in _addresses(membership) if one.id not in answered and one not in probed]
        if not missing:
            break
        observed += look_at(missing)
        membership = _newest_membership(observed) or membership
    if len(members := _addresses(membership)) == len(membership["members"]):
        _write_cache(config, CachedMembers(membership["cluster_id"], tuple(members)), cached)
    return ClusterView(_members_of(membership, observed))


def _verify_identity(observed: ProbedNode) -> ProbedNode:
    """Without the answer if another node gave it: the address belongs to that one."""
    answer, node = observed.answer or {}, observed.node
    cluster = answer.get("cluster", node.config.cluster.name)
    if cluster == node.config.cluster.name and answer.get("id", node.id) == node.id:
        return observed
    return replace(
        observed, answer=None, error=f"{answer.get('node')} of the cluster {cluster!r} answers at its address"
    )


def _newest_membership(observed: Sequence[ProbedNode]) -> dict[str, Any] | None:
    """The membership that the latest entry of a log made; of a node that serves, if one does: others may be removed."""
    candidates = [(one.serves, int(one.membership["index"]), one.membership) for one in observed if one.membership]
    candidates = [one for one in candidates if one[2].get("cluster_id") and one[2]["members"]]
    return max(candidates, key=lambda one: one[:2])[2] if candidates else None


def _addresses(membership: dict[str, Any]) -> list[NodeAddress]:
    """Of the members whose address the cluster knows."""
    rows = [row for row in membership["members"] if row["host"] is not None]
    return [
        configuration.node_address({name: row[name] for name in ("id", "name", *ADDRESS_FIELDS)}, _SOURCE)
        for row in rows
    ]


def _members_of(membership: dict[str, Any], observed: Sequence[ProbedNode]) -> list[ProbedNode]:
    """One view of each member, and those of others that run."""
    found: dict[int, ProbedNode] = {}
    names = {row["name"] for row in membership["members"]}
    ids = {row["id"] for row in membership["members"]}
    for one in observed:
        node = one.node
        runs = one.answer is not None or one.supervisor is not None
        is_member = node.id in ids or (runs and node.name not in names)
        if is_member and (node.id not in found or (runs and found[node.id].answer is None)):
            found[node.id] = one
    return [found[node_id] for node_id in sorted(found)]


def endpoints(config: Config) -> tuple[Config, list[tuple[str, int]]]:
    """`config` with all members, and where to ask the cluster: first the nodes that serve, then those that answer."""
    observed = discover(config).nodes
    ordered = sorted(observed, key=lambda one: (not one.serves, one.answer is None))
    return with_nodes(config, [one.node.me for one in observed]), [
        (one.node.me.host, one.node.me.http_port) for one in ordered
    ]


# The file in which members are remembered.


def _cache_path(config: Config) -> Path:
    """Another file for each configured cluster: what was found for one must not be asked for another."""
    candidates = [config.cluster.name, str(config.data_path), [asdict(address) for address in config.nodes]]
    digest = hashlib.blake2b(json.dumps(candidates).encode(), digest_size=8).hexdigest()
    base = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
    return Path(base) / "vaultdb" / f"{config.cluster.name}-{digest}.json"


def _read_cache(config: Config) -> CachedMembers | None:
    record = status.read(_cache_path(config)) or {}
    try:
        members = tuple(configuration.node_address(row, _SOURCE) for row in record["members"])
        return CachedMembers(str(record["cluster_id"]), members)
    except (KeyError, TypeError, ConfigInvalid):
        return None


def _write_cache(config: Config, found: CachedMembers, before: CachedMembers | None) -> None:
    """Unless it is known already. A failure is none of the command."""
    if found == before or (before is None and set(found.members) == set(config.nodes)):
        return
    path = _cache_path(config)
    with contextlib.suppress(OSError):
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    status.write(path, {"cluster_id": found.cluster_id, "members": [asdict(address) for address in found.members]})
