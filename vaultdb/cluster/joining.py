"""Implements `node --join`: adds a new node to a running cluster over HTTP, and stores its identity in its data
directory.

`identity.json` is written once the cluster has assigned an id. A node that has this file starts from it and does not
add itself again. If a join is interrupted between the two steps, the next attempt finds a member with the same name and
address that has never connected, and adopts it. With `cluster.auto_rebuild`, a node whose disk was wiped adopts its
old membership too. The other nodes then ignore it until it has rebuilt itself.
"""

from __future__ import annotations

import contextlib
import json
import os
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any, Protocol

from vaultdb import config as configuration
from vaultdb.cluster import preflight
from vaultdb.config import Config, NodeAddress, NodeConfig
from vaultdb.errors import ChangeRefused, ConfigInvalid, IoFailed, Unavailable, Unknown, VaultError, WrongIdentity
from vaultdb.net import hosts
from vaultdb.supervisor import status
from vaultdb.supervisor.ownership import check_space, make_data_dir

ADDRESS_FIELDS = ("host", "http_port", "peer_port", "native_port")
PORTS = ADDRESS_FIELDS[1:]
DEFAULT_HOST = "127.0.0.1"
_SOURCE = "node --join"

Document = dict[str, Any]


class JoinTarget(Protocol):
    """The part of the admin client that a joining node needs."""

    def members(self) -> Document: ...

    def change(self, *changes: Document) -> Document: ...


@dataclass(frozen=True)
class JoinedIdentity:
    """The identity of a node that was added with `node --join`, as stored in `identity.json`."""

    cluster: str
    cluster_id: str
    me: NodeAddress
    members: tuple[NodeAddress, ...]
    """The members, including this node, as of its last start."""
    listen: str | None = None
    """The address to listen on, if the operator chose an address other than the node's host name.

    The other nodes do not see this address, and releases that do not know this field ignore it.
    """

    def write(self, path: Path) -> None:
        """Write this identity to `path`, atomically and durably. If `listen` is None, the listen address that is
        already in the file is kept. Raises IoFailed.
        """
        record = {**asdict(self), "version": 1}
        if self.listen is None:
            del record["listen"]
            if (before := status.read(path)) is not None and "listen" in before:
                record["listen"] = before["listen"]
        temporary = path.with_suffix(".new")
        make_data_dir(path.parent)
        try:
            with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600), "w") as file:
                json.dump(record, file, indent=2)
                file.flush()
                os.fsync(file.fileno())
            temporary.replace(path)
            directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            try:
                os.fsync(directory)
            finally:
                os.close(directory)
        except OSError as error:
            raise IoFailed(f"{path}: {error.strerror}") from error

    @classmethod
    def read(cls, path: Path) -> JoinedIdentity | None:
        """Read the file, or return None if it does not exist. Raises IoFailed, or WrongIdentity if its content is
        invalid.
        """
        try:
            record = json.loads(path.read_bytes())
            me = configuration.node_address(record["me"], str(path))
            members = tuple(configuration.node_address(row, str(path)) for row in record["members"])
            listen = record.get("listen")
            listen = None if listen is None else _canonical_host(listen, me, str(path))
            return cls(str(record["cluster"]), str(record["cluster_id"]), me, members, listen)
        except FileNotFoundError:
            return None
        except OSError as error:
            raise IoFailed(f"{path}: {error.strerror}") from error
        except (ValueError, KeyError, TypeError, ConfigInvalid) as error:
            reason = f"the field {error} is missing" if isinstance(error, KeyError) else error
            raise WrongIdentity(f"{path} is not a valid node identity file: {reason}") from error


def join(
    config: Config,
    name: str,
    wanted: Mapping[str, Any],
    cluster: JoinTarget,
    listen: str | None = None,
    fallback: JoinTarget | None = None,
) -> NodeConfig:
    """Join the cluster as `name`, unless that was done before, and return the node's configuration.

    `wanted` has those of ADDRESS_FIELDS that the operator chose. `listen` is the address to listen on; it defaults to
    the one used last time, and then to the configuration. `fallback` is asked if `cluster` does not answer, but only
    to find a member that exists already.

    Raises ConfigInvalid or WrongIdentity if the arguments contradict the configuration or the data directory,
    AddressTaken or AlreadyOwned if the node could not run here, and any error with which the cluster refuses the
    change.
    """
    path = config.data_path / name / "identity.json"
    identity = JoinedIdentity.read(path)
    if listen is None and identity is not None:
        listen = identity.listen
    if listen is not None:
        config = with_listen(config, name, listen)
        listen = config.listen[name]
    if identity is None:
        identity = _join_first_time(config, name, wanted, cluster, _members(name, cluster, fallback))
    else:
        identity = _rejoin(config, identity, wanted, cluster, path)
    joined = configuration.with_nodes(config, identity.members, _SOURCE)
    replace(identity, listen=listen).write(path)
    return joined.node(identity.me.id, joins=True)


def with_listen(config: Config, name: str, listen: str) -> Config:
    """Return `config` with the value of --listen as the listen address of the node `name`. Raises ConfigInvalid."""
    return replace(config, listen={**config.listen, name: _canonical_host(listen, config.nodes[0], "--listen")})


def _canonical_host(host: Any, like: NodeAddress, source: str) -> str:
    """Validate and normalize `host` as the configuration does. Raises ConfigInvalid, naming `source`."""
    return configuration.node_address({**asdict(like), "host": host}, source).host


def _members(name: str, cluster: JoinTarget, fallback: JoinTarget | None) -> Document:
    try:
        return _require_cluster_id(cluster.members())
    except Unavailable:
        with contextlib.suppress(VaultError):
            if fallback is not None and _row_of(document := fallback.members(), name):
                return document
        raise


def _join_first_time(
    config: Config, name: str, wanted: Mapping[str, Any], cluster: JoinTarget, document: Document
) -> JoinedIdentity:
    row = _row_of(document, name)
    listed = next((address for address in config.nodes if address.name == name), None)
    me = _choose_address(
        config, name, wanted, document, _address_fields(row) if row else asdict(listed) if listed else None
    )
    if row is not None:
        _check_may_adopt(config, me, row)
    change: Document = {"change": "add", **asdict(me)}
    if config.security.peers_file:
        from vaultdb.cluster.provisioning import credentials  # cryptography takes a while to load

        try:
            change["public_key"] = credentials.prepare_joining_node(config, name, document["members"])
        except ConfigInvalid:
            # A wiped node still has the keys that it ran with, and its service may not be allowed to update them.
            if row is None or not row["incarnation"]:
                raise
    _check_can_run(config, me, document)
    if row is None:
        if listed is None:
            del change["id"]  # the cluster assigns the id
        document, row = _add_member(cluster, name, change)
    me = replace(me, id=row["id"])
    return JoinedIdentity(config.cluster.name, document["cluster_id"], me, (*_other_members(document, name), me))


def _check_may_adopt(config: Config, me: NodeAddress, row: Document) -> None:
    """Raise ChangeRefused unless the node `me`, which has no data, may run as the existing member `row`."""
    if asdict(me) != _address_fields(row) or (row["incarnation"] and row["connected"]):
        advice = "remove it first, or use another --name"
    elif row["incarnation"] and not config.cluster.auto_rebuild:
        advice = f"if its data is lost, run `vaultdb rebuild {me.name}`. Otherwise, use another --name"
    else:
        return
    where = hosts.with_port(row["host"], row["http_port"])
    raise ChangeRefused(f"{me.name} is already a member (id {row['id']}, {where}); {advice}")


def _add_member(cluster: JoinTarget, name: str, change: Document) -> tuple[Document, Document]:
    """Submit the change that adds the member. Return the cluster's new member list, as /cluster/members has it, and the
    member's entry in that list.
    """
    try:
        document = _require_cluster_id(cluster.change(change))
    except Unknown as error:
        raise Unknown(f"{error}; run the same command again to check whether the node was added") from error
    row = _row_of(document, name)
    if row is None:
        raise Unavailable(f"{name} was added to the cluster, but has since been removed")
    return document, row


def _rejoin(
    config: Config, identity: JoinedIdentity, wanted: Mapping[str, Any], cluster: JoinTarget, path: Path
) -> JoinedIdentity:
    """Check and update the identity of a node that has joined before. If the cluster does not answer, the stored
    identity is used.
    """
    me = identity.me
    if identity.cluster != config.cluster.name:
        raise WrongIdentity(f"{path} belongs to the cluster {identity.cluster!r}, not to {config.cluster.name!r}")
    requested = configuration.node_address({**asdict(me), **wanted}, _SOURCE)
    faults = [
        f"{field} is {value!r}, but the node joined with {getattr(me, field)!r}"
        for field, value in wanted.items()
        if getattr(requested, field) != getattr(me, field)
    ]
    if faults:
        raise ConfigInvalid(str(path), faults)
    try:
        document = cluster.members()
    except VaultError:
        return identity
    if document["cluster_id"] != identity.cluster_id:
        raise WrongIdentity(
            f"the --join address belongs to a different cluster than the one recorded in {path}; check the address"
        )
    if not any(row["id"] == me.id and row["name"] == me.name for row in document["members"]):
        raise WrongIdentity(
            f"{me.name} (id {me.id}) was removed from the cluster; to rejoin, empty {path.parent} first"
        )
    return replace(identity, members=(*_other_members(document, me.name), me))


def _choose_address(
    config: Config, name: str, wanted: Mapping[str, Any], document: Document, existing: Mapping[str, Any] | None
) -> NodeAddress:
    """Return the new node's address. Fields that the operator did not set in `wanted` are taken from `existing`, the
    address that is already known for this name. If `existing` is None, they default to DEFAULT_HOST and the next free
    id and ports.
    """
    defaults = existing
    if defaults is None:
        others = [*config.nodes, *_other_members(document, name)]
        free = {port: max(getattr(address, port) for address in others) + 1 for port in PORTS}
        defaults = {"id": 1 + max(address.id for address in others), "host": DEFAULT_HOST, **free}
    me = configuration.node_address({**defaults, **wanted, "name": name}, _SOURCE)
    taken = {
        getattr(other, port): f"the {port} of {other.name} in the configuration"
        for other in config.nodes
        if other.name != name and other.host == me.host
        for port in PORTS
    }
    faults = [f"{port} {number} is already {taken[number]}" for port in PORTS if (number := getattr(me, port)) in taken]
    if faults:
        raise ConfigInvalid(_SOURCE, faults)
    return me


def _check_can_run(config: Config, me: NodeAddress, document: Document) -> None:
    """Check that the node could run on this machine. This is done before the node is added, because a member that
    cannot run weakens the cluster.
    """
    node = NodeConfig(configuration.with_nodes(config, (*_other_members(document, me.name), me), _SOURCE), me)
    if node.log_dir.exists():
        raise WrongIdentity(
            f"{node.data_dir} already contains data from a node that was not created with --join; empty the directory"
            " first, or use another --name"
        )
    preflight.check_node(node)
    check_space(node.data_dir)


def _require_cluster_id(document: Document) -> Document:
    """Return `document`, or raise Unavailable if the cluster is still being formed and has no id yet."""
    if not document["cluster_id"]:
        raise Unavailable("the cluster is still being formed; try again")
    return document


def _row_of(document: Document, name: str) -> Document | None:
    return next((row for row in document["members"] if row["name"] == name), None)


def _address_fields(row: Document) -> dict[str, Any]:
    return {field: row[field] for field in ("id", "name", *ADDRESS_FIELDS)}


def _other_members(document: Document, name: str) -> list[NodeAddress]:
    """Return the addresses of all members except `name` and those whose address the leader does not know yet."""
    rows = [row for row in document["members"] if row["name"] not in (name, None)]
    return [configuration.node_address(_address_fields(row), "the members of the cluster") for row in rows]
