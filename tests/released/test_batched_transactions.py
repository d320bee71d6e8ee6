"""Earlier releases refuse transactions in a batch. The client then sends them one by one, still in order."""

from __future__ import annotations

import pytest

from bench.harness.cluster import ROOT
from tests.client.batching.test_transactions import book, has_transactions, outcomes
from tests.client.test_order import Network, play
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from vaultdb import AsyncClient

pytestmark = [pytest.mark.system, pytest.mark.long]


async def burst(client: AsyncClient[bytes], network: Network) -> int:
    """Book fills concurrently, and return the number of batches with transactions."""
    await client.delete_range(everything=True)
    done = await outcomes(*(book(client, fill, f"position/{fill % 10}") for fill in range(100)))
    assert [one.results[1] for one in done] == [1 + fill // 10 for fill in range(100)]
    return sum(map(has_transactions, network.sent))


async def unbatched(client: AsyncClient[bytes], network: Network) -> None:
    assert await burst(client, network) <= 9, "only the first batches and their halves are tried"
    assert await burst(client, network) <= 9


async def batched(client: AsyncClient[bytes], network: Network) -> None:
    await burst(client, network)
    assert len(network.sent) < 20


@pytest.mark.parametrize("release", ["d98ede6", "c7fe603"])
def test_bookings_work_with_an_earlier_release_and_are_batched_before_the_upgrade(release: str) -> None:
    with MixedNodes(1, check_out(HERE / release)) as cluster:
        address = f"127.0.0.1:{cluster.base_port}"
        for is_native in (False, True):
            play(address, unbatched, is_native=is_native)
        cluster.replace(0, ROOT)
        play(address, batched)
