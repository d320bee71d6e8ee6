"""Faults that come from operating a cluster: membership changes, leadership transfers, downgrades, long outages of a
member, changes of retention rules, and compactions.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator

from bench.chaos.faults.registry import ALL, FOLLOWER, LEADER, FaultScope, fault
from bench.harness.builds import PROGRAM
from bench.harness.machines import PREVIOUS_RELEASE
from vaultdb.errors import Unavailable, Unknown
from vaultdb.limits import KIB

_REQUEST_TIMEOUT_S = 2.0
_FILLER_KEYS = 8
_FILLER_BYTES = 64 * KIB
"""The size of each value that is written while a member is stopped by the fault `left_behind`. Together these values
are larger than the log that a node retains.
"""
_RETENTION_PREFIXES = ("", "register/", "register/1")
_RETENTION_REQUESTS = (
    ("PUT", ""),
    ("PUT", "&count=20"),
    ("PUT", "&age_ms=60000"),
    ("PUT", "&age_ms=60000&count=99"),
    ("DELETE", ""),
)


@fault(LEADER, FOLLOWER, lasts_s=(0.0, 0.0), disables_nodes=False)
def handover(scope: FaultScope) -> Iterator[str]:
    """Transfers the leadership to the member that the fault targets. If that member is already the leader, any other
    member gets the leadership.
    """
    leader = scope.vaultdb.leader_now()
    if leader is None:
        raise Unavailable("nobody leads")
    transfer = {} if leader in scope.nodes else {"id": scope.nodes[0]}
    body, headers = json.dumps(transfer).encode(), {"Content-Type": "application/json"}
    scope.vaultdb.request(leader, "POST", "/cluster/leader", body, headers, timeout_s=_REQUEST_TIMEOUT_S)
    yield "the leadership is handed over to another" if not transfer else "the leadership is handed over to it"


@fault(LEADER, FOLLOWER, lasts_s=(4.0, 10.0))
def rebuilt_member(scope: FaultScope) -> Iterator[str]:
    """Removes a member and adds it again with an empty disk, first as a learner and then as a voter. This may take
    longer than the fault lasts.
    """
    if scope.vaultdb.operator.changing_nodes.intersection(scope.nodes):
        raise Unavailable("its membership is being changed already")
    for node in scope.nodes:
        scope.vaultdb.operator.rebuild(node)
    yield "leaves, and joins again with an empty disk"


@fault(ALL, lasts_s=(4.0, 12.0), disables_nodes=False)
def grown_cluster(scope: FaultScope) -> Iterator[str]:
    node = scope.vaultdb.operator.grow()
    yield f"node{node} joins"
    scope.vaultdb.operator.shrink(node)


@fault(LEADER, FOLLOWER, lasts_s=(2.0, 10.0))
def other_release(scope: FaultScope) -> Iterator[str]:
    """Restarts a member with the previous release, and restarts it with the current code when the fault ends."""
    if scope.vaultdb.is_switched:
        raise Unavailable("the cluster has switched to the newest formats")
    program = scope.vaultdb.previous_release()
    for node in scope.nodes:
        scope.vaultdb.restart_with(node, program)
    yield f"restarts with {PREVIOUS_RELEASE}"
    for node in scope.nodes:
        scope.vaultdb.restart_with(node, PROGRAM)


@fault(ALL, lasts_s=(0.0, 0.0), disables_nodes=False)
def changed_retention(scope: FaultScope) -> Iterator[str]:
    """Sets or removes a retention rule for keys whose history the clients read. The nodes then have to copy the values
    that a new rule covers, or discard the history that is no longer retained.
    """
    cluster = scope.vaultdb
    target = f"/retention?prefix={scope.rng.choice(_RETENTION_PREFIXES)}"
    method, limits = scope.rng.choice(_RETENTION_REQUESTS)
    cluster.retention_changes += 1
    reply = cluster.request(scope.rng.choice(scope.nodes), method, target + limits, timeout_s=_REQUEST_TIMEOUT_S)
    yield f"{method} {target}{limits} is answered with {reply.status}"


@fault(LEADER, FOLLOWER, lasts_s=(0.0, 0.0), disables_nodes=False)
def compaction(scope: FaultScope) -> Iterator[str]:
    """Starts a compaction on a member. The member rewrites its database and truncates its log while the next faults
    occur.
    """
    reply = scope.vaultdb.request(scope.nodes[0], "POST", "/compact", timeout_s=_REQUEST_TIMEOUT_S)
    yield f"POST /compact is answered with {reply.status}"


@fault(FOLLOWER, lasts_s=(1.0, 4.0))
def left_behind(scope: FaultScope) -> Iterator[str]:
    """Stops a member, and writes more than the logs retain. About a second later the other members flush and truncate
    their logs, and from then on the stopped member needs a snapshot to catch up.
    """
    cluster = scope.vaultdb
    for node in scope.nodes:
        cluster.kill(node)
    leader = cluster.leader_now()
    via = scope.others[0] if leader is None else leader
    written = 0
    headers = {"Content-Type": "application/octet-stream"}
    for number in range(_FILLER_KEYS):
        path, body = f"/key/nemesis/{number}", scope.rng.randbytes(_FILLER_BYTES // 2).hex().encode()
        with contextlib.suppress(Unavailable, Unknown):
            written += cluster.request(via, "PUT", path, body, headers, timeout_s=_REQUEST_TIMEOUT_S).status == 200
    yield f"is down while {written * _FILLER_BYTES // KIB} KiB are written"
    for node in scope.nodes:
        cluster.revive(node)
