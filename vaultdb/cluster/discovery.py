"""Finds all members of a cluster for a command, starting from the nodes that are known locally.

The search starts with the configured nodes and with joined nodes that have their data on this machine
(`identity.json`). If none of these reports the membership, it tries the members that an earlier command of this user
found, and those that the archiver and the monitor know (`net/known_members.py`). The answer of such a node on a
loopback address only counts while it has the cached cluster id, because local clusters share their names and ports.
Elsewhere, a new id means that the cluster was recovered.
"""

from __future__ import annotations

import contextlib
import os
import shlex
from collections.abc import Iterable, Sequence
from dataclasses import replace
from pathlib import Path

from vaultdb import config as configuration
from vaultdb.cluster import view
from vaultdb.cluster.joining import JoinedIdentity
from vaultdb.cluster.record import data_dirs_on_ports_of
from vaultdb.cluster.view import ClusterView, ProbedNode
from vaultdb.config import Config, NodeAddress, NodeConfig
from vaultdb.errors import ConfigInvalid, IoFailed, WrongIdentity
from vaultdb.health.no_answer import NoAnswer
from vaultdb.health.node_status import member_address
from vaultdb.health.status_model import Members
from vaultdb.net import hosts, known_members

_SOURCE = "the members of the cluster"
_ROUNDS_MAX = 5
"""The maximum number of times that newly learned members are probed. Once may not be enough, because a node that was
down only knows an old membership.
"""


def with_joined(config: Config) -> Config:
    """Return `config` with the nodes added that joined the cluster later (`node --join`) and have their `identity.json`
    in the data directory.
    """
    found: list[tuple[bool, JoinedIdentity]] = []
    with contextlib.suppress(OSError):
        for path in sorted(config.data_path.glob("*/identity.json")):
            with contextlib.suppress(IoFailed, WrongIdentity):  # unreadable or damaged; `vaultdb node` reports that
                identity = JoinedIdentity.read(path)
                if identity is not None and identity.cluster == config.cluster.name:
                    found.append((path.parent.name != identity.me.name, identity))
    joined: list[NodeAddress] = []
    # Data that was moved aside, as by `recover`, counts only if it conflicts with no other node that has joined.
    for is_aside, identity in sorted(found, key=lambda one: one[0]):
        if is_aside and any(_unique_values(identity.me) & _unique_values(other) for other in joined):
            continue
        joined.append(identity.me)
        if identity.listen is not None:
            config = replace(config, listen={**config.listen, identity.me.name: identity.listen})
    return with_nodes(config, joined)


def with_remembered(config: Config) -> Config:
    """Return `config` with the members added that the archiver and the monitor know, unless they conflict with it."""
    for member in _remembered(config):
        if all(_unique_values(member).isdisjoint(_unique_values(node)) for node in config.nodes):
            config = with_nodes(config, [member])
    return config


def _remembered(config: Config) -> list[NodeAddress]:
    directories = (config.history_path, config.scratch_path)
    return [member for directory in directories for member in known_members.load(config, directory).members]


def with_nodes(config: Config, nodes: Iterable[NodeAddress]) -> Config:
    """Return `config` with `nodes` added. They replace configured nodes with the same id, name or port."""
    merged = list(nodes)
    taken = {mark for node in merged for mark in _unique_values(node)}
    merged += [node for node in config.nodes if taken.isdisjoint(_unique_values(node))]
    try:
        return configuration.with_nodes(config, sorted(merged, key=lambda node: node.id), _SOURCE)
    except ConfigInvalid:  # two of `nodes` conflict, so fall back to the configured ones
        return config


def _unique_values(node: NodeAddress) -> set[object]:
    """Return the values that no two nodes may share: the id, the name, and each host and port."""
    ports = (node.http_port, node.peer_port, node.native_port)
    return {node.id, node.name, *((node.host, port) for port in ports)}


def may_run_elsewhere(config: Config) -> bool:
    """Return whether nodes may be running unseen: on other machines, or in data directories that this user cannot
    read.
    """
    return bool(unreadable_data_dirs(config)) or not all(hosts.is_loopback(address.host) for address in config.nodes)


def unreadable_data_dirs(config: Config) -> list[Path]:
    """Return the nodes' data directories that exist but that this user cannot read."""
    found = [config.node(address.id).data_dir for address in config.nodes]
    return [path for path in found if os.path.isdir(path) and not os.access(path, os.R_OK | os.X_OK)]


def other_cluster_hint(config: Config) -> str:
    """Return advice if the loopback ports of `config`, none of whose nodes is running, are in use. Otherwise return an
    empty string.
    """
    if may_run_elsewhere(config):
        return ""
    for data_dir in data_dirs_on_ports_of(config):
        if data_dir != str(config.data_path):
            return (
                "A cluster with a different data directory is running on these ports. To use it, add --data"
                f" {shlex.quote(data_dir)}"
            )
    for node in config.nodes:
        if hosts.accepts_connections(node.host, node.http_port, view.HTTP_TIMEOUT_S):
            address = hosts.with_port(node.host, node.http_port)
            return (
                f"Another process is listening on {address}. If it is your cluster, pass the --data option that it"
                " was started with"
            )
    return ""


def discover(config: Config) -> ClusterView:
    """Probe every member of the cluster, and every other node of `config` that is running.

    If no node reports the membership, the result has the nodes of `config`. If the configured nodes can only run on
    this machine and none of them is running, their files are read but no request is sent, because anything that answers
    on their ports belongs to another cluster.
    """
    here = view.read_cluster_files(config)
    if not any(one.supervisor is not None for one in here.nodes) and not may_run_elsewhere(config):
        return here

    def probe_all(addresses: Iterable[NodeAddress]) -> list[ProbedNode]:
        return [_verify_identity(one) for one in view.probe_in_parallel([NodeConfig(config, one) for one in addresses])]

    observed = probe_all(config.nodes)
    membership = _newest_membership(observed)
    cached = known_members.load(config, None)
    if membership is None:
        earlier, cluster_id = dict.fromkeys((*cached.members, *_remembered(config))), cached.cluster_id
        others = probe_all(one for one in earlier if one not in config.nodes)
        observed += [one for one in others if one.cluster_id == cluster_id or (one.status and one.observation.host)]
        membership = _newest_membership(observed)
    if membership is None:
        return ClusterView(observed[: len(config.nodes)])

    for _ in range(_ROUNDS_MAX):
        answered = {one.node.id for one in observed if one.status is not None}
        probed = {one.node.me for one in observed}
        missing = [one for one in member_addresses(membership) if one.id not in answered and one not in probed]
        if not missing:
            break
        observed += probe_all(missing)
        membership = _newest_membership(observed) or membership
    members = member_addresses(membership)
    if len(members) == len(membership.members) and (cached.members or {*members} != {*config.nodes}):
        known_members.save(config, None, members, membership.cluster_id)
    return ClusterView(_members_of(membership, observed))


def _verify_identity(observed: ProbedNode) -> ProbedNode:
    """Discard the node's status if it came from another node or cluster that has taken over its address."""
    status, node = observed.status, observed.node
    cluster = (status and status.cluster) or node.config.cluster.name
    if status is None or (cluster == node.config.cluster.name and status.id in (None, node.id)):
        return observed
    error = NoAnswer(f"its address is in use by {status.node} of the cluster {cluster!r}")
    return replace(observed, status=None, error=error)


def _newest_membership(observed: Sequence[ProbedNode]) -> Members | None:
    """Return the reported membership with the highest log index, or None if no node reported one. Reports from ready
    nodes are preferred, because a node that is not ready may have been removed from the cluster.
    """
    candidates = [
        (one.serves, one.membership.index or 0, one.membership) for one in observed if one.membership and one.cluster_id
    ]
    return max(candidates, key=lambda one: one[:2])[2] if candidates else None


def member_addresses(membership: Members) -> list[NodeAddress]:
    """Return the addresses of the members, leaving out those whose address the cluster does not know yet."""
    return [member_address(one, _SOURCE) for one in membership.members if one.host is not None]


def _members_of(membership: Members, observed: Sequence[ProbedNode]) -> list[ProbedNode]:
    """Return a probe result for each member, and for each running node that is not a member, sorted by node id."""
    found: dict[int, ProbedNode] = {}
    names = {member.name for member in membership.members}
    ids = {member.id for member in membership.members}
    for one in observed:
        node = one.node
        runs = one.status is not None or one.supervisor is not None
        is_member = node.id in ids or (runs and node.name not in names)
        if is_member and (node.id not in found or (runs and found[node.id].status is None)):
            found[node.id] = one
    return [found[node_id] for node_id in sorted(found)]


def endpoints(config: Config) -> tuple[Config, list[tuple[str, int]]]:
    """Return a copy of `config` that includes all members, and a list of the members' HTTP addresses. The list has the
    ready nodes first, then the other nodes that answered, then the rest.
    """
    observed = discover(config).nodes
    ordered = sorted(observed, key=lambda one: (not one.serves, one.status is None))
    return with_nodes(config, [one.node.me for one in observed]), [
        (one.node.me.host, one.node.me.http_port) for one in ordered
    ]
