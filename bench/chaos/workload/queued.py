"""Bursts of asynchronous (`ack=queued`) puts, and the check that a term neither loses nor reorders them.

Each burst goes to one node, and ends with an ordinary put. If that succeeds and the node is still in the same term, all
puts of the burst must have been applied, in order. In any case, the history records an asynchronous put with an unknown
outcome, so the other checkers verify that it takes effect at most once, and never after a refusal.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import json
from collections.abc import Iterable, Sequence

from bench.chaos.record import DONE, UNKNOWN, ClientRecord
from bench.chaos.transports.base import HttpOpReply, parse_error
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.writes import PutOp
from bench.checkers.history import RecordedOp
from bench.checkers.violations import ConsistencyViolation, operation_span
from bench.checkers.watches import WatchTrace
from vaultdb.client.http import Connection
from vaultdb.errors import VaultError
from vaultdb.runtime.clock import monotonic_ns

KIND = "QueuedBurst"
"""The name under which reports count the bursts. Only those that stayed within one term count as done."""
_KEYS = 16
_BURST_MAX = 20
_PAUSE_S = 0.2


async def send_bursts(
    nodes: Sequence[Connection], workload: WorkloadState, record: ClientRecord, stopping: asyncio.Event
) -> None:
    record.outcomes[KIND, DONE] += 0  # A run without a complete burst is void.
    while not stopping.is_set():
        with contextlib.suppress(VaultError):
            await send_burst(workload.rng.choice(nodes), workload, record)
        await asyncio.sleep(workload.rng.uniform(0, 2 * _PAUSE_S))


async def send_burst(node: Connection, workload: WorkloadState, record: ClientRecord) -> None:
    """Sends and records one burst. Raises VaultError at the first request that fails."""
    term, burst = await _term(node), []
    key = f"queued/{workload.client}/{workload.rng.randrange(_KEYS)}"
    for ack in ["queued"] * workload.rng.randint(2, _BURST_MAX) + ["committed"]:
        value = workload.value()
        operation = RecordedOp(workload.client, PutOp(key, value), monotonic_ns())
        try:
            reply = await _request(node, "PUT", f"/key/{key}?ack={ack}", value.encode())
        except VaultError as error:
            if record.count_error(KIND, error) == UNKNOWN:
                record.operations.append(operation)
            raise
        if revision := reply.json.get("revision"):
            operation.returned_ns, operation.revision, operation.versions = monotonic_ns(), revision, {key: revision}
        record.operations.append(operation)
        burst.append(operation)
    if term is not None and term == await _term(node):
        record.outcomes[KIND, DONE] += 1
        record.queued_bursts.append(burst)


async def _term(node: Connection) -> int | None:
    term: int | None = (await _request(node, "GET", "/status")).json.get("term")
    return term


async def _request(node: Connection, method: str, path: str, body: bytes = b"") -> HttpOpReply:
    reply = await node.request(method, path, body)
    if reply.status >= 300:
        raise parse_error(json.loads(reply.body))
    return HttpOpReply(reply.headers, reply.body)


def violations(bursts: Iterable[Sequence[RecordedOp]], traces: Iterable[WatchTrace]) -> list[ConsistencyViolation]:
    """Returns a violation for each put of the bursts that, according to the watch events, was lost or overtaken."""
    revisions: dict[object, int] = {
        PutOp(key, value): frame.revision
        for trace in traces
        for frame in trace.change_events
        for key, value in frame.changes.items()
        if value is not None
    }
    found = []
    for burst in bursts:
        for earlier, later in itertools.pairwise(burst):
            first, second = revisions.get(earlier.command), revisions.get(later.command)
            if second is not None and (first is None or first > second):
                message = f"a queued write was {'lost' if first is None else 'overtaken'} within one term"
                spans = [operation_span(earlier, is_wrong=True), operation_span(later)]
                found.append(ConsistencyViolation(message, spans))
    return found
