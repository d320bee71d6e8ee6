"""Which node a plain HTTP request goes to next, and when it is given up. The nodes and the clock are simulated."""

from __future__ import annotations

import json
from types import SimpleNamespace

import msgpack
import pytest

from vaultdb.client import _failover
from vaultdb.client.node_http import NodeHttpClient, Response
from vaultdb.config import Config, NodeAddress
from vaultdb.errors import BadRequest, Busy, Compacted, Forbidden, Unavailable, Unknown
from vaultdb.files.records import ImportRecord
from vaultdb.files.store import TransferStore
from vaultdb.maintenance.archive.source import ClusterSource

DOWN, SILENT = Unavailable("it cannot be reached"), Unknown("it did not answer")
WRITTEN = Response(200, {"vaultdb-revision": "7"}, b'{"revision": 7}')
PAGE = {"entries": [b"x"], "index": 9, "revision": 7, "time_ms": 1, "timeline": None, "cluster_id": "ab"}
GROUP = [ImportRecord(1, "a", b"1")]


def refusal(kind) -> Response:
    return Response(kind.http_status, {}, json.dumps({"outcome": "rejected", "code": kind.code}).encode())


@pytest.fixture
def cluster(monkeypatch):
    """`replies` has a list for each of the ports 1 to 3, whose last element is repeated."""
    state = SimpleNamespace(replies={}, asked=[], now_ns=0)

    def request(client, *_):
        state.asked.append(port := int(client.address.rpartition(":")[2]))
        assert len(state.asked) < 1000
        replies = state.replies[port]
        reply = replies.pop(0) if len(replies) > 1 else replies[0]
        if isinstance(reply, Exception):
            raise reply
        return reply

    def sleep_ms(duration_ms):
        state.now_ns += int(duration_ms * 1e6)

    monkeypatch.setattr(NodeHttpClient, "request", request)
    monkeypatch.setattr(_failover, "clock", SimpleNamespace(monotonic_ns=lambda: state.now_ns, sleep_ms=sleep_ms))
    return state


@pytest.fixture
def store():
    return TransferStore([("127.0.0.1", port) for port in (1, 2, 3)], timeout_s=1, retry_timeout_s=5)


@pytest.fixture
def source(tmp_path):
    nodes = tuple(NodeAddress(i, f"node{i}", "127.0.0.1", i, 10 + i, 20 + i) for i in (1, 2, 3))
    return ClusterSource(Config(nodes=nodes, data_dir=str(tmp_path)))


def test_an_import_waits_for_an_election_and_stays_with_the_node_that_answers(cluster, store):
    cluster.replies = {1: [DOWN], 2: [refusal(Unavailable), WRITTEN], 3: [DOWN]}
    assert store.put(GROUP, "a") == 7
    assert cluster.asked[:3] == [1, 2, 3]
    cluster.asked.clear()
    assert (store.put(GROUP, "b"), cluster.asked) == (7, [2])


@pytest.mark.parametrize(("first", "raised"), [(SILENT, Unknown), (DOWN, Busy)])
def test_a_write_that_timed_out_is_unknown_if_any_attempt_was(cluster, store, first, raised):
    cluster.replies = {1: [first, DOWN], 2: [refusal(Busy)], 3: [DOWN]}
    with pytest.raises(raised):
        store.put(GROUP, "a")
    assert 4e9 < cluster.now_ns < 5e9


def test_a_permanent_error_is_not_retried(cluster, store):
    cluster.replies = {1: [refusal(BadRequest)]}
    with pytest.raises(BadRequest):
        store.put(GROUP, "a")
    assert cluster.asked == [1]


def test_a_read_waits_only_for_a_busy_node(cluster, store):
    cluster.replies = {1: [DOWN], 2: [SILENT], 3: [DOWN, refusal(Busy), WRITTEN]}
    with pytest.raises(Unavailable, match="no node is responding"):
        store.revision("")
    assert cluster.asked == [1, 2, 3]
    assert store.revision("") == 7


def test_the_archiver_sees_a_gap_only_after_a_slow_node_had_more_time(cluster, source):
    cluster.replies = {1: [refusal(Compacted)], 2: [SILENT, Response(200, {}, msgpack.packb(PAGE)), SILENT], 3: [DOWN]}
    assert (source.read_log(8).entries, cluster.asked) == ([b"x"], [1, 2, 3, 1, 2])
    with pytest.raises(Compacted):
        source.read_log(8)
    assert cluster.asked[5:] == [2, 1, 3, 2, 1, 3]


def test_the_archiver_does_not_repeat_a_refused_token(cluster, source):
    cluster.replies = {1: [refusal(Forbidden)]}
    with pytest.raises(Forbidden):
        source.read_log(8)
    assert cluster.asked == [1]
