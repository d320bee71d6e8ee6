"""EtcdCluster has the same interface as the clusters of VaultDB."""

from __future__ import annotations

import asyncio

import pytest

from bench.harness.etcd import EtcdCluster, missing_requirement
from tests.processes import PATIENCE_S

pytestmark = [
    pytest.mark.system,
    pytest.mark.long,
    pytest.mark.skipif(missing_requirement() is not None, reason=str(missing_requirement())),
]


def test_etcd_accepts_the_requests_of_vaultdb(monkeypatch: pytest.MonkeyPatch) -> None:
    """A value that is written to one member with VaultDB's requests can be read from another."""
    monkeypatch.setattr("bench.harness.etcd._STATUS_TIMEOUT_S", PATIENCE_S)
    with EtcdCluster(3) as cluster:
        cluster.leader_of_all()

        async def send_requests() -> list[tuple[int, bytes]]:
            first, second = cluster.connection(0, PATIENCE_S), cluster.connection(1, PATIENCE_S)
            written = await first.request("PUT", "/key/a/1", b"one")
            found = [await second.request("GET", f"/key/{key}") for key in ("a/1", "a/2")]
            first.close()
            second.close()
            return [(written.status, b""), *((response.status, response.body) for response in found)]

        assert asyncio.run(send_requests()) == [(200, b""), (200, b"one"), (404, b"")]
        leader = cluster.leader()
        cluster.kill(leader)
        other = cluster.leader(but=leader)
        cluster.put(other, "b", "two")
        cluster.restart(leader)
        assert cluster.get(leader, "b") == "two"
        assert cluster.digests()["revision"] == 3
