"""How long consumers and scans wait while no node answers, on a simulated clock."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from tests.client.scripted import Cluster
from vaultdb.client import BYTES
from vaultdb.client._core.calls import ClientCalls
from vaultdb.client._core.reading.ranges import Paginator
from vaultdb.client._core.requests import KeyRange, NodeReply, PageRows, ScanPage, TxnReply
from vaultdb.client.consumers import BaseConsumer
from vaultdb.client.locks import Lock
from vaultdb.errors import CursorExpired, Unavailable
from vaultdb.runtime.clock import NS_PER_S


class FreezingCluster(Cluster):
    """Answers the first request with `result`, and lets all later ones time out."""

    def __init__(self, result: object) -> None:
        super().__init__()
        self._results = [result]

    def send(self, _port: Any, _request: Any, _write_id: Any, timeout_s: float) -> NodeReply:
        if self._results:
            return NodeReply(self._results.pop(), 1)
        self.sleep(timeout_s)
        raise Unavailable("the node is frozen")


def frozen_consumer(stored_entries: int) -> tuple[Cluster, BaseConsumer[bytes]]:
    cluster = FreezingCluster(TxnReply(True, [stored_entries]))
    client = SimpleNamespace(_calls=ClientCalls(cluster.executor, BYTES, timeout_s=30), _current=lambda: None)
    client._new_lease = lambda *_: Lock(cluster.executor, "lease", 0, 3_600, None)
    consumer: BaseConsumer[bytes] = BaseConsumer(client, "t/", "risk", 3_600, None, "ann")
    consumer._stored_revision = 1
    consumer._move_to(0)
    return cluster, consumer


def test_polls_return_on_time_until_the_outage_exceeds_the_timeout(caplog: pytest.LogCaptureFixture) -> None:
    cluster, consumer = frozen_consumer(0)
    for count in range(1, 8):
        assert cluster.run(consumer._poll(1, 4)) is None
        assert cluster.now_ns / NS_PER_S == pytest.approx(4 * count, abs=1)
    assert "the node is frozen" in caplog.text
    with pytest.raises(Unavailable):
        cluster.run(consumer._poll(1, 4))


@pytest.mark.parametrize(("wait_s", "waited_s"), [(0, 5), (8, 8), (None, 30)])
def test_a_backlog_that_cannot_be_read_is_not_reported_as_empty(wait_s: float | None, waited_s: float) -> None:
    cluster, consumer = frozen_consumer(5)
    with pytest.raises(Unavailable):
        cluster.run(consumer._poll(1, wait_s))
    assert cluster.now_ns / NS_PER_S == pytest.approx(waited_s, abs=1)


def test_the_timeout_applies_to_the_later_pages_of_a_scan() -> None:
    cluster = FreezingCluster(PageRows([], "cursor"))
    pages = Paginator(cluster.executor, ScanPage(KeyRange("")), 2)
    cluster.run(pages.next())
    with pytest.raises(CursorExpired):
        cluster.run(pages.next())
    assert cluster.now_ns == 2 * NS_PER_S
