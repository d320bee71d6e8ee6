"""Checks the health of the whole cluster from this node, for GET /cluster/health. This needs no leader."""

from __future__ import annotations

import asyncio

from vaultdb.api.load.large_hashes import without_key
from vaultdb.api.model.results import Fields
from vaultdb.config import NodeConfig
from vaultdb.health.evaluation import evaluate
from vaultdb.health.node_status import parse_status
from vaultdb.health.observations import ClusterObservation, NodeObservation, Observer
from vaultdb.health.status_client import StatusClient
from vaultdb.net.tls import trust_of
from vaultdb.runtime.clock import wall_ms

TIMEOUT_MS = 1_000
"""The timeout for each member's status, so that a frozen node does not hide the state of the others."""


async def check_cluster(node: NodeConfig, own_status: Fields, token: str) -> Fields:
    """Fetch the status of the other members, and return the problems found in the whole cluster.

    `own_status` is the status of this node. `token` is the client's token; it is forwarded so that the client learns no
    more than it could fetch itself. If tokens are required and the client has none, because it used a certificate, only
    this node is checked.
    """
    status = parse_status(without_key(own_status) if node.config.security.tokens else own_status)
    members = node.config.nodes if status.membership is None else [one.address for one in status.membership.members]
    trust = trust_of(node.config.security)

    async def fetch(client: StatusClient) -> NodeObservation:
        try:
            return await client.observe()
        finally:
            client.close()

    others = [StatusClient(one, TIMEOUT_MS, trust, token=token) for one in members if one.id != node.id]
    seen = [NodeObservation(address=node.me, status=status), *await asyncio.gather(*map(fetch, others))]
    usable = [one for one in seen if token or not one.rejects_token]
    usable.sort(key=lambda one: one.address.id)
    cluster = ClusterObservation(tuple(usable), wall_ms(), Observer.for_this_process(node.name))
    names = {one.id: one.name for one in members}
    return {
        "observer": node.name,
        "serves": cluster.serves,
        "leader": None if cluster.leader is None else names.get(cluster.leader.node_id),
        "findings": [finding.to_json(cluster.now_ms) for finding in evaluate(cluster)],
    }
