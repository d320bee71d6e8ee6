"""A cluster of release 0.4.0 is upgraded under load, and gets collections only with version 7 of the commands."""

from functools import partial

import pytest

from bench.harness.cluster import ROOT
from tests.patient import PatientCluster
from tests.processes import PATIENCE_S
from tests.released import state
from tests.released.load import Load, archiving, ask
from tests.released.releases import HERE
from tests.released.test_rolling_upgrade import MixedNodes, check_out
from tests.system.test_archive import wait_for_report
from vaultdb import Client
from vaultdb.client import TEXT

pytestmark = [pytest.mark.system, pytest.mark.long]

LARGE = b"x" * 600_000
ITEMS = [b"%0100d" % number for number in range(200)]
RESENT = ("VAULT.IDEMPOTENT", "once", "GETDEL", "job")
ADDITIONS = [
    ("RPUSH", "list", *ITEMS),
    ("BLPOP", "list", 0),
    ("SADD", "set", "a"),
    ("ZADD", "zset", 1, "a"),
    ("XADD", "stream", "1-1", "f", "v"),
    ("XLEN", "stream"),
    ("EVAL", "return redis.call('SADD', KEYS[1], 'b')", 1, "set"),
    ("HSET", "large", "second", LARGE),
]


def client_of(cluster):
    addresses = [f"{cluster.host}:{cluster.ports(node)['http']}" for node in range(cluster.nodes)]
    return Client(addresses, codec=TEXT, timeout_s=PATIENCE_S)


def write(cluster, client, counts, node):
    """Change a shared hash and a tape. Redis commands are never sent again."""
    count = counts[node] + 1
    block = ("MULTI",), ("HGET", "hash", node), ("GETSET", node, count), ("EXEC",)
    first, *_, last = ask(cluster, node, ("HINCRBY", "hash", node, 1), *block)
    assert (first, last) == (count, [b"%d" % count, b"%d" % (count - 1)])
    assert client.append(f"tape{node}/", str(count)) == count
    counts[node] = count


def check_data(cluster, counts):
    expected = {
        "HMGET hash 0 1 2": [b"%d" % count for count in counts],
        "HVALS large": [LARGE, LARGE],
        "LRANGE list 0 -1": ITEMS[1:],
        "SMEMBERS set": [b"a", b"b"],
        "ZSCORE zset a": b"1",
        "XRANGE stream - +": [[b"1-1", [b"f", b"v"]]],
    }
    for node in range(cluster.nodes):
        assert ask(cluster, node, *map(str.split, expected)) == [*expected.values()]
        assert min(ask(cluster, node, ("TTL", "hash"), ("TTL", "large"))) > 0
    with client_of(cluster) as client:
        for node, count in enumerate(counts):
            assert [int(entry.value) for entry in client.scan(f"tape{node}/")] == [*range(1, count + 1)]


def test_an_upgrade_under_load_keeps_hashes_tapes_and_the_archive_and_adds_collections(tmp_path):
    older, archive = check_out(HERE / "1309288d"), tmp_path / "archive"
    with MixedNodes(3, older) as cluster, client_of(cluster) as client:
        ask(cluster, 0, ("MSET", 0, 0, 1, 0, 2, 0), ("HSET", "hash", 0, 0), ("HSET", "large", "first", LARGE))
        assert ask(cluster, 0, ("EXPIRE", "hash", 86_400), ("EXPIRE", "large", 86_400)) == [1, 1]
        assert ask(cluster, 0, ("SET", "job", "a"), RESENT) == [b"OK", b"a"]
        counts = [0] * cluster.nodes
        load = Load(cluster, partial(write, cluster, client, counts))
        with archiving(cluster, older, archive), load:
            wait_for_report(cluster, "check_ms")
            for node in sorted(range(3), key=cluster.leader().__eq__):
                with load.paused(node):
                    cluster.replace(node, ROOT)
                assert ask(cluster, node, RESENT) == [b"a"]
                for reply in ask(cluster, node, *ADDITIONS):
                    assert "`vaultdb cluster upgrade`" in reply
                load.wait_for_progress()
        cluster.digests()

        with archiving(cluster, ROOT, archive), load:
            state.upgrade(cluster)
            load.wait_for_progress()
            assert ask(cluster, 1, *ADDITIONS) == [len(ITEMS), [b"list", ITEMS[0]], 1, 1, b"1-1", 1, 1, 1]
        check_data(cluster, counts)
        cluster.digests()

    restored = PatientCluster(1)
    restored.launch("restore", str(archive))
    with restored:
        check_data(restored, counts)
