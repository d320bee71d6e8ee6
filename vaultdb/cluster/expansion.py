"""Nodes of the configuration that have no data, beside a cluster that is there: they are made its members.

Such a node runs and waits (consensus/members/founding.py). It is added as a learner, gets all data, and then a vote.
Every step begins with a look at how things stand, so one that was broken off is done again. A file in the node's data
directory says until then that it is to have a vote: other learners stay what they are.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any, Protocol

from vaultdb.cluster import view
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import Unavailable, VaultError
from vaultdb.runtime import clock

Document = dict[str, Any]
NodeId = int


class MembershipChanger(Protocol):
    """The running cluster, as its growth needs it."""

    def change(self, *changes: Document) -> Document: ...


CHANGE_TIMEOUT_S = 1.0
"""For whoever has more to do than to wait for an answer. A change that was made all the same is seen at the next
look.
"""
STALLED_MS = 120_000
"""`add_node` waits no longer for a node of which nothing new is heard."""
START_MS = 15_000
"""A node that was just started says within this that it waits for a cluster."""
_POLL_MS = 200
_REFUSALS_BEFORE_WARNING = 20
"""A change can be refused for the moment, so the operator hears of a refusal only when it was repeated this often."""


class ClusterExpansion:
    """`step` is called again and again; each call makes one change at most, and waits for nothing else."""

    def __init__(self, nodes: Iterable[NodeConfig], cluster: MembershipChanger, notify: Callable[[str], None]) -> None:
        """`nodes`: those that may be added. `notify` gets a sentence for the operator whenever something happened."""
        self._cluster = cluster
        self._notify = notify
        self._nodes = {node.id: node for node in nodes}
        self._learners = {node.id for node in self._nodes.values() if _marker_path(node).exists()}
        """Those that were added here, or were about to be, and have no vote yet."""
        self._refusals = 0

    def is_in_progress(self, observed: view.ClusterView) -> bool:
        return bool(self._learners) or any(node.is_waiting_to_join for node in observed.nodes)

    def step(self, observed: view.ClusterView) -> None:
        """`observed`: a moment ago."""
        members = {member["id"]: member for member in observed.members}
        if not members or len(observed.observation().clusters) > 1:
            return  # nobody can say into which cluster
        waiting = {node.node.id for node in observed.nodes if node.is_waiting_to_join}
        for node in self._nodes.values():
            member = members.get(node.id)
            if member is None and node.id in waiting:
                self._learners.add(node.id)
                with contextlib.suppress(OSError):  # it may run on another machine
                    _marker_path(node).touch()
                message = f"{node.name} has no data: it is joining the cluster, and gets a vote once it has caught up"
                self._submit({"change": "add", **asdict(node.me)}, node, message)
                return
            if node.id in self._learners and (member is None or member["role"] != "learner"):
                self._learners.remove(node.id)
                with contextlib.suppress(OSError):
                    _marker_path(node).unlink(missing_ok=True)
            elif node.id in self._learners and member is not None and member["caught_up"]:
                message = f"{node.name} has caught up, and now has a vote"
                self._submit({"change": "promote", "id": node.id}, node, message)
                return

    def _submit(self, change: Document, node: NodeConfig, message: str) -> None:
        """If it is refused, it is the others' turn, and the next look tells whether it is still to be made."""
        try:
            if change["change"] == "add":
                change |= _public_key_field(node)
            self._cluster.change(change)
        except VaultError as error:
            self._nodes[node.id] = self._nodes.pop(node.id)
            self._refusals += 1
            if self._refusals == _REFUSALS_BEFORE_WARNING:
                self._notify(f"{node.name} cannot join the cluster yet: {error}")
        else:
            self._refusals = 0
            self._notify(message)


def _public_key_field(node: NodeConfig) -> Document:
    """Return the field by which the members of a secure cluster will admit the node. Raises ConfigInvalid."""
    if not node.config.security.peers_file:
        return {}
    from vaultdb.cluster.provisioning import credentials  # cryptography takes a while to load

    return {"public_key": credentials.find_public_key(node.config, node.name)}


def _marker_path(node: NodeConfig) -> Path:
    return node.data_dir / "joining"


def add_node(config: Config, name: str, cluster: MembershipChanger, notify: Callable[[str], None]) -> None:
    """Return when the node `name`, which runs and waits, has all data and a vote.

    Raises Unavailable when it does not wait for a cluster, or comes no nearer for STALLED_MS.
    """

    def look() -> view.ClusterView:
        """At it, and at those who do not wait."""
        observed = view.probe_cluster(config).nodes
        return view.ClusterView([node for node in observed if node.node.name == name or not node.is_waiting_to_join])

    def state(observed: view.ClusterView) -> list[Any]:
        """Return the node's progress by its own account, and by the leader's, since it may not accept tokens yet."""
        reported = [
            (node.activity, (node.answer or {}).get("commit_index"))
            for node in observed.nodes
            if node.node.name == name
        ]
        return [*reported, *(member.get("match_index") for member in observed.members if member["name"] == name)]

    def is_settled(observed: view.ClusterView) -> bool:
        """It is a member, or says what is wrong. One that waits may just not have heard of the cluster yet."""
        is_member = any(member["name"] == name for member in observed.members)
        reported = [node for node in observed.nodes if node.node.name == name]
        return is_member or any(node.notice and node.role != "waiting" for node in reported)

    nodes = [config.node(address.id) for address in config.nodes if address.name == name]
    observed, expansion = look(), ClusterExpansion(nodes, cluster, notify)
    deadline_ns = clock.deadline_after_ms(START_MS)
    while not expansion.is_in_progress(observed) and not is_settled(observed) and clock.ms_until(deadline_ns) > 0:
        clock.sleep_ms(_POLL_MS)
        observed = look()
    if not expansion.is_in_progress(observed):
        notice = next((node.notice for node in observed.nodes if node.node.name == name), None)
        raise Unavailable(notice or f"{name} is not running, or is already a member; see `status` and `members`")
    _public_key_field(nodes[0])  # fails at once if the key is missing
    deadline_ns = clock.deadline_after_ms(STALLED_MS)
    while expansion.is_in_progress(observed):
        expansion.step(observed)
        clock.sleep_ms(_POLL_MS)
        before, observed = state(observed), look()
        if state(observed) != before:
            deadline_ns = clock.deadline_after_ms(STALLED_MS)
        elif clock.ms_until(deadline_ns) <= 0:
            raise Unavailable(f"{name} has made no progress for {STALLED_MS // 1000} s; see `members`")
