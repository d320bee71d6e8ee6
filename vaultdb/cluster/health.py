"""Checks that every member is up, accepted by its peers and caught up. Rolling restarts and upgrades wait for this
between nodes.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from typing import NamedTuple

from vaultdb.cluster import discovery
from vaultdb.cluster.view import ClusterView, ProbedNode
from vaultdb.config import Config
from vaultdb.errors import Unavailable
from vaultdb.health.evaluation import evaluate, is_fault
from vaultdb.health.findings import Finding
from vaultdb.health.observations import Observer
from vaultdb.health.rules.links import LINKS_AT_RISK
from vaultdb.runtime import clock

_POLL_MS = 200


class HealthReport(NamedTuple):
    """The result of a health check that a command such as `vaultdb health` has made."""

    view: ClusterView
    node_names: list[str]
    """The names of the nodes that were checked."""
    findings: list[Finding]
    """All problems that were found with those nodes and with the cluster as a whole."""
    now_ms: int
    voters_only: bool = False
    """Whether the problems of nodes without a vote are left out of `faults`."""

    @property
    def faults(self) -> list[Finding]:
        """The problems which mean that a member is not up, accepted by its peers and caught up, or that its disk is
        full, or that broken links make a restart unsafe.
        """
        faults = [finding for finding in self.findings if is_fault(finding)]
        if not self.voters_only:
            return faults
        cluster = self.view.observation()
        return [fault for fault in faults if fault.node in ("", *map(cluster.name_of, cluster.voters))]

    @property
    def are_nodes_healthy(self) -> bool:
        """Whether there are no `faults`, apart from broken links. These leave every node able to serve, so they must
        not fail a check that decides whether a node gets traffic.
        """
        return all(fault.code == LINKS_AT_RISK for fault in self.faults)

    def format(self, findings: Iterable[Finding]) -> list[str]:
        return [finding.text(self.now_ms) for finding in findings]


def report_of(view: ClusterView, observer: Observer) -> HealthReport:
    """Evaluate the health of all nodes in `view`."""
    cluster = view.observation(observer)
    return HealthReport(view, [one.node.name for one in view.nodes], evaluate(cluster), cluster.now_ms)


def check(config: Config, observer: Observer, *, everywhere: bool) -> HealthReport:
    """Check all members if `everywhere` is true, and otherwise those that have their data on this machine.

    Raises Unavailable if there is no such member.
    """
    health = report_of(discovery.discover(config), observer)
    names = [one.node.name for one in health.view.nodes if everywhere or _is_local(one)]
    if not names:
        raise Unavailable(
            f"no cluster member was found in the data directory {config.data_path}; use --all to check the nodes on"
            " other machines"
        )
    return health._replace(node_names=names, findings=[one for one in health.findings if one.node in (*names, "")])


def wait_until_healthy(
    find_config: Callable[[], Config],
    observer: Observer,
    timeout_ms: float,
    notify: Callable[[str], None],
    *,
    voters_only: bool = False,
) -> HealthReport:
    """Check all members until all are up, accepted by their peers and caught up, and no disk is full, or until the
    timeout expires. Return the last report.

    `find_config` is called for each check, because a cluster that starts meanwhile may have other nodes. `notify` is
    called with the remaining problems whenever they change. With `voters_only`, the other members may be unhealthy.
    """
    deadline_ns = clock.deadline_after_ms(timeout_ms)
    reported: set[tuple[str, str, str]] = set()
    while True:
        health = check(find_config(), observer, everywhere=True)._replace(voters_only=voters_only)
        if not health.faults or clock.ms_until(deadline_ns) <= 0:
            return health
        subjects = {fault.subject for fault in health.faults}
        if subjects != reported:
            reported = subjects
            notify("\n".join(health.format(health.faults)))
        clock.sleep_ms(_POLL_MS)


def _is_local(node: ProbedNode) -> bool:
    return node.supervisor is not None or os.path.isdir(node.node.data_dir)
