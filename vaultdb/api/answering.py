"""Carries out planned requests. All entrances to the HTTP API use this module, so they give the same answers."""

from __future__ import annotations

import contextlib

from vaultdb.api.backup import Backup
from vaultdb.api.node.node import Node
from vaultdb.api.requests import batches, cluster_requests, responses
from vaultdb.api.requests.actions import Action, Attempts, BatchPlan
from vaultdb.api.requests.cluster_requests import AdminPlan
from vaultdb.api.requests.operations import KeyPlan
from vaultdb.api.requests.range_requests import PastPlan, ScanPlan, WatchPlan
from vaultdb.api.requests.responses import Response
from vaultdb.api.requests.route import InquiryPlan, Plan
from vaultdb.api.requests.token_requests import TokenPlan
from vaultdb.api.streams import BlockingStream, Stream
from vaultdb.errors import PreconditionFailed

Answer = Response | Stream | BlockingStream | Backup
"""The last three are sent piece by piece, and must be closed afterwards."""


async def answer(node: Node, plan: Plan, body: bytes) -> Answer:
    """Carry out a request and return its answer. Raises VaultError."""
    match plan:
        case KeyPlan():
            return responses.read(plan, await node.read(plan.key, level=plan.level))
        case Action():
            command = plan.command_of(plan.key, body)
            return plan.answer(command, await node.write(command, queued=plan.queued, once=plan.once))
        case Attempts():
            for action in plan.actions[:-1]:
                with contextlib.suppress(PreconditionFailed):
                    return await answer(node, action, body)
            return await answer(node, plan.actions[-1], body)
        case BatchPlan():
            return batches.answer(await node.batch(batches.items_of(body, plan.once), plan.once))
        case ScanPlan() | WatchPlan() | PastPlan():
            return await node.open(plan)
        case TokenPlan():
            status, document = await node.tokens(plan, body)
            return responses.document(document, status)
        case AdminPlan(operation=cluster_requests.BACKUP):
            return await node.backup(is_stale=plan.is_stale)
        case AdminPlan():
            return responses.document(await node.admin(cluster_requests.request_of(plan, body)))
        case InquiryPlan():
            return await plan.answer(node)
