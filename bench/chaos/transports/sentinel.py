"""The transport of a Redis client that finds its node through Sentinel (docs/developing/sentinel.md).

Once a sentinel has been asked, it also checks its node throughout the run, and disconnects all Redis clients of a node
that stays unready.
"""

from __future__ import annotations

from typing import Any

from bench.chaos.cluster import MachineAddress
from bench.chaos.transports.native import NativeOpTransport
from vaultdb.errors import Rejected, Unavailable, VaultError


class WrongMaster(Rejected):
    """Raised when a sentinel names a master that is no node. The checkers report this as a wrong output."""

    code = "wrong_master"


class SentinelTransport(NativeOpTransport):
    """Asks a node for the master before each attempt, and sends the command to the node that it names."""

    async def _execute(self, node: MachineAddress, *words: str | int | bytes) -> Any:
        try:
            (master,) = await super()._execute(node, "SENTINEL", "MASTERS")
            named = await super()._execute(node, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", master[b"name"])
        except VaultError as error:  # The node is not ready, or runs a release without Sentinel.
            raise Unavailable(f"no master is named: {error}") from error
        for address in self.addresses:
            if named == [address.host.encode(), b"%d" % address.native]:
                return await super()._execute(address, *words)
        if named and named[1] == b"%d" % node.native:  # All hosts use the same ports.
            raise Unavailable(f"{node.host} names {named}, which may have joined since this client started")
        raise WrongMaster(f"{node.host} names {named}")
