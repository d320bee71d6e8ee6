"""Version 5 of the commands and of the peer format is not used until a cluster of release 0.2.0 has been upgraded."""

from __future__ import annotations

import json

import pytest
import redis

from bench.harness.cluster import ROOT
from tests.processes import PATIENCE_S, wait_until
from tests.released import past, state
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out

pytestmark = [pytest.mark.system, pytest.mark.long]

OLD, NEW = 0, 1
ORDER = json.dumps(
    {"compare": [{"key": "risk/a", "number": 500, "relation": ">"}], "then": [{"put": "order", "value": "sent"}]}
).encode()


def check_messages(cluster: MixedNodes, sender: int, receiver: int) -> None:
    sending, receiving = (
        redis.Redis(cluster.host, cluster.ports(node)["native"], socket_timeout=PATIENCE_S)
        for node in (sender, receiver)
    )
    with sending, receiving, receiving.pubsub() as subscription:
        subscription.subscribe("news")
        subscription.get_message(timeout=PATIENCE_S)
        transaction = sending.pipeline()
        for message in ("first", "second"):
            transaction.publish("news", message)
        transaction.execute()
        assert [subscription.get_message(timeout=PATIENCE_S)["data"] for _ in range(2)] == [b"first", b"second"]


def holds_lease_after_a_read(cluster: MixedNodes, node: int) -> bool:
    assert cluster.get(node, "risk/a") == "10000"
    consensus = cluster.full_status(node)["consensus"]
    return consensus["role"] == "follower" and consensus["read_lease"]["held"]


def test_a_mixed_cluster_agrees_and_refuses_new_commands_until_the_upgrade() -> None:
    older = check_out(HERE / "3e3d948")
    with MixedNodes(3, older) as cluster:
        cluster.replace(NEW, ROOT)
        cluster.check_writes()
        assert cluster.request(NEW, "PUT", "/retention?prefix=risk/").status == 200
        past.wait_for_rules(cluster, range(3))
        secret = cluster.put(NEW, "risk/a", "secret").json["revision"]
        cluster.put(OLD, "risk/a", "10000")
        assert cluster.request(NEW, "DELETE", "/history?key=risk/a").status == 200
        check_messages(cluster, OLD, NEW)
        check_messages(cluster, NEW, OLD)
        refused = cluster.request(NEW, "POST", "/txn", ORDER)
        assert (refused.status, refused.json["code"]) == (409, "change_refused")
        assert "vaultdb cluster upgrade" in refused.json["detail"]
        assert not any(holds_lease_after_a_read(cluster, NEW) for _ in range(50))
        assert cluster.request(NEW, "POST", "/append?prefix=tape/", b"early").json["code"] == "change_refused"
        cluster.digests()

        cluster.replace(NEW, older)  # It reads what the new release has written.
        assert cluster.request(NEW, "GET", f"/key/risk/a?revision={secret}").status == 410
        (change,) = cluster.request(NEW, "GET", "/history?key=risk/a").json["changes"]
        assert change["value"] == "10000"

        cluster.replace_all(ROOT)
        state.upgrade(cluster)
        assert cluster.request(NEW, "POST", "/txn", ORDER).json["succeeded"]
        assert cluster.request(NEW, "POST", "/append?prefix=tape/", b"first").json["number"] == 1
        assert cluster.get(OLD, "order") == "sent"
        wait_until(
            lambda: any(holds_lease_after_a_read(cluster, node) for node in range(3)), "a follower holds a lease"
        )
        cluster.digests()
