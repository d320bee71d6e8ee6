"""Nodes of release 0.6.0 and of this one keep the same state until the cluster switches to commands 9."""

from contextlib import closing

import pytest

from bench.harness.cluster import ROOT
from tests.api.resp.wire import Wire
from tests.released import state
from tests.released.load import ask
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out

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
