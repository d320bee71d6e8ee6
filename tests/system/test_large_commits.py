"""Large transactions on real nodes with tokens: who may send them, and what everybody else sees."""

import json
import os
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest
import redis

from tests.patient import PATIENT_SETTINGS
from tests.processes import PATIENCE_S
from tests.system.test_collection_storage import connect
from tests.system.test_who_wrote import FOUNDERS, GuardedNodes
from vaultdb import Client

pytestmark = [pytest.mark.system, pytest.mark.long]

VALUE = os.urandom(3_000).hex().encode()
COUNT = 2_000
"""With VALUE, this makes a revision that is stored in parts."""
SETTINGS = PATIENT_SETTINGS | {"security.cut_off_ms": "3600000"}
"""The log keeps its default length, because a node that gets a snapshot never learns the outcome of its own commits. On
a slow host, the readiness checks may fail for a minute, after which a node would disconnect its subscribers.
"""


@pytest.fixture(scope="module")
def cluster():
    with GuardedNodes(SETTINGS) as running:
        running.make("ada", read=[""], write=["limits/"])
        running.digests(among=range(FOUNDERS))  # Every node knows the token.
        yield running


def keys_of(prefix):
    return [f"{prefix}{number:04}" for number in range(COUNT)]


def set_all(cluster, keys, node=0, name="ada"):
    with connect(cluster, node, cluster._tokens[name]) as store:
        transaction = store.pipeline()
        for key in keys:
            transaction.set(key, VALUE)
        return transaction.execute()


def test_rights_cover_the_last_key(cluster):
    with pytest.raises(redis.ResponseError, match='no write access to "other"'):
        set_all(cluster, [*keys_of("limits/refused/"), "other"])
    assert cluster.get(0, "limits/refused/0000") is None


def test_everybody_sees_one_revision_for_each_of_several_nodes(cluster):
    address, token = f"{cluster.host}:{cluster.base_port + 1}", cluster._tokens["ada"]
    prefixes = [f"limits/{node}/" for node in range(FOUNDERS)]
    with (
        Client(address, token=token) as client,
        client.watch("limits/") as watch,
        connect(cluster, 2, cluster._tokens["root"]).pubsub() as subscriber,
        ThreadPoolExecutor() as threads,
    ):
        subscriber.psubscribe("__keyspace@0__:limits/*")
        assert subscriber.get_message(timeout=PATIENCE_S)["type"] == "psubscribe"
        notified = threads.submit(
            lambda: {subscriber.get_message(timeout=PATIENCE_S)["channel"] for _ in range(FOUNDERS * COUNT)}
        )
        for replies in threads.map(lambda node: set_all(cluster, keys_of(prefixes[node]), node), range(FOUNDERS)):
            assert replies == [True] * COUNT
        revisions = {event.revision: [*event.changes] for event in islice(watch, FOUNDERS)}
        assert sorted(revisions.values()) == [*map(keys_of, prefixes)]
        assert len(notified.result()) == FOUNDERS * COUNT
    audited = {one["revision"]: (one["identity"], one["count"]) for one in cluster.audited("write")}
    assert audited == dict.fromkeys(revisions, ("ada", COUNT))
    first = min(revisions)
    target = f"/history?prefix=limits/&from_revision={first}&to_revision={first}"
    page = json.loads(cluster.request(2, "GET", target, timeout_s=PATIENCE_S).body)
    assert [(one["key"], one["by"]) for one in page["changes"]] == [(key, "ada") for key in revisions[first]]
    lines = cluster.request(2, "GET", f"{target}&format=csv", timeout_s=PATIENCE_S).body.splitlines()
    assert len(lines) == 1 + COUNT
    assert cluster.differing_states(among=range(FOUNDERS)) == []
