"""A cluster of release 0.7.0 is upgraded under load. Until it switches to version 10 of the commands, old and new nodes
defer expiry in the same way, and each node can go back.
"""

import asyncio
import random

import pytest

from bench.chaos.cluster import MachineAddress
from bench.chaos.record import ClientRecord
from bench.chaos.workload.base import WorkloadState
from bench.chaos.workload.collections import RedisTransport
from bench.chaos.workload.expiring import ExpiringCounters
from bench.harness.cluster import ROOT
from tests.processes import PATIENCE_S
from tests.released import state
from tests.released.clients import COUNTERS, booking
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from tests.released.test_version_8 import Queues, upgraded_under_load
from tests.released.test_version_9 import check_subscription
from vaultdb.errors import Unavailable, Unknown

pytestmark = [pytest.mark.system, pytest.mark.long]


async def lost_increments(cluster, node):
    ports, rng, record = cluster.ports(node), random.Random(1), ClientRecord("native")
    transport = RedisTransport([MachineAddress("127.0.0.1", ports["http"], ports["native"])], rng)
    counters = ExpiringCounters(transport, WorkloadState(node, rng), record)
    async with asyncio.timeout(PATIENCE_S):
        while True:
            try:
                await counters.run_round(asyncio.Event())
                break
            except (Unavailable, Unknown):  # A busy machine may cause an election.
                await asyncio.sleep(0.1)
    await transport.close()
    return record.lost_increments


def test_old_and_new_nodes_agree_about_writes_to_overdue_keys():
    with MixedNodes(3, check_out(HERE / "a2607f0e")) as cluster:
        cluster.replace(0, ROOT)
        for node in (0, 1):
            asyncio.run(lost_increments(cluster, node))
        cluster.digests()
        for node in (1, 2):
            cluster.replace(node, ROOT)
        state.upgrade(cluster)
        assert asyncio.run(lost_increments(cluster, 2)) == []
        cluster.digests()


@pytest.mark.release
def test_clients_of_both_releases_get_no_error_during_an_upgrade_and_a_downgrade(tmp_path):
    older, numbers = check_out(HERE / "a2607f0e"), []
    with MixedNodes(3, older) as cluster:
        with (
            booking(cluster, older, numbers) as old_client,
            booking(cluster, ROOT, numbers) as new_client,
            upgraded_under_load(
                Queues(cluster), older, tmp_path / "archive", check_subscription, old_client, new_client
            ),
        ):
            check_subscription(cluster, 0)
        assert sorted(numbers) == [*range(1, len(numbers) + 1)]
        for key in COUNTERS:
            assert int(cluster.get(0, key)) == len(numbers), key
