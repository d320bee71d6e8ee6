"""A cluster of release 0.6.0 is upgraded under load. Until it switches to version 9 of the commands, old and new nodes
keep the same state, and each node can go back.
"""

from contextlib import closing
from functools import partial

import pytest

from bench.harness.cluster import ROOT
from tests.api.resp.wire import Wire
from tests.patient import PatientCluster
from tests.processes import wait_until
from tests.released import state
from tests.released.load import ask
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from tests.released.test_version_7 import client_of
from tests.released.test_version_8 import Queues, upgraded_under_load

pytestmark = [pytest.mark.system, pytest.mark.long]


def revisions_used(cluster, name):
    """Subscribe and store a script on the first node, and check that the last one knows both."""
    channel, revision = name.ljust(100, b"."), ("VAULT.VALUES", "linearizable", "none")
    before, script = ask(cluster, 0, revision, ("SCRIPT", "LOAD", b"return '%b'" % name))
    with closing(Wire(cluster.ports(0)["native"])) as wire:
        wire.ask("SUBSCRIBE", channel)
        assert ask(cluster, 2, ("PUBSUB", "NUMSUB", channel), ("EVALSHA", script, 0)) == [[channel, 1], name]
        wire.ask("UNSUBSCRIBE")
    cluster.digests()
    return ask(cluster, 0, revision)[0][0] - before[0]


def test_internal_records_leave_the_history_only_after_the_switch():
    with MixedNodes(3, check_out(HERE / "b81f62f7")) as cluster:
        cluster.replace(0, ROOT)
        assert revisions_used(cluster, b"mixed") >= 3
        for node in (1, 2):
            cluster.replace(node, ROOT)
        state.upgrade(cluster)
        assert revisions_used(cluster, b"upgraded") == 0


def read_last_job(queues, node):
    """Reads over both protocols must show every job that was acknowledged before."""
    acknowledged = max(queues.enqueued, default=0)
    assert int(queues.cluster.get(node, "last") or 0) >= acknowledged
    assert queues.call(node, "XLEN", "stream") >= acknowledged


def check_subscription(cluster, node):
    """A new subscriber on this node receives what the next node publishes."""
    with closing(Wire(cluster.ports(node)["native"])) as wire:
        wire.ask("SUBSCRIBE", "news")
        assert ask(cluster, (node + 1) % cluster.nodes, ("PUBLISH", "news", "text")) == [0]  # counts local ones
        assert wire.receive() == [b"message", b"news", b"text"]
        wire.ask("UNSUBSCRIBE")


def test_readers_queues_and_the_archive_survive_an_upgrade_and_a_downgrade(tmp_path):
    older, archive = check_out(HERE / "b81f62f7"), tmp_path / "archive"
    with MixedNodes(3, older) as cluster, client_of(cluster) as client, client.mirror("last") as mirror:
        queues = Queues(cluster)
        with upgraded_under_load(queues, older, archive, check_subscription, partial(read_last_job, queues)):
            check_subscription(cluster, 0)
        wait_until(lambda: mirror.snapshot().values == {"last": str(len(queues.enqueued))}, "the mirror is current")

    queues.cluster = restored = PatientCluster(1)
    restored.launch("restore", str(archive))
    with restored:
        queues.check_that_each_job_is_done_once()
