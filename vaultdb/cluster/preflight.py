"""Checks that run before a start: the data is not in use, the ports are free, the keys work, and there is disk
space.
"""

from __future__ import annotations

import contextlib
import errno
import os
import re
import shlex
import tempfile
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

import psutil

from vaultdb.cluster import nearby_data, record
from vaultdb.config import NAME_PATTERN, Config, NodeConfig
from vaultdb.consensus.log.files import has_been_written
from vaultdb.consensus.offline_log import open_offline_log
from vaultdb.errors import AddressTaken, AlreadyOwned, ConfigInvalid, Fatal, IoFailed, WrongIdentity
from vaultdb.net import hosts
from vaultdb.supervisor.ownership import check_restored, check_space, lock_holder


def check(config: Config) -> None:
    """Check that the whole cluster can be started on this machine, without changing anything.

    Raises AlreadyOwned, AddressTaken, IoFailed, WrongIdentity or ConfigInvalid.
    """
    _check_access(config, [config.data_path / name for name in (nearby_data.LAUNCHER_LOCK, "launcher.log")], os.W_OK)
    for address in config.nodes:
        check_keys(config.node(address.id))
        check_access(config, address.name)
    check_data_free(config)
    check_data_complete(config)
    check_restored(config.data_path)
    check_ports_free(config)
    if obstacle := launch_obstacle(config):
        raise WrongIdentity(obstacle)
    check_space(config.data_path)
    for address in config.nodes:
        check_space(config.node(address.id).data_dir)


def check_node(node: NodeConfig) -> None:
    """Check that a single node can be started. Raises AlreadyOwned, AddressTaken or ConfigInvalid."""
    check_keys(node)
    holder = lock_holder(node.lock_path)
    if holder is not None:
        raise AlreadyOwned(f"the data directory {node.data_dir} is in use by {holder}; stop that process first")
    check_ports_of([node])


def check_keys(node: NodeConfig) -> None:
    """Raises ConfigInvalid when the certificate and the keys that the node's configuration names cannot be used."""
    security = node.config.security
    if not security.has_tls and not security.peers_file:
        return
    from vaultdb.consensus.peers.keys import load_peer_keys
    from vaultdb.net.certificates import certificates_of  # slow to import, and only needed with keys

    try:
        certificates_of(security, node.name)
        load_peer_keys(node)
    except ConfigInvalid as error:
        advice = f"to create new keys, use `vaultdb config keys {node.name}` (docs/operating/security.md)"
        raise ConfigInvalid(error.source, [*error.faults, advice]) from error


def check_data_free(config: Config) -> None:
    """Raise AlreadyOwned, naming the processes, if a launcher or any node is running on the data directory, or if it
    is the subdirectory of a node.
    """
    if nearby_data.has_data(here := config.data_path) and not any(map(nearby_data.has_data, here.iterdir())):
        raise AlreadyOwned(f"{here} holds the files of a single node; the data directory is {here.parent}")
    launcher = lock_holder(record.lock_path(config))
    if launcher is not None:
        advice = "the cluster is already running; use `vaultdb status` to inspect it, or `vaultdb stop` to stop it"
        raise AlreadyOwned(f"{config.data_path} is in use by {launcher}: {advice}")
    nodes = [config.node(address.id) for address in config.nodes]
    taken = [
        f"{node.data_dir} is in use by {holder}"
        for node in nodes
        if (holder := lock_holder(node.lock_path)) is not None
    ]
    if taken:
        raise AlreadyOwned("; ".join(taken))


def check_data_complete(config: Config) -> None:
    """Raise WrongIdentity if the data directory has data of other nodes, but of none of the configured ones.

    Started on their own, the configured nodes would found a second cluster.
    """
    chosen = [address.name for address in config.nodes]
    with contextlib.suppress(OSError):  # problems with the directory are reported when it is created
        # The pattern skips directories that a rebuild or a user has moved aside.
        names = [path.name for path in config.data_path.iterdir() if re.fullmatch(NAME_PATTERN, path.name)]
        holders = sorted(name for name in names if has_been_written(config.data_path / name / "log"))
        if holders and not set(holders) & set(chosen):
            raise WrongIdentity(
                f"{config.data_path} contains data for {', '.join(holders)}, but not for {', '.join(chosen)}. To start"
                " the existing cluster, include the nodes that have data. To create a new cluster, use another data"
                " directory"
            )


def check_access(config: Config, name: str) -> None:
    """Raise IoFailed if the node `name` cannot use its files because they belong to another user."""
    top = config.data_path / name
    _check_access(config, [top / part for part in ("", "lock", "log", "db", "checkpoints", "received")], os.W_OK)
    _check_access(config, [top / "identity.json", *top.glob("log/*.log"), *top.glob("db/*.sst")], os.R_OK)


def _check_access(config: Config, paths: list[Path], mode: int) -> None:
    for path, needed in [(config.data_path, os.X_OK), *((path, mode) for path in paths)]:
        if os.path.exists(path) and not os.access(path, needed) and (owner := path.stat().st_uid) != os.getuid():
            raise IoFailed(
                f"{path}: Permission denied, because it belongs to {f'user id {owner}' if owner else 'root'}. If"
                " VaultDB was started as that user by mistake, and the directory holds only its data, stop it and run"
                f" `sudo chown -R {os.getuid()}:{os.getgid()} {shlex.quote(str(config.data_path))}`"
            )


def check_directory(config: Config, name: str) -> None:
    """Raise WrongIdentity if the node `name` would start empty although its data is nearby."""
    here, found = config.data_path, nearby_data.find(config, name)
    if found is not None and found != here:
        raise WrongIdentity(f"the data directory of {name} is {found}, not {here}; use that one, or move it away")


def launch_obstacle(config: Config) -> str:
    """If a launcher would create empty nodes in place of those whose data is elsewhere, say so, and how to start the
    cluster instead. Otherwise, return "". Empty voters could elect an outdated node, or found a second cluster.
    """
    here, places = config.data_path, {one: nearby_data.find(config, one.name) for one in config.nodes}
    found = {one.id: place for one, place in places.items() if place is not None}
    if not found or not _lacks_voters(config, found):
        return ""
    fault = f"{here} has no data for {', '.join(one.name for one, place in places.items() if place != here)}"
    other, *more = {*found.values()}
    if not more and other != here and nearby_data.is_launchers(other):
        return f"{fault}. To start the existing cluster, run `vaultdb start --data {shlex.quote(str(other))}`"
    lines = "\n".join(nearby_data.start_line(one.name, place) for one, place in places.items())
    return (
        f"{fault}, and empty nodes could cause writes to be lost. If most nodes have lost their data for good, see"
        f" docs/operating/backup.md. Otherwise, start a majority of the nodes, each in its own terminal:\n{lines}"
    )


def _lacks_voters(config: Config, found: dict[int, Path]) -> bool:
    """Return whether voters may have run on another data directory. `found` has the known directories by node id.

    In a launcher's own directory, a minority may have lost its data, because the cluster must run to rebuild it.
    """
    is_own = nearby_data.is_launchers(config.data_path)
    holders = {node for node, place in found.items() if place == config.data_path}
    if (elsewhere := found.keys() - holders) and not (is_own and holders):
        return True
    # After an interrupted first start, a node may have only the file for its output.
    absent = {one.id for one in config.nodes if not (is_own and os.path.exists(config.node(one.id).log_file))} - holders

    def are_missing(voters: set[int]) -> bool:
        may_rebuild = is_own and 2 * len(holders & voters) > len(voters)
        return bool(elsewhere & voters or (absent & voters and not may_rebuild))

    def voters_of(node: NodeConfig) -> set[int]:
        try:
            with open_offline_log(node.log_dir, config.cluster.name, node.id, Path(tempfile.gettempdir())) as log:
                return log.voters
        except Fatal:
            return configured

    configured = {one.id for one in config.nodes}  # Checking these first usually avoids reading the logs.
    may_lack = are_missing(configured) or are_missing(configured - config.learners)
    return may_lack and any(are_missing(voters_of(config.node(node))) for node in holders)


def check_ports_free(config: Config) -> None:
    """Raise AddressTaken if a port of a node or the monitor cannot be bound. The error lists each port, its use and the
    reason.
    """
    wanted = [port for address in config.nodes for port in _ports_of(config.node(address.id))]
    _check_free([*wanted, _Port(config.monitor.host, config.monitor.port, "monitor")])


def check_ports_of(nodes: Iterable[NodeConfig]) -> None:
    """Raise AddressTaken if a port of one of `nodes` cannot be bound."""
    _check_free([port for node in nodes for port in _ports_of(node)])


def redis_port_faults(config: Config) -> dict[str, str]:
    """Return, by node name, why each unusable Redis port cannot be bound. Call this before the nodes start."""
    ports = [_Port(config.node(one.id).listen_host, one.native_port, one.name) for one in config.nodes]
    return {port.use: f"{hosts.with_port(*port[:2])}: {fault}" for port in ports if (fault := _bind_error(port))}


class _Port(NamedTuple):
    host: str
    number: int
    use: str
    """The port's purpose in error messages, such as "node0 http"."""
    is_for_peers: bool = False


def _ports_of(node: NodeConfig) -> list[_Port]:
    """Return the ports that the node needs to start. The native port (Redis protocol) is optional: the node serves HTTP
    without it.
    """
    return [
        _Port(node.listen_host, node.me.http_port, f"{node.name} http"),
        _Port(node.listen_host, node.me.peer_port, f"{node.name} peer", is_for_peers=True),
    ]


def _check_free(wanted: list[_Port]) -> None:
    addresses: dict[str, list[str]] = {}
    for port in wanted:
        if fault := _bind_error(port):
            addresses.setdefault(fault, []).append(f"{hosts.with_port(*port[:2])} ({port.use})")
    faults = [f"cannot listen on {', '.join(failed)}: {fault}" for fault, failed in addresses.items()]
    if faults:
        raise AddressTaken("; ".join(faults))


def _bind_error(port: _Port) -> str | None:
    """Try to listen on the port as the node would. Return the error message, or None on success."""
    try:
        if port.is_for_peers:  # ZeroMQ binds a single address, IPv4 if there is one
            listeners = [hosts.listen_at(hosts.addresses_of(port.host, port.number)[0], backlog=1)]
        else:
            listeners = hosts.listen(port.host, port.number, backlog=1)
    except OSError as error:
        taken = error.errno == errno.EADDRINUSE
        return f"{error.strerror}{_describe_port_user(port.number) if taken else ''}"
    for listener in listeners:
        listener.close()
    return None


def _describe_port_user(port: int) -> str:
    """Return a phrase such as " by nginx (pid 7)" for the process that uses the port, or "" if this user cannot
    see it.
    """
    try:
        found = [one for one in psutil.net_connections("tcp") if one.laddr and one.laddr.port == port]
    except psutil.Error:
        return ""
    for connection in sorted(found, key=lambda one: one.status != psutil.CONN_LISTEN):
        if connection.pid is not None:
            with contextlib.suppress(psutil.Error):
                return f" by {psutil.Process(connection.pid).name()} (pid {connection.pid})"
    if found and all(connection.status == psutil.CONN_TIME_WAIT for connection in found):
        return " by a closed connection; it will be free within a minute"
    return ""
