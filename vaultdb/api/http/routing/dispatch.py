"""Executes parsed HTTP requests. The node's own server and the Flask application both use this module, so they respond
alike.
"""

from __future__ import annotations

import contextlib

from vaultdb.api.http.endpoints import archiving, auth, batches, cluster, history, reads, scans, watches
from vaultdb.api.http.endpoints.auth import TokenPlan
from vaultdb.api.http.endpoints.cluster import AdminPlan
from vaultdb.api.http.endpoints.history import HistoryPlan
from vaultdb.api.http.endpoints.reads import HttpReadPlan
from vaultdb.api.http.endpoints.scans import ScanPlan
from vaultdb.api.http.endpoints.watches import WatchPlan
from vaultdb.api.http.endpoints.writes import BatchPlan, HttpWritePlan, MultiMatchPlan
from vaultdb.api.http.protocol import responses
from vaultdb.api.http.protocol.responses import HttpResponse
from vaultdb.api.http.protocol.streams import ResponseStream
from vaultdb.api.http.routing.route import InfoPlan, Plan
from vaultdb.api.model import admin
from vaultdb.api.model.node import Node
from vaultdb.errors import PreconditionFailed


async def execute(node: Node, plan: Plan, body: bytes) -> HttpResponse | ResponseStream:
    """Execute a request, and return its response. The caller must close a stream. Raises VaultError."""
    match plan:
        case HttpReadPlan():
            return reads.read_response(plan, await node.read(plan.key, level=plan.level))
        case HttpWritePlan():
            command = plan.make_command(plan.key, body)
            result = await node.write(command, queued=plan.queued, idempotency_key=plan.idempotency_key)
            return plan.make_response(command, result)
        case MultiMatchPlan():
            for attempt in plan.attempts[:-1]:
                with contextlib.suppress(PreconditionFailed):
                    return await execute(node, attempt, body)
            return await execute(node, plan.attempts[-1], body)
        case BatchPlan():
            items = batches.parse_items(body, plan.idempotency_key)
            return batches.response(await batches.execute_as_json(node, items, plan.idempotency_key))
        case ScanPlan():
            return await scans.respond(node, plan)
        case WatchPlan():
            return await watches.respond(node, plan)
        case HistoryPlan():
            return await history.respond(node, plan)
        case TokenPlan():
            return await auth.respond(node, plan, body)
        case AdminPlan(operation=admin.BACKUP):
            backup = await node.backup(is_stale=plan.is_stale)
            return ResponseStream(cluster.backup_headers(backup), backup.chunks_from_thread, backup.close)
        case AdminPlan(operation=admin.READ_LOG):
            return archiving.log_response(await node.admin(cluster.parse_request(plan, body)))
        case AdminPlan(operation=admin.ARCHIVER_REPORT):
            return responses.document(await node.admin(archiving.parse_report(body)))
        case AdminPlan():
            return responses.document(await node.admin(cluster.parse_request(plan, body)))
        case InfoPlan():
            return await plan.respond(node)
