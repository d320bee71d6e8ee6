"""The whole configuration, and what one member sees of it."""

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
    RaftSettings,
    SecuritySettings,
    SnapshotSettings,
    StorageSettings,
    SupervisorSettings,
)
from vaultdb.errors import ConfigInvalid
from vaultdb.net import hosts


def _members_are_consistent(nodes: tuple[NodeAddress, ...]) -> tuple[NodeAddress, ...]:
    if not nodes:
        raise ValueError("at least one [[node]] table is needed")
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
    """`listen` of the [[node]] tables, by name: where a node listens for clients and peers, if not at its host. It
    concerns nobody else, so it is no part of a member's address.
    """
    security: SecuritySettings = field(default_factory=SecuritySettings)
    backup: BackupSettings = field(default_factory=BackupSettings)

    def node(self, node_id: int, *, joins: bool = False) -> NodeConfig:
        """One member's view. Raises ConfigInvalid when there is no such id."""
        for address in self.nodes:
            if address.id == node_id:
                return NodeConfig(self, address, joins=joins)
        known = ", ".join(str(address.id) for address in self.nodes)
        raise ConfigInvalid("node id", [f"{node_id} is not a member; the configuration has {known}"])

    def url_of(self, address: NodeAddress) -> str:
        return f"{self.security.http_scheme}://{address.http_address}"

    @property
    def monitor_url(self) -> str:
        return f"{self.security.http_scheme}://{self.monitor.address}"

    @property
    def history_path(self) -> Path:
        """Where the monitor keeps what outlives it."""
        return Path(self.monitor.history_dir or self.data_path / "monitor.history").resolve()

    @property
    def exposure(self) -> str | None:
        """A sentence if whoever reaches the nodes may do everything, and others than this machine can."""
        places = [self.listen.get(node.name, node.host) for node in self.nodes]
        if self.security.tokens or all(map(hosts.is_loopback, places)):
            return None
        return (
            "Anybody who reaches the ports of the nodes may read and write every key;"
            " `vaultdb config init --hosts A,B,C --secure` makes a configuration that ends that."
        )

    @property
    def data_path(self) -> Path:
        return Path(self.data_dir).resolve()

    @property
    def runtime_dir(self) -> Path:
        """Short, private directory for sockets, pid and status files of all nodes on this data directory.

        Its name is a digest of the data directory: the same data is always run from the same place, whoever starts it.
        """
        digest = hashlib.blake2b(str(self.data_path).encode(), digest_size=6).hexdigest()
        return Path(tempfile.gettempdir()) / f"vaultdb-{os.getuid()}" / digest


class NodeConfig:
    """The configuration as one member sees it, and the paths derived from it."""

    def __init__(self, config: Config, address: NodeAddress, *, joins: bool = False) -> None:
        """`joins`: `config.nodes` are the members that it knew of when it was started, not those it began with."""
        self.config = config
        self.me = address
        self._joins = joins
        self.id = address.id
        self.name = address.name
        self.peers = tuple(other for other in config.nodes if other.id != address.id)
        self.has_listen = address.name in config.listen
        self.listen_host = config.listen.get(address.name, address.host)
        self.data_dir = config.data_path / address.name
        self.log_dir = self.data_dir / "log"
        self.database_dir = self.data_dir / "db"
        self.checkpoints_dir = self.data_dir / "checkpoints"
        """States made here: `checkpoints_dir/name` is complete once it has that name."""
        self.received_dir = self.data_dir / "received"
        """States that come from a peer."""
        self.lock_path = self.data_dir / "lock"
        self.identity_path = self.data_dir / "identity.json"
        self.rebuild_path = config.data_path / f"{address.name}.rebuild.json"
        """Exists from before the first step of a rebuild to after the last."""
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
        """It was not there when the cluster began, so its log begins without a membership and waits to be told one. A
        node of the configuration that was rebuilt is such a node, and has the identity of one.
        """
        return self._joins or self.identity_path.exists()

    @property
    def has_file(self) -> bool:
        """`config.nodes` are those of its configuration file, as with every node that did not join by `--join`."""
        return not self._joins

    def listening_at(self, address: str) -> NodeConfig:
        """The same node, which knows where its host is now."""
        found = copy.copy(self)
        found.listen_host = address
        return found

    def address_of(self, node_id: int) -> NodeAddress | None:
        return next((address for address in self.config.nodes if address.id == node_id), None)
