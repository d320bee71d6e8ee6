"""Faults that kill or pause processes."""

from __future__ import annotations

import os
import signal
import threading
from collections.abc import Iterator

from bench.chaos.faults.registry import ALL, FOLLOWER, LEADER, TWO, FaultScope, fault
from vaultdb.errors import Unavailable

_BRIEF_PAUSES_MS = (10, 30, 50, 70, 100, 150, 250)
"""The possible lengths of a brief pause. Some are shorter and some longer than a read lease, which lasts about 60 ms.
All are below the election timeout.
"""
_BETWEEN_PAUSES_MS = (50, 400)
"""The shortest and longest time between two brief pauses. In most cases this is long enough for the node to acquire a
read lease again.
"""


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


@fault(LEADER, FOLLOWER, TWO, lasts_s=(2.0, 8.0))
def brief_pauses(scope: FaultScope) -> Iterator[str]:
    """Repeatedly pauses one or all of a node's processes. Some pauses are shorter than a read lease, and others outlast
    it.
    """
    processes = [entry for node in scope.nodes for entry in scope.cluster.pids(node).items()]
    is_over = threading.Event()

    def pause_repeatedly() -> None:
        while not is_over.is_set():
            chosen = scope.rng.choice(("consensus", "api", "storage", "all"))
            pids = [pid for name, pid in processes if chosen in (name, "all")]
            for pid in pids:
                _send_signal(pid, signal.SIGSTOP)
            is_over.wait(scope.rng.choice(_BRIEF_PAUSES_MS) / 1000)
            scope.cluster.resume(pids)
            is_over.wait(scope.rng.uniform(*_BETWEEN_PAUSES_MS) / 1000)

    thread = threading.Thread(target=pause_repeatedly, daemon=True)
    thread.start()
    try:
        yield f"SIGSTOP of one or all of its processes, again and again, for up to {max(_BRIEF_PAUSES_MS)} ms"
    finally:
        is_over.set()
        thread.join()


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
