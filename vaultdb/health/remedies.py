"""Builds the shell commands that reports of health problems suggest, each with the host on which to run it.

The right command depends on how the node is run (see `Service`). If no command is known to work there, none is
suggested.
"""

from __future__ import annotations

import shlex
from dataclasses import replace

from vaultdb.health.findings import NO_REMEDY, Remedy
from vaultdb.health.observations import ClusterObservation, NodeObservation
from vaultdb.runtime.service import DOCKER, KUBERNETES, PACKAGED, PODMAN, Container, Service, SystemdUnit

_LOG_LINES = "50"


def service_of(cluster: ClusterObservation, node: NodeObservation) -> Service | None:
    """Return how the node is run (by systemd, in a container or by the launcher), or None if that is unknown. If the
    node has not reported it, it is assumed to be run like the other nodes.
    """
    observer = cluster.observer
    options = observer.options
    if node.data_path:
        at = options.index("--data") if "--data" in options else len(options)
        options = (*options[:at], "--data", node.data_path, *options[at + 2 :])
    local = Service(program=tuple(shlex.split(observer.program)), options=options)
    service = _reported_service(node)
    is_reported = service is not None
    service = service or _infer_service(cluster, node)
    if service is None:
        if any(map(_reported_service, cluster.nodes)):
            return None
        # Either no node answers, or their release does not report how they are run.
        if node.host:
            return PACKAGED if cluster.statuses or observer.is_packaged else None
        is_packaged = observer.is_packaged and observer.options[:2] == PACKAGED.options
        if is_packaged:
            return PACKAGED
        service = replace(local, is_launched=not any(one.has_run_alone for one in cluster.nodes))
    if not node.host and observer.is_command and (service.is_launched or not is_reported):
        service = replace(service, program=local.program, options=local.options, container=None)
    # Nodes that are started by hand may each have their own directory, so that of another node proves nothing.
    is_guessed = not (is_reported or service.is_launched or service.unit or service.container)
    return None if is_guessed and "--data" in service.options and node.data_path is None else service


def _reported_service(node: NodeObservation) -> Service | None:
    """Return how the node is run (by systemd, in a container or by the launcher) according to its own report, or None
    if there is none.
    """
    return node.service if node.status is None else node.status.service


def _infer_service(cluster: ClusterObservation, node: NodeObservation) -> Service | None:
    """Guess how the node is run from how the other nodes are, preferring those on the same host."""
    others = [(other, service) for other in cluster.nodes if (service := _reported_service(other)) is not None]
    if not others:
        return None
    other, service = max(others, key=lambda one: (one[0].host == node.host, one[1].is_launched, bool(one[1].node_ids)))
    if service.is_launched:  # a node that has joined is not run by the launcher
        return replace(service, is_launched=not service.node_ids or node.address.id in service.node_ids)
    if service.unit is not None and (other.host == node.host or "@" in service.unit.name):
        return None  # each node has its own unit, whose name cannot be guessed
    if service.container is not None:
        is_named_after_host = service.container.engine == KUBERNETES and service.container.name == _pod_name(other)
        return replace(
            service, container=service.container._replace(name=_pod_name(node) if is_named_after_host else "")
        )
    return service


def _pod_name(node: NodeObservation) -> str:
    """Return the name of the pod in a StatefulSet, which is the first label of its host name."""
    return node.address.host.partition(".")[0]


def is_configured(cluster: ClusterObservation, node: NodeObservation) -> bool:
    """Return whether the node is listed in the configuration file. Nodes that joined later are not."""
    lists = [service.node_ids for service in map(_reported_service, cluster.nodes) if service and service.node_ids]
    return all(node.address.id in node_ids for node_ids in lists)


def restart(cluster: ClusterObservation, node: NodeObservation) -> Remedy:
    """Return the command that starts a node, stopping it first if it may be running."""
    service = service_of(cluster, node)
    if service is None:
        return NO_REMEDY
    # A launcher exits when its last node does, so it only exists while one of its nodes runs.
    running = [_reported_service(one) or service for one in cluster.nodes if one.host == node.host and not one.is_down]
    if service.is_launched and any(one.is_launched for one in running):
        return vaultdb_command(cluster, node, "restart", node.name)
    if service.container is not None and service.container.engine == KUBERNETES:
        return _container_command(service.container, "delete pod", " --wait=false")  # Its wait may never end.
    if service.container is not None:
        return _container_command(service.container, "restart")
    if service.unit is not None:
        return Remedy(_sudo(service) + _quoted_unit(service.unit).systemctl("restart"), node.host)
    if service.is_launched:
        return vaultdb_command(cluster, node, "start", "--detach")
    if is_configured(cluster, node):
        start = vaultdb_command(cluster, node, "node", "--id", str(node.address.id))
    else:
        seed = next((one for one in cluster.nodes if one.serves), node).address.http_address
        start = vaultdb_command(cluster, node, "node", "--join", seed, "--name", node.name)
    kill = vaultdb_command(cluster, node, "kill", node.name)
    return start if node.is_down else Remedy(f"{kill.command}; {start.command}", node.host)


def reinstall(cluster: ClusterObservation, node: NodeObservation) -> Remedy:
    """Return the command that makes a node run the installed release.

    A launcher forks its nodes, so the launcher itself has to be restarted.
    """
    service = service_of(cluster, node)
    if service is None or not service.is_launched:
        return restart(cluster, node)
    stop, start = vaultdb_command(cluster, node, "stop"), vaultdb_command(cluster, node, "start", "--detach")
    return Remedy(f"{stop.command} && {start.command}", node.host)


def rebuild(cluster: ClusterObservation, node: NodeObservation) -> Remedy:
    """Return the `vaultdb rebuild` command, which replaces a node's data. If a rebuild cannot work, return the command
    that shows the node's log.

    A rebuild needs a quorum of the other voters. It also stops the node, which would end a container that the node runs
    in.
    """
    if len(cluster.reachable_voters - {node.address.id}) < cluster.quorum or is_container(cluster, node):
        return logs(cluster, node)
    leads = cluster.leader is not None and cluster.leader.node_id == node.address.id
    return vaultdb_command(cluster, node, "rebuild", node.name, *(["--force"] if leads else []))


def is_container(cluster: ClusterObservation, node: NodeObservation) -> bool:
    """Return whether the node is the main process of a container."""
    service = service_of(cluster, node)
    return service is not None and service.container is not None and not service.is_launched


def logs(cluster: ClusterObservation, node: NodeObservation) -> Remedy:
    """Return the command that shows a node's log. The result is NO_REMEDY for a node that runs in the foreground,
    because it logs to standard error.
    """
    service = service_of(cluster, node)
    if service is None:
        return NO_REMEDY
    if service.is_launched:
        return vaultdb_command(cluster, node, "logs", node.name)
    if service.container is not None:
        return _container_command(service.container, f"logs --tail {_LOG_LINES}")
    if service.unit is not None:
        return Remedy(f"{_sudo(service)}{_quoted_unit(service.unit).journalctl} -n {_LOG_LINES}", node.host)
    return NO_REMEDY


def vaultdb_command(cluster: ClusterObservation, node: NodeObservation, *words: str) -> Remedy:
    """Return a VaultDB command that runs on the node's machine, with the node's configuration and access to its
    files.
    """
    service = service_of(cluster, node)
    if service is None:
        return NO_REMEDY
    return in_node_environment(cluster, node, _sudo(service) + shlex.join([*service.program, *words, *service.options]))


def version(cluster: ClusterObservation, node: NodeObservation) -> Remedy:
    """Return the command that shows which release is installed for the node."""
    return in_node_environment(
        cluster, node, shlex.join([*(service_of(cluster, node) or PACKAGED).program, "--version"])
    )


def in_node_environment(cluster: ClusterObservation, node: NodeObservation, command: str) -> Remedy:
    """Wrap `command` so that it sees the same files as the node: on its host, or inside its container."""
    container = (service_of(cluster, node) or PACKAGED).container
    if container is None:
        return Remedy(command, node.host)
    return _container_command(container, "exec", f" -- {command}" if container.engine == KUBERNETES else f" {command}")


def on_machine(cluster: ClusterObservation, node: NodeObservation, command: str) -> Remedy:
    """Return a suggestion to run `command`, an operating system tool, on the node's host.

    The result is NO_REMEDY for a node in a container: the image lacks these tools, and the container's host is unknown.
    """
    return Remedy(command, node.host) if (service_of(cluster, node) or PACKAGED).container is None else NO_REMEDY


def _container_command(container: Container, verb: str, rest: str = "") -> Remedy:
    """Return a docker, podman or kubectl command. It names no host, because the node's host name is the container's."""
    if not container.name or container.engine not in (DOCKER, PODMAN, KUBERNETES):
        return NO_REMEDY
    program = "kubectl" if container.engine == KUBERNETES else container.engine
    namespace = f" -n {shlex.quote(container.namespace)}" if container.namespace else ""
    return Remedy(f"{program} {verb} {shlex.quote(container.name)}{namespace}{rest}")


def _sudo(service: Service) -> str:
    return "sudo " if service.unit is not None and not service.unit.is_users else ""


def _quoted_unit(unit: SystemdUnit) -> SystemdUnit:
    return unit._replace(name=shlex.quote(unit.name.removesuffix(".service")))
