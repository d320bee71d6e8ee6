"""The timeouts that follow the latency, on a fake clock."""

from __future__ import annotations

import pytest

from tests.client.scripted import Cluster, led_by
from vaultdb.client._core.requests import GetMany, Increment, KeyRange, ListMembers, NodeReply, ScanPage
from vaultdb.client._core.sending.timeouts import RETRIES_MAX
from vaultdb.client._core.steps import SleepStep, resume
from vaultdb.errors import Busy, Forbidden, Undecided, Unknown

WRITE = Increment("n")


class TimedCluster(Cluster):
    """Answers after `latency_s`, except that the next attempts get the outcomes in `faults`. None is silence."""

    def __init__(self, latency_s, nodes=3):
        super().__init__(nodes=nodes)
        self.latency_s, self.faults, self.timeouts_s = latency_s, [], []
        for _ in range(100):
            self.get(), self.write()
        self.requests.clear(), self.timeouts_s.clear()

    def send(self, port, request, write_id, timeout_s):
        if type(request) is ListMembers:
            return led_by("node0")
        self.requests.append((port.node, request, write_id))
        self.timeouts_s.append(timeout_s)
        fault = self.faults.pop(0) if self.faults else False
        if fault is None or self.latency_s > timeout_s:
            self.sleep(timeout_s)
            raise Unknown("the node did not respond in time")
        self.sleep(self.latency_s)
        if fault:
            fault.is_answer = True
            raise fault
        return NodeReply("result", self.now_ns)

    def get(self):
        return self.run(self.executor.read(GetMany(["n"], self.executor.level("session")), 30))

    def write(self, **options):
        return self.run(self.executor.write(WRITE, 30, **options))


@pytest.mark.parametrize("call", [TimedCluster.get, TimedCluster.write])
def test_the_same_request_soon_goes_to_another_node(call):
    cluster = TimedCluster(0.002)
    cluster.faults = [None, None]
    call(cluster)
    assert cluster.timeouts_s == [0.2, 0.4, 1]
    assert len({node for node, *_ in cluster.requests}) == 3
    assert all(one[1:] == cluster.requests[0][1:] for one in cluster.requests)


def test_other_requests_and_a_single_node_keep_their_timeouts():
    cluster, single = TimedCluster(0.002), TimedCluster(0.002, nodes=1)
    cluster.write(once=False), cluster.run(cluster.executor.read(ScanPage(KeyRange("")), 30)), single.get()
    assert cluster.timeouts_s + single.timeouts_s == [8, 1, 1]


@pytest.mark.parametrize("refusal", [Forbidden("revoked"), Busy("throttled")])
def test_a_refused_retry_leaves_the_outcome_unknown(refusal):
    cluster = TimedCluster(0.002)
    cluster.faults = [None, *[refusal] * 1_000]
    with pytest.raises(Undecided):
        cluster.write()


def test_a_write_that_is_interrupted_between_its_attempts_can_be_resumed():
    cluster = TimedCluster(0.002)
    next(steps := cluster.executor.write(WRITE, 30))
    assert type(steps.throw(Unknown("the node did not respond in time"))) is SleepStep
    assert resume(steps, cluster, Unknown("the thread was interrupted")).result == "result"


def test_a_distant_cluster_gets_no_further_requests():
    cluster = TimedCluster(0.1)
    for number in range(1_000):
        cluster.latency_s = 0.1 if number % 20 else 0.4
        cluster.write()
    assert len(cluster.requests) == 1_000


def test_frequent_delays_use_up_the_budget():
    cluster = TimedCluster(0.002)
    for number in range(5_000):
        cluster.latency_s = 0.002 if number % 20 else 0.6
        cluster.write()
    assert 5_000 < len(cluster.requests) <= 5_050 + RETRIES_MAX
