"""Faults that kill or pause processes."""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator

from bench.chaos.faults.registry import ALL, FOLLOWER, LEADER, TWO, FaultScope, fault
from vaultdb.errors import Unavailable


@fault(LEADER, FOLLOWER, TWO, lasts_s=(0.5, 2.0))
def killed_process(scope: FaultScope) -> Iterator[str]:
    """Kills one process. The supervisor restarts it; if the supervisor was killed, the fault restarts the node."""
    process = _random_process(scope)
    for node in scope.nodes:
        scope.cluster.kill(node, process)
    yield f"kill -9 of {process}"
    for node in scope.nodes:
        scope.cluster.revive(node)


@fault(LEADER, FOLLOWER, TWO, lasts_s=(0.1, 8.0))
def killed_node(scope: FaultScope) -> Iterator[str]:
    for node in scope.nodes:
        scope.cluster.kill(node)
    yield "kill -9 of all its processes"
    for node in scope.nodes:
        scope.cluster.revive(node)


@fault(ALL, lasts_s=(0.0, 1.0))
def killed_cluster(scope: FaultScope) -> Iterator[str]:
    for pid in [pid for node in scope.nodes for pid in scope.cluster.pids(node).values()]:
        _send_signal(pid, signal.SIGKILL)
    for node in scope.nodes:
        scope.cluster.kill(node)
    yield "kill -9 of everything at once"
    for node in scope.nodes:
        scope.cluster.revive(node)


@fault(LEADER, FOLLOWER, lasts_s=(0.2, 7.0))
def paused_process(scope: FaultScope) -> Iterator[str]:
    """Pauses one process. After a long pause, the supervisor considers the process hung and kills it."""
    process = _random_process(scope)
    pids = [pid for node in scope.nodes for name, pid in scope.cluster.pids(node).items() if name == process]
    for pid in pids:
        _send_signal(pid, signal.SIGSTOP)
    yield f"SIGSTOP of {process}"
    for pid in pids:
        _send_signal(pid, signal.SIGCONT)


@fault(LEADER, FOLLOWER, TWO, lasts_s=(0.2, 8.0))
def paused_node(scope: FaultScope) -> Iterator[str]:
    pids = [pid for node in scope.nodes for pid in scope.cluster.pause(node)]
    yield "SIGSTOP of all its processes"
    scope.cluster.resume(pids)


def _random_process(scope: FaultScope) -> str:
    """Returns the name of a running process. Raises Unavailable if none runs."""
    names = sorted({name for node in scope.nodes for name in scope.cluster.pids(node)})
    if not names:
        raise Unavailable("nothing runs there")
    return scope.rng.choice(names)


def _send_signal(pid: int, number: signal.Signals) -> None:
    try:
        os.kill(pid, number)
    except ProcessLookupError:  # another fault has ended it already
        return
