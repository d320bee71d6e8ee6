"""Executes planned HTTP requests. The node's own server and the Flask application both use it, so they respond
alike.
"""

from __future__ import annotations

import contextlib

from vaultdb.api.gateway.backup import Backup
from vaultdb.api.http.endpoints import batches, cluster
from vaultdb.api.http.endpoints.auth import TokenRequest
from vaultdb.api.http.endpoints.cluster import AdminPlan
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.endpoints.scans import HistorySpec, ScanSpec, WatchSpec
from vaultdb.api.http.endpoints.writes import BatchPlan, HttpWritePlan, MultiMatchPlan
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import BlockingStream, ResponseStream
from vaultdb.api.http.routing.route import InfoPlan, Plan
from vaultdb.api.model.node import Node
from vaultdb.errors import PreconditionFailed

DispatchResult = HttpResponse | ResponseStream | BlockingStream | Backup
"""A complete response, or a body that is sent in chunks and must be closed afterwards."""


async def execute(node: Node, plan: Plan, body: bytes) -> DispatchResult:
    """Execute a request and return its response. Raises VaultError."""
    match plan:
        case HttpReadPlan():
            return responses.read(plan, await node.read(plan.key, level=plan.level))
        case HttpWritePlan():
            command = plan.make_command(plan.key, body)
            return plan.make_response(command, await node.write(command, queued=plan.queued, once=plan.idempotency_key))
        case MultiMatchPlan():
            for action in plan.attempts[:-1]:
                with contextlib.suppress(PreconditionFailed):
                    return await execute(node, action, body)
            return await execute(node, plan.attempts[-1], body)
        case BatchPlan():
            return batches.response(
                await node.batch(batches.parse_items(body, plan.idempotency_key), plan.idempotency_key)
            )
        case ScanSpec() | WatchSpec() | HistorySpec():
            return await node.open(plan)
        case TokenRequest():
            status, document = await node.tokens(plan, body)
            return responses.document(document, status)
        case AdminPlan(operation=cluster.BACKUP):
            return await node.backup(is_stale=plan.is_stale)
        case AdminPlan():
            return responses.document(await node.admin(cluster.parse_request(plan, body)))
        case InfoPlan():
            return await plan.respond(node)
