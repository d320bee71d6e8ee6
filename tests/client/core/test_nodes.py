"""The choice of a node for each attempt."""

import random

from vaultdb.client._core.sending.nodes import NodeSelector


def test_retries_reach_every_node_even_if_their_pauses_outlast_the_backoff() -> None:
    nodes, tried = NodeSelector([("127.0.0.1", port) for port in range(1, 6)], random.Random(0)), [None]
    for now_ns in range(0, 10 * 10**9, 10**9):
        tried.append(nodes.choose(now_ns, tried[-1]))
        nodes.failed(tried[-1], now_ns)
    assert tried[1:] == nodes.by_rank * 2
