"""Adds configured nodes that have no data yet to an existing cluster.

Such a node starts and waits to be added. It becomes a learner, receives all data, and is then promoted to a voter,
unless it is configured as a learner.

Every step first checks the current state, so an interrupted expansion can simply be repeated. Until the promotion, a
marker file in the node's data directory distinguishes it from learners that are meant to stay learners.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable, Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any, Protocol

from vaultdb.cluster import view
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import Forbidden, Unauthorized, Unavailable, VaultError
from vaultdb.runtime import clock

Document = dict[str, Any]
NodeId = int


class MembershipChanger(Protocol):
    """The part of the admin client that is needed to add nodes to a cluster: submitting membership changes."""

    def change(self, *changes: Document) -> Document: ...


CHANGE_TIMEOUT_S = 1.0
"""The timeout of a membership change for callers that must not block for long. If the change succeeds after the
timeout, the next call of `ClusterExpansion.step` notices.
"""
STALLED_MS = 120_000
"""`add_node` gives up when the node has made no progress for this long."""
START_MS = 15_000
"""How long a newly started node may take to report that it is waiting to join."""
_POLL_MS = 200
_REFUSALS_BEFORE_WARNING = 20
"""The number of consecutive refused membership changes after which the operator is notified. A few are normal, for
example during an election.
"""


class ClusterExpansion:
    """Adds configured nodes that have no data yet to the cluster as learners, and promotes them once they have caught
    up. Call `step` repeatedly; each call submits at most one membership change.
    """

    def __init__(self, nodes: Iterable[NodeConfig], cluster: MembershipChanger, notify: Callable[[str], None]) -> None:
        """`nodes` are the nodes that may be added. `notify` is called with progress messages for the operator."""
        self._cluster = cluster
        self._notify = notify
        self._nodes = {node.id: node for node in nodes}
        self._learners = {node.id for node in self._nodes.values() if os.path.exists(_marker_path(node))}
        """The ids of the nodes that have been added as learners, or were about to be, and still have to be promoted to
        voters.
        """
        self._refusals = 0
        self.last_refusal: VaultError | None = None
        """The error with which the latest membership change failed, or None if it succeeded."""

    def is_in_progress(self, observed: view.ClusterView) -> bool:
        return bool(self._learners) or any(node.is_waiting_to_join for node in observed.nodes)

    def step(self, observed: view.ClusterView) -> None:
        """Add or promote at most one node. `observed` holds the results of a recent probe of the nodes."""
        members = {member.id: member for member in observed.members}
        if _obstacle(observed):
            return
        waiting = {node.node.id for node in observed.nodes if node.is_waiting_to_join}
        for node in self._nodes.values():
            member = members.get(node.id)
            stays_learner = node.id in node.config.learners
            if member is None and node.id in waiting:
                self._learners.add(node.id)
                with contextlib.suppress(OSError):  # it may run on another machine
                    _marker_path(node).touch()
                outlook = " as a learner" if stays_learner else ", and will become a voter once it has caught up"
                message = f"{node.name} has no data: it is joining the cluster{outlook}"
                self._submit({"change": "add", **asdict(node.me)}, node, message)
                return
            is_done = member is None or member.role != "learner" or (stays_learner and member.caught_up)
            if node.id in self._learners and is_done:
                self._learners.remove(node.id)
                with contextlib.suppress(OSError):
                    _marker_path(node).unlink(missing_ok=True)
            elif node.id in self._learners and member is not None and member.caught_up:
                message = f"{node.name} has caught up, and is now a voter"
                self._submit({"change": "promote", "id": node.id}, node, message)
                return

    def _submit(self, change: Document, node: NodeConfig, message: str) -> None:
        """Submit a membership change for `node`. If the change is refused, move the node to the end of the queue, so
        that it does not hold up the other nodes.
        """
        try:
            if change["change"] == "add":
                change |= _public_key_field(node)
            self._cluster.change(change)
        except VaultError as error:
            self._nodes[node.id] = self._nodes.pop(node.id)
            self._refusals += 1
            self.last_refusal = error
            if self._refusals == _REFUSALS_BEFORE_WARNING:
                self._notify(f"{node.name} cannot join the cluster yet: {error}")
        else:
            self._refusals, self.last_refusal = 0, None
            self._notify(message)


def _obstacle(observed: view.ClusterView) -> str:
    """Return the reason why no node can be added now, or an empty string."""
    if len(observed.observation().clusters) > 1:
        return "the nodes belong to different clusters; see `vaultdb status`"
    return "" if observed.members else "no node reports a leader; see `vaultdb status`"


def _public_key_field(node: NodeConfig) -> Document:
    """Return a dict with the `public_key` field that a secure cluster needs to admit the node, or an empty dict if no
    key is needed. Raises ConfigInvalid.
    """
    if not node.config.security.peers_file:
        return {}
    from vaultdb.cluster.provisioning import credentials  # cryptography takes a while to load

    return {"public_key": credentials.find_public_key(node.config, node.name)}


def _marker_path(node: NodeConfig) -> Path:
    return node.data_dir / "joining"


def _check_token(members: list[view.ProbedNode]) -> None:
    """Raise Unavailable if the token prevents this command from seeing the cluster."""
    refusing = [node for node in members if node.observation.rejects_token]
    if refusing and not any(node.status for node in members):
        raise Unavailable(
            f"{refusing[0].node.name} denied access ({refusing[0].error}). Use the root token, or create one with the"
            ' "members" and "metrics" rights; after a recovery or restore, older tokens may be invalid'
        )


def add_node(config: Config, name: str, cluster: MembershipChanger, notify: Callable[[str], None]) -> None:
    """Add the running, waiting node `name` to the cluster, and return once it has caught up and has its role.

    Raises Unavailable if it is not waiting to join, or makes no progress for STALLED_MS. A token that is refused causes
    an error at once.
    """

    def fetch_view() -> view.ClusterView:
        """Probe the cluster, leaving out other nodes that are waiting to join."""
        observed = view.probe_cluster(config).nodes
        _check_token([node for node in observed if node.node.name != name])
        return view.ClusterView([node for node in observed if node.node.name == name or not node.is_waiting_to_join])

    def state(observed: view.ClusterView) -> list[Any]:
        """Return the node's progress as reported by itself and by the leader. The node may not accept tokens yet."""
        reported = [(node.activity, node.progress["commit_index"]) for node in observed.nodes if node.node.name == name]
        return [*reported, *(member.match_index for member in observed.members if member.name == name)]

    def is_settled(observed: view.ClusterView) -> bool:
        """Return whether the node is already a member or reports an error. A node in the role "waiting" does not count
        as reporting an error, because it may just not have found the cluster yet.
        """
        is_member = any(member.name == name for member in observed.members)
        reported = [node for node in observed.nodes if node.node.name == name]
        return is_member or any(node.notice and node.role != "waiting" for node in reported)

    nodes = [config.node(address.id) for address in config.nodes if address.name == name]
    observed, expansion = fetch_view(), ClusterExpansion(nodes, cluster, notify)
    deadline_ns = clock.deadline_after_ms(START_MS)
    while not expansion.is_in_progress(observed) and not is_settled(observed) and clock.ms_until(deadline_ns) > 0:
        clock.sleep_ms(_POLL_MS)
        observed = fetch_view()
    if not expansion.is_in_progress(observed):
        notice = next((node.notice for node in observed.nodes if node.node.name == name), None)
        raise Unavailable(
            notice or f"cannot add {name}, because it is not waiting to join; check its state with `vaultdb status`"
        )
    _public_key_field(nodes[0])  # fails at once if the key is missing
    deadline_ns = clock.deadline_after_ms(STALLED_MS)
    while expansion.is_in_progress(observed):
        expansion.step(observed)
        if isinstance(expansion.last_refusal, Unauthorized | Forbidden):
            raise expansion.last_refusal
        clock.sleep_ms(_POLL_MS)
        before, observed = state(observed), fetch_view()
        if state(observed) != before:
            deadline_ns = clock.deadline_after_ms(STALLED_MS)
        elif clock.ms_until(deadline_ns) <= 0:
            cause = _obstacle(observed) or expansion.last_refusal or "see `vaultdb members`"
            raise Unavailable(f"{name} has made no progress in joining the cluster for {STALLED_MS // 1000} s: {cause}")
