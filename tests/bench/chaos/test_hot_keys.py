"""The hot-key workload keeps starting reads while a node is not responding."""

from __future__ import annotations

import asyncio
import random

from bench.chaos.record import DONE, ClientRecord
from bench.chaos.transports.base import OpResult, OpTransport, SendableOp
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.hot_keys import KINDS, HotKeyLoad, HotKeyNode, HotPutOp
from bench.chaos.workload.reads import ReadManyOp


def test_reads_keep_starting_at_a_stalled_node() -> None:
    """Planted bug: each read waits for the one before it."""
    record, resumed, reads = ClientRecord("http"), asyncio.Event(), []

    class StalledNode(OpTransport):
        """Replies once three reads are waiting."""

        async def execute(self, request: SendableOp) -> OpResult:
            if not isinstance(request, HotPutOp):
                reads.append(request)
            if len(reads) >= 3:
                resumed.set()
            await resumed.wait()
            if isinstance(request, ReadManyOp):
                return OpResult([OpResult(None)] * len(request.parts))
            return request.result_at(1) if isinstance(request, HotPutOp) else OpResult(None)

    rng = random.Random(1)
    load = HotKeyLoad([HotKeyNode(lambda: StalledNode((), rng), WorkloadState(1, rng))], record, resumed)
    asyncio.run(asyncio.wait_for(load.run(), 120))
    assert set(record.outcomes) == {(kind, DONE) for kind in KINDS}
    assert sum(operation.is_point_read for operation in record.operations) >= 3
