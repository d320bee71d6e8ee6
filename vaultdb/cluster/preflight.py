"""Checks before anything is started or made: is the data free, are the ports, and is there room?"""

from __future__ import annotations

import contextlib
import errno
import re
from collections.abc import Iterable
from typing import NamedTuple

import psutil

from vaultdb.cluster import record
from vaultdb.config import NAME_PATTERN, Config, NodeConfig
from vaultdb.consensus.log.files import has_been_written
from vaultdb.errors import AddressTaken, AlreadyOwned, ConfigInvalid, WrongIdentity
from vaultdb.net import hosts
from vaultdb.supervisor.ownership import check_restored, check_space, lock_holder


def check(config: Config) -> None:
    """Raises AlreadyOwned, AddressTaken, IoFailed, WrongIdentity or ConfigInvalid when the cluster cannot be started.
    Leaves nothing behind.
    """
    for address in config.nodes:
        check_keys(config.node(address.id))
    check_data_free(config)
    check_data_complete(config)
    check_restored(config.data_path)
    check_ports_free(config)
    check_space(config.data_path)
    for address in config.nodes:
        check_space(config.node(address.id).data_dir)


def check_node(node: NodeConfig) -> None:
    """The same for one node without its cluster. Raises AlreadyOwned, AddressTaken or ConfigInvalid."""
    check_keys(node)
    holder = lock_holder(node.lock_path)
    if holder is not None:
        raise AlreadyOwned(f"{node.data_dir} is in use by {holder}")
    check_ports_of([node])


def check_keys(node: NodeConfig) -> None:
    """Raises ConfigInvalid when the certificate and the keys that the node's configuration names cannot be used."""
    security = node.config.security
    if not security.has_tls and not security.peers_file:
        return
    from vaultdb.consensus.peers.keys import load_peer_keys
    from vaultdb.net.certificates import certificates_of  # who has no keys need not wait for it

    try:
        certificates_of(security, node.name)
        load_peer_keys(node)
    except ConfigInvalid as error:
        advice = f"to create new keys, use `vaultdb config keys {node.name}` (docs/security.md)"
        raise ConfigInvalid(error.source, [*error.faults, advice]) from error


def check_data_free(config: Config) -> None:
    """Raises AlreadyOwned when the data has a living launcher, or nodes of it have living owners; names all."""
    launcher = lock_holder(record.lock_path(config))
    if launcher is not None:
        advice = "the cluster is already running; `status` shows it, and `stop` stops it"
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
    """Raises WrongIdentity when none of the nodes has data, but others have in the same place: alone they would found a
    second cluster.
    """
    chosen = [address.name for address in config.nodes]
    with contextlib.suppress(OSError):  # what is wrong with a directory is told where it is made
        # Not what a rebuild or a person has moved aside.
        names = [path.name for path in config.data_path.iterdir() if re.fullmatch(NAME_PATTERN, path.name)]
        holders = sorted(name for name in names if has_been_written(config.data_path / name / "log"))
        if holders and not set(holders) & set(chosen):
            raise WrongIdentity(
                f"{config.data_path} has data of {', '.join(holders)}, but none of {', '.join(chosen)}:"
                " start those nodes too, or use another data directory for a new cluster"
            )


def check_ports_free(config: Config) -> None:
    """Raises AddressTaken, naming every port that cannot be bound, what for and why."""
    wanted = [port for address in config.nodes for port in _ports_of(config.node(address.id))]
    _check_free([*wanted, _Port(config.monitor.host, config.monitor.port, "monitor")])


def check_ports_of(nodes: Iterable[NodeConfig]) -> None:
    """The same for some nodes, without the monitor."""
    _check_free([port for node in nodes for port in _ports_of(node)])


class _Port(NamedTuple):
    host: str
    number: int
    use: str
    """With the name of the node."""
    is_for_peers: bool = False


def _ports_of(node: NodeConfig) -> list[_Port]:
    """Those that the node cannot do without: it serves HTTP while another program holds its native port."""
    return [
        _Port(node.listen_host, node.me.http_port, f"{node.name} http"),
        _Port(node.listen_host, node.me.peer_port, f"{node.name} peer", is_for_peers=True),
    ]


def _check_free(wanted: list[_Port]) -> None:
    faults = [f"{hosts.with_port(*port[:2])} ({port.use}): {fault}" for port in wanted if (fault := _bind_error(port))]
    if faults:
        raise AddressTaken(f"cannot listen on {', '.join(faults)}")


def _bind_error(port: _Port) -> str | None:
    """Listens for a moment as the node will."""
    try:
        if port.is_for_peers:  # ZeroMQ takes one address, of IPv4 if there is one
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
    """The program that has it, as far as this user may see that."""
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
