"""Faults that come from operating a cluster: members change, hand over leadership, run another release, and return
after a long time; rules of retention change.
"""

from __future__ import annotations

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

from bench.chaos.faults.registry import ALL, FOLLOWER, LEADER, Scene, fault
from bench.harness.cluster import ROOT
from bench.harness.machines import RELEASED
from vaultdb.errors import Unavailable, Unknown
from vaultdb.limits import KIB

_ANSWER_S = 2.0
_BALLAST_KEYS = 8
_BALLAST_BYTES = 64 * KIB
"""The size of each value. Together they exceed what the logs retain."""
_KEPT_PREFIXES = ("", "register/", "register/1")
_RULE_ORDERS = (
    ("PUT", ""),
    ("PUT", "&count=20"),
    ("PUT", "&age_ms=60000"),
    ("PUT", "&age_ms=60000&count=99"),
    ("DELETE", ""),
)


@fault(LEADER, FOLLOWER, lasts_s=(0.0, 0.0), takes_out=False)
def handover(scene: Scene) -> Iterator[str]:
    """Transfers the leadership to the chosen member, or to any other member if the chosen one is the leader."""
    leader = scene.vaultdb.leader_now()
    if leader is None:
        raise Unavailable("nobody leads")
    wanted = {} if leader in scene.nodes else {"id": scene.nodes[0]}
    body, headers = json.dumps(wanted).encode(), {"Content-Type": "application/json"}
    scene.vaultdb.request(leader, "POST", "/cluster/leader", body, headers, timeout_s=_ANSWER_S)
    yield "the leadership is handed over to another" if not wanted else "the leadership is handed over to it"


@fault(LEADER, FOLLOWER, lasts_s=(4.0, 10.0))
def rebuilt_member(scene: Scene) -> Iterator[str]:
    """Removes a member and adds it again with an empty disk, first as a learner and then as a voter. This may take
    longer than the fault lasts.
    """
    if scene.vaultdb.operator.busy_with.intersection(scene.nodes):
        raise Unavailable("its membership is being changed already")
    for node in scene.nodes:
        scene.vaultdb.operator.rebuild(node)
    yield "leaves, and joins again with an empty disk"


@fault(ALL, lasts_s=(4.0, 12.0), takes_out=False)
def grown_cluster(scene: Scene) -> Iterator[str]:
    node = scene.vaultdb.operator.grow()
    yield f"node{node} joins"
    scene.vaultdb.operator.shrink(node)


@fault(LEADER, FOLLOWER, lasts_s=(2.0, 10.0))
def other_release(scene: Scene) -> Iterator[str]:
    """Restarts a member with a released version, and later with the current one."""
    if scene.vaultdb.is_new:
        raise Unavailable("a new cluster uses formats that the released version does not know")
    program = scene.vaultdb.released()
    for node in scene.nodes:
        _restart_with(scene, node, program)
    yield f"restarts with {RELEASED}"
    for node in scene.nodes:
        _restart_with(scene, node, ROOT)


@fault(ALL, lasts_s=(0.0, 0.0), takes_out=False)
def changed_retention(scene: Scene) -> Iterator[str]:
    """Sets or removes a rule for keys whose past clients read. The nodes then copy values, or remove changes."""
    site = scene.vaultdb
    if not site.is_new:
        raise Unavailable("the formats of the released version have no rules")
    target = f"/retention?prefix={scene.rng.choice(_KEPT_PREFIXES)}"
    method, limits = scene.rng.choice(_RULE_ORDERS)
    site.rules_ordered += 1
    reply = site.request(scene.rng.choice(scene.nodes), method, target + limits, timeout_s=_ANSWER_S)
    yield f"{method} {target}{limits} is answered with {reply.status}"


def _restart_with(scene: Scene, node: int, program: Path) -> None:
    scene.vaultdb.stop_service(node)
    scene.vaultdb.install(node, program)
    scene.vaultdb.run(node)


@fault(FOLLOWER, lasts_s=(1.0, 4.0))
def left_behind(scene: Scene) -> Iterator[str]:
    """Stops a member, and writes more than the logs retain. The others drop the entries that it lacks at their next
    flush and cut, about a second later. From then on it needs a snapshot.
    """
    site = scene.vaultdb
    for node in scene.nodes:
        site.kill(node)
    leader = site.leader_now()
    asked = scene.others[0] if leader is None else leader
    written = 0
    headers = {"Content-Type": "application/octet-stream"}
    for number in range(_BALLAST_KEYS):
        path, body = f"/key/nemesis/{number}", scene.rng.randbytes(_BALLAST_BYTES // 2).hex().encode()
        with contextlib.suppress(Unavailable, Unknown):
            written += site.request(asked, "PUT", path, body, headers, timeout_s=_ANSWER_S).status == 200
    yield f"is down while {written * _BALLAST_BYTES // KIB} KiB are written"
    for node in scene.nodes:
        site.revive(node)
