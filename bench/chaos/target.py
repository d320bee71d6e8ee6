"""The interface that a nemesis needs from a cluster, whether of VaultDB or of another store."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any, Protocol

from bench.harness.network import Network


class FaultableCluster(Protocol):
    """A cluster on separate hosts. No method waits for an unresponsive node, and every method works regardless of the
    faults that are active on a node.
    """

    network: Network
    members: set[int]

    @property
    def changing(self) -> Collection[int]:
        """The nodes that are joining or leaving the cluster. They do not count as healthy."""
        ...

    def machine_of(self, node: int) -> int:
        """Returns the number of the node's machine in the network."""
        ...

    def leader_now(self) -> int | None: ...

    # Used by faults.

    def pids(self, node: int) -> dict[str, int]:
        """Returns the pids of the node's current processes, by name."""
        ...

    def kill(self, node: int, process: str | None = None) -> None:
        """Kills the node, or one process of it, with SIGKILL. A killed node stays down until `revive`."""
        ...

    def revive(self, node: int) -> None:
        """Starts the node unless it runs."""
        ...

    def pause(self, node: int) -> list[int]:
        """Pauses the node with SIGSTOP. Returns the pids for `resume`."""
        ...

    def resume(self, pids: list[int]) -> None: ...

    # Used by the nemesis during a run and at its end.

    def tend(self) -> Iterable[str]:
        """Restarts stopped services and follows up on membership changes, as systemd and an operator would. Returns a
        line of text for each change that ended. The nemesis calls it every second.
        """
        ...

    def unhealthy_reason(self) -> str:
        """Returns why some members are missing or do not serve, or an empty string if all serve."""
        ...

    def digests(self, *, within_ms: float) -> dict[str, Any]:
        """Waits until all members have the same state, and returns it. Raises TimeoutError."""
        ...

    def unexpected_failures(self) -> list[str]:
        """Returns a message for each failure so far that no injected fault explains."""
        ...
