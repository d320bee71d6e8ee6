"""Puts that are sent with a rate-limited token, so that most of them are refused.

They need no checker of their own. A refused put is not recorded, so if it takes effect anyway, the checkers report a
value that no operation wrote. They report the same if the client is told that a retry was refused although an earlier
attempt was executed.
"""

from __future__ import annotations

import itertools
import json
from dataclasses import dataclass

from bench.chaos.transports.base import OpResult
from bench.chaos.workload.writes import PutOp
from bench.harness.cluster import LocalCluster, wait_until
from vaultdb.client import AsyncClient

KIND = "LimitedPut"
"""The name under which reports count these operations."""
_TIMEOUT_S = 1.5
"""The time limit of a put with the Python client. The client abandons an unresponsive node after a second, so this
leaves time for a few retries, which the rate limit may refuse.
"""


@dataclass(frozen=True)
class LimitedPutOp(PutOp):
    async def via_client(self, client: AsyncClient[str]) -> OpResult:
        return await super().via_client(client.using(timeout_s=_TIMEOUT_S))


def create_token(cluster: LocalCluster, writes: int = 1) -> str:
    """Creates and returns a token that may write the register keys, limited to `writes` writes per second on each
    node.
    """
    names = (f"limited{number}" for number in itertools.count())
    token = ""

    def is_created() -> bool:
        nonlocal token
        name = next(names)  # An earlier attempt with an unknown outcome may have taken its name.
        rights, limits = {"name": name, "write": ["register/"]}, {"writes": writes}
        token = cluster.request(0, "POST", "/auth/tokens", json.dumps(rights).encode()).json.get("token", "")
        reply = cluster.request(0, "POST", f"/auth/tokens/{name}/limits", json.dumps(limits).encode())
        return bool(token) and reply.status == 200

    wait_until(is_created, "a token with a limit")
    return token
