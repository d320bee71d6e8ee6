"""The commands are tested with the fixtures of the client and of the launcher."""

from tests.client.conftest import address, node
from tests.cluster.conftest import cluster, make_cluster

__all__ = ["address", "cluster", "make_cluster", "node"]
