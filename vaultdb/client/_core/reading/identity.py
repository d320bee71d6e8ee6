"""Notices when the cluster at a client's addresses has been replaced: restored, recovered or started on empty disks.

The new cluster may lack changes that the client has seen, and may use their revisions for others. Only its id tells it
from the old one. This module does no I/O.
"""

from __future__ import annotations

from vaultdb.client._core.requests import ListMembers, MemberList, NodeReply, ScanPage, WatchRequest
from vaultdb.client._core.sending.executor import RequestExecutor, RetryBudget
from vaultdb.client._core.sending.nodes import NodeEndpoint
from vaultdb.client._core.steps import SleepStep, Steps
from vaultdb.errors import Unavailable, VaultError


class ClusterIdentity:
    """Remembers which cluster has served the scans and watches of one reader."""

    def __init__(self) -> None:
        self.id = ""
        """The id of the first cluster that answered. It stays empty if requests for it are refused."""
        self.is_replaced = False

    def read(
        self, executor: RequestExecutor, request: ScanPage | WatchRequest, budget: RetryBudget
    ) -> Steps[tuple[NodeReply, NodeEndpoint]]:
        """Start a scan or a watch like `read_with_node`, and set `is_replaced` if another cluster has answered.

        The same node is asked for the id, because a leftover node of the old cluster would still report the old one.
        """
        while True:
            answer, node = yield from executor.read_with_node(request, budget)
            try:
                reply = yield from executor.ports.send(node, ListMembers(), None, budget.timeout_s(executor.now_ns()))
            except BaseException as error:
                if isinstance(error, VaultError) and (error.retry_after_s is None or "limit" in error.about):
                    return answer, node  # A proxy, or a limit of one connection, must not make watches impossible.
                if isinstance(request, WatchRequest):
                    answer.result.close()  # type: ignore[attr-defined]
                if not isinstance(error, VaultError):
                    raise
                executor.nodes.failed(node, executor.now_ns())
                if (pause_s := budget.backoff_s()) is None:
                    raise Unavailable(f"timed out while verifying the cluster id ({error})") from error
                yield SleepStep(pause_s)
            else:
                if isinstance(reply.result, MemberList) and (found := reply.result.cluster):
                    self.id = self.id or found
                    self.is_replaced |= found != self.id
                return answer, node
