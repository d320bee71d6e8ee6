"""The commands that findings advise, and the machine on which to run each.

A command depends on how the node is run (vaultdb/service.py). If no command is known to work there, none is advised.
"""

from __future__ import annotations

import shlex
from dataclasses import replace

from vaultdb.health.cluster import Cluster, Seen
from vaultdb.health.findings import NO_ORDER, Order
from vaultdb.service import DOCKER, KUBERNETES, PACKAGED, PODMAN, Container, Service, Unit

_LOG_LINES = "50"


def service_of(cluster: Cluster, seen: Seen) -> Service | None:
    """Return how the node is run: as it has reported, or else like the other nodes. Return None if that is unknown."""
    observer = cluster.observer
    local = Service(program=tuple(shlex.split(observer.program)), options=observer.options)
    service = _reported(seen)
    is_own = service is not None
    service = service or _like_others(cluster, seen)
    if service is None:
        if any(map(_reported, cluster.nodes)):
            return None
        # Either no node answers, or their release does not report how they are run.
        if seen.host:
            return PACKAGED if cluster.answers or observer.is_packaged else None
        is_packaged = observer.is_packaged and observer.options[:2] == PACKAGED.options
        return PACKAGED if is_packaged else replace(local, is_launched=True)
    if not seen.host and observer.is_command and (service.is_launched or not is_own):
        return replace(service, program=local.program, options=local.options, container=None)
    return service


def _reported(seen: Seen) -> Service | None:
    return seen.service if seen.status is None else seen.status.service


def _like_others(cluster: Cluster, seen: Seen) -> Service | None:
    others = [(other, service) for other in cluster.nodes if (service := _reported(other)) is not None]
    if not others:
        return None
    other, service = max(others, key=lambda one: (one[0].host == seen.host, one[1].is_launched, bool(one[1].node_ids)))
    if service.is_launched:  # a node that has joined is not run by the launcher
        return replace(service, is_launched=not service.node_ids or seen.address.id in service.node_ids)
    if service.unit is not None and (other.host == seen.host or "@" in service.unit.name):
        return None  # each node has a unit with another name
    if service.container is not None:
        is_named_after_host = service.container.engine == KUBERNETES and service.container.name == _pod(other)
        return replace(service, container=service.container._replace(name=_pod(seen) if is_named_after_host else ""))
    return service


def _pod(seen: Seen) -> str:
    """Return the name of the pod in a StatefulSet, which is the first label of its host name."""
    return seen.address.host.partition(".")[0]


def is_listed(cluster: Cluster, seen: Seen) -> bool:
    """Return whether the configuration file has the node. It does not have those that joined later."""
    lists = [service.node_ids for service in map(_reported, cluster.nodes) if service and service.node_ids]
    return all(seen.address.id in node_ids for node_ids in lists)


def restart(cluster: Cluster, seen: Seen) -> Order:
    """Start a node that is down, or stop it first if it may be running."""
    service = service_of(cluster, seen)
    if service is None:
        return NO_ORDER
    # A launcher ends with its last node.
    running = [_reported(one) or service for one in cluster.nodes if one.host == seen.host and not one.is_down]
    if service.is_launched and any(one.is_launched for one in running):
        return vaultdb(cluster, seen, "restart", seen.name)
    if service.container is not None:
        return _engine(service.container, "delete pod" if service.container.engine == KUBERNETES else "restart")
    if service.unit is not None:
        return Order(_sudo(service) + _named(service.unit).systemctl("restart"), seen.host)
    if service.is_launched:
        return vaultdb(cluster, seen, "start", "--detach")
    if is_listed(cluster, seen):
        start = vaultdb(cluster, seen, "node", "--id", str(seen.address.id))
    else:
        seed = next((one for one in cluster.nodes if one.serves), seen).address.http_address
        start = vaultdb(cluster, seen, "node", "--join", seed, "--name", seen.name)
    kill = vaultdb(cluster, seen, "kill", seen.name)
    return start if seen.is_down else Order(f"{kill.command}; {start.command}", seen.host)


def reinstall(cluster: Cluster, seen: Seen) -> Order:
    """Make a node run the installed release. A launcher forks its nodes, so it has to be restarted itself."""
    service = service_of(cluster, seen)
    if service is None or not service.is_launched:
        return restart(cluster, seen)
    stop, start = vaultdb(cluster, seen, "stop"), vaultdb(cluster, seen, "start", "--detach")
    return Order(f"{stop.command} && {start.command}", seen.host)


def rebuild(cluster: Cluster, seen: Seen) -> Order:
    """Replace the data of a node. Where `rebuild` cannot work, show the log instead.

    It needs a quorum of the other voters. It also stops the node, which would end a container that it runs in.
    """
    if len(cluster.reached - {seen.address.id}) < cluster.quorum or is_container(cluster, seen):
        return logs(cluster, seen)
    leads = cluster.leader is not None and cluster.leader.node_id == seen.address.id
    return vaultdb(cluster, seen, "rebuild", seen.name, *(["--force"] if leads else []))


def is_container(cluster: Cluster, seen: Seen) -> bool:
    """Return whether the node is the main process of a container."""
    service = service_of(cluster, seen)
    return service is not None and service.container is not None and not service.is_launched


def logs(cluster: Cluster, seen: Seen) -> Order:
    """Show the log of a node. There is no command for one in the foreground, which logs to its standard error."""
    service = service_of(cluster, seen)
    if service is None:
        return NO_ORDER
    if service.is_launched:
        return vaultdb(cluster, seen, "logs", seen.name)
    if service.container is not None:
        return _engine(service.container, f"logs --tail {_LOG_LINES}")
    if service.unit is not None:
        return Order(f"{_sudo(service)}{_named(service.unit).journalctl} -n {_LOG_LINES}", seen.host)
    return NO_ORDER


def vaultdb(cluster: Cluster, seen: Seen, *words: str) -> Order:
    """Run a command of VaultDB on the node's machine, with the node's configuration and access to its files."""
    service = service_of(cluster, seen)
    if service is None:
        return NO_ORDER
    return beside(cluster, seen, _sudo(service) + shlex.join([*service.program, *words, *service.options]))


def version(cluster: Cluster, seen: Seen) -> Order:
    """Show the release that is installed for the node."""
    return beside(cluster, seen, shlex.join([*(service_of(cluster, seen) or PACKAGED).program, "--version"]))


def beside(cluster: Cluster, seen: Seen, command: str) -> Order:
    """Run a command that has to see the same files as the node."""
    container = (service_of(cluster, seen) or PACKAGED).container
    if container is None:
        return Order(command, seen.host)
    return _engine(container, "exec", f" -- {command}" if container.engine == KUBERNETES else f" {command}")


def on_machine(cluster: Cluster, seen: Seen, command: str) -> Order:
    """Run a tool of the operating system. The image has none of them, and the machine of a container is unknown."""
    return Order(command, seen.host) if (service_of(cluster, seen) or PACKAGED).container is None else NO_ORDER


def _engine(container: Container, verb: str, rest: str = "") -> Order:
    """The order has no host, because the node's host name is that of the container."""
    if not container.name or container.engine not in (DOCKER, PODMAN, KUBERNETES):
        return NO_ORDER
    program = "kubectl" if container.engine == KUBERNETES else container.engine
    namespace = f" -n {shlex.quote(container.namespace)}" if container.namespace else ""
    return Order(f"{program} {verb} {shlex.quote(container.name)}{namespace}{rest}")


def _sudo(service: Service) -> str:
    return "sudo " if service.unit is not None and not service.unit.is_users else ""


def _named(unit: Unit) -> Unit:
    return unit._replace(name=shlex.quote(unit.name.removesuffix(".service")))
