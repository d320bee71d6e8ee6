"""Implements `vaultdb kill` and `vaultdb restart`, with which users test how a running cluster handles failures."""

from __future__ import annotations

import contextlib
import signal
from collections.abc import Callable
from typing import Any

from vaultdb.cluster import processes, view
from vaultdb.cluster.launcher import control
from vaultdb.cluster.launcher.runner import START_DEADLINE_MS
from vaultdb.config import Config, NodeConfig
from vaultdb.errors import Unavailable
from vaultdb.runtime import clock
from vaultdb.supervisor.identity import ProcessIdentity

KILL_DEADLINE_MS = 5_000
CONTROL_TIMEOUT_MS = 2_000
STOP_GRACE_MS = 10_000
"""The time that the launcher gets for a restart, in addition to the configured stop deadline."""
_POLL_MS = 50


def kill(node: NodeConfig, process: str | None = None) -> list[ProcessIdentity]:
    """Send SIGKILL to a node or one of its processes, wait for the exit, and return the killed processes.

    Raises Unavailable if none was running, or if one survives.
    """
    killed = [identity for identity in processes.of_node(node, process) if identity.is_alive()]
    if killed and process in (None, "supervisor"):
        leave_down(node)
    for identity in killed:
        identity.signal(signal.SIGKILL)  # a child may already have exited with its supervisor
    what = f"{process} of {node.name}" if process else node.name
    if not killed:
        raise Unavailable(f"{what} is not running")
    left = processes.wait_until_gone(killed, KILL_DEADLINE_MS)
    if left:
        raise Unavailable(f"{what} is still running after SIGKILL (pid {', '.join(str(one.pid) for one in left)})")
    return killed


def leave_down(node: NodeConfig) -> None:
    """Ask the launcher not to restart the node when it is killed."""
    with contextlib.suppress(Unavailable):  # there may be no launcher, or one that never restarts killed nodes
        control.send_command(node.config, "leave_down", node=node.name, timeout_ms=CONTROL_TIMEOUT_MS)


def restart(
    configuration: Config,
    node: NodeConfig,
    settings: dict[str, Any] | None = None,
    warn: Callable[[str], None] = print,
    wait_ms: int | None = None,
) -> str:
    """Ask the launcher to restart a node, wait until it is ready, and return its role. Raises Unavailable.

    With `settings`, the launcher reloads the configuration, and `warn` is called with the changes that it does not
    apply.
    """
    timeout_ms = configuration.supervisor.stop_deadline_ms + STOP_GRACE_MS
    answer = control.send_command(configuration, "restart", node=node.name, settings=settings, timeout_ms=timeout_ms)
    for warning in answer.splitlines()[1:]:
        warn(warning)
    wait_ms = wait_ms or START_DEADLINE_MS
    deadline_ns = clock.deadline_after_ms(wait_ms)
    while True:
        observed = view.probe_node(node)
        if observed.serves:
            return observed.role
        if observed.notice:
            raise Unavailable(f"{node.name} is running, but the other nodes are ignoring it: {observed.notice}")
        if observed.failure:
            raise Unavailable(f"{node.name} failed: {observed.failure}; see `vaultdb logs {node.name}`")
        if clock.ms_until(deadline_ns) <= 0:
            raise Unavailable(
                f"{node.name} is still not serving requests after {wait_ms // 1000} s"
                f" ({observed.not_ready_reason or observed.activity})."
                f" It was left running; see `vaultdb logs {node.name}`"
            )
        clock.sleep_ms(_POLL_MS)
