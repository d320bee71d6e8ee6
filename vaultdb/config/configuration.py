"""The configuration of a whole cluster, and the view of it that one node has."""

from __future__ import annotations

import copy
import hashlib
import os
import tempfile
from dataclasses import field
from pathlib import Path
from typing import Annotated

from pydantic import AfterValidator
from pydantic.dataclasses import dataclass

from vaultdb.config.fields import STRICT, FileName, Host, without_faults
from vaultdb.config.sections import (
    ApiSettings,
    BackupSettings,
    ClusterSettings,
    DiskSettings,
    LoggingSettings,
    LogSettings,
    MonitorSettings,
    NodeAddress,
    NodePlacement,
    RaftSettings,
    SecuritySettings,
    SnapshotSettings,
    StorageSettings,
    SupervisorSettings,
)
from vaultdb.errors import ConfigInvalid
from vaultdb.net import hosts


def runtime_root() -> Path:
    """Return the parent of this user's runtime directories."""
    return Path(tempfile.gettempdir()) / f"vaultdb-{os.getuid()}"


def _members_are_consistent(nodes: tuple[NodeAddress, ...]) -> tuple[NodeAddress, ...]:
    if not nodes:
        raise ValueError("no nodes are configured; at least one [[node]] table is needed")
    faults = []
    for what in ("id", "name"):
        values = [getattr(node, what) for node in nodes]
        faults += [f"{what} {value!r} is used twice" for value in sorted({v for v in values if values.count(v) > 1})]
    ports = [
        hosts.with_port(node.host, port)
        for node in nodes
        for port in (node.http_port, node.peer_port, node.native_port)
    ]
    faults += [f"address {p!r} is used twice" for p in sorted({p for p in ports if ports.count(p) > 1})]
    return without_faults(nodes, faults)


@dataclass(frozen=True, config=STRICT)
class Config:
    """The whole configuration. `nodes` is the `[[node]]` list of the file."""

    nodes: Annotated[tuple[NodeAddress, ...], AfterValidator(_members_are_consistent)]
    data_dir: FileName = "data"
    cluster: ClusterSettings = field(default_factory=ClusterSettings)
    raft: RaftSettings = field(default_factory=RaftSettings)
    log: LogSettings = field(default_factory=LogSettings)
    snapshots: SnapshotSettings = field(default_factory=SnapshotSettings)
    disk: DiskSettings = field(default_factory=DiskSettings)
    storage: StorageSettings = field(default_factory=StorageSettings)
    api: ApiSettings = field(default_factory=ApiSettings)
    supervisor: SupervisorSettings = field(default_factory=SupervisorSettings)
    monitor: MonitorSettings = field(default_factory=MonitorSettings)
    logging: LoggingSettings = field(default_factory=LoggingSettings)
    listen: dict[str, Host] = field(default_factory=dict)
    """The `listen` values of the [[node]] tables, by node name: the address on which a node listens if that differs
    from its host. Other nodes do not need it, so it is not part of NodeAddress.
    """
    security: SecuritySettings = field(default_factory=SecuritySettings)
    backup: BackupSettings = field(default_factory=BackupSettings)
    placement: dict[str, NodePlacement] = field(default_factory=dict)
    """The remaining fields of the [[node]] tables that have any, by node name."""

    @property
    def learners(self) -> frozenset[int]:
        """The ids of the nodes that begin without a vote."""
        return frozenset(node.id for node in self.nodes if self.placement.get(node.name, NodePlacement()).learner)

    def node(self, node_id: int, *, joins: bool = False) -> NodeConfig:
        """Return the configuration as the node `node_id` sees it. Raises ConfigInvalid if there is no such node."""
        for address in self.nodes:
            if address.id == node_id:
                return NodeConfig(self, address, joins=joins)
        known = ", ".join(str(address.id) for address in self.nodes)
        raise ConfigInvalid("invalid node id", [f"node {node_id} is not a member; the configured node ids are {known}"])

    def url_of(self, address: NodeAddress) -> str:
        return f"{self.security.http_scheme}://{address.http_address}"

    @property
    def cache_bytes(self) -> int:
        """The size of a node's cache of values."""
        return self.storage.cache_bytes + self.api.cache_bytes

    @property
    def monitor_url(self) -> str:
        return f"{self.security.http_scheme}://{self.monitor.address}"

    @property
    def history_path(self) -> Path:
        """The directory in which the monitor stores its history."""
        return Path(self.monitor.history_dir or self.data_path / "monitor.history").resolve()

    @property
    def scratch_path(self) -> Path:
        """The directory for the archiver's temporary files."""
        return Path(self.backup.scratch_dir or self.data_path / "archiver.scratch").resolve()

    @property
    def trusted_hosts(self) -> frozenset[str]:
        """The host names that browsers may use if the cluster has no tokens, in lower case."""
        names = ("localhost", self.monitor.host, *(node.host for node in self.nodes), *self.api.allowed_hosts)
        return frozenset(name.lower() for name in names)

    @property
    def exposure(self) -> str | None:
        """A warning if the nodes are reachable from other machines without authentication, or else None."""
        places = [self.listen.get(node.name, node.host) for node in self.nodes]
        if self.security.tokens or all(map(hosts.is_loopback, places)):
            return None
        return (
            "Anyone who can reach the nodes' ports can read and write every key;"
            " `vaultdb config init --hosts A,B,C --secure` creates a configuration with TLS and tokens."
        )

    @property
    def data_path(self) -> Path:
        return Path(self.data_dir).resolve()

    @property
    def runtime_dir(self) -> Path:
        """The short, private directory for the sockets, pid files and status files of all nodes on this data directory.

        Its name is a hash of the data directory's path, so every command that uses the same data finds the same
        directory.
        """
        digest = hashlib.blake2b(str(self.data_path).encode(), digest_size=6).hexdigest()
        return runtime_root() / digest


class NodeConfig:
    """The configuration as one member sees it, and the paths derived from it."""

    def __init__(self, config: Config, address: NodeAddress, *, joins: bool = False) -> None:
        """`address` identifies this node. `joins` says that the node joined an existing cluster; `config.nodes` are
        then the members that it learned of at that time, not the founding members.
        """
        self.config = config
        self.me = address
        self._joins = joins
        self.may_found = True
        """Whether the node may found a cluster. A launcher clears this once it has seen the node with a log."""
        self.peers_with_data: dict[int, Path] = {}
        """The data directories of the other nodes that had data nearby when this node was started, by node id."""
        self.id = address.id
        self.name = address.name
        self.peers = tuple(other for other in config.nodes if other.id != address.id)
        self.has_listen = address.name in config.listen
        self.listen_host = config.listen.get(address.name, address.host)
        self.data_dir = config.data_path / address.name
        self.log_dir = self.data_dir / "log"
        self.database_dir = self.data_dir / "db"
        self.checkpoints_dir = self.data_dir / "checkpoints"
        """The checkpoints that this node makes. A subdirectory gets its final name only when it is complete."""
        self.received_dir = self.data_dir / "received"
        """The snapshots that this node receives from peers."""
        self.lock_path = self.data_dir / "lock"
        self.identity_path = self.data_dir / "identity.json"
        self.rebuild_path = config.data_path / f"{address.name}.rebuild.json"
        """The file that records the progress of rebuilding this node from the other members after it lost its data. The
        file exists for the whole duration of the rebuild.
        """
        self.log_file = self.data_dir / f"{address.name}.log"
        self.runtime_dir = config.runtime_dir / address.name
        self.supervisor_status_path = self.runtime_dir / "supervisor.json"
        self.consensus_endpoint = f"ipc://{self.runtime_dir / 'consensus'}"
        self.storage_endpoint = f"ipc://{self.runtime_dir / 'storage'}"

    @property
    def http_url(self) -> str:
        return self.config.url_of(self.me)

    @property
    def joins(self) -> bool:
        """Whether the node joined an existing cluster, so that its log starts without a membership and gets one from
        the leader. This includes a configured node that was rebuilt, which has an identity file.
        """
        return self._joins or self.identity_path.exists()

    @property
    def has_file(self) -> bool:
        """Whether `config.nodes` come from the node's configuration file. This is true unless the node was started with
        `--join`.
        """
        return not self._joins

    def listening_at(self, address: str) -> NodeConfig:
        """Return a copy that listens on the resolved IP address `address`."""
        found = copy.copy(self)
        found.listen_host = address
        return found

    def address_of(self, node_id: int) -> NodeAddress | None:
        return next((address for address in self.config.nodes if address.id == node_id), None)
