"""Tells a user who starts a node by hand, with `vaultdb -id NAME DIRECTORY`, what is missing and when it is ready."""

from __future__ import annotations

import os
from dataclasses import replace

from vaultdb.cli.console import echo_if_possible
from vaultdb.cluster import nearby_data, view
from vaultdb.config import ClusterSettings, Config, NodeConfig
from vaultdb.net import hosts
from vaultdb.runtime import clock
from vaultdb.runtime.supervisor_link import SupervisorLink
from vaultdb.supervisor.processes import fork_child

_POLL_MS = 1_000
_LOCAL_FOUNDING_MS = 500


def with_short_wait(config: Config) -> Config:
    """Shorten the default wait for absent founders if all nodes are local, because no network can delay their reply."""
    is_default = config.cluster.founding_timeout_ms == ClusterSettings().founding_timeout_ms
    if not is_default or not all(hosts.is_loopback(one.host) for one in config.nodes):
        return config
    return replace(config, cluster=replace(config.cluster, founding_timeout_ms=_LOCAL_FOUNDING_MS))


def start(node: NodeConfig) -> None:
    """Fork a process that prints the node's state whenever it changes, until this process exits."""

    def main(link: SupervisorLink) -> int:
        printed = ""
        while not link.stopping:
            clock.sleep_ms(_POLL_MS)
            if (text := _describe(view.probe_node(node))) and text != printed:
                echo_if_possible(f"\n{text}\n")
                printed = text
        return 0

    fork_child("guide", f"vaultdb {node.name} guide", main, release=lambda: None, logging=node.config.logging)


def _describe(probed: view.ProbedNode) -> str:
    """Return the message for a node that is ready or has no majority. Its log explains all other states."""
    node, status, data = probed.node, probed.status, probed.node.config.data_path
    if status is None or not probed.has_role or (probed.supervisor or {}).get("pid") != os.getppid():
        return ""
    if probed.serves:
        return f"{node.name} is ready at {node.http_url}. Ctrl-C stops it."
    voters = {*status.voters} or {one.id for one in node.config.nodes} - node.config.learners
    absent = voters - {node.id, *status.peers_connected}
    if (needed := len(absent) - (len(voters) - 1) // 2) <= 0:
        return ""
    lines = [
        f"{node.name} has no majority, so it cannot accept writes. Start at least {needed} more of these nodes, each in"
        " its own terminal:"
    ]
    if is_new := not (status.voters or status.awaits_cluster or node.peers_with_data):
        lines.insert(0, f"There is no data in {data}, so the commands below create a new, empty cluster.")
    for peer in (one for one in node.peers if one.id in absent):
        new = data.parent / data.name.replace(node.name, peer.name) if is_new else None
        place = "" if hosts.is_loopback(peer.host) else f"  # on {peer.host}"
        lines.append(nearby_data.start_line(peer.name, nearby_data.find(node.config, peer.name) or new) + place)
    return "\n".join(lines)
